//! Connects the current request to its account. Outside a request, the functions here limit nothing.

use super::{Account, Fairness, Turn};
use ashlar_s3::access::Scheduler;
use ashlar_s3::{Code, S3Error, S3Result};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A request that takes this many turns, such as a stream or a batch of deletes, adds [`LONG_WEIGHT`] to its account's load.
const LONG_TURNS: u64 = 8;
const LONG_WEIGHT: u32 = 15;

tokio::task_local! {
    pub(crate) static CURRENT: Arc<Ticket>;
}

/// One request, until the end of its response.
pub(crate) struct Ticket {
    fairness: Arc<Fairness>,
    account: OnceLock<Arc<Account>>,
    turn: Mutex<Option<Turn>>,
    turns_taken: AtomicU64,
    feed_reader: OnceLock<Option<OwnedSemaphorePermit>>,
}

impl Ticket {
    pub(crate) fn new(fairness: &Arc<Fairness>) -> Arc<Self> {
        Arc::new(Self {
            fairness: Arc::clone(fairness),
            account: OnceLock::new(),
            turn: Mutex::default(),
            turns_taken: AtomicU64::new(0),
            feed_reader: OnceLock::new(),
        })
    }

    pub(crate) fn is_stranger(&self) -> bool {
        self.account.get().is_none()
    }

    pub(crate) fn end_turn(&self) {
        *self.turn.lock() = None;
    }

    async fn take_turn(&self) -> Option<Turn> {
        let held = self.turn.lock().take();
        if held.is_some() {
            return held;
        }
        let account = self.account.get()?;
        if self.turns_taken.fetch_add(1, Ordering::Relaxed) + 1 == LONG_TURNS {
            self.fairness.state().add_load(account, LONG_WEIGHT);
        }
        Some(self.fairness.turn(account).await)
    }

    async fn hold_turn(&self) {
        let turn = self.take_turn().await;
        *self.turn.lock() = turn;
    }
}

#[async_trait]
impl Scheduler for Ticket {
    async fn enter(&self, account: &str, is_anonymous: bool) -> S3Result<()> {
        // A website request can run several operations.
        if self.account.get().is_none() {
            let account = self.fairness.admit(account, is_anonymous).ok_or_else(|| {
                metrics::counter!("ashlar_s3_shed_total").increment(1);
                S3Error::new(
                    Code::SlowDown,
                    "the account has too many requests in progress on this gateway",
                )
            })?;
            self.account.get_or_init(|| account);
        }
        self.hold_turn().await;
        Ok(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(account) = self.account.get() {
            let extra = if *self.turns_taken.get_mut() >= LONG_TURNS { LONG_WEIGHT } else { 0 };
            account.load.fetch_sub(1 + extra, Ordering::Relaxed);
            account.requests.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A turn for one step: the one that the request holds, or else the next.
pub(crate) async fn take_turn() -> Option<Turn> {
    current()?.take_turn().await
}

/// Waits until the request holds a turn, which lasts until [`end_turn`] or the start of the response.
pub(crate) async fn hold_turn() {
    if let Some(ticket) = current() {
        ticket.hold_turn().await;
    }
}

pub(crate) fn end_turn() {
    if let Some(ticket) = current() {
        ticket.end_turn();
    }
}

/// Counts the request among its account's readers of change feeds, unless there are too many.
pub(crate) fn admit_feed_reader() -> bool {
    let Some(ticket) = current() else { return true };
    let Some(account) = ticket.account.get() else { return true };
    let acquire = || Arc::clone(&account.feed_readers).try_acquire_owned().ok();
    ticket.feed_reader.get_or_init(acquire).is_some()
}

/// Whether the request has been neither authenticated nor authorised.
pub(crate) fn is_stranger() -> bool {
    current().is_some_and(|ticket| ticket.is_stranger())
}

/// The part of the memory budget that the request draws on.
pub(crate) fn memory_share() -> Option<Arc<Semaphore>> {
    let ticket = current()?;
    Some(Arc::clone(
        ticket.account.get().map_or(&ticket.fairness.stranger_memory, |account| &account.memory),
    ))
}

fn current() -> Option<Arc<Ticket>> {
    CURRENT.try_with(Arc::clone).ok()
}
