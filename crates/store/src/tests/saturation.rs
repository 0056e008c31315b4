//! A disk that is slow but makes progress is reported as busy, and never as hung.

use super::io_paths::local_store;
use super::sim::{LARGE, new_disk, open_as};
use super::{content, futures_join, key, meta, put};
use crate::engine::Core;
use crate::{Store, StoreError};
use ashlar_host::{Clock, FaultyDisk, Host, LocalTasks, Monotonic, Operation};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

const STEP: Duration = Duration::from_millis(20);

/// Advances by [`STEP`] with each read and write of a disk.
#[derive(Clone)]
struct DiskClock {
    disk: FaultyDisk,
    real: Arc<dyn Clock>,
    idle_steps: Arc<AtomicU32>,
    /// The store whose `longest_visit` is recorded whenever it reads the time.
    observed: OnceLock<Weak<Core>>,
    longest_visit: Arc<Mutex<Duration>>,
}

impl Clock for DiskClock {
    fn now(&self) -> Monotonic {
        if let Some(core) = self.observed.get().and_then(Weak::upgrade) {
            let clock = Arc::new(Self { observed: OnceLock::new(), ..self.clone() });
            let age = core.visits.oldest(&Host { clock, ..core.host.clone() });
            let mut longest = self.longest_visit.lock();
            *longest = age.max(*longest);
        }
        let steps = self.disk.asked(Operation::Read) + self.disk.asked(Operation::Write);
        Monotonic(STEP * (u32::try_from(steps).unwrap() + self.idle_steps.load(Ordering::Relaxed)))
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.real.sleep(span)
    }
}

async fn slow_store() -> (Arc<DiskClock>, Store) {
    let (disk, host) = (FaultyDisk::new(Arc::new(new_disk().boot())), Host::real());
    let clock = Arc::new(DiskClock {
        disk: disk.clone(),
        real: host.clock.clone(),
        idle_steps: Arc::default(),
        observed: OnceLock::new(),
        longest_visit: Arc::default(),
    });
    let host = Host { tasks: Arc::new(LocalTasks), clock: clock.clone(), ..host };
    let store = open_as(&host.with_disk(Arc::new(disk)), 0, 8 << 20).await;
    put(&store, 0, 1 << 20).await.unwrap();
    clock.idle_steps.store(100, Ordering::Relaxed);
    (clock, store)
}

#[tokio::test(start_paused = true)]
async fn continuous_reads_or_writes_make_a_disk_busy() {
    let ((_, read), (_, written)) = (slow_store().await, slow_store().await);
    assert_eq!([read.is_busy(), written.is_busy()], [false; 2]);
    for counter in 1..=8 {
        put(&written, counter, LARGE).await.unwrap();
        read.read(key(0), counter << 16, 1).await.unwrap();
    }
    assert_eq!([read.is_busy(), written.is_busy()], [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn each_write_of_a_commit_is_timed_separately() {
    // A shard that ends early needs a separate trailer. The others are written whole.
    for length in [69_999, 70_000] {
        let (clock, store) = slow_store().await;
        let mut writers = Vec::new();
        for counter in 1..=16_u64 {
            let mut writer = store.begin(meta(counter, 70_000)).await.unwrap();
            writer.write(content(counter, length)).await.unwrap();
            writer.finish().await.unwrap();
            writers.push((counter, writer));
        }
        let apart = writers.extract_if(.., |(counter, _)| counter.is_multiple_of(2));
        let syncs = clock.disk.asked(Operation::Sync);
        clock.observed.set(Arc::downgrade(&store.core)).unwrap();
        let results = futures_join(apart.map(|(_, writer)| writer.commit())).await;
        assert!(results.iter().all(Result::is_ok));
        assert_eq!(clock.disk.asked(Operation::Sync), syncs + 1);
        assert_eq!(*clock.longest_visit.lock(), STEP);
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_other_new_segments_is_not_timed() {
    let mut longest = Vec::new();
    for writers in [1, 3] {
        let (clock, store) = slow_store().await;
        clock.observed.set(Arc::downgrade(&store.core)).unwrap();
        let begun = futures_join((1..=writers).map(|n| store.begin(meta(n, 8 << 20)))).await;
        assert!(begun.iter().all(Result::is_ok));
        longest.push(*clock.longest_visit.lock());
    }
    assert_eq!(longest[0], longest[1]);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_other_new_segments_ends_if_the_disk_hangs() {
    let (_, _, store) = local_store().await;
    let Core { host, visits, reserve_turn, .. } = store.core.as_ref();
    let _hung = (reserve_turn.lock().await, visits.enter(host));
    let begun = host.clock.timeout(Duration::from_secs(60), store.begin(meta(1, 8 << 20))).await;
    assert!(matches!(begun, Ok(Err(StoreError::Io(_)))));
}
