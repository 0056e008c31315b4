//! The audit checks that every referenced shard exists and that every stored shard is referenced
//! (D2, D3, D4). It also computes the fault tolerance of all objects.
//!
//! The root leader runs an audit periodically, and any node runs one on request. Audits may
//! overlap, because all their changes go through the logs of the ranges, which validate them again.
//! `docs/internals/audit.md` describes the protocol.

mod assessment;
mod batch;
mod censuses;
mod disk_states;
mod disks;
mod dispatch;
mod durability;
mod gauges;
mod liveness;
mod losses;
mod orphans;
mod pass;
mod progress;
mod protocol;
pub(super) mod references;
mod remote_disk;
mod report;
mod reuse;
mod service;
mod stop;
mod sweep;
mod walk;

pub use assessment::Assessment;
pub use disk_states::DiskStates;
pub use durability::{Count, DOMAINS, Domain, Durability, Histogram, Margins};
pub(crate) use liveness::Liveness;
pub use losses::{Loss, LossPage, LossPosition};
pub use orphans::OrphanPolicy;
pub use report::{AuditReport, ObjectStanding, ShardCounts, SilentDisk};
pub use service::AuditService;
pub use stop::CanStop;

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use anyhow::{Context, Result};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic, Readiness};
use ashlar_node::DataNode;
use ashlar_types::{Cause, ClusterMap, DiskId, Interval, Job, NodeId, WorkKind, decode};
use censuses::Censuses;
use gauges::show;
use orphans::OrphanGuard;
use parking_lot::Mutex;
use progress::{Checkpoints, Inherited, Progress};
use protocol::Peers;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a new root leader waits for the cluster to settle. Also the delay after a failed audit.
const SETTLE: Duration = Duration::from_secs(120);
/// The interval between checks whether an audit is due.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Between two checks whether the gauges still describe the cluster.
const REFRESH_EVERY: Duration = Duration::from_secs(10);
const NO_MEMBERSHIP: &str = "cannot determine the current fault tolerance (check that a majority of the metadata nodes is running)";
const NOT_COUNTED: &str = "some data may need this node, and no audit of the present state rules that out; wait for repairs and moves to finish, or retry with --age-seconds 0";
const ALREADY_UNREACHABLE: &str = "some objects are already unreachable, and may need this node; bring the other disks back first (see `ashlar status`)";

/// Runs audits on this node and keeps the last report.
pub struct Auditor {
    host: Host,
    client: Client,
    node: NodeId,
    censuses: Arc<Censuses>,
    checkpoints: Arc<Checkpoints>,
    orphans: OrphanGuard,
    /// Held while an audit runs.
    passing: tokio::sync::Mutex<()>,
    last: Mutex<Option<Ended>>,
    /// The cluster has changed since the last report, and that is old enough to replace.
    is_outdated: AtomicBool,
    /// The gauges show the last report. A former root leader has withdrawn it.
    is_published: AtomicBool,
}

impl std::fmt::Debug for Auditor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Auditor({})", self.node)
    }
}

/// The result of a completed audit.
struct Ended {
    at: Monotonic,
    report: AuditReport,
    /// Identifies the membership and liveness that the report describes.
    fingerprint: u64,
}

impl Auditor {
    /// Creates an auditor without a report.
    pub fn new(host: &Host, client: &Client, node: NodeId) -> Arc<Self> {
        let (host, client) = (host.clone(), client.clone());
        Arc::new(Self {
            host,
            client,
            node,
            censuses: Arc::default(),
            checkpoints: Arc::default(),
            orphans: OrphanGuard::default(),
            passing: tokio::sync::Mutex::default(),
            last: Mutex::default(),
            is_outdated: AtomicBool::new(false),
            is_published: AtomicBool::new(false),
        })
    }

    /// Sets when orphans are deleted, and where a refusal to delete them is reported.
    pub fn set_orphan_policy(&self, policy: OrphanPolicy, readiness: &Readiness) {
        *self.orphans.settings.lock() = (policy, readiness.clone());
    }

    /// Serves this node's part in the audits of all nodes.
    pub fn service(&self, data: Option<Arc<DataNode>>) -> AuditService {
        let (censuses, checkpoints) = (self.censuses.clone(), self.checkpoints.clone());
        AuditService { peers: self.peers(), data, censuses, checkpoints }
    }

    fn peers(&self) -> Peers {
        Peers { host: self.host.clone(), client: self.client.clone(), node: self.node }
    }

    /// Runs an audit, after waiting for any audit that is running on this node.
    pub async fn pass(&self) -> Result<AuditReport> {
        let _alone = self.passing.lock().await;
        self.run(None).await
    }

    /// The caller holds `passing`.
    async fn run(&self, interrupted: Option<Progress>) -> Result<AuditReport> {
        let done =
            Box::pin(pass::run(&self.peers(), &self.checkpoints, &self.orphans, interrupted)).await;
        let done = done.context("cannot complete the audit (it needs a majority of the voters of every range; check /health/ready)")?;
        log_report(&done.report);
        Ok(self.publish(done, self.host.clock.now()))
    }

    fn publish(&self, done: Progress, at: Monotonic) -> AuditReport {
        let Progress { report, fingerprints, .. } = done;
        // Zero matches no cluster state.
        let fingerprint = reuse::fingerprint(&report, fingerprints.unwrap_or_default());
        show(&report, &self.client.map());
        *self.last() = Some(Ended { at, report: report.clone(), fingerprint });
        self.is_published.store(true, Ordering::Relaxed);
        self.is_outdated.store(false, Ordering::Relaxed);
        report
    }

    /// The job to display while an audit runs on this node.
    pub(crate) fn job(&self) -> Option<Job> {
        self.passing.try_lock().is_err().then(|| Job::new(Cause::of(WorkKind::Audit)))
    }

    /// The last report of this node, with its current age.
    pub fn report(&self) -> Option<AuditReport> {
        self.report_and_fingerprint().map(|(report, _)| report)
    }

    /// The last report of this node, and the fingerprint of the cluster state that it describes.
    pub fn report_and_fingerprint(&self) -> Option<(AuditReport, u64)> {
        self.last().as_ref().map(|ended| {
            let age = self.host.clock.now() - ended.at;
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            (AuditReport { age_ms, ..ended.report.clone() }, ended.fingerprint)
        })
    }

    /// The newest report of any node, current or not.
    pub async fn youngest(&self) -> Option<AuditReport> {
        self.youngest_and_fingerprint().await.map(|(report, _)| report)
    }

    /// The same, and the fingerprint of the cluster state that it describes, if its node reports one.
    pub async fn youngest_and_fingerprint(&self) -> Option<(AuditReport, Option<u64>)> {
        let map = self.client.map();
        let others = map.nodes.values().filter(|node| node.id != self.node);
        let calls = others.map(|node| self.client.last_audit_of(&node.address));
        let reports = futures::future::join_all(calls).await.into_iter().filter_map(|reply| {
            let (report, fingerprint) = reply.ok()??;
            Some((decode::<AuditReport>(&report).ok()?, fingerprint))
        });
        let own = self.report_and_fingerprint().map(|(report, then)| (report, Some(then)));
        reports.chain(own).min_by_key(|(report, _)| report.age_ms)
    }

    /// The lowest fault tolerance of any range or open placement group now. It reads no objects.
    pub async fn tolerance(&self, map: &ClusterMap) -> Result<Margins> {
        Ok(Liveness::observe(&self.client, map).await.context(NO_MEMBERSHIP)?.weakest())
    }

    /// Like [`Self::tolerance`], but it also covers degraded writes and data in earlier profiles. `replicas` is the
    /// configured number of voters, or zero.
    pub async fn assess(&self, map: &ClusterMap, replicas: usize) -> Result<Assessment> {
        let replicas = if replicas == 0 { ashlar_placement::VOTERS_DEFAULT } else { replicas };
        let now = Liveness::observe(&self.client, map).await.context(NO_MEMBERSHIP)?;
        Ok(Assessment::of(&self.host, &self.client, &now, self.report().as_ref(), replicas).await?)
    }

    /// Like [`Self::assess`], but wakes no idle range. It can miss the writes of a leader that was just elected, so it is
    /// only for periodic metrics.
    pub async fn estimate(&self, map: &ClusterMap, replicas: usize) -> Result<Assessment> {
        let replicas = if replicas == 0 { ashlar_placement::VOTERS_DEFAULT } else { replicas };
        let mut now = Liveness::observe(&self.client, map).await.context(NO_MEMBERSHIP)?;
        now.settled = self.client.settled_ranges().await;
        Ok(Assessment::of(&self.host, &self.client, &now, self.report().as_ref(), replicas).await?)
    }

    /// A report for the current membership and liveness: the newest of any node if it can be reused, otherwise a new one.
    pub async fn recent(&self, age_max: Duration) -> Result<AuditReport> {
        if age_max.is_zero() {
            return self.pass().await;
        }
        if let Some((report, Some(then))) = self.youngest_and_fingerprint().await
            && reuse::is_recent(&report, age_max)
            && !reuse::is_transient(&report)
        {
            let map = self.client.map_now().await.context(NO_MEMBERSHIP)?;
            let now = Liveness::observe(&self.client, &map).await.context(NO_MEMBERSHIP)?;
            if reuse::is_current(&report, then, &now) {
                return Ok(report);
            }
        }
        self.pass().await
    }

    /// Whether `node` can be stopped, and the audit that supplied the counts. An earlier audit is enough only if the
    /// present state shows that no data needs the node.
    pub async fn can_stop(
        &self,
        node: NodeId,
        age_max: Duration,
    ) -> Result<(CanStop, AuditReport)> {
        let began = self.host.clock.now();
        let mut report = self.recent(age_max).await?;
        let mut is_new = Duration::from_millis(report.age_ms.saturating_add(report.took_ms))
            <= self.host.clock.now() - began;
        loop {
            let map = self.client.map_now().await.context(NO_MEMBERSHIP)?;
            let now = Liveness::observe(&self.client, &map).await.context(NO_MEMBERSHIP)?;
            let found = Assessment::of(&self.host, &self.client, &now, Some(&report), 0).await?;
            let is_needed = found.needed_nodes.contains(&node);
            if is_needed && !is_new && reuse::is_quick(&report) {
                (report, is_new) = (self.pass().await?, true);
                continue;
            }
            report.without_majority = now.needed_voters();
            let mut verdict = CanStop::judge(&report, &map, &now.nodes, node);
            verdict.check_disks(&map, &now.disks);
            if is_needed && verdict.can() {
                let then = self.last().as_ref().map(|ended| ended.fingerprint);
                let is_current =
                    is_new && then.is_some_and(|then| found.agrees_with(&report, then));
                let holds_data = map
                    .disks
                    .values()
                    .any(|disk| disk.node == node && now.disks.working.contains(&disk.id));
                if !is_current {
                    verdict.refusals.push(NOT_COUNTED.to_owned());
                } else if holds_data && report.durability.unreachable().objects > 0 {
                    verdict.refusals.push(ALREADY_UNREACHABLE.to_owned());
                }
            }
            return Ok((verdict, report));
        }
    }

    /// Whether a disk may have returned with shards that a rebuild skipped.
    pub async fn is_salvaging(&self, map: &ClusterMap, disk: DiskId) -> bool {
        let (peers, audit) = (&self.peers(), protocol::AuditId::default());
        Box::pin(remote_disk::RemoteDisk { peers, map, audit, disk }.is_salvaging()).await
    }

    /// A page of up to `limit` lost versions among `keys`. `after` must come from a listing of the same keys.
    pub async fn losses(
        &self,
        keys: Interval,
        after: Option<LossPosition>,
        limit: usize,
    ) -> Result<LossPage, Failure> {
        Box::pin(losses::list(&self.peers(), keys, after, limit)).await
    }

    fn age(&self) -> Option<Duration> {
        let now = self.host.clock.now();
        self.last().as_ref().map(|ended| now - ended.at)
    }

    fn last(&self) -> parking_lot::MutexGuard<'_, Option<Ended>> {
        self.last.lock()
    }
}

/// Runs an audit on the root leader once per `cycle`, and sooner when the last report is outdated.
pub(crate) struct ScheduledAudit {
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) cycle: Duration,
}

#[derive(Default)]
pub(crate) struct AuditTiming {
    led_since: Option<Monotonic>,
    not_before: Monotonic,
}

impl Worker for ScheduledAudit {
    type State = AuditTiming;
    const NAME: &'static str = "audit";
    const SCOPE: Scope = Scope::RootLeader;
    const KIND: Option<WorkKind> = Some(WorkKind::Audit);

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY.min(self.cycle))
    }

    async fn step(&mut self, timing: &mut Self::State, step: Step) -> Result<Next> {
        let (auditor, settle) = (&self.auditor, SETTLE.min(self.cycle));
        let map = auditor.client.map();
        auditor.is_published.store(true, Ordering::Relaxed);
        follow_lead(&mut timing.led_since, Some(step.now), || auditor.report(), &map);
        if let Some(age) = auditor.age() {
            metrics::gauge!("ashlar_audit_age_seconds").set(age.as_secs_f64());
        }
        let is_old = auditor.age().is_none_or(|age| age >= self.cycle);
        let is_due = is_old || auditor.is_outdated.load(Ordering::Relaxed);
        if step.is_paused || step.now < timing.not_before {
            return Ok(Next::Regular);
        }
        let Ok(_alone) = auditor.passing.try_lock() else { return Ok(Next::Regular) };
        let reported = auditor.last().as_ref().map(|ended| ended.at);
        let interrupted = match auditor.checkpoints.inherited(reported, step.now) {
            Inherited::Nothing if is_due && step.now - step.since >= settle => None,
            Inherited::Nothing | Inherited::Running => return Ok(Next::Regular),
            Inherited::Interrupted(progress) => {
                tracing::info!(from = %progress.report.by, "resuming an interrupted audit");
                Some(*progress)
            }
            Inherited::Finished(at, done) => {
                auditor.publish(*done, at);
                return Ok(Next::Regular);
            }
        };
        if let Err(error) = auditor.run(interrupted).await {
            metrics::counter!("ashlar_audit_failed_total").increment(1);
            tracing::warn!(error = format!("{error:#}"), "audit failed; it will be retried");
            timing.not_before = auditor.host.clock.now() + settle;
            return Err(error);
        }
        Ok(Next::Regular)
    }

    fn step_down(&mut self, mut timing: AuditTiming) -> Next {
        self.auditor.is_published.store(false, Ordering::Relaxed);
        follow_lead(&mut timing.led_since, None, || None, &self.auditor.client.map());
        Next::Regular
    }
}

/// Keeps the fault-tolerance gauges true between audits, on every node that has published them. Also frees abandoned censuses.
pub(crate) struct GaugeRefresh(pub(crate) Arc<Auditor>);

impl Worker for GaugeRefresh {
    type State = ();
    const NAME: &'static str = "audit gauges";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(REFRESH_EVERY)
    }

    async fn step(&mut self, (): &mut (), step: Step) -> Result<Next> {
        let auditor = &self.0;
        auditor.censuses.expire(step.now);
        if auditor.age().is_none() {
            return Ok(Next::Regular);
        }
        let map = auditor.client.map();
        let now = Liveness::observe(&auditor.client, &map).await.ok();
        let Some((report, then)) = auditor.report_and_fingerprint() else {
            return Ok(Next::Regular);
        };
        let is_current = now.as_ref().is_some_and(|now| reuse::is_current(&report, then, now));
        if is_current {
            gauges::show_stops(&report, &map);
        } else {
            gauges::estimate_stops(&report, &map, now.as_ref());
        }
        if auditor.is_published.load(Ordering::Relaxed) {
            let limit = (!is_current).then(|| now.map_or(Margins::UNREADABLE, |now| now.weakest()));
            gauges::show_margins(&report, limit);
            // A later audit on another node may have found the objects deleted, or their loss accepted.
            if report.durability.lost.objects > 0
                && let Some(newest) = auditor.youngest().await
            {
                gauges::show_lost(&newest);
            }
        }
        let has_changed = !is_current || reuse::is_transient(&report);
        let is_outdated = has_changed && !reuse::is_recent(&report, SETTLE);
        auditor.is_outdated.store(is_outdated, Ordering::Relaxed);
        Ok(Next::Regular)
    }
}

/// Publishes the last report when this node becomes root leader, and withdraws it when the node
/// steps down. Another node audits from then on, so a stale alarm here would never clear.
fn follow_lead(
    led_since: &mut Option<Monotonic>,
    leads_at: Option<Monotonic>,
    last: impl FnOnce() -> Option<AuditReport>,
    map: &ClusterMap,
) {
    match (*led_since, leads_at) {
        (None, Some(_)) => {
            *led_since = leads_at;
            last().iter().for_each(|report| show(report, map));
        }
        (Some(_), None) => {
            *led_since = None;
            gauges::withdraw();
            metrics::gauge!("ashlar_audit_age_seconds").set(0.0);
        }
        (Some(_), Some(_)) | (None, None) => {}
    }
}

/// Logs and counts a finished audit.
fn log_report(report: &AuditReport) {
    metrics::counter!("ashlar_audit_passes_total").increment(1);
    tracing::info!(
        extents = report.extents,
        found = report.shards.found,
        missing = report.shards.missing,
        lost = report.shards.lost,
        unknown = report.shards.unknown,
        orphans = report.orphans,
        lost_objects = report.durability.lost.objects,
        took_ms = report.took_ms,
        "audit finished"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::two_disk_nodes;

    /// The only object of a cluster cannot be read, then it is deleted.
    #[test]
    fn no_alarm_is_left_of_what_the_next_audit_does_not_find_any_more() {
        let (map, mut report) = (two_disk_nodes(&["a"]), AuditReport::default());
        let unreadable: Histogram = [(-1, Count { objects: 1, bytes: 5 })].into();
        report.durability.by_margin.insert(Domain::Node, unreadable.clone());
        report.durability.with_stopped.insert(NodeId(1), unreadable);
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let page_behind = |report: &AuditReport| {
            metrics::with_local_recorder(&recorder, || show(report, &map));
            recorder.handle().render()
        };
        let lines = [
            "ashlar_durability_objects{domain=\"node\",margin=\"-1\"}",
            "ashlar_node_stop_unreadable_objects{node=\"node-1\"}",
        ];
        let (alarm, quiet) = (page_behind(&report), page_behind(&AuditReport::default()));
        for line in lines {
            assert!(alarm.contains(&format!("{line} 1\n")), "{alarm}");
            assert!(quiet.contains(&format!("{line} 0\n")), "{quiet}");
        }
    }

    #[test]
    fn only_who_leads_the_root_says_what_its_last_audit_has_found() {
        let (map, mut report) = (two_disk_nodes(&["a"]), AuditReport::default());
        report.durability.lost = Count { objects: 3, bytes: 5 };
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let (mut led_since, now) = (None, Some(Monotonic::default()));
        let mut says_when = |leads_at| {
            let last = || Some(report.clone());
            let follow = || follow_lead(&mut led_since, leads_at, last, &map);
            metrics::with_local_recorder(&recorder, follow);
            let page = recorder.handle().render();
            let mut lines = page.lines();
            let lost = lines.find_map(|line| line.strip_prefix("ashlar_durability_lost_objects "));
            lost.map(str::to_owned)
        };
        assert_eq!(says_when(None), None);
        let said = [now, now, None, None, now].map(says_when);
        assert_eq!(said, ["3", "3", "0", "0", "3"].map(|lost| Some(lost.to_owned())));
    }
}
