//! Keeps the status from hiding losses that no current audit has counted (O1).
//!
//! A rebuild skips the extents that it cannot read, and their groups then look complete. Only an audit finds them, and its
//! report is not kept across restarts.

use crate::api::services::Services;
use crate::periodic::unless_stopping;
use ashlar_api::status::{Health, Problem, Status};
use ashlar_control::data::audit::AuditReport;
use ashlar_control::ops::disk_change::slots_on;
use ashlar_host::TaskKind;
use ashlar_types::{ClusterMap, Disk, DiskState, WorkKind};
use std::sync::Arc;

const QUICK_AUDIT_OBJECTS: u64 = 50_000;

/// Runs audits of a small store for the status, one at a time.
#[derive(Clone, Default)]
pub(super) struct QuickAudit(Arc<tokio::sync::Mutex<()>>);

impl QuickAudit {
    /// `None` if no audit is appropriate. The audit outlasts a caller that stops waiting, so that the next can use it.
    pub(super) async fn run(&self, services: &Services, status: &Status) -> Option<()> {
        if status.stored.as_ref()?.objects > QUICK_AUDIT_OBJECTS
            || services.operator.work.is_paused(WorkKind::Audit, None)
        {
            return None;
        }
        if let Ok(running) = self.0.clone().try_lock_owned() {
            let (host, auditor) = (services.host.clone(), services.auditor.clone());
            let audit = Box::pin(async move {
                if let Some(Err(error)) = unless_stopping(&host, Box::pin(auditor.pass())).await {
                    tracing::debug!(%error, "cannot audit for the status");
                }
                drop(running);
            });
            let _detached = services.host.tasks.spawn(TaskKind::Request("audit"), audit);
        }
        drop(self.0.lock().await);
        Some(())
    }
}

pub(super) fn are_possible(map: &ClusterMap) -> bool {
    map.disks.values().any(|disk| !disk.state.is_read())
}

/// What is unknown about lost objects, if `last` is the newest audit and does not describe the present disks.
pub(super) fn problem(map: &ClusterMap, last: Option<&AuditReport>) -> Option<Problem> {
    if !are_possible(map) {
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
