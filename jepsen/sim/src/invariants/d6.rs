//! D6 (`docs/internals/invariants.md`): never two shards of an extent on one disk; and at most m of them on one node, or in one zone, where the
//! cluster has enough.
//!
//! A simulated one has: three zones, and a node for each shard of an extent. But where disks are emptied, lost or full, the
//! others take what they have; so the second half is judged where none is.

use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use std::collections::BTreeMap;

/// Whether every disk goes on taking shards, and none is new.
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

/// Judges every group by the map that the first node has.
pub(crate) fn check(world: &World, recorder: &Recorder, options: &Options) {
    let Some(map) = world.client(0).map(|client| client.map()) else { return };
    let (map, is_settled) = (&*map, options.faults.iter().all(keeps_disks));
    for group in map.groups.values() {
        let homes = || group.homes.iter().copied();
        if most(homes().chain(group.moving.map(|(_, to)| to))) > 1 {
            recorder.find("D6", format!("two shards on one disk: {group:?}"));
        }
        // where a slot moves to may well be beside its home
        let nodes = || homes().filter_map(|disk| map.node_of(disk));
        let together = most(nodes().map(|node| node.id)).max(most(nodes().map(|node| &node.zone)));
        let parity = usize::from(group.profile.parity);
        if is_settled && group.open && parity > 0 && together > parity {
            recorder.find("D6", format!("{together} shards are lost together: {group:?}"));
        }
    }
}

/// How many are in one place, where most are.
fn most<T: Ord>(places: impl Iterator<Item = T>) -> usize {
    let mut counts = BTreeMap::new();
    for place in places {
        *counts.entry(place).or_insert(0) += 1;
    }
    counts.into_values().max().unwrap_or(0)
}
