//! D2 (`docs/internals/invariants.md`): nobody deletes a shard that committed metadata names. So no object is gone for good in the end: what
//! faults cost stays within every margin.
//!
//! What goes while somebody still reads it is met by slow readers (`aimed`).

use crate::record::Recorder;
use ashlar::audit::AuditReport;

/// Judges what an audit has found.
pub(crate) fn judge(recorder: &Recorder, report: &AuditReport) {
    for object in &report.lost {
        recorder.find("D2", format!("{} is gone for good", object.key));
    }
}
