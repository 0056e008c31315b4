//! R8 (`docs/internals/invariants.md`): purged <= newest verified snapshot file <= applied <=
//! committed <= last.
//!
//! A replica that violates this order is damaged, and stays inactive until it is resynced. That
//! must never happen unless a fault destroys metadata: neither a power cut nor a kill may corrupt a
//! log or a snapshot.

use super::Standing;
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;

/// Whether a fault preserves all durable replica state. The others destroy some, fail to store it,
/// or create and remove replicas.
fn keeps_replicas(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Kill
            | Fault::PowerOne
            | Fault::PowerSome
            | Fault::PowerAll
            | Fault::PowerMidWrite
            | Fault::CutVoter
            | Fault::CutTwice
            | Fault::LoneDisk
            | Fault::CutMap
            | Fault::KillBuilder
            | Fault::KillFilled
            | Fault::CutFilled
            | Fault::LoneLeader
            | Fault::LateLeader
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
            | Fault::Overload
            | Fault::Quota
            | Fault::Drain
            | Fault::MoveSlots
            | Fault::ReturnSlots
            | Fault::Rot
            | Fault::RotAll
            | Fault::RotKept
            | Fault::StrayWrite
    )
}

/// Reports damaged replicas. Skips runs with spare nodes, where an incomplete replica may be
/// moving.
pub(crate) fn look(world: &World, recorder: &Recorder, options: &Options) {
    if options.spares > 0 || !options.faults.iter().all(keeps_replicas) {
        return;
    }
    for index in 0..world.count() {
        let damaged = |node: &RunningNode| node.meta().map(|meta| meta.damaged());
        let damaged = world.look(index, |machine| machine.node().and_then(damaged)).flatten();
        for replica in damaged.unwrap_or_default() {
            let what = format!("{} on node-{}: {}", replica.range, index + 1, replica.why);
            recorder.find("R8", what);
        }
    }
}

/// Checks the part of the order that holds at all times, under any fault or split. openraft asserts
/// it too, but not in the simulator's build (`Cargo.toml`).
pub(crate) fn look_at_logs(recorder: &Recorder, standings: &[Standing]) {
    for (node, group) in standings {
        let in_order = [group.purged, group.snapshot, group.committed, group.last];
        if !in_order.is_sorted() {
            recorder.find("R8", format!("{} on node-{node} for now: {in_order:?}", group.range));
        }
    }
}

/// Checks the whole order once the cluster is idle.
pub(crate) fn check(recorder: &Recorder, options: &Options, standings: &[Standing]) {
    // A range that was split off starts after entries that its own log never had.
    let parts = |fault: &Fault| {
        matches!(
            fault,
            Fault::Split
                | Fault::Merge
                | Fault::KillHeir
                | Fault::WaitingGarbage
                | Fault::SplitMoving
        )
    };
    if options.faults.iter().any(parts) {
        return;
    }
    for (node, group) in standings {
        let in_order = [group.purged, group.snapshot, group.applied, group.committed, group.last];
        if !in_order.is_sorted() {
            recorder.find("R8", format!("{} on node-{node}: {in_order:?}", group.range));
        }
    }
}
