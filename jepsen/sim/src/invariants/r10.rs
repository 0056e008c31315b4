//! R10 (`docs/internals/invariants.md`): a node id is never used twice. So an older image of a node, or of a disk, or a copy of another one's, is
//! noticed: nobody serves it as if it were the one that the cluster knows.
//!
//! Judged while such a thing stands in the place of the right one (`nemesis::images`).

use crate::machines::Machine;
use crate::record::Recorder;

/// Whether a machine that has got such a thing says that all is well, which is a finding.
pub(crate) fn is_broken(recorder: &Recorder, machine: &Machine, mistake: &str) -> bool {
    let serves = machine.node().is_some_and(|node| node.not_ready().is_empty());
    if serves {
        recorder.find("R10", format!("{mistake}: {} serves it", machine.name()));
    }
    serves
}
