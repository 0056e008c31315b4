//! Keeps the status from hiding losses that no current audit has counted (O1).
//!
//! A rebuild skips the extents that it cannot read, and their groups then look complete. Only an audit finds them, and its
//! report is not kept across restarts.

use ashlar_api::status::{Health, Problem};
use ashlar_control::data::audit::AuditReport;
use ashlar_control::ops::disk_change::slots_on;
use ashlar_types::{ClusterMap, Disk, DiskState};

/// What is unknown about lost objects, if `last` is the newest audit and does not describe the present disks.
pub(super) fn problem(map: &ClusterMap, last: Option<&AuditReport>) -> Option<Problem> {
    if map.disks.values().all(|disk| disk.state.is_read()) {
        return None;
    }
    let is_rebuilt = |disk: &Disk| disk.state == DiskState::Dead && slots_on(map, disk.id) == 0;
    let (severity, summary) = match last.map(|report| report.durability.unreachable().objects) {
        Some(0) if !map.disks.values().any(is_rebuilt) => return None,
        Some(count @ 1..) => (
            Health::Degraded,
            format!("the last audit could not reach {count} objects; their state is unknown"),
        ),
        _ => (
            Health::Healthy,
            "no current audit shows whether objects were lost with dead or removed disks"
                .to_owned(),
        ),
    };
    let remedy = "run `ashlar cluster audit`, or wait for the automatic one".to_owned();
    Some(Problem { severity, summary, remedy })
}
