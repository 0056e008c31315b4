//! Watches the ranges that this node leads, starts a stream for each destination that has work, and cleans up after
//! removed destinations and deleted buckets.

use super::handle::{Replicator, StreamId};
use super::stream::Stream;
use super::transfer::Route;
use crate::notify::LocalRanges;
use crate::site::state::Pairing;
use anyhow::Result;
use ashlar_control::worker::leading::Leading;
use ashlar_gateway::migration::Importer;
use ashlar_host::{Monotonic, TaskKind};
use ashlar_types::notification::TargetName;
use ashlar_types::replication::{BucketLinks, Lane, LinkState, ReplicationOp};
use ashlar_types::{BucketId, BucketName, RangeId};
use futures::FutureExt as _;
use futures::future::RemoteHandle;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause after a round grows with the links that it has read, which bounds their share of the processor.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_PER_LINK: Duration = Duration::from_micros(200);
/// Between surveys of a changing range without links. While the cluster has no target, it is much longer.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// How long the last deletes of a deleted bucket may wait for their destination.
const DELETED_BACKLOG_KEPT: Duration = Duration::from_hours(1);

/// What a range had at its last survey.
struct Survey {
    at: Monotonic,
    has_buckets: bool,
    links: BTreeSet<StreamId>,
}

/// Sends replicas on a metadata node.
pub struct Sender {
    replicator: Replicator,
    importer: Importer,
    ranges: LocalRanges,
    surveyed: BTreeMap<RangeId, Survey>,
    /// The ranges that have changed since their last survey, or in which a task has ended.
    pending: BTreeSet<RangeId>,
    /// Dropping a handle cancels its task.
    streams: BTreeMap<StreamId, RemoteHandle<bool>>,
    /// The streams that ended with requests in flight.
    interrupted: BTreeSet<StreamId>,
    cleanups: BTreeMap<(RangeId, BucketId), RemoteHandle<()>>,
}

impl Sender {
    /// Sends the queues of the ranges that `leading` reports, and reads objects through `importer`.
    pub fn new(replicator: Replicator, importer: Importer, leading: Leading) -> Self {
        let ranges = LocalRanges { host: replicator.host().clone(), leading };
        let (surveyed, pending, streams, interrupted, cleanups) = Default::default();
        Self { replicator, importer, ranges, surveyed, pending, streams, interrupted, cleanups }
    }

    /// Runs until it is dropped. The next leader sends again what was not acknowledged.
    pub async fn run(mut self) {
        let clock = self.ranges.host.clock.clone();
        let (changes, mut read) = (self.ranges.leading.meta.changes(), 0_usize);
        loop {
            match u32::try_from(read).unwrap_or(u32::MAX) {
                0 if self.replicator.targets.exist() => clock.tick(PAUSE_MIN).await,
                0 => clock.tick(SEARCH_INTERVAL).await,
                links => clock.sleep(PAUSE_MIN + PAUSE_PER_LINK.saturating_mul(links)).await,
            }
            self.pending.extend(changes.take());
            self.reap_tasks();
            read = self.survey_pending().await;
        }
    }

    /// Drops the tasks that have ended or lost their range. They may have left work.
    fn reap_tasks(&mut self) {
        self.streams.retain(|id, task| {
            let ended = task.now_or_never();
            self.interrupted.extend((ended == Some(false)).then_some(*id));
            let runs = self.ranges.leads(id.0) && ended.is_none();
            self.pending.extend((!runs).then_some(id.0));
            runs
        });
        self.cleanups.retain(|(range, _), task| {
            let runs = self.ranges.leads(*range) && task.now_or_never().is_none();
            self.pending.extend((!runs).then_some(*range));
            runs
        });
    }

    /// Returns the number of links that it has read.
    async fn survey_pending(&mut self) -> usize {
        let interval =
            if self.replicator.targets.exist() { SEARCH_INTERVAL } else { IDLE_SEARCH_INTERVAL };
        let mut read = 0;
        for range in std::mem::take(&mut self.pending) {
            let now = self.ranges.host.clock.now();
            let is_recent = |survey: &Survey| !survey.has_buckets && now - survey.at < interval;
            if range == RangeId::ROOT || !self.ranges.leads(range) {
                self.surveyed.remove(&range);
            } else if self.surveyed.get(&range).is_some_and(is_recent) {
                self.pending.insert(range);
            } else if let Err(error) = self.survey(range, now).await {
                tracing::debug!(%range, %error, "cannot read the replicated buckets of a range");
                self.pending.insert(range);
            } else {
                read += self.surveyed.get(&range).map_or(0, |survey| survey.links.len());
            }
        }
        let exists = |stream: &StreamId| {
            self.surveyed.get(&stream.0).is_some_and(|it| it.links.contains(stream))
        };
        self.interrupted.retain(exists);
        self.replicator.prune(exists);
        read
    }

    async fn survey(&mut self, range: RangeId, now: Monotonic) -> Result<()> {
        let buckets = self.ranges.links(range, None).await?;
        let (is_takeover, mut links) = (!self.surveyed.contains_key(&range), BTreeSet::new());
        for bucket in &buckets {
            let needs_cleanup =
                bucket.is_fenced || bucket.links.iter().any(|link| link.destination.is_none());
            if needs_cleanup && !self.cleanups.contains_key(&(range, bucket.bucket)) {
                let cleanup =
                    clean_up(self.replicator.clone(), self.ranges.clone(), range, bucket.bucket);
                self.cleanups.insert((range, bucket.bucket), self.spawn(cleanup));
            }
            for link in &bucket.links {
                let id = (range, bucket.bucket, link.id);
                links.insert(id);
                let has_work = link.is_scanning || link.lanes.iter().any(|lane| !lane.is_empty());
                if has_work
                    && !self.streams.contains_key(&id)
                    && let Some(route) = self.route(bucket, link)
                {
                    let taken_over = (self.interrupted.remove(&id) || is_takeover).then_some(link);
                    let stream = Stream::new(route, self.ranges.clone(), id, taken_over);
                    self.streams.insert(id, self.spawn(stream.run()));
                }
            }
        }
        self.surveyed.insert(range, Survey { at: now, has_buckets: !buckets.is_empty(), links });
        Ok(())
    }

    fn route(&self, bucket: &BucketLinks, link: &LinkState) -> Option<Route> {
        let (name, account) = bucket.owner.clone().filter(|_| !bucket.is_migrating)?;
        let destination = link.destination.clone()?;
        Some(Route {
            replicator: self.replicator.clone(),
            importer: self.importer.clone(),
            bucket: bucket.bucket,
            name,
            target: TargetName::new(&account, &destination.target),
            destination,
        })
    }

    fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> RemoteHandle<T> {
        let (task, handle) = work.remote_handle();
        self.ranges.host.tasks.spawn(TaskKind::Request("replicate"), Box::pin(task));
        handle
    }
}

/// Purges the queues of removed destinations, and closes the links of a deleted bucket. The next survey repeats it after an error.
async fn clean_up(replicator: Replicator, ranges: LocalRanges, range: RangeId, bucket: BucketId) {
    let (clock, began) = (&ranges.host.clock, ranges.host.clock.now());
    let cleaning = async {
        while let Some(state) = ranges.links(range, Some(bucket)).await?.pop() {
            if let Some(removed) = state.links.iter().find(|link| link.destination.is_none()) {
                ranges.change_queues(range, bucket, ReplicationOp::Purge(removed.id)).await?;
                continue;
            }
            let Some((name, _)) = state.owner.filter(|_| state.is_fenced) else { break };
            let is_sent = |link: &LinkState| {
                link.lane(Lane::Waiting).is_empty() && link.lane(Lane::Retry).is_empty()
            };
            let pairing = Pairing::of(&*replicator.targets.auth().directory().await?).ok();
            let unsent = state.links.iter().filter(|link| !is_sent(link));
            let (sites, others): (Vec<_>, Vec<_>) =
                unsent.filter_map(|link| link.destination.as_ref()).partition(|it| it.is_site());
            // The other site would keep the bucket for ever without these deletes. An earlier one never gets them.
            let is_awaited =
                pairing.is_some_and(|own| sites.iter().any(|it| it.endpoint == own.id()));
            let is_drained = others.is_empty();
            if !is_awaited
                && (is_drained || clock.now() - began > DELETED_BACKLOG_KEPT)
                && is_deleted(&replicator, &name, bucket).await?
            {
                if !is_drained {
                    metrics::counter!("ashlar_notification_backlogs_discarded_total").increment(1);
                    tracing::warn!(bucket = %name, "discarding the unreplicated deletes of a deleted bucket");
                }
                ranges.change_queues(range, bucket, ReplicationOp::Close).await?;
            } else {
                clock.sleep(5 * SEARCH_INTERVAL).await;
            }
        }
        anyhow::Ok(())
    };
    if let Err(error) = Box::pin(cleaning).await {
        tracing::debug!(%range, %error, "cannot clean up the replication state of a bucket");
    }
}

/// A fence alone may still be rolled back.
async fn is_deleted(replicator: &Replicator, name: &BucketName, bucket: BucketId) -> Result<bool> {
    Ok(replicator.client().bucket_now(name).await?.is_none_or(|found| found.row.bucket != bucket))
}
