//! Moves for groups that are wider than the number of healthy disks in their class, which the solver cannot place.
//!
//! This happens when several disks of a small cluster have failed and only some have been replaced. The new disk then
//! takes the slots of the disk that it replaces, and not a mixture from all failed ones, so that the replacement ends.

use crate::devices::Planner;
use ashlar_types::{Disk, DiskId, DiskState, PgId, Slot};
use std::collections::BTreeMap;

pub(crate) fn to_replacements(
    Planner { map, devices, .. }: Planner<'_>,
    is_replaced: &dyn Fn(DiskId) -> bool,
    takes: &dyn Fn(DiskId) -> bool,
) -> Vec<(PgId, Slot, DiskId)> {
    let (mut by_class, mut moves) = (BTreeMap::new(), Vec::new());
    for group in map.groups.values() {
        let class = group.id.device();
        let healthy: &Vec<&Disk> = by_class.entry(class).or_insert_with(|| {
            let healthy = map.disks.values().filter(|disk| disk.state == DiskState::Healthy);
            healthy.filter(|disk| devices.is_in(disk.id, class)).collect()
        });
        if group.homes.len() <= healthy.len() {
            continue;
        }
        let mut free = healthy.clone();
        free.retain(|disk| !group.names(disk.id) && takes(disk.id));
        let homes = group.profile.slots().zip(&group.homes);
        let homes = homes.filter_map(|(slot, home)| Some((slot, map.disks.get(home)?)));
        let leaving: Vec<_> = homes.filter(|(_, home)| home.state != DiskState::Healthy).collect();
        for &(slot, home) in &leaving {
            let has_rival =
                leaving.iter().any(|(_, other)| other.node == home.node && other.id != home.id);
            if (!has_rival || is_replaced(home.id))
                && let Some(at) = free.iter().position(|disk| disk.node == home.node)
            {
                moves.push((group.id, slot, free.remove(at).id));
            }
        }
    }
    moves
}
