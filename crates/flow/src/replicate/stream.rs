//! Sends the queues of one destination in one range, and records the results.
//!
//! Three loops run side by side: one reads pages, one sends their small items, and one sends large objects, which therefore
//! delay nothing else.

use super::handle::StreamId;
use super::store::Store;
use super::transfer::{Error, Outcome, Route, is_large};
use super::window::Window;
use crate::notify::LocalRanges;
use anyhow::Result;
use ashlar_host::{Backoff, Monotonic};
use ashlar_types::replication::{
    ENTRIES_MAX, Lane, LinkState, QueueEntry, Receipt, ReplicationOp, TransferResult,
};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

const PAGES_AT_ONCE: usize = 4;
const LARGE_AT_ONCE: usize = 4;
/// Once so many large objects wait, the pages behind them wait too.
const LARGE_WAITING_MAX: usize = 1024;
/// The most entries that an earlier leader can have had in flight.
const TAKEOVER_ENTRIES: u64 = (2 * (PAGES_AT_ONCE * ENTRIES_MAX + LARGE_WAITING_MAX)) as u64;
/// The pause between reads of an empty queue, shortly after its last entry and later.
const POLL_BUSY: Duration = Duration::from_millis(25);
const POLL_IDLE: Duration = Duration::from_millis(250);
const BUSY_FOR: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Longer than a process may pause, and than a request may stall.
const RECHECK_AFTER: Duration = Duration::from_secs(150);
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Stream {
    route: Route,
    ranges: LocalRanges,
    id: StreamId,
    window: Mutex<Window>,
}

/// Entries in flight, with their share of the memory.
struct Page {
    lane: Lane,
    entries: Vec<QueueEntry>,
    store: Arc<Store>,
    permits: [OwnedSemaphorePermit; 2],
}

/// The timed passes over a queue other than [`Lane::Waiting`].
struct Passes {
    lane: Lane,
    /// Of the pass that is running. Entries that fail again are appended after it.
    end: Option<u64>,
    next_at: Monotonic,
    interval: Backoff,
}

impl Stream {
    /// `taken_over` is the state in which this node found the queues, if an earlier stream may have left requests in flight.
    pub(super) fn new(
        route: Route,
        ranges: LocalRanges,
        id: StreamId,
        taken_over: Option<&LinkState>,
    ) -> Self {
        let mut window = Window::default();
        if let Some(waiting) = taken_over.map(|link| link.lane(Lane::Waiting)) {
            window.doubt(Lane::Waiting, waiting.end.min(waiting.start + TAKEOVER_ENTRIES));
        }
        Self { route, ranges, id, window: Mutex::new(window) }
    }

    /// Ends when the queues are empty, or the destination has changed. Returns whether it has cancelled no request.
    pub(super) async fn run(self) -> bool {
        let ((pages, page_receiver), (large, large_receiver)) =
            (mpsc::channel(0), mpsc::channel(LARGE_WAITING_MAX));
        let sending = page_receiver
            .for_each_concurrent(PAGES_AT_ONCE, |page| self.send_page(page, large.clone()));
        let sending_large = large_receiver
            .for_each_concurrent(LARGE_AT_ONCE, |(lane, entry)| self.send_large(lane, entry));
        tokio::select! {
            biased;
            () = Box::pin(sending) => {}
            () = Box::pin(sending_large) => {}
            () = Box::pin(self.watch()) => {}
            () = Box::pin(self.read(pages)) => {}
        }
        self.window.lock().is_empty()
    }

    fn now(&self) -> Monotonic {
        self.ranges.host.clock.now()
    }

    /// `None` if the stream must end.
    async fn state(&self) -> Option<LinkState> {
        let (range, bucket, link) = self.id;
        let links = self.ranges.links(range, Some(bucket)).await.ok()?.pop()?.links;
        let state = links.into_iter().find(|state| state.id == link)?;
        (self.ranges.leads(range) && state.destination.as_ref() == Some(&self.route.destination))
            .then_some(state)
    }

    /// Ends the stream even while the reader waits for a slow destination.
    async fn watch(&self) {
        while self.state().await.is_some() {
            self.ranges.host.clock.sleep(RETRY_MIN).await;
        }
    }

    async fn read(&self, mut pages: mpsc::Sender<Page>) {
        let passes = |lane, first, max| Passes {
            lane,
            end: None,
            next_at: self.now(),
            interval: Backoff::new(first, max),
        };
        let mut passes = [
            passes(Lane::Retry, RETRY_MIN, RETRY_MAX),
            passes(Lane::Recheck, RECHECK_INTERVAL, RECHECK_INTERVAL),
        ];
        let mut last_work = self.now();
        while let Some(state) = self.state().await {
            let may_send = self.window.lock().may_send(self.now());
            let stepped =
                if may_send { self.step(&state, &mut passes, &mut pages).await } else { Ok(false) };
            match stepped {
                Ok(true) => {
                    last_work = self.now();
                    continue;
                }
                Ok(false) => {}
                Err(error) => self.fail(&format!("{error:#}")),
            }
            let is_recent = self.now() - last_work < BUSY_FOR;
            if !is_recent
                && !state.is_scanning
                && state.lanes.iter().all(std::ops::Range::is_empty)
                && self.window.lock().is_empty()
            {
                return self.route.replicator.set_working(self.id);
            }
            self.ranges.host.clock.sleep(if is_recent { POLL_BUSY } else { POLL_IDLE }).await;
        }
    }

    /// Reads a page of each queue that is due. Returns whether to go on at once.
    async fn step(
        &self,
        state: &LinkState,
        passes: &mut [Passes],
        pages: &mut mpsc::Sender<Page>,
    ) -> Result<bool> {
        let (waiting, mut has_worked) = (state.lane(Lane::Waiting), false);
        let cursor = self.window.lock().cursor(Lane::Waiting).max(waiting.start);
        if cursor < waiting.end {
            self.read_page(Lane::Waiting, waiting.end, pages).await?;
            has_worked = true;
        } else if !waiting.is_empty() && self.window.lock().is_empty() {
            // A split has taken the entries, or a receipt has arrived late.
            self.acknowledge(Vec::new()).await?;
            self.window.lock().rewind(Lane::Waiting, 0);
        }
        // The scan stays just ahead of the reader, so that new changes do not wait behind it.
        if state.is_scanning && waiting.end.saturating_sub(cursor) <= ENTRIES_MAX as u64 {
            let op =
                ReplicationOp::Scan { link: self.id.2, now_ms: self.ranges.host.clock.wall_ms() };
            self.ranges.change_queues(self.id.0, self.id.1, op).await?;
            has_worked = true;
        }
        for passes in passes {
            has_worked |= self.continue_pass(passes, state, pages).await?;
        }
        // Short pages would cost the destination a commit each.
        if has_worked
            && !state.is_scanning
            && waiting.end.saturating_sub(cursor) < ENTRIES_MAX as u64
        {
            self.ranges.host.clock.sleep(POLL_BUSY).await;
        }
        Ok(has_worked)
    }

    async fn continue_pass(
        &self,
        passes: &mut Passes,
        state: &LinkState,
        pages: &mut mpsc::Sender<Page>,
    ) -> Result<bool> {
        let (lane, sequences) = (passes.lane, state.lane(passes.lane));
        if sequences.is_empty() {
            passes.interval.reset();
            (passes.end, passes.next_at) = (None, self.now() + passes.interval.delay());
        }
        if passes.end.is_none() && self.now() >= passes.next_at {
            // A split may have taken the entries.
            self.acknowledge(Vec::new()).await?;
            self.window.lock().rewind(lane, 0);
            passes.end = Some(sequences.end);
        }
        let Some(end) = passes.end else { return Ok(false) };
        if !self.read_page(lane, end, pages).await? {
            passes.interval.fail();
            (passes.end, passes.next_at) = (None, self.now() + passes.interval.delay());
        }
        Ok(true)
    }

    /// Hands over the next entries that are due. Returns whether more follow before `end`.
    async fn read_page(
        &self,
        lane: Lane,
        end: u64,
        pages: &mut mpsc::Sender<Page>,
    ) -> Result<bool> {
        let Route { replicator, target, .. } = &self.route;
        let store = self.route.store().await?;
        let of_target = Arc::clone(&store.pages).acquire_owned().await?;
        let permits = [of_target, replicator.account_pages(&target.account).acquire_owned().await?];
        let from = self.window.lock().cursor(lane);
        let (mut entries, next) = self.ranges.queue(self.id, lane, from).await?;
        let (read, now_ms) = (entries.len(), self.ranges.host.clock.wall_ms());
        entries.retain(|entry| match lane {
            Lane::Waiting => true,
            Lane::Retry => entry.sequence < end,
            Lane::Recheck => {
                Duration::from_millis(now_ms.abs_diff(entry.since_ms)) >= RECHECK_AFTER
            }
        });
        if self.route.destination.is_site() && !entries.is_empty() {
            Box::pin(self.route.await_configuration(&store)).await?;
        }
        let has_more = entries.len() == read && from < next && next < end;
        self.window.lock().admit(lane, &mut entries, next);
        if !entries.is_empty() {
            pages.send(Page { lane, entries, store, permits }).await?;
        }
        Ok(has_more)
    }

    async fn send_page(&self, page: Page, mut large_objects: mpsc::Sender<(Lane, QueueEntry)>) {
        let Page { lane, entries, store, permits } = page;
        let (large, small): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_large);
        if !small.is_empty() {
            let outcomes = Box::pin(self.route.send_small(&store, lane, &small)).await;
            self.record(lane, small.into_iter().zip(outcomes).collect()).await;
        }
        drop((store, permits));
        for entry in large {
            // The receiver lives as long as this future.
            large_objects.send((lane, entry)).await.unwrap_or_default();
        }
    }

    async fn send_large(&self, lane: Lane, entry: QueueEntry) {
        let is_paused = self.window.lock().is_paused(self.now());
        let outcome = match self.route.store().await {
            Ok(_) if is_paused => Err(Error::Skipped),
            Ok(store) => Box::pin(self.route.send_large(&store, lane, &entry)).await,
            Err(error) => Err(Error::Link(format!("{error:#}"))),
        };
        self.record(lane, vec![(entry, outcome)]).await;
    }

    async fn record(&self, lane: Lane, outcomes: Vec<(QueueEntry, Outcome)>) {
        let mut receipts = Vec::new();
        if outcomes
            .iter()
            .any(|(_, outcome)| !matches!(outcome, Err(Error::Link(_) | Error::Skipped)))
        {
            self.window.lock().succeed();
            self.route.replicator.set_working(self.id);
        }
        for (entry, outcome) in outcomes {
            let result = self.result_of(lane, &entry, outcome);
            let QueueEntry { key, item, revision, .. } = entry;
            match result {
                Some(result) => receipts.push(Receipt { key, item, revision, result }),
                None => self.window.lock().release(key, item, false),
            }
        }
        if receipts.is_empty() {
            return;
        }
        let recorded = self.acknowledge(receipts.clone()).await;
        let mut window = self.window.lock();
        receipts.into_iter().for_each(|it| window.release(it.key, it.item, recorded.is_ok()));
        if let Err(error) = recorded {
            tracing::debug!(range = %self.id.0, %error, "cannot record the results of replication");
            window.back_off(self.now());
        }
    }

    /// `None` if the entry keeps its place.
    fn result_of(
        &self,
        lane: Lane,
        entry: &QueueEntry,
        outcome: Outcome,
    ) -> Option<TransferResult> {
        let count = |outcome| {
            metrics::counter!("ashlar_replication_items_total", "outcome" => outcome).increment(1);
        };
        let (result, text) = match outcome {
            Ok(()) => {
                count("sent");
                let is_doubtful = self.route.destination.remote.is_none()
                    && self.window.lock().is_doubtful(lane, entry.sequence);
                return Some(if is_doubtful {
                    TransferResult::Unconfirmed
                } else {
                    TransferResult::Done
                });
            }
            Err(Error::Skipped) => return None,
            Err(Error::Link(text)) => {
                self.fail(&text);
                return ashlar_types::bug!("failed-transfer-acknowledged")
                    .then_some(TransferResult::Done);
            }
            Err(Error::Failed(text)) => (TransferResult::Failed, text),
            Err(Error::Refused(text)) => (TransferResult::Refused, text),
        };
        count("failed");
        self.report(&format!("{}: {text}", String::from_utf8_lossy(&entry.key)), false);
        Some(result)
    }

    fn fail(&self, text: &str) {
        self.window.lock().back_off(self.now());
        self.report(text, true);
    }

    fn report(&self, text: &str, is_whole_link: bool) {
        let Route { replicator, name, target, .. } = &self.route;
        if replicator.set_error(self.id, text, is_whole_link) {
            tracing::warn!(bucket = %name, %target, error = crate::notify::printable(text), "cannot replicate; retrying");
        }
    }

    async fn acknowledge(&self, receipts: Vec<Receipt>) -> Result<()> {
        let (range, bucket, link) = self.id;
        let op =
            ReplicationOp::Acknowledge { link, now_ms: self.ranges.host.clock.wall_ms(), receipts };
        self.ranges.change_queues(range, bucket, op).await
    }
}
