//! Delivers the events of one target, and saves its checkpoints. Targets share nothing, so none can delay another.

use super::queue::{Place, Queue};
use super::ranges::{LocalRanges, Stream};
use super::sink::{Sent, Sink};
use super::targets::Targets;
use ashlar_brokers::Message;
use ashlar_host::Monotonic;
use ashlar_types::feed::PAGE_EVENTS_MAX;
use ashlar_types::notification::{ConsumerOp, Matched, TargetName, Undelivered};
use futures::{StreamExt, stream};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;

/// The most streams in one round. They share [`PAGE_EVENTS_MAX`].
const ROUND_STREAMS: usize = 16;
/// A round starts no request after this time, so that it notices a change of the target or the leader.
const ROUND_TIME: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const CHECKPOINTS_AT_ONCE: usize = 16;
/// A delivery closes its connections after this many intervals without work.
const IDLE_INTERVALS: u32 = 60;

pub(super) struct Delivery {
    pub(super) name: TargetName,
    pub(super) targets: Targets,
    pub(super) ranges: LocalRanges,
    pub(super) queue: Arc<Queue>,
}

#[derive(Default)]
struct Outcome {
    delivered: u64,
    error: Option<String>,
}

impl Delivery {
    /// Returns when the target has been idle for a while.
    pub(super) async fn run(self) -> TargetName {
        tokio::select! {
            biased;
            () = Box::pin(self.deliver()) => {}
            () = Box::pin(self.maintain()) => {}
        }
        self.name
    }

    async fn deliver(&self) {
        let (mut sink, mut last, mut backoff) = (None, None, None::<Duration>);
        loop {
            // A target that is down gets one message at a time.
            let is_probe = backoff.is_some();
            let places = self.queue.due(last, if is_probe { 1 } else { ROUND_STREAMS });
            let Some(place) = places.last() else {
                self.targets.set_error(&self.name, None);
                self.queue.wake.notified().await;
                continue;
            };
            last = Some(place.stream);
            let share = PAGE_EVENTS_MAX / u32::try_from(places.len()).unwrap_or(PAGE_EVENTS_MAX);
            let outcome = self.round(places, if is_probe { 1 } else { share }, &mut sink).await;
            metrics::counter!("ashlar_notifications_total", "outcome" => "delivered")
                .increment(outcome.delivered);
            if outcome.delivered > 0 {
                backoff = None;
            } else if outcome.error.is_some() {
                backoff = Some(backoff.map_or(BACKOFF_MIN, |delay| BACKOFF_MAX.min(delay * 2)));
            } else {
                continue;
            }
            self.targets.set_error(&self.name, outcome.error.as_deref());
            if outcome.error.is_some() {
                metrics::counter!("ashlar_notifications_total", "outcome" => "failed").increment(1);
                self.ranges.host.clock.sleep(backoff.unwrap_or(BACKOFF_MIN)).await;
            }
        }
    }

    /// Reads a page of each stream and sends what it can.
    async fn round(&self, places: Vec<Place>, limit: u32, sink: &mut Option<Sink>) -> Outcome {
        let (mut pages, mut outcome) = (Vec::new(), Outcome::default());
        for place in places {
            match self
                .ranges
                .undelivered(place.stream, &self.name.name, place.position, limit)
                .await
            {
                Ok(page) => pages.push((place, page)),
                // The next survey of the range adds the stream again.
                Err(error) => {
                    tracing::debug!(range = %place.stream.0, %error, "cannot read undelivered events");
                    self.queue.prune(|stream| stream != place.stream);
                }
            }
        }
        if pages.iter().any(|(place, page)| !place.sendable(page).is_empty()) {
            match self.targets.current_sink(&self.name, sink).await {
                Ok(sink) => outcome = self.send_pages(&mut pages, sink).await,
                Err(error) => outcome.error = Some(format!("{error:#}")),
            }
        }
        pages.into_iter().for_each(|(place, page)| self.queue.advance(place, &page));
        outcome
    }

    /// Sends batches with one event for each key, so that a key's next event follows the acknowledgement of its last.
    async fn send_pages(&self, pages: &mut [(Place, Undelivered)], sink: &mut Sink) -> Outcome {
        let clock = &self.ranges.host.clock;
        let (deadline, mut outcome): (Monotonic, _) =
            (clock.now() + ROUND_TIME, Outcome::default());
        while outcome.error.is_none() && clock.now() < deadline {
            let mut batch = Vec::new();
            for (index, (place, page)) in pages.iter().enumerate() {
                let entry =
                    |one: &Matched| (self.message(place, one), (index, one.event.sequencer));
                batch.extend(place.sendable(page).into_iter().map(entry));
            }
            if batch.is_empty() {
                break;
            }
            // A slow target may not get through the batch.
            batch.sort_by_key(|(message, _)| message.time_ms);
            let (messages, sources): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let Sent { acknowledged, error } = sink.send(&messages, deadline).await;
            for (index, sequencer) in acknowledged.iter().map(|&at| sources[at]) {
                pages[index].0.acknowledge(sequencer);
            }
            outcome = Outcome { delivered: outcome.delivered + acknowledged.len() as u64, error };
        }
        outcome
    }

    fn message(&self, place: &Place, matched: &Matched) -> Message {
        let (event, bucket) = (&matched.event, place.bucket.as_str());
        let body = ashlar_s3::notification::message(
            bucket,
            &self.name.account,
            self.targets.region(),
            matched,
        );
        // Two ranges use the same sequencers for different keys.
        let time_ms = event.source.time_ms();
        let origin = format!("{}/{}/{}/{time_ms}/", self.name, place.stream.1.0, event.sequencer.0);
        let id =
            hex::encode(&Sha256::new_with_prefix(origin).chain_update(&event.key).finalize()[..16]);
        let key = format!("{bucket}/{}", String::from_utf8_lossy(&event.key));
        Message { id, key, time_ms, body: body.into() }
    }

    async fn maintain(&self) {
        let mut idle_intervals = 0;
        while idle_intervals < IDLE_INTERVALS {
            self.ranges.host.clock.sleep(CHECKPOINT_INTERVAL).await;
            idle_intervals = if self.queue.is_empty() { idle_intervals + 1 } else { 0 };
            let save = |(stream, position)| async move {
                let op = ConsumerOp::Checkpoint { target: self.name.name.clone(), position };
                if self.execute(stream, op).await {
                    self.queue.set_saved(stream, position);
                }
            };
            stream::iter(self.queue.unsaved()).for_each_concurrent(CHECKPOINTS_AT_ONCE, save).await;
            self.discard_if_removed().await;
            self.queue.prune(|(range, _)| self.ranges.leads(range));
        }
    }

    /// Events that neither a rule nor a target exists for could never be delivered.
    async fn discard_if_removed(&self) {
        let inactive = self.queue.inactive();
        if inactive.is_empty() || !self.targets.is_removed(&self.name).await {
            return;
        }
        for (stream, bucket) in inactive {
            if self.execute(stream, ConsumerOp::Discard { target: self.name.name.clone() }).await {
                metrics::counter!("ashlar_notification_backlogs_discarded_total").increment(1);
                tracing::warn!(%bucket, target = %self.name, "discarded the undelivered notifications of a removed target");
                self.queue.prune(|other| other != stream);
            }
        }
    }

    async fn execute(&self, stream: Stream, op: ConsumerOp) -> bool {
        let result = self.ranges.execute(stream, op).await;
        result
            .inspect_err(
                |error| tracing::debug!(range = %stream.0, %error, "cannot change a consumer"),
            )
            .is_ok()
    }
}
