//! Tracks what the plan of slot moves depends on, so that the root leader measures and plans only after a change.

use ashlar_client::Client;
use ashlar_host::Monotonic;
use ashlar_placement::{Devices, Outlook, SlotSizes};
use ashlar_types::{ClusterMap, DiskId, DiskState, Epoch, PlacementGroup, WorkKind};
use std::collections::BTreeMap;
use std::time::Duration;

/// Writes and deletions cause a new measurement at most this often.
const MEASURE_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct PlanInputs {
    pub(super) sizes: SlotSizes,
    measured_at: Option<Monotonic>,
    /// The bytes on each disk that reported in that measurement.
    held: BTreeMap<DiskId, u64>,
    disks: Vec<Condition>,
    devices: Devices,
    epoch: Epoch,
}

#[derive(PartialEq, Eq)]
struct Condition {
    disk: DiskId,
    state: DiskState,
    is_readable: bool,
    takes_moves: bool,
}

impl PlanInputs {
    /// Returns whether anything has changed since the last call.
    pub(super) async fn refresh(
        &mut self,
        client: &Client,
        map: &ClusterMap,
        now: Monotonic,
    ) -> bool {
        let (disks, devices) = (conditions(client, map), client.devices());
        let is_due = self.measured_at.is_none_or(|at| now - at >= MEASURE_EVERY);
        let must_measure = disks != self.disks || (is_due && self.has_drifted(client));
        let mut has_changed =
            disks != self.disks || devices != self.devices || map.epoch != self.epoch;
        if must_measure {
            let reports = client.slot_reports(map).await;
            let sizes = self.sizes.updated(map, &reports);
            has_changed |= sizes != self.sizes;
            self.held = reports.keys().map(|&disk| (disk, client.held_bytes(disk))).collect();
            (self.sizes, self.measured_at) = (sizes, Some(now));
        }
        (self.disks, self.devices, self.epoch) = (disks, devices, map.epoch);
        has_changed
    }

    /// Holds back rebalancing while no working disk of some group has reported its size, which earlier releases cannot.
    /// Balancing by guessed sizes would move data that has to move again later.
    pub(super) fn hold_unmeasured(&self, client: &Client, map: &ClusterMap, plan: &mut Outlook) {
        let is_unmeasured = |group: &PlacementGroup| {
            group.homes.iter().all(|disk| !self.held.contains_key(disk))
                && group.homes.iter().any(|&disk| client.is_readable(disk))
        };
        if !map.groups.values().any(is_unmeasured) {
            return;
        }
        plan.steps.retain(|step| {
            let group = &map.groups[&step.group];
            group.moving.is_some()
                || map.cause_of_move(group, step.slot).0.kind != WorkKind::Rebalance
        });
        for job in plan.jobs.iter_mut().filter(|job| job.cause.kind == WorkKind::Rebalance) {
            job.held_up = Some("waiting for all nodes to report their slot sizes".to_owned());
        }
    }

    pub(super) fn all_take_moves(&self) -> bool {
        self.disks.iter().all(|disk| disk.takes_moves || disk.state != DiskState::Healthy)
    }

    /// Whether a disk has not reported, or its contents have changed by more than 1% since.
    fn has_drifted(&self, client: &Client) -> bool {
        self.disks.iter().filter(|one| one.is_readable).any(|one| {
            let now = client.held_bytes(one.disk);
            self.held.get(&one.disk).is_none_or(|&then| now.abs_diff(then) > then / 100)
        })
    }
}

fn conditions(client: &Client, map: &ClusterMap) -> Vec<Condition> {
    let conditions = map.disks.values().map(|disk| Condition {
        disk: disk.id,
        state: disk.state,
        is_readable: client.is_readable(disk.id),
        takes_moves: client.takes_moves(disk.id),
    });
    conditions.collect()
}
