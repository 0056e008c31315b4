//! Lists, pauses and resumes the cluster's background jobs (`docs/adr/0031`). The list combines the
//! reports of all metadata and data nodes.

use crate::data::audit::Auditor;
use crate::ops::status::not_answered;
use crate::ranges::await_root_version;
use crate::worker::cluster_time::TimeNow;
use crate::worker::work::{MOVES, Work};
use ashlar_client::{Client, Failure};
use ashlar_node::DataNode;
use ashlar_types::{
    Cause, ClusterMap, DiskState, Job, Node, NodeId, PAUSE_APPLY_VERSION, Pauses, Role, Versioned,
    WorkKind, decode, encode, urgency,
};
use futures::future::{join, join_all};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Status;

/// One node's report of its jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJobs {
    /// The reporting node.
    node: NodeId,
    /// Its share of each job.
    jobs: Vec<Job>,
    /// Whether the report includes the plan of slot moves, which only the root leader has.
    knows_moves: bool,
}

impl Versioned for NodeJobs {
    const NAME: &'static str = "work of a node";
    const VERSION: u8 = 1;
}

/// A cluster-wide job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedJob {
    /// The sum over all nodes.
    pub job: Job,
    /// The cause of the job, for display.
    pub reason: String,
}

/// The cluster's running and waiting jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobsReport {
    /// The most urgent first.
    pub jobs: Vec<ListedJob>,
    /// The active pauses.
    pub pauses: Pauses,
    /// Cluster time, by which pauses end.
    pub time_ms: u64,
    /// The nodes that did not respond. Their work is not included.
    pub silent: Vec<NodeId>,
    /// Whether some node reported the plan of slot moves.
    pub knows_moves: bool,
}

impl Versioned for JobsReport {
    const NAME: &'static str = "report of work";
    const VERSION: u8 = 1;
}

/// An operator's request to pause or resume jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangePause {
    /// Pauses one kind of work.
    Pause {
        /// The kind.
        kind: WorkKind,
        /// The duration. `None` pauses until resumed.
        for_seconds: Option<u64>,
        /// Also pauses work on data that tolerates no further failure.
        all: bool,
    },
    /// Resumes one kind of work.
    Resume(WorkKind),
}

impl Versioned for ChangePause {
    const NAME: &'static str = "request for a pause";
    const VERSION: u8 = 1;
}

/// This node's [`NodeJobs`], encoded.
pub fn own(node: NodeId, work: &Work, data: Option<&DataNode>, auditor: &Auditor) -> Vec<u8> {
    let mut jobs = work.jobs();
    jobs.extend(data.into_iter().flat_map(DataNode::jobs));
    jobs.extend(auditor.job());
    encode(&NodeJobs { node, jobs, knows_moves: work.is_shown(MOVES) })
}

/// Collects the jobs of all metadata and data nodes.
pub async fn gather(client: &Client) -> Result<JobsReport, Failure> {
    let map = client.map_now().await?;
    let works = |node: &&Node| node.roles.iter().any(|role| *role != Role::Gateway);
    let nodes: Vec<&Node> = map.nodes.values().filter(works).collect();
    let asked = nodes.iter().map(|node| client.jobs_of(&node.address));
    let (answers, time) = join(join_all(asked), TimeNow::ask(client)).await;
    let told = answers.into_iter().map(|answer| decode(&answer.ok()?).ok());
    let told: Vec<Option<NodeJobs>> = told.collect();
    let pauses = match client.apply_versions().await?.root >= PAUSE_APPLY_VERSION {
        true => client.pauses().await?,
        false => Pauses::default(),
    };
    Ok(put_together(&map, &nodes, told, pauses, time?.now_ms))
}

/// Pauses or resumes work. Nodes learn of the change within about a second.
pub async fn change_pause(client: &Client, change: ChangePause) -> Result<(), Status> {
    let used = await_root_version(client, PAUSE_APPLY_VERSION)
        .await
        .map_err(|failure| not_answered(&failure))?;
    if used < PAUSE_APPLY_VERSION {
        return Err(Status::failed_precondition(
            "some nodes do not support pausing jobs: upgrade them first (see `ashlar meta versions`)",
        ));
    }
    let changed = match change {
        ChangePause::Pause { kind, for_seconds: Some(seconds), all } => {
            // The root counts from the last step of cluster time, so the next step could end a
            // short pause early.
            let time = TimeNow::ask(client).await.map_err(|failure| not_answered(&failure))?;
            let span = time.counted_from_step(Duration::from_secs(seconds));
            client.pause_work(kind, Some(span), all).await
        }
        ChangePause::Pause { kind, for_seconds: None, all } => {
            client.pause_work(kind, None, all).await
        }
        ChangePause::Resume(kind) => client.resume_work(kind).await,
    };
    changed.map_err(|failure| not_answered(&failure))
}

fn put_together(
    map: &ClusterMap,
    nodes: &[&Node],
    told: Vec<Option<NodeJobs>>,
    pauses: Pauses,
    time_ms: u64,
) -> JobsReport {
    let (mut silent, mut knows_moves) = (Vec::new(), false);
    let mut jobs: BTreeMap<Cause, Job> = BTreeMap::new();
    for (node, told) in nodes.iter().zip(told) {
        // Another node may have taken over the address.
        let Some(told) = told.filter(|told| told.node == node.id) else {
            silent.push(node.id);
            continue;
        };
        knows_moves |= told.knows_moves;
        for job in told.jobs {
            jobs.entry(job.cause).or_insert_with(|| Job::new(job.cause)).join(job);
        }
    }
    // List a paused kind even if it has no work.
    for kind in pauses.0.iter().map(|pause| pause.kind) {
        if !jobs.keys().any(|cause| cause.kind == kind) {
            jobs.insert(Cause::of(kind), Job::new(Cause::of(kind)));
        }
    }
    let mut jobs: Vec<Job> = jobs.into_values().collect();
    jobs.sort_by_key(|job| (urgency(job.cause.kind, job.margin), job.cause.disk));
    let listed = |job: Job| ListedJob { reason: reason(map, job.cause), job };
    let jobs = jobs.into_iter().map(listed).collect();
    JobsReport { jobs, pauses, time_ms, silent, knows_moves }
}

/// Describes the cause of a job.
fn reason(map: &ClusterMap, cause: Cause) -> String {
    let disk = cause.disk.map(|id| match map.disks.get(&id) {
        Some(disk) => format!("disk {id} of {}", disk.node),
        None => format!("disk {id}"),
    });
    let is_suspect = || {
        let disk = cause.disk.and_then(|id| map.disks.get(&id));
        disk.is_some_and(|disk| disk.state == DiskState::Suspect)
    };
    match (cause.kind, disk) {
        (WorkKind::Rebuild, Some(disk)) => format!("{disk} is dead"),
        (WorkKind::Drain, Some(disk)) if is_suspect() => format!("{disk} is suspect"),
        (WorkKind::Drain, Some(disk)) => format!("{disk} is draining"),
        (WorkKind::Rebuild, None) => "disks are dead".to_owned(),
        (WorkKind::Drain, None) => "disks are draining".to_owned(),
        (WorkKind::Rebalance, _) => "data is unevenly distributed".to_owned(),
        (WorkKind::Repair, _) => "extents have missing shards".to_owned(),
        (WorkKind::Recode, _) => "data does not match its profile or the inline limit".to_owned(),
        (WorkKind::Scrub, _) => "periodic checksum verification".to_owned(),
        (WorkKind::Garbage, _) => "data is no longer referenced".to_owned(),
        (WorkKind::Migration, _) => "a migration was started".to_owned(),
        (WorkKind::Restore, _) => "a bucket is being restored".to_owned(),
        (WorkKind::Inventory, _) => "an inventory report is due".to_owned(),
        (WorkKind::Lifecycle, _) => "lifecycle rules are due".to_owned(),
        (WorkKind::Audit, _) => "check for missing and orphaned shards".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{set, two_disk_nodes};
    use ashlar_types::{DiskId, Pause};

    fn job(kind: WorkKind, disk: Option<u128>, margin: Option<u8>, left: u64) -> Job {
        Job { margin, left, ..Job::new(Cause { kind, disk: disk.map(DiskId) }) }
    }

    #[test]
    fn parts_of_one_piece_of_work_are_added_and_what_survives_least_comes_first() {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        set(&mut map, 10, DiskState::Dead);
        set(&mut map, 20, DiskState::Suspect);
        let nodes: Vec<&Node> = map.nodes.values().collect();
        let said = |node, jobs, knows_moves| {
            let node = NodeId(node);
            Some(NodeJobs { node, jobs, knows_moves })
        };
        let first = vec![
            job(WorkKind::Drain, Some(20), None, 7),
            job(WorkKind::Repair, None, Some(1), 3),
            job(WorkKind::Rebuild, Some(10), Some(0), 64),
        ];
        let copying = Job { bytes_per_second: 5, ..job(WorkKind::Rebuild, Some(10), None, 0) };
        let second = vec![copying, job(WorkKind::Repair, None, Some(2), 1)];
        let kind = WorkKind::Recode;
        let pauses = Pauses(vec![Pause { kind, since_ms: 1, until_ms: None, all: false }]);
        // Another node responds at the address of node 3.
        let told = vec![said(1, first, true), said(2, second, false), said(9, vec![], false)];
        let report = put_together(&map, &nodes, told, pauses, 5);
        let seen: Vec<_> = report
            .jobs
            .iter()
            .map(|listed| &listed.job)
            .map(|job| (job.cause.kind, job.margin, job.left, job.bytes_per_second))
            .collect();
        let wanted = [
            (WorkKind::Rebuild, Some(0), 64, 5),
            (WorkKind::Repair, Some(1), 4, 0),
            (WorkKind::Drain, None, 7, 0),
            (WorkKind::Recode, None, 0, 0),
        ];
        assert_eq!(seen, wanted);
        assert_eq!((report.silent, report.knows_moves), (vec![NodeId(3)], true));
        let reason = |at: usize| &report.jobs[at].reason;
        assert!(reason(0).ends_with("of node-1 is dead"), "{}", reason(0));
        assert!(reason(2).ends_with("of node-2 is suspect"), "{}", reason(2));
    }
}
