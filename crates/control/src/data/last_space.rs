//! Finishes a rebuild or drain when every possible target is nearly full, as the replacement of a full disk is towards the end.
//!
//! Slots then move one at a time and stay on their node, so that at most one move can run out of space.

use ashlar_placement::{Devices, MoveLimits, Reach, SlotSizes, schedule};
use ashlar_types::{ClusterMap, Disk, DiskId, DiskState, Margin, SlotMove, WorkKind};
use std::collections::BTreeSet;

/// The next move, for a map in which no ordinary move can begin. `targets` are the writable, nearly full disks, emptiest first.
pub(super) fn next_move(
    map: &ClusterMap,
    reach: &dyn Reach,
    targets: &[&Disk],
) -> Option<SlotMove> {
    let mut moving = map.groups.values().filter_map(|group| group.moving);
    if targets.is_empty() || moving.any(|(_, to)| map.is_read(to)) {
        return None;
    }
    let node_if_leaving = |home: &DiskId| {
        map.disks.get(home).filter(|disk| disk.state != DiskState::Healthy).map(|disk| disk.node)
    };
    let homes = map.groups.values().flat_map(|group| &group.homes);
    let nodes: BTreeSet<_> = homes.filter_map(node_if_leaving).collect();
    let unlimited = MoveLimits { to_a_disk: usize::MAX, from_a_disk: usize::MAX };
    let home = |step: &SlotMove| map.groups.get(&step.group)?.homes.get(usize::from(step.slot.0));
    targets.iter().filter(|target| nodes.contains(&target.node)).find_map(|target| {
        let steps = schedule(map, unlimited, &OnlyTo(reach, target.id));
        steps.into_iter().find(|step| home(step).and_then(node_if_leaving) == Some(target.node))
    })
}

struct OnlyTo<'a>(&'a dyn Reach, DiskId);

impl Reach for OnlyTo<'_> {
    fn takes(&self, disk: DiskId) -> bool {
        disk == self.1
    }

    fn is_there(&self, disk: DiskId) -> bool {
        self.0.is_there(disk)
    }

    fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.0.is_paused(kind, margin)
    }

    fn has_failed(&self, disk: DiskId) -> bool {
        self.0.has_failed(disk)
    }

    fn is_replaced(&self, disk: DiskId) -> bool {
        self.0.is_replaced(disk)
    }

    fn sizes(&self) -> &SlotSizes {
        self.0.sizes()
    }

    fn devices(&self) -> Devices {
        self.0.devices()
    }
}
