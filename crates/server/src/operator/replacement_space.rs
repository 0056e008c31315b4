//! Estimates whether the shards of a disk fit on its replacement and the other disks.

use crate::operator::views::status_of;
use ashlar_client::ROOM_FOR_MOVES_PER_MILLE;
use ashlar_control::ops::disk_change::slots_on;
use ashlar_control::overview::Overview;
use ashlar_host::DiskUsage;
use ashlar_placement::{Devices, Planner};
use ashlar_types::{Disk, DiskId, DiskState};
use ashlar_wire::proto::DiskStatus;
use std::collections::BTreeMap;

/// Why the replacement could not finish.
pub(super) fn shortage(overview: &Overview, old: &Disk, new: DiskUsage) -> Option<String> {
    let map = &overview.map;
    let status = |disk: &Disk| Some((disk.id, status_of(overview.answer_of(disk.node)?, disk.id)?));
    let mut served: BTreeMap<DiskId, &DiskStatus> =
        map.disks.values().filter(|disk| disk.state.is_read()).filter_map(status).collect();
    served.retain(|_, status| !status.out);
    // A failed disk does not report its contents, so its slots count as average ones.
    let slots: u64 = served.keys().map(|disk| slots_on(map, *disk) as u64).sum();
    let slot_bytes = match served.get(&old.id) {
        Some(status) => status.shard_bytes / slots_on(map, old.id).max(1) as u64,
        None => served.values().map(|status| status.shard_bytes).sum::<u64>() / slots.max(1),
    };
    let spare = |disk: DiskId| {
        let is_target = disk != old.id && map.disks[&disk].state == DiskState::Healthy;
        served.get(&disk).filter(|status| is_target && status.writable).map_or(0, |status| {
            let margin = status.capacity_bytes / 1000 * u64::from(ROOM_FOR_MOVES_PER_MILLE);
            status.free_bytes.saturating_sub(margin)
        })
    };
    let devices = Devices::for_replacement(map, old.id);
    let stuck = Planner::new(map, &devices)
        .drain_forecast(&[old.id].into(), &|disk| spare(disk) > 0)
        .stuck
        .len() as u64;
    let all = slot_bytes * slots_on(map, old.id) as u64;
    let needed =
        all.saturating_sub(served.keys().copied().map(spare).sum()).max(stuck * slot_bytes);
    let usable = match new.total_bytes >= old.capacity_bytes {
        true => new.free_bytes,
        false => {
            let overheads = served.values().map(|status| overhead(status, new.total_bytes));
            new.free_bytes.min(new.total_bytes - overheads.min().unwrap_or(0))
        }
    };
    (needed > usable).then(|| {
        format!(
            "the new disk must take about {needed} bytes from disk {}, but has space for {usable}: use a larger disk, or delete data first",
            old.id
        )
    })
}

/// The space that a disk cannot use for shards, scaled down for a smaller disk of `total_bytes`.
fn overhead(status: &DiskStatus, total_bytes: u64) -> u64 {
    let own = status.capacity_bytes.saturating_sub(status.free_bytes + status.shard_bytes);
    let scaled =
        u128::from(own) * u128::from(total_bytes) / u128::from(status.capacity_bytes.max(1));
    u64::try_from(scaled).map_or(own, |scaled| scaled.min(own))
}
