//! Limits the rate and the memory of transfers.
//!
//! Each transfer gets a time slot in which it runs at the full rate. Sharing the rate among all open
//! transfers would make each so slow that the source closes its connection.

use ashlar_host::{Clock, Host};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// Unused time that can be made up, because timers fire late.
const BURST: Duration = Duration::from_millis(100);
/// Transfers up to this length never wait for memory behind longer ones.
const SMALL_BYTES_MAX: u32 = 1 << 20;
const SMALL_MEMORY_BYTES: usize = 16 << 20;
/// Each holds 4 MiB of the gateway's memory budget.
const LARGE_TRANSFERS_MAX: usize = 8;

/// The limits of one job. Clones share them.
#[derive(Clone)]
pub struct Limiter {
    limits: Arc<Limits>,
    transferred: Arc<AtomicU64>,
}

struct Limits {
    clock: Arc<dyn Clock>,
    bytes: Option<Rate>,
    objects: Option<Rate>,
    small: Semaphore,
    large: Semaphore,
}

impl Limiter {
    /// A rate of `None` or 0 is unlimited.
    pub fn new(host: &Host, bytes_per_s: Option<u64>, objects_per_s: Option<u64>) -> Self {
        let rate = |per_s: Option<u64>| {
            Some(Rate {
                per_s: per_s.filter(|per_s| *per_s > 0)?.into(),
                nodes: AtomicU64::new(1),
                free_at: Mutex::default(),
            })
        };
        let limits = Arc::new(Limits {
            clock: Arc::clone(&host.clock),
            bytes: rate(bytes_per_s),
            objects: rate(objects_per_s),
            small: Semaphore::new(SMALL_MEMORY_BYTES),
            large: Semaphore::new(LARGE_TRANSFERS_MAX),
        });
        Self { limits, transferred: Arc::default() }
    }

    /// The bytes received so far, including those of unfinished and repeated transfers.
    pub fn bytes(&self) -> u64 {
        self.transferred.load(Ordering::Relaxed)
    }

    /// Shares the limits, but counts only its own bytes.
    pub(crate) fn with_own_count(&self) -> Self {
        Self { limits: Arc::clone(&self.limits), transferred: Arc::default() }
    }

    /// Counts bytes that another node has received.
    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.transferred.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Limits this node to an equal share of each rate.
    pub(crate) fn share_among(&self, nodes: u64) {
        for rate in self.limits.bytes.iter().chain(&self.limits.objects) {
            rate.nodes.store(nodes.max(1), Ordering::Relaxed);
        }
    }

    /// Waits until the slots of all earlier transfers have ended.
    pub(crate) async fn await_slots(&self) {
        if let Some(rate) = &self.limits.bytes {
            rate.take(&*self.limits.clock, 0).await;
        }
        if let Some(rate) = &self.limits.objects {
            rate.take(&*self.limits.clock, 0).await;
        }
    }

    /// Changes the rate of a limiter that has one.
    pub(crate) fn set_bytes_per_s(&self, per_s: u64) {
        if let Some(rate) = &self.limits.bytes {
            rate.per_s.store(per_s.max(1), Ordering::Relaxed);
        }
    }

    pub(crate) async fn admit_object(&self) {
        if let Some(rate) = &self.limits.objects {
            rate.take(&*self.limits.clock, 1).await;
        }
    }

    pub(crate) async fn admit_transfer(&self, length: u64) -> SemaphorePermit<'_> {
        let permit = match u32::try_from(length) {
            Ok(bytes @ ..=SMALL_BYTES_MAX) => self.limits.small.acquire_many(bytes).await,
            _ => self.limits.large.acquire().await,
        };
        if let Some(rate) = &self.limits.bytes {
            rate.take(&*self.limits.clock, length).await;
        }
        permit.expect("the semaphores are never closed")
    }

    /// Counts the body of an admitted transfer, and spreads it over its slot.
    pub(crate) fn pace<E: Send + 'static>(
        &self,
        body: BoxStream<'static, Result<Bytes, E>>,
    ) -> BoxStream<'static, Result<Bytes, E>> {
        let Self { limits, transferred } = self.clone();
        let mut due = limits.clock.now().0;
        let paced = body.then(move |piece| {
            let length = piece.as_ref().map_or(0, |bytes| bytes.len() as u64);
            transferred.fetch_add(length, Ordering::Relaxed);
            let wait = due.saturating_sub(limits.clock.now().0);
            due += limits.bytes.as_ref().map_or(Duration::ZERO, |rate| rate.time_for(length));
            let sleep = (!wait.is_zero()).then(|| limits.clock.sleep(wait));
            async move {
                if let Some(sleep) = sleep {
                    sleep.await;
                }
                piece
            }
        });
        paced.boxed()
    }
}

struct Rate {
    per_s: AtomicU64,
    /// The number of nodes that share the rate.
    nodes: AtomicU64,
    /// The end of the last slot. Waiters queue on the lock, so a cancelled one uses no slot.
    free_at: Mutex<Duration>,
}

impl Rate {
    async fn take(&self, clock: &dyn Clock, amount: u64) {
        let mut free_at = self.free_at.lock().await;
        let now = clock.now().0;
        if *free_at > now {
            clock.sleep(*free_at - now).await;
        }
        *free_at = (*free_at).max(now.saturating_sub(BURST)) + self.time_for(amount);
    }

    fn time_for(&self, amount: u64) -> Duration {
        let amount = amount.saturating_mul(self.nodes.load(Ordering::Relaxed));
        let nanos =
            u128::from(amount) * 1_000_000_000 / u128::from(self.per_s.load(Ordering::Relaxed));
        Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
    }
}
