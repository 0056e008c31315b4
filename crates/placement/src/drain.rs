//! Forecasts the effect of draining disks, so that an operator can review it first: where slots
//! would go, which slots could not move, and each group's fault tolerance before and after.

use crate::devices::Planner;
use crate::plan::{Balance, moves};
use crate::replacement::to_replacements;
use crate::schedule::settled;
use crate::survival::{node_of, survives, zone_of};
use ashlar_types::{DiskId, DiskState, PgId, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// A histogram: maps a number of tolerated domain failures to the number of groups that tolerate
/// that many.
pub type Survival = BTreeMap<usize, usize>;

/// The predicted result of draining a set of disks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainForecast {
    /// The slots that would leave, with their target disks.
    pub leaving: Vec<(PgId, Slot, DiskId)>,
    /// The slots for which no remaining disk satisfies the placement rules.
    pub stuck: Vec<(PgId, Slot)>,
    /// Tolerated node failures, before and after.
    pub nodes: [Survival; 2],
    /// Tolerated zone failures, before and after.
    pub zones: [Survival; 2],
    /// The number of groups that would no longer tolerate the loss of one node.
    pub node_risks: usize,
    /// The number of groups that would no longer tolerate the loss of one zone.
    pub zone_risks: usize,
}

impl Planner<'_> {
    /// Forecasts draining all `disks` together. Only disks for which `takes` is true receive slots.
    pub fn drain_forecast(
        self,
        disks: &BTreeSet<DiskId>,
        takes: &dyn Fn(DiskId) -> bool,
    ) -> DrainForecast {
        let map = self.map;
        let before = settled(map);
        let mut after = before.clone();
        for disk in after.disks.values_mut().filter(|disk| disks.contains(&disk.id)) {
            if disk.state.is_read() {
                disk.state = DiskState::Draining;
            }
        }
        let mut forecast = DrainForecast::default();
        // Plan only the required moves, without rebalancing.
        let planner = Planner { map: &after, ..self };
        let mut leaving = moves(planner, Balance::Never, takes);
        leaving.extend(to_replacements(planner, &|disk| disks.contains(&disk), takes));
        for (id, slot, to) in leaving {
            let Some(group) = after.groups.get_mut(&id) else { continue };
            let home = &mut group.homes[usize::from(slot.0)];
            if disks.contains(home) {
                forecast.leaving.push((id, slot, to));
            }
            *home = to;
        }
        for group in after.groups.values() {
            let places = group.profile.slots().zip(&group.homes);
            let stays = places.filter(|(_, home)| disks.contains(home));
            forecast.stuck.extend(stays.map(|(slot, _)| (group.id, slot)));
        }
        let groups = before.groups.values().zip(after.groups.values());
        for (old, new) in groups {
            let nodes = [old, new].map(|group| survives(map, group, node_of));
            let zones = [old, new].map(|group| survives(map, group, zone_of));
            for at in 0..2 {
                *forecast.nodes[at].entry(nodes[at]).or_default() += 1;
                *forecast.zones[at].entry(zones[at]).or_default() += 1;
            }
            forecast.node_risks += usize::from(nodes[0] > 0 && nodes[1] == 0);
            forecast.zone_risks += usize::from(zones[0] > 0 && zones[1] == 0);
        }
        forecast
    }
}
