//! Sends the kept events of one target again, on a connection of its own, so that they delay no other event.
//!
//! Each stream is probed with one event, of each key in turn. A success or a user's request starts a sweep over its keys.

use super::delivery::{Delivery, FAILED_ROUND_PAUSE, ROUND_TIME};
use super::queue::BACKOFF;
use super::ranges::Stream;
use super::sink::Sink;
use anyhow::Result;
use ashlar_host::{Backoff, Monotonic};
use ashlar_types::notification::{ConsumerOp, EventId, KeptEvent, KeptPage};
use ashlar_types::{BucketName, Generation};
use std::collections::BTreeMap;
use std::time::Duration;

const SWEEP_EVENTS: u32 = 128;
const IDLE_PAUSE: Duration = Duration::from_secs(1);

struct Retry {
    bucket: BucketName,
    /// The next key. A read always starts at the oldest event of a key.
    from: Vec<u8>,
    is_sweep: bool,
    backoff: Backoff,
    due: Monotonic,
}

#[derive(Default)]
struct Outcome {
    delivered: Vec<EventId>,
    /// The refusals of events that had none yet.
    refusals: Vec<(EventId, Option<String>)>,
    has_failed: bool,
    next_key: Vec<u8>,
}

impl Delivery {
    pub(super) async fn retry_kept(&self) {
        let (clock, mut sink, mut retries) = (&self.ranges.host.clock, None, BTreeMap::new());
        loop {
            let now = clock.now();
            retries = self.current_retries(retries, now);
            let Some((&stream, retry)) = retries.iter_mut().min_by_key(|(_, one)| one.due) else {
                sink = None;
                clock.sleep(IDLE_PAUSE).await;
                continue;
            };
            if retry.due <= now {
                if let Err(error) = Box::pin(self.retry_page(stream, retry, &mut sink)).await {
                    tracing::debug!(range = %stream.0, %error, "cannot retry refused events");
                    retry.is_sweep = false;
                }
                if retry.is_sweep {
                    retry.due = clock.now();
                    continue;
                }
                retry.due = clock.now() + retry.backoff.fail();
            }
            clock.sleep(FAILED_ROUND_PAUSE).await;
        }
    }

    fn current_retries(
        &self,
        mut earlier: BTreeMap<Stream, Retry>,
        due: Monotonic,
    ) -> BTreeMap<Stream, Retry> {
        let mut retries = BTreeMap::new();
        for (stream, bucket, is_sweep) in self.queue.take_retries() {
            let new = Retry { bucket, from: Vec::new(), is_sweep, backoff: BACKOFF, due };
            retries.insert(stream, earlier.remove(&stream).filter(|_| !is_sweep).unwrap_or(new));
        }
        retries
    }

    async fn retry_page(
        &self,
        stream: Stream,
        retry: &mut Retry,
        sink: &mut Option<Sink>,
    ) -> Result<()> {
        let Some(page) = self.next_page(stream, retry).await? else {
            self.queue.read_again(stream);
            return Ok(());
        };
        let sink = self.targets.current_sink(&self.name, sink).await?;
        let outcome = self.send_kept(stream, &retry.bucket, &page, sink).await;
        if outcome.delivered.is_empty() {
            retry.is_sweep &= !outcome.has_failed;
        } else {
            metrics::counter!("ashlar_notifications_total", "outcome" => "delivered")
                .increment(outcome.delivered.len() as u64);
            let (target, events) = (self.name.name.clone(), outcome.delivered);
            self.ranges.execute(stream, ConsumerOp::Release { target, events }).await?;
            (retry.is_sweep, retry.backoff) = (true, BACKOFF);
        }
        retry.from = outcome.next_key;
        if !outcome.refusals.is_empty() {
            let (target, events) = (self.name.name.clone(), outcome.refusals);
            self.ranges.execute(stream, ConsumerOp::Keep { target, events }).await?;
        }
        Ok(())
    }

    /// After the last key, a sweep ends and the first key is probed. `None` if no event is left.
    async fn next_page(&self, stream: Stream, retry: &mut Retry) -> Result<Option<KeptPage>> {
        loop {
            let limit = if retry.is_sweep { SWEEP_EVENTS } else { 1 };
            let from = (retry.from.clone(), Generation(0));
            let page = self.ranges.kept(stream, &self.name.name, from, limit).await?;
            if !page.events.is_empty() {
                return Ok(Some(page));
            }
            retry.is_sweep = false;
            if std::mem::take(&mut retry.from).is_empty() {
                return Ok(None);
            }
        }
    }

    /// Sends the events of each key in order, up to the first that is not acknowledged.
    async fn send_kept(
        &self,
        stream: Stream,
        bucket: &BucketName,
        page: &KeptPage,
        sink: &mut Sink,
    ) -> Outcome {
        let clock = &self.ranges.host.clock;
        let (deadline, mut outcome) = (clock.now() + ROUND_TIME, Outcome::default());
        let mut keys = Vec::from_iter(page.events.chunk_by(|one, next| key(one) == key(next)));
        // The last key may have further events.
        outcome.next_key = page.events.last().map(key).unwrap_or_default().to_vec();
        while !keys.is_empty() && clock.now() < deadline {
            let (mut messages, created_ms) = (Vec::new(), page.bucket_created_ms);
            for events in &keys {
                let (matched, description) = (&events[0].matched, events[0].description.as_ref());
                messages.push(self.message(stream, bucket, created_ms, matched, description));
            }
            let sent = sink.send(&messages, deadline).await;
            for at in sent.acknowledged {
                outcome.delivered.push(keys[at][0].id());
                keys[at] = &keys[at][1..];
            }
            outcome.has_failed |= !sent.failed.is_empty();
            for (at, error) in sent.refused.into_iter().chain(sent.failed) {
                outcome.skip_key(&std::mem::take(&mut keys[at])[0], error);
            }
            keys.retain(|events| !events.is_empty());
        }
        if let Some(events) = keys.first() {
            outcome.next_key = key(&events[0]).to_vec();
        }
        outcome
    }
}

impl Outcome {
    fn skip_key(&mut self, event: &KeptEvent, error: String) {
        if event.error.is_none() {
            self.refusals.push((event.id(), Some(error)));
        }
        if self.next_key == key(event) {
            self.next_key.push(0);
        }
    }
}

fn key(event: &KeptEvent) -> &[u8] {
    &event.matched.event.key
}
