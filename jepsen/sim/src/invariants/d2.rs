//! D2 (`docs/internals/invariants.md`): no shard that committed metadata references is deleted.
//!
//! The injected faults stay within the cluster's fault tolerance, so the final audit must find no
//! lost object. Deletion during an open read is tested by the slow readers in `aimed`.

use crate::record::Recorder;
use ashlar::audit::AuditReport;

/// Records a finding for each lost object in the report.
pub(crate) fn check_report(recorder: &Recorder, report: &AuditReport) {
    for object in &report.lost {
        recorder.find("D2", format!("{} is gone for good", object.key));
    }
}
