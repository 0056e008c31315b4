//! Watches the ranges that this node leads, and starts a delivery for each target that has events.

use super::delivery::Delivery;
use super::queue::Queue;
use super::ranges::LocalRanges;
use super::targets::Targets;
use ashlar_control::worker::leading::Leading;
use ashlar_host::TaskKind;
use ashlar_types::RangeId;
use ashlar_types::notification::{ConsumerStatus, TargetName};
use futures::future::{BoxFuture, RemoteHandle};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Between searches for consumers in the changed ranges that had none.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// While the cluster has no target, only every so many searches run.
const IDLE_SEARCHES: u64 = 30;
/// The pause between two surveys of a range grows with its consumers, which bounds their share of the processor.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_PER_CONSUMER: Duration = Duration::from_micros(100);
/// A range with undelivered events is surveyed again after this time, even if it has not changed.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A range and its consumers, if they could be read.
type Survey = (RangeId, Option<Vec<ConsumerStatus>>);

/// Delivers notifications on a metadata node.
pub struct Notifier {
    targets: Targets,
    ranges: LocalRanges,
    /// The ranges to survey in the next search.
    unsearched: BTreeSet<RangeId>,
    /// The ranges with a survey, and the signal that starts a waiting one.
    watched: BTreeMap<RangeId, Arc<Notify>>,
    surveys: FuturesUnordered<BoxFuture<'static, Survey>>,
    /// Dropping a handle cancels its task.
    deliveries: FuturesUnordered<RemoteHandle<TargetName>>,
}

impl Notifier {
    /// Delivers the events of the ranges that `leading` reports.
    pub fn new(targets: Targets, leading: Leading) -> Self {
        let ranges = LocalRanges { host: targets.host().clone(), leading };
        let (surveys, deliveries) = (FuturesUnordered::new(), FuturesUnordered::new());
        Self {
            targets,
            ranges,
            unsearched: BTreeSet::new(),
            watched: BTreeMap::new(),
            surveys,
            deliveries,
        }
    }

    /// Runs until it is dropped. The next leader repeats the events after the last checkpoint.
    pub async fn run(mut self) {
        let clock = self.ranges.host.clock.clone();
        // The deliveries of an earlier notifier ended with it.
        self.targets.queues.lock().clear();
        let (mut timer, mut ticks) = (clock.tick(SEARCH_INTERVAL), 0);
        let changes = self.ranges.leading.meta.changes();
        loop {
            tokio::select! {
                biased;
                () = &mut timer => {
                    (timer, ticks) = (clock.tick(SEARCH_INTERVAL), ticks + 1);
                    self.note_changes(changes.take());
                    if ticks % IDLE_SEARCHES == 0 || self.targets.exist() {
                        self.search();
                    }
                }
                Some(target) = self.deliveries.next() => drop(self.targets.queues.lock().remove(&target)),
                Some((range, consumers)) = self.surveys.next() => self.take_survey(range, consumers),
                () = changes.changed(), if !self.watched.is_empty() => self.note_changes(changes.take()),
            }
        }
    }

    fn note_changes(&mut self, changed: BTreeSet<RangeId>) {
        for range in changed {
            if let Some(signal) = self.watched.get(&range) {
                signal.notify_one();
            } else {
                self.unsearched.insert(range);
            }
        }
    }

    fn search(&mut self) {
        self.targets.forget_errors(|target| self.targets.queues.lock().contains_key(target));
        for range in std::mem::take(&mut self.unsearched) {
            if range != RangeId::ROOT
                && self.ranges.leads(range)
                && let Entry::Vacant(entry) = self.watched.entry(range)
            {
                entry.insert(Arc::default());
                self.surveys.push(survey(self.ranges.clone(), range).boxed());
            }
        }
    }

    fn take_survey(&mut self, range: RangeId, consumers: Option<Vec<ConsumerStatus>>) {
        let (has_failed, consumers) = (consumers.is_none(), consumers.unwrap_or_default());
        let Some(signal) = self.watched.get(&range).cloned() else { return };
        if consumers.is_empty() {
            self.watched.remove(&range);
            let has_changed = signal.notified().now_or_never().is_some();
            self.unsearched.extend((has_failed || has_changed).then_some(range));
            return;
        }
        for consumer in consumers.iter().filter(|consumer| consumer.is_behind) {
            self.queue_of(&consumer.target).mark((range, consumer.bucket), consumer);
        }
        let count = u32::try_from(consumers.len()).unwrap_or(u32::MAX);
        let pause = PAUSE_MIN + PAUSE_PER_CONSUMER.saturating_mul(count);
        let is_behind = consumers.iter().any(|consumer| consumer.is_behind);
        let ranges = self.ranges.clone();
        let next = async move {
            let clock = ranges.host.clock.clone();
            clock.sleep(pause).await;
            if is_behind {
                clock.timeout(PAUSE_MAX, signal.notified()).await.unwrap_or_default();
            } else {
                signal.notified().await;
            }
            survey(ranges, range).await
        };
        self.surveys.push(next.boxed());
    }

    fn queue_of(&self, target: &TargetName) -> Arc<Queue> {
        let mut queues = self.targets.queues.lock();
        let queue = queues.entry(target.clone()).or_insert_with(|| {
            let (targets, ranges) = (self.targets.clone(), self.ranges.clone());
            let delivery =
                Delivery { name: target.clone(), targets, ranges, queue: Arc::default() };
            let queue = Arc::clone(&delivery.queue);
            let (task, handle) = delivery.run().remote_handle();
            self.ranges
                .host
                .tasks
                .spawn(TaskKind::Request("deliver notifications"), Box::pin(task));
            self.deliveries.push(handle);
            queue
        });
        Arc::clone(queue)
    }
}

/// There are no consumers if this node no longer leads the range.
async fn survey(ranges: LocalRanges, range: RangeId) -> Survey {
    if !ranges.leads(range) {
        return (range, Some(Vec::new()));
    }
    let consumers = ranges.consumers(range).await.inspect_err(|error| {
        tracing::debug!(%range, %error, "cannot read the consumers of a range");
    });
    (range, consumers.ok())
}
