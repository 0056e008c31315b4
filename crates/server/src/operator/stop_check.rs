//! Checks whether a node can be stopped.

use crate::operator::client::Member;
use crate::operator::operations::{CheckStop, StopReport};
use crate::operator::select;
use anyhow::Result;
use ashlar_control::data::audit::{AuditReport, CanStop, DiskStates};
use ashlar_types::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The verdict for the node `name`, and the audit that it is based on.
pub async fn can_stop(
    member: &Member,
    name: &str,
    age_max: Duration,
) -> Result<(CanStop, AuditReport)> {
    let overview = member.overview().await?;
    let node = select::node_named(&overview, name)?;
    let age_ms = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
    match member.stop_report(&CheckStop { node: node.0, age_ms }).await? {
        Some(StopReport { refusals, remarks, audit }) => {
            Ok((CanStop { node, refusals, remarks }, audit))
        }
        None => with_older_member(member, node, age_max).await,
    }
}

async fn with_older_member(
    member: &Member,
    node: NodeId,
    age_max: Duration,
) -> Result<(CanStop, AuditReport)> {
    let mut report = member.audit(age_max).await?;
    // nodes can fail during a long audit, and older members reuse a report by age alone
    let overview = member.overview().await?;
    let has_disks = |id: &NodeId| overview.map.disks.values().any(|disk| disk.node == *id);
    let now: BTreeSet<NodeId> = overview.nodes.iter().map(|answer| NodeId(answer.node)).collect();
    let then: BTreeSet<NodeId> = report.answered.iter().copied().filter(has_disks).collect();
    let is_old = Duration::from_millis(report.age_ms) > age_max;
    if now != then || (is_old && CanStop::needs_new_count(&overview, node)) {
        report = member.audit(Duration::ZERO).await?;
    }
    let answering = report.answered.iter().copied().collect();
    let mut verdict = CanStop::judge(&report, &overview.map, &answering, node);
    verdict.check_disks(&overview.map, &DiskStates::new(&overview.map, &overview.nodes));
    Ok((verdict, report))
}
