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
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Between searches for ranges with consumers.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// While the cluster has no target, only every so many searches run.
const IDLE_SEARCHES: u64 = 30;
/// The pause between two surveys of a range grows with its consumers, which bounds their share of the processor.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_PER_CONSUMER: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Delivers notifications on a metadata node.
pub struct Notifier {
    targets: Targets,
    ranges: LocalRanges,
    /// The ranges with a survey.
    watched: BTreeSet<RangeId>,
    surveys: FuturesUnordered<BoxFuture<'static, (RangeId, Vec<ConsumerStatus>)>>,
    /// Dropping a handle cancels its task.
    deliveries: FuturesUnordered<RemoteHandle<TargetName>>,
}

impl Notifier {
    /// Delivers the events of the ranges that `leading` reports.
    pub fn new(targets: Targets, leading: Leading) -> Self {
        let ranges = LocalRanges { host: targets.host().clone(), leading };
        let (surveys, deliveries) = (FuturesUnordered::new(), FuturesUnordered::new());
        Self { targets, ranges, watched: BTreeSet::new(), surveys, deliveries }
    }

    /// Runs until it is dropped. The next leader repeats the events after the last checkpoint.
    pub async fn run(mut self) {
        let clock = self.ranges.host.clock.clone();
        // The deliveries of an earlier notifier ended with it.
        self.targets.queues.lock().clear();
        let (mut timer, mut ticks) = (clock.tick(SEARCH_INTERVAL), 0);
        loop {
            tokio::select! {
                biased;
                () = &mut timer => {
                    (timer, ticks) = (clock.tick(SEARCH_INTERVAL), ticks + 1);
                    if ticks % IDLE_SEARCHES == 0 || self.targets.exist() {
                        self.search();
                    }
                }
                Some(target) = self.deliveries.next() => drop(self.targets.queues.lock().remove(&target)),
                Some((range, consumers)) = self.surveys.next() => self.take_survey(range, &consumers),
            }
        }
    }

    fn search(&mut self) {
        self.targets.forget_errors(|target| self.targets.queues.lock().contains_key(target));
        for range in self.ranges.led() {
            if self.watched.insert(range) {
                self.surveys.push(survey(self.ranges.clone(), range, None).boxed());
            }
        }
    }

    fn take_survey(&mut self, range: RangeId, consumers: &[ConsumerStatus]) {
        if consumers.is_empty() {
            self.watched.remove(&range);
            return;
        }
        for consumer in consumers.iter().filter(|consumer| consumer.is_behind) {
            self.queue_of(&consumer.target).mark((range, consumer.bucket), consumer);
        }
        let count = u32::try_from(consumers.len()).unwrap_or(u32::MAX);
        let pause = PAUSE_MIN + PAUSE_PER_CONSUMER.saturating_mul(count);
        self.surveys.push(survey(self.ranges.clone(), range, Some(pause)).boxed());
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

/// The consumers of a range; with `pause`, after its next entry. There are none if this node no longer leads it.
async fn survey(
    ranges: LocalRanges,
    range: RangeId,
    pause: Option<Duration>,
) -> (RangeId, Vec<ConsumerStatus>) {
    if let Some(pause) = pause {
        let clock = &ranges.host.clock;
        clock.sleep(pause).await;
        clock
            .timeout(PAUSE_MAX, ranges.leading.meta.until_applied(range))
            .await
            .unwrap_or_default();
    }
    if !ranges.leads(range) {
        return (range, Vec::new());
    }
    let consumers = ranges.consumers(range).await.unwrap_or_else(|error| {
        tracing::debug!(%range, %error, "cannot read the consumers of a range");
        Vec::new()
    });
    (range, consumers)
}
