//! Detects reads of the key-value store that do not return.
//!
//! Cached reads keep completing while others hang, so the measure is the age of the oldest pending read. A job that waits for a
//! blocking thread counts as well, because a hung disk can occupy all of them.
//!
//! Scans are not timed. They can spend seconds of CPU time on the tombstones between two rows, and would do so on any other leader.

use ashlar_catalog::{MapError, OrderedMap, View, Visit, VisitSize, Writes};
use ashlar_host::{Clock, TaskHandle, TaskKind, Tasks};
use futures::future::BoxFuture;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Further concurrent reads are not timed.
const SLOTS: usize = 128;
const FREE: u64 = u64::MAX;

pub(super) struct ReadTimer {
    clock: Arc<dyn Clock>,
    slots: Vec<Slot>,
}

/// When a pending read began, in milliseconds. Each slot has its own cache line, so that readers do not contend.
#[repr(align(64))]
struct Slot(AtomicU64);

/// A pending read, until it is dropped.
struct Pending<T: Deref<Target = ReadTimer>> {
    timer: T,
    slot: Option<usize>,
}

struct Timed<T> {
    inner: T,
    timer: Arc<ReadTimer>,
}

impl ReadTimer {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, slots: (0..SLOTS).map(|_| Slot(FREE.into())).collect() })
    }

    /// Times the point reads of `map`.
    pub(super) fn watch(self: &Arc<Self>, map: Arc<dyn OrderedMap>) -> Arc<dyn OrderedMap> {
        Arc::new(Timed { inner: map, timer: self.clone() })
    }

    /// Times blocking jobs until they start.
    pub(super) fn watch_jobs(self: &Arc<Self>, tasks: Arc<dyn Tasks>) -> Arc<dyn Tasks> {
        Arc::new(Timed { inner: tasks, timer: self.clone() })
    }

    /// The age of the oldest pending read, or zero.
    pub(super) fn stalled_for(&self) -> Duration {
        let began = self.slots.iter().map(|slot| slot.0.load(Ordering::Relaxed));
        Duration::from_millis(self.now_ms().saturating_sub(began.fold(FREE, u64::min)))
    }

    fn now_ms(&self) -> u64 {
        let now = self.clock.now().0;
        now.as_secs() * 1000 + u64::from(now.subsec_millis())
    }
}

impl<T: Deref<Target = ReadTimer>> Pending<T> {
    fn begin(timer: T) -> Self {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static FIRST_SLOT: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SLOTS;
        }
        let (first, now) = (FIRST_SLOT.with(|first| *first), timer.now_ms());
        let slot = (first..SLOTS).chain(0..first).find(|&slot| {
            let began = &timer.slots[slot].0;
            began.compare_exchange(FREE, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        });
        Self { timer, slot }
    }
}

impl<T: Deref<Target = ReadTimer>> Drop for Pending<T> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.timer.slots[slot].0.store(FREE, Ordering::Relaxed);
        }
    }
}

impl OrderedMap for Timed<Arc<dyn OrderedMap>> {
    fn view(&self) -> Box<dyn View> {
        Box::new(Timed { inner: self.inner.view(), timer: self.timer.clone() })
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        self.inner.write(writes)
    }

    fn sync(&self) -> Result<(), MapError> {
        self.inner.sync()
    }

    fn tidy(&self) -> Result<(), MapError> {
        self.inner.tidy()
    }
}

impl View for Timed<Box<dyn View>> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        let _pending = Pending::begin(&*self.timer);
        self.inner.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
        self.inner.scan(from, to, visit)
    }

    fn scan_batched(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        batch_rows: usize,
        visit: Visit<'_>,
    ) -> Result<(), MapError> {
        self.inner.scan_batched(from, to, batch_rows, visit)
    }

    fn scan_sizes(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitSize<'_>,
    ) -> Result<(), MapError> {
        self.inner.scan_sizes(from, to, visit)
    }
}

impl Tasks for Timed<Arc<dyn Tasks>> {
    fn spawn(&self, kind: TaskKind, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.inner.spawn(kind, task)
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        self.inner.worker(name, work);
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let queued = Pending::begin(self.timer.clone());
        self.inner.blocking(Box::new(move || {
            drop(queued);
            work();
        }));
    }

    fn at_disk(&self, work: Box<dyn FnOnce() + Send>) {
        self.inner.at_disk(work);
    }

    fn at_disks(
        &self,
        own: &mut dyn FnMut(),
        jobs: Vec<Box<dyn FnOnce() + Send>>,
        timeout: Duration,
    ) {
        self.inner.at_disks(own, jobs, timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;
    use ashlar_map::MemMap;
    use futures::FutureExt;
    use std::ops::ControlFlow;

    const DELAY: Duration = Duration::from_secs(3);

    fn let_time_pass() {
        // The first poll moves the clock.
        tokio::time::advance(DELAY).now_or_never();
    }

    /// Takes [`DELAY`] for each call, and checks what the timer shows meanwhile.
    struct SlowView(Arc<ReadTimer>);

    impl View for SlowView {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
            let_time_pass();
            let cached = self.0.watch(Arc::new(MemMap::default())).view().get(key);
            assert_eq!(self.0.stalled_for(), DELAY);
            cached
        }

        fn scan(&self, _: &[u8], _: Option<&[u8]>, _: Visit<'_>) -> Result<(), MapError> {
            let_time_pass();
            assert_eq!(self.0.stalled_for(), Duration::ZERO);
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_point_read_is_a_stall_but_a_scan_over_tombstones_is_not() {
        let timer = ReadTimer::new(Host::real().clock);
        let inner: Box<dyn View> = Box::new(SlowView(timer.clone()));
        let view = Timed { inner, timer: timer.clone() };
        view.get(b"key").unwrap();
        view.scan(b"", None, &mut |_, _| ControlFlow::Continue(())).unwrap();
        view.scan_sizes(b"", None, &mut |_, _| ControlFlow::Continue(())).unwrap();
        let_time_pass();
        assert_eq!(timer.stalled_for(), Duration::ZERO);
    }
}
