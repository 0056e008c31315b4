//! Delivers the events of one target, and saves its checkpoints. Targets share nothing, so none can delay another.

use super::queue::{Place, Queue};
use super::ranges::{COMMAND_EVENTS, LocalRanges, Stream};
use super::sink::{Sent, Sink};
use super::targets::Targets;
use anyhow::{Context, Result, ensure};
use ashlar_brokers::Message;
use ashlar_types::Generation;
use ashlar_types::notification::{ConsumerOp, Deliverable, TargetName, Undelivered};
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The most streams in one round.
const ROUND_STREAMS: usize = 16;
/// A round reads twice as many events as the last one delivered or kept, within these bounds, so a slow target costs little.
const ROUND_EVENTS_MIN: u64 = 32;
const ROUND_EVENTS_MAX: u64 = 1000;
/// A round starts no request after this time, so that it notices a change of the target or the leader.
pub(super) const ROUND_TIME: Duration = Duration::from_secs(1);
/// Limits the attempts on a target that is down, however many streams it has.
pub(super) const FAILED_ROUND_PAUSE: Duration = Duration::from_millis(100);
/// A stream that has reached either limit keeps no further events, and stops at the next refusal.
const KEPT_EVENTS_MAX: u64 = 10_000;
const KEPT_BYTES_MAX: u64 = 4 << 20;
/// A stalled stream looks past as many events as it could keep.
const STALLED_PAGES: u64 = KEPT_EVENTS_MAX / ROUND_EVENTS_MAX;
/// The most messages of one stream in a batch.
const BATCH_EVENTS: usize = 1000;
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
    kept: u64,
    error: Option<String>,
}

impl Delivery {
    /// Returns when the target has been idle for a while.
    pub(super) async fn run(self) -> TargetName {
        tokio::select! {
            biased;
            () = Box::pin(self.deliver()) => {}
            () = Box::pin(self.retry_kept()) => {}
            () = Box::pin(self.maintain()) => {}
        }
        self.name
    }

    async fn deliver(&self) {
        let (clock, mut sink, mut last) = (&self.ranges.host.clock, None, None);
        let mut events = ROUND_EVENTS_MIN;
        loop {
            if self.queue.next_retry().is_none() {
                self.targets.set_error(&self.name, None);
            }
            let places = self.queue.due(last, ROUND_STREAMS, clock.now());
            let Some(place) = places.last() else {
                self.until_due().await;
                continue;
            };
            last = Some(place.stream);
            let Outcome { delivered, kept, error } = self.round(places, events, &mut sink).await;
            events = (2 * (delivered + kept)).clamp(ROUND_EVENTS_MIN, ROUND_EVENTS_MAX);
            metrics::counter!("ashlar_notifications_total", "outcome" => "delivered")
                .increment(delivered);
            if let Some(error) = error {
                metrics::counter!("ashlar_notifications_total", "outcome" => "failed").increment(1);
                self.targets.set_error(&self.name, Some(&error));
                if delivered == 0 {
                    clock.sleep(FAILED_ROUND_PAUSE).await;
                }
            }
        }
    }

    async fn until_due(&self) {
        let (clock, marked) = (&self.ranges.host.clock, self.queue.wake.notified());
        match self.queue.next_retry() {
            Some(at) => clock.timeout(at - clock.now(), marked).await.unwrap_or_default(),
            None => marked.await,
        }
    }

    /// Reads a page of each stream and sends what it can.
    async fn round(&self, places: Vec<Place>, events: u64, sink: &mut Option<Sink>) -> Outcome {
        let (mut pages, mut outcome) = (self.read_pages(places, events).await, Outcome::default());
        if pages.iter().any(|(place, read)| !place.sendable(&read.page).is_empty()) {
            match self.targets.current_sink(&self.name, sink).await {
                Ok(sink) => outcome = self.send_pages(&mut pages, sink).await,
                Err(error) => {
                    pages.iter_mut().for_each(|(place, _)| place.fail());
                    outcome.error = Some(format!("{error:#}"));
                }
            }
        }
        for (mut place, Deliverable { page, .. }) in pages {
            match Box::pin(self.keep_refused(&mut place, &page)).await {
                Ok(kept) => outcome.kept += kept,
                Err(error) => {
                    place.fail();
                    outcome.error = Some(format!("{error:#}"));
                }
            }
            self.queue.advance(place, &page, self.ranges.host.clock.now());
        }
        outcome
    }

    /// Has the range keep the refused events, so that the checkpoint can pass them. Returns their number.
    async fn keep_refused(&self, place: &mut Place, page: &Undelivered) -> Result<u64> {
        let refused = place.refused(page);
        for events in refused.chunks(COMMAND_EVENTS.into()) {
            let (count, bytes) = self.ranges.kept_size(place.stream, &self.name.name).await?;
            ensure!(
                count < KEPT_EVENTS_MAX && bytes < KEPT_BYTES_MAX,
                "the bucket {} has reached the limit of refused events, and waits until some are delivered or dropped",
                place.bucket
            );
            let op = ConsumerOp::Keep { target: self.name.name.clone(), events: events.to_vec() };
            self.ranges.execute(place.stream, op).await.context("cannot keep a refused event")?;
            events.iter().for_each(|((_, sequencer), _)| place.set_kept(*sequencer));
        }
        Ok(refused.len() as u64)
    }

    async fn read_pages(&self, places: Vec<Place>, events: u64) -> Vec<(Place, Deliverable)> {
        let (streams, mut pages) = (places.len() as u64, Vec::new());
        for mut place in places {
            // A probe looks ahead for a key that has not failed.
            let events = if place.is_probe() { ROUND_EVENTS_MAX } else { events };
            let limit = u32::try_from(events / streams).unwrap_or(u32::MAX);
            match Box::pin(self.read_stream(&place, limit)).await {
                Ok(read) => {
                    place.begin(&read);
                    pages.push((place, read));
                }
                // The next survey of the range adds the stream again.
                Err(error) => {
                    tracing::debug!(range = %place.stream.0, %error, "cannot read undelivered events");
                    self.queue.prune(|stream| stream != place.stream);
                }
            }
        }
        pages
    }

    /// Reads one page, or several as one if the stream is stalled.
    async fn read_stream(&self, place: &Place, limit: u32) -> Result<Deliverable> {
        let (stream, target) = (place.stream, &self.name.name);
        let mut all = self.ranges.undelivered(stream, target, place.position, limit).await?;
        for _ in 1..STALLED_PAGES {
            if !place.is_stalled() || !all.page.more {
                break;
            }
            let next = self.ranges.undelivered(stream, target, all.page.position, limit).await?;
            // If a key became blocked between the reads, keeping only its later events would reorder it.
            if !next.blocked.is_empty() && !keys(&next, true).is_disjoint(&keys(&all, false)) {
                break;
            }
            (all.page.position, all.page.more) = (next.page.position, next.page.more);
            all.has_kept |= next.has_kept;
            all.page.events.extend(next.page.events);
            all.blocked.extend(next.blocked);
            all.descriptions.extend(next.descriptions);
        }
        Ok(all)
    }

    /// Sends batches with one event for each key, so that a key's next event follows the acknowledgement of its last.
    async fn send_pages(&self, pages: &mut [(Place, Deliverable)], sink: &mut Sink) -> Outcome {
        let clock = &self.ranges.host.clock;
        let (deadline, mut outcome) = (clock.now() + ROUND_TIME, Outcome::default());
        while outcome.error.is_none() && clock.now() < deadline {
            let (messages, sources): (Vec<_>, Vec<_>) = self.batch(pages).into_iter().unzip();
            if messages.is_empty() {
                break;
            }
            let Sent { acknowledged, refused, failed, .. } = sink.send(&messages, deadline).await;
            for (page, sequencer) in acknowledged.iter().map(|&at| sources[at]) {
                pages[page].0.acknowledge(sequencer);
            }
            outcome.delivered += acknowledged.len() as u64;
            let refused = refused.into_iter().map(|one| (one, true));
            for ((at, error), is_final) in refused.chain(failed.into_iter().map(|one| (one, false)))
            {
                let (page, sequencer) = sources[at];
                if pages[page].0.reject(sequencer, &error, is_final) {
                    metrics::counter!("ashlar_notifications_total", "outcome" => "refused")
                        .increment(1);
                } else {
                    outcome.error = Some(error);
                }
            }
        }
        outcome
    }

    /// Each message with its page and sequencer. The pages take turns, because a target may not get through the batch.
    fn batch(&self, pages: &[(Place, Deliverable)]) -> Vec<(Message, (usize, Generation))> {
        let mut ranked = Vec::new();
        for (index, (place, Deliverable { page, descriptions, .. })) in pages.iter().enumerate() {
            for (rank, one) in place.sendable(page).into_iter().take(BATCH_EVENTS).enumerate() {
                let source = (index, one.event.sequencer);
                let (created_ms, metadata) = (page.bucket_created_ms, descriptions.get(&source.1));
                let message = self.message(place.stream, &place.bucket, created_ms, one, metadata);
                ranked.push(((rank, place.is_probe()), (message, source)));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, entry)| entry).collect()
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

fn keys(read: &Deliverable, is_blocked: bool) -> BTreeSet<&[u8]> {
    let events = read.page.events.iter().map(|one| &one.event);
    let selected = events.filter(|event| read.blocked.contains(&event.sequencer) == is_blocked);
    selected.map(|event| event.key.as_slice()).collect()
}
