//! The scrub finds damage in any part of a record, at its caller's pace, and resumes after a
//! restart. A finding stays listed until the shard is replaced or deleted (D5).

use super::sim::*;
use super::{assert_reads, content, key, meta};
use crate::format::{PAGE, trailer_offset};
use crate::{Damage, ShardKey, Store, StoreError};
use ashlar_host::{Clock, CutStyle, Host, Monotonic, RealClock, SimDisk};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LARGE: usize = 700_000;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The real clock, with a wall time that the test sets.
#[derive(Default)]
struct Calendar {
    real: RealClock,
    wall_ms: AtomicU64,
}

impl Calendar {
    fn show_day(&self, day: u64) {
        self.wall_ms.store(day * DAY_MS, Ordering::Relaxed);
    }
}

impl Clock for Calendar {
    fn now(&self) -> Monotonic {
        self.real.now()
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.real.sleep(span)
    }
}

async fn open_by(disk: &SimDisk, calendar: &Arc<Calendar>) -> Store {
    let host = Host { clock: calendar.clone(), ..Host::real() };
    open_on(&host.with_disk(Arc::new(disk.boot())), 0).await
}

/// The real clock, which jumps ahead on each reading to simulate a busy disk.
#[derive(Default)]
struct BusyClock {
    real: RealClock,
    look_ms: AtomicU64,
    passed_ms: AtomicU64,
}

impl Clock for BusyClock {
    fn now(&self) -> Monotonic {
        let look_ms = self.look_ms.load(Ordering::Relaxed);
        let passed_ms = self.passed_ms.fetch_add(look_ms, Ordering::Relaxed) + look_ms;
        self.real.now() + Duration::from_millis(passed_ms)
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.real.sleep(span)
    }
}

/// Runs a pass to its end, and collects its findings.
async fn scrub(store: &Store, budget_bytes: u64) -> (u64, Vec<(ShardKey, Damage)>) {
    let (mut steps, mut found) = (0, Vec::new());
    loop {
        let step = store.scrub_step(budget_bytes).await;
        assert!(step.verified_bytes < budget_bytes.saturating_add(300_000), "{step:?}");
        steps += 1;
        found.extend(step.found);
        if step.is_pass_end {
            return (steps, found);
        }
    }
}

/// Corrupts the byte at offset `at` from a shard's header.
fn rot(disk: &SimDisk, store: &Store, counter: u64, at: u64) {
    let entry = store.core.entry(key(counter)).unwrap();
    disk.flip(&entry.segment.path, entry.offset + at).unwrap();
}

#[tokio::test]
async fn every_byte_that_can_rot_is_found() {
    let disk = new_disk();
    let store = open(&disk).await;
    assert_eq!(scrub(&store, 1).await, (1, vec![]), "an empty disk");
    for counter in 0..8 {
        put(&store, counter, if counter < 4 { 5_000 } else { LARGE }).await.unwrap();
    }
    assert_eq!(scrub(&store, u64::MAX).await.1, []);
    assert_eq!(store.scrub_progress().passes, 2);
    rot(&disk, &store, 1, 128 + 4_999);
    rot(&disk, &store, 2, 127);
    rot(&disk, &store, 4, PAGE + LARGE as u64 - 1);
    rot(&disk, &store, 5, 3);
    let trailer = trailer_offset(0, LARGE as u64);
    rot(&disk, &store, 6, trailer + 20);
    rot(&disk, &store, 7, trailer + 64);
    let expected = [
        (key(1), Damage::Content),
        (key(2), Damage::Header),
        (key(4), Damage::Content),
        (key(5), Damage::Header),
        (key(6), Damage::Trailer),
        // With a wrong CRC, the content cannot be trusted.
        (key(7), Damage::Content),
    ];
    assert_eq!(scrub(&store, 100_000).await.1, expected);
    assert_eq!(scrub(&store, 100_000).await.1, [], "what is listed is not told again");
    assert_eq!(store.damaged_shards(), expected);
    for counter in [1, 4, 7] {
        assert_eq!(store.read(key(counter), 0, 5_000).await.is_err(), counter != 4, "{counter}");
        let last = store.meta(key(counter)).unwrap().length - 1;
        let read = store.read(key(counter), last, 1).await;
        assert_eq!(read.is_err(), counter != 7, "the block that is damaged, and no other");
    }
    // Writing a damaged shard again repairs it, even if it was still readable.
    for counter in [1, 2] {
        put(&store, counter, 5_000).await.unwrap();
    }
    for counter in [4, 5, 6] {
        put(&store, counter, LARGE).await.unwrap();
        assert_reads(&store, counter, LARGE).await;
    }
    assert_eq!(store.delete(key(7)).await, Ok(true));
    assert_eq!((store.damaged_shards(), scrub(&store, u64::MAX).await.1), (vec![], vec![]));
    disk.cut(CutStyle::DropAll);
    lose_checkpoints(&disk);
    let store = open(&disk).await;
    assert_eq!((store.list(None, 10).len(), scrub(&store, u64::MAX).await.1), (7, vec![]));
}

#[tokio::test]
async fn d5_what_rots_behind_the_memory_of_the_system_is_found() {
    let disk = new_disk();
    let store = open(&disk).await;
    let shards = [(1, 5_000), (2, LARGE)];
    for (counter, length) in shards {
        put(&store, counter, length).await.unwrap();
    }
    assert_eq!(scrub(&store, u64::MAX).await.1, []);
    for (counter, length) in shards {
        let entry = store.core.entry(key(counter)).unwrap();
        disk.flip_behind_cache(&entry.segment.path, entry.offset + PAGE + 100).unwrap();
        assert_reads(&store, counter, length).await;
    }
    let expected = [(key(1), Damage::Content), (key(2), Damage::Content)];
    assert_eq!(scrub(&store, u64::MAX).await.1, expected);
}

#[tokio::test]
async fn the_pace_is_the_callers_and_a_restart_goes_on_where_it_was() {
    let disk = new_disk();
    let mut store = open(&disk).await;
    for counter in 0..40 {
        put(&store, counter, if counter == 20 { LARGE } else { 5_000 }).await.unwrap();
    }
    let mut verified = 0;
    let mut shards = 0;
    for steps in 0.. {
        let step = store.scrub_step(20_000).await;
        (verified, shards) = (verified + step.verified_bytes, shards + step.verified_shards);
        assert_eq!(store.scrub_progress().pass_bytes, if step.is_pass_end { 0 } else { verified });
        if step.is_pass_end {
            assert!(steps >= 10, "{steps}");
            break;
        }
        store.close().await;
        store = open(&disk).await;
    }
    let all = 39 * 5_000 + LARGE as u64 + 40 * 128;
    assert_eq!((verified, shards), (all, 40), "each byte once");
    assert_eq!(store.scrub_progress().passes, 1);
}

#[tokio::test]
async fn a_disk_knows_how_long_ago_all_that_lay_there_has_been_verified_since() {
    let (disk, calendar) = (new_disk(), Arc::new(Calendar::default()));
    let days = |store: &Store| store.scrub_progress().verified_age_ms.map(|age| age / DAY_MS);
    calendar.show_day(10);
    let store = open_by(&disk, &calendar).await;
    for counter in 0..8 {
        put(&store, counter, 5_000).await.unwrap();
    }
    assert!(!store.scrub_step(1).await.is_pass_end);
    store.close().await;
    calendar.show_day(12);
    let store = open_by(&disk, &calendar).await;
    assert_eq!(days(&store), None, "no pass has ended");
    scrub(&store, 1).await;
    assert_eq!(days(&store), Some(2), "since it began, not since it ended");
    calendar.show_day(14);
    assert!(!store.scrub_step(1).await.is_pass_end);
    assert_eq!(days(&store), Some(4), "a pass that goes on says nothing yet");
    calendar.show_day(17);
    scrub(&store, 1).await;
    assert_eq!(days(&store), Some(3));
    disk.cut(CutStyle::DropAll);
    calendar.show_day(18);
    let store = open_by(&disk, &calendar).await;
    assert_eq!(days(&store), Some(4), "a power cut takes nothing of it");
    calendar.show_day(13);
    assert_eq!(days(&store), None, "the clock has jumped back");
}

#[tokio::test]
async fn what_is_deleted_while_it_is_mended_stays_deleted() {
    let disk = new_disk();
    let store = open(&disk).await;
    for (counter, length) in [(1, 5_000), (2, LARGE)] {
        put(&store, counter, length).await.unwrap();
        rot(&disk, &store, counter, PAGE + 100);
        assert_eq!(store.read(key(counter), 0, 5_000).await, Err(StoreError::Corrupt));
    }
    let mut mending = store.begin(meta(2, LARGE)).await.unwrap();
    mending.write(content(2, LARGE)).await.unwrap();
    delete(&store, [1, 2]).await;
    mending.commit().await.unwrap();
    store.mend_small(meta(1, 5_000), content(1, 5_000)).await.unwrap();
    assert_eq!((store.list(None, 10), store.damaged_shards()), (vec![], vec![]));
}

#[tokio::test]
async fn what_a_reader_was_told_is_known_after_a_power_cut() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..2 {
        put(&store, counter, LARGE).await.unwrap();
    }
    store.close().await;
    let store = open(&disk).await;
    rot(&disk, &store, 1, PAGE + 70_000);
    assert_eq!(store.read(key(1), 65_536, 1).await, Err(StoreError::Corrupt));
    disk.cut(CutStyle::DropAll);
    let store = open(&disk).await;
    assert_eq!(store.damaged_shards(), [(key(1), Damage::Content)]);
}

#[tokio::test]
async fn what_was_found_is_known_after_a_power_cut() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..4 {
        put(&store, counter, 5_000).await.unwrap();
    }
    rot(&disk, &store, 2, 200);
    assert_eq!(store.read(key(2), 0, 1).await, Err(StoreError::Corrupt));
    assert_eq!(store.damaged_shards(), [(key(2), Damage::Content)], "a reader tells of it too");
    rot(&disk, &store, 1, 200);
    assert_eq!(scrub(&store, u64::MAX).await.1, [(key(1), Damage::Content)]);
    disk.cut(CutStyle::DropAll);
    let store = open(&disk).await;
    let expected = [(key(1), Damage::Content), (key(2), Damage::Content)];
    assert_eq!(store.damaged_shards(), expected);
    assert_eq!(store.scrub_progress().damaged, 2);
    // moved shards are the same shards
    for counter in 10..500 {
        put(&store, counter, 3_000).await.unwrap();
    }
    delete(&store, (0..1).chain(3..4).chain(10..490)).await;
    until(&store, "they are moved", |space| space.moved_bytes > 2 * 5_000).await;
    assert_eq!(store.damaged_shards(), expected);
}

/// L1: a dead disk lists all its shards within hours, and every node requests their number twice a
/// second. Counting them would delay all pings.
#[tokio::test]
async fn l1_how_many_shards_are_damaged_is_known_without_a_look_at_each() {
    let disk = new_disk();
    let store = open(&disk).await;
    for (counter, length) in [(1, 5_000), (2, 5_000), (3, LARGE), (4, LARGE)] {
        put(&store, counter, length).await.unwrap();
        rot(&disk, &store, counter, PAGE + 100);
    }
    assert_eq!(scrub(&store, u64::MAX).await.1.len(), 4);
    put(&store, 1, 5_000).await.unwrap();
    delete(&store, [3]).await;
    let damaged = without_a_look(&store, |store| store.scrub_progress().damaged).await;
    assert_eq!(damaged, Some(2), "one was put again, and one deleted");
    disk.cut(CutStyle::DropAll);
    assert_eq!(open(&disk).await.scrub_progress().damaged, 2);
}

/// L1: reading hundreds of small shards in one operation can take a busy hard disk over ten
/// seconds. It would count as hung, refuse writes, and be drained after a minute.
#[tokio::test]
async fn l1_a_busy_disk_that_is_verified_is_none_that_does_not_answer() {
    let (disk, clock) = (new_disk(), Arc::new(BusyClock::default()));
    let host = Host { clock: clock.clone(), ..Host::real() };
    let store = open_on(&host.with_disk(Arc::new(disk.boot())), 0).await;
    for counter in 0..40 {
        put(&store, counter, 5_000).await.unwrap();
    }
    clock.look_ms.store(300, Ordering::Relaxed);
    let visit = store.core.scrub_visit(u64::MAX).unwrap();
    assert!((1..5).contains(&visit.verified_shards) && !visit.is_pass_end, "{visit:?}");
    let step = store.scrub_step(u64::MAX).await;
    assert!(step.is_pass_end, "it goes on all the same");
    assert_eq!(step.verified_shards + visit.verified_shards, 40);
}
