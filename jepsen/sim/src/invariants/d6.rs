//! D6 (`docs/internals/invariants.md`): no disk has two shards of an extent, and no node or zone
//! has more than m, provided that the cluster is large enough.
//!
//! A simulated cluster is: it has three zones and a node for each shard. The remaining disks take
//! over from drained, lost or full ones, so the second rule is checked only in runs without such
//! faults.

use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use std::collections::BTreeMap;

/// Whether a fault leaves the set of usable disks unchanged.
fn keeps_disks(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Kill
            | Fault::PowerOne
            | Fault::PowerSome
            | Fault::PowerAll
            | Fault::PowerMidWrite
            | Fault::CutVoter
            | Fault::CutTwice
            | Fault::CutMap
            | Fault::KillBuilder
            | Fault::KillFilled
            | Fault::CutFilled
            | Fault::LoneLeader
            | Fault::LateLeader
            | Fault::TearTails
            | Fault::GiveUpMove
            | Fault::Revoke
            | Fault::Pause
            | Fault::SlowNode
            | Fault::Partition
            | Fault::PartitionLeader
            | Fault::Storm
            | Fault::ClockJump
            | Fault::SlowDisk
            | Fault::RareTurns
            | Fault::SlowReader
            | Fault::Lister
            | Fault::MoveInline
            | Fault::Racers
            | Fault::HangUp
            | Fault::KillHeir
            | Fault::SplitMoving
            | Fault::Overload
            | Fault::Quota
            | Fault::Backup
            | Fault::MoveSlots
            | Fault::ReturnSlots
            | Fault::Split
            | Fault::Merge
            | Fault::MoveReplica
            | Fault::LoseNode
            | Fault::JoinNode
            | Fault::RotLog
            | Fault::WipeMeta
    )
}

/// Checks every group in the first node's map.
pub(crate) fn check(world: &World, recorder: &Recorder, options: &Options) {
    let Some(map) = world.client(0).map(|client| client.map()) else { return };
    let (map, is_settled) = (&*map, options.faults.iter().all(keeps_disks));
    for group in map.groups.values() {
        let homes = || group.homes.iter().copied();
        if most(homes().chain(group.moving.map(|(_, to)| to))) > 1 {
            recorder.find("D6", format!("two shards on one disk: {group:?}"));
        }
        // Move destinations are not counted: one may be on the same node as its source.
        let nodes = || homes().filter_map(|disk| map.node_of(disk));
        let together = most(nodes().map(|node| node.id)).max(most(nodes().map(|node| &node.zone)));
        let parity = usize::from(group.profile.parity);
        if is_settled && group.open && parity > 0 && together > parity {
            recorder.find("D6", format!("{together} shards are lost together: {group:?}"));
        }
    }
}

/// The number of occurrences of the most frequent value.
fn most<T: Ord>(places: impl Iterator<Item = T>) -> usize {
    let mut counts = BTreeMap::new();
    for place in places {
        *counts.entry(place).or_insert(0) += 1;
    }
    counts.into_values().max().unwrap_or(0)
}
