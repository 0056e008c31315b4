//! Chooses the thread for reads of a single object.
//!
//! A cached read is cheaper than a switch of threads, so it runs on the async worker. Reads from disk would block all workers and
//! limit the disk to one request per core, so they move to blocking threads while recent reads are slow.

use ashlar_host::Host;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The mean duration from which reads leave the async workers.
const SLOW_MICROS: u32 = 100;
/// Caps a sample, so that one preempted read does not count as a slow disk.
const SAMPLE_MICROS_MAX: u32 = 2_000;
/// About this many reads make up the mean.
const WINDOW: u32 = 64;
/// Leaves blocking threads for other work.
const THREADS_MAX: usize = 64;

pub(super) struct PointReads {
    /// [`WINDOW`] times the moving mean. Concurrent updates may lose a sample.
    recent_micros: AtomicU32,
    threads: Arc<Semaphore>,
}

impl PointReads {
    pub(super) fn new() -> Self {
        Self { recent_micros: AtomicU32::new(0), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        host: &Host,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let clock = host.clock.clone();
        let timed = move || {
            let began = clock.now();
            (read(), clock.now() - began)
        };
        let (answer, elapsed) = if self.are_slow() {
            let permit = self.threads.clone().acquire_owned().await;
            let work = move || {
                let _permit = permit;
                timed()
            };
            host.tasks.run_blocking(work).await
        } else {
            timed()
        };
        self.record(elapsed);
        answer
    }

    /// Moves reads to blocking threads until about [`WINDOW`] fast ones have completed. A hung read records no sample.
    pub(super) fn assume_slow(&self) {
        self.recent_micros.fetch_max(3 * SLOW_MICROS * WINDOW, Ordering::Relaxed);
    }

    fn are_slow(&self) -> bool {
        self.recent_micros.load(Ordering::Relaxed) >= SLOW_MICROS * WINDOW
    }

    fn record(&self, elapsed: Duration) {
        let sample = u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX).min(SAMPLE_MICROS_MAX);
        let recent = self.recent_micros.load(Ordering::Relaxed);
        self.recent_micros.store(recent - recent / WINDOW + sample, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_leave_the_async_worker_only_while_they_are_slow() {
        let (reads, host) = (PointReads::new(), Host::real());
        let thread = || std::thread::current().id();
        for (count, micros, is_inline) in [(1, 1_000_000, true), (64, 300, false), (200, 10, true)]
        {
            (0..count).for_each(|_| reads.record(Duration::from_micros(micros)));
            assert_eq!(reads.run(&host, thread).await == thread(), is_inline, "{micros} µs");
        }
        reads.assume_slow();
        assert_ne!(reads.run(&host, thread).await, thread());
    }
}
