//! R10 (`docs/internals/invariants.md`): a node id is never used twice. An old image of a node or
//! disk, or a copy of another one, is therefore detected and never served in place of the original.
//!
//! `nemesis::images` calls this check while the wrong image is installed.

use crate::machines::Machine;
use crate::record::Recorder;

/// Records a finding, and returns `true`, if a machine with a wrong image reports that it is ready.
pub(crate) fn is_broken(recorder: &Recorder, machine: &Machine, mistake: &str) -> bool {
    let serves = machine.node().is_some_and(|node| node.not_ready().is_empty());
    if serves {
        recorder.find("R10", format!("{mistake}: {} serves it", machine.name()));
    }
    serves
}
