//! Limits and times the blocking operations ("visits") on one disk.
//!
//! Each operation occupies a thread, indefinitely if the disk hangs. Their number per disk is
//! therefore limited, and they run on dedicated threads ([`ashlar_host::Tasks::at_disk`]), so that
//! hung disks cannot starve the others. The age of the oldest operation shows whether the disk
//! responds.

use crate::StoreError;
use ashlar_host::{Host, Monotonic};
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit on concurrent requests per disk. More would not increase throughput.
pub(crate) const VISITORS_MAX: usize = 64;
/// A disk counts as hung when an operation takes this long. Devices retry internally for some
/// seconds, and an overloaded machine can delay a sync for as long.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(10);
/// While an operation has been running for this long, the device's queue may be full.
pub(crate) const RESPONSIVE_WITHIN: Duration = Duration::from_millis(100);

/// The running operations of a disk.
pub(crate) struct Visits {
    permits: Arc<Semaphore>,
    running: Arc<Mutex<Running>>,
}

#[derive(Default)]
struct Running {
    next: u64,
    since: BTreeMap<u64, Monotonic>,
}

/// A running operation, which ends when this is dropped.
pub(crate) struct Visit {
    running: Arc<Mutex<Running>>,
    number: u64,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Default for Visits {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(VISITORS_MAX)), running: Arc::default() }
    }
}

impl Visits {
    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock()
    }

    /// Registers an operation without a permit, for a caller that already has its own thread.
    pub(crate) fn enter(&self, host: &Host) -> Visit {
        self.enter_with(host, None)
    }

    fn enter_with(&self, host: &Host, permit: Option<OwnedSemaphorePermit>) -> Visit {
        let now = host.clock.now();
        let mut running = self.running();
        let number = running.next;
        running.next += 1;
        running.since.insert(number, now);
        drop(running);
        Visit { running: self.running.clone(), number, _permit: permit }
    }

    /// How long the oldest visit has lasted.
    pub(crate) fn oldest(&self, host: &Host) -> Duration {
        let oldest = self.running().since.values().next().copied();
        oldest.map_or(Duration::ZERO, |since| host.clock.now() - since)
    }

    /// Whether the disk is neither saturated nor stalled.
    pub(crate) fn is_responsive(&self, host: &Host) -> bool {
        self.permits.available_permits() > 0 && self.oldest(host) < RESPONSIVE_WITHIN
    }

    /// How long the disk has been hung, or `None` if it responds.
    pub(crate) fn unanswered(&self, host: &Host) -> Option<Duration> {
        Some(self.oldest(host)).filter(|oldest| *oldest >= ANSWER_MAX)
    }

    /// Waits in a queue for the disk. Fails if the disk stops responding.
    pub(crate) async fn wait<T>(
        &self,
        host: &Host,
        turn: impl Future<Output = T>,
    ) -> Result<T, StoreError> {
        let mut turn = pin!(turn);
        if let Some(turn) = turn.as_mut().now_or_never() {
            return Ok(turn);
        }
        loop {
            if let Some(since) = self.unanswered(host) {
                return Err(no_answer(since));
            }
            if let Ok(turn) = host.clock.timeout(ANSWER_MAX, turn.as_mut()).await {
                return Ok(turn);
            }
        }
    }

    /// Registers a request. At the limit, waits for a permit and fails after [`ANSWER_MAX`].
    pub(crate) async fn request(&self, host: &Host) -> Result<Visit, StoreError> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(self.enter_with(host, Some(permit)));
        }
        let permit = tokio::select! {
            biased;
            permit = self.permits.clone().acquire_owned() => permit,
            () = host.clock.sleep(ANSWER_MAX) => return Err(no_answer(ANSWER_MAX)),
        };
        let permit = permit.map_err(|_| StoreError::Closed)?;
        Ok(self.enter_with(host, Some(permit)))
    }

    /// Runs blocking work of a request.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        host: &Host,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let visit = self.request(host).await?;
        let work = move || {
            let made = work();
            drop(visit);
            made
        };
        Ok(host.tasks.run_at_disk(work).await)
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        running.since.remove(&self.number);
    }
}

/// The error for a hung disk.
pub(crate) fn no_answer(since: Duration) -> StoreError {
    StoreError::Io(format!("the disk has not responded for {} s", since.as_secs()))
}
