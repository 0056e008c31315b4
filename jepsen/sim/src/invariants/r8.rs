//! R8 (`docs/internals/invariants.md`): purged <= newest verified snapshot file <= applied <= committed <= last.
//!
//! A replica for which that does not hold lacks something, and takes no part until it is refilled. Where no fault takes from a
//! node what it has of the metadata, none ever does: neither a cut nor a kill makes a log corrupt, or a snapshot unreadable.

use super::Standing;
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;

/// Whether all that a node has made durable of its replicas stays there. What is not named here destroys some of it, fails to
/// store it, or lets ranges or replicas come and go.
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

/// Looks for replicas that lack something. With nodes to spare, some may be on their way.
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

/// Looks at what of the order holds at any moment, whatever strikes and wherever ranges are split: openraft asserts it of its own
/// state, but not in the build that simulates (`Cargo.toml`).
pub(crate) fn look_at_logs(recorder: &Recorder, standings: &[Standing]) {
    for (node, group) in standings {
        let in_order = [group.purged, group.snapshot, group.committed, group.last];
        if !in_order.is_sorted() {
            recorder.find("R8", format!("{} on node-{node} for now: {in_order:?}", group.range));
        }
    }
}

/// Compares the indices when nothing is on its way any more.
pub(crate) fn check(recorder: &Recorder, options: &Options, standings: &[Standing]) {
    // what was split off begins behind entries that its own log never had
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
