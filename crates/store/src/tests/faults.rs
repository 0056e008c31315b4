//! The guarantees of one disk under faults. A wrong byte is never served (C1, D5). After a failed
//! write or sync, the disk is read-only, no retry reports success, and acknowledged shards survive.
//! Lost and misdirected writes cannot be detected when they happen: they appear later as damage, or
//! as an absence that only an audit finds, and affect only their own shards.

use super::sim::{
    DIR, Known, assert_knows, copy_of, delete, new_disk, note_delete, note_put, segments, until,
};
use super::{content, key, meta, put};
use crate::device::bad_reads::{APART, COUNTS_FOR, TOO_MANY_PLACES};
use crate::device::chores::Chore;
use crate::format::PAGE;
use crate::{Owner, Reached, ShardKey, Store, StoreConfig, StoreError};
use ashlar_host::{
    Clock, CutStyle, Disk, Fault, FaultyDisk, Host, Monotonic, Operation, RealClock, SimDisk,
    Trouble,
};
use ashlar_types::{ClusterId, DiskId, NodeId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LARGE: usize = 70_000;
const FAILS: Trouble = Trouble::Error(io::ErrorKind::Other);
/// The guaranteed time until writes go elsewhere.
const NOTICED_WITHIN: Duration = Duration::from_secs(1);

fn config() -> StoreConfig {
    StoreConfig {
        dir: DIR.into(),
        small_segment_bytes: 256 * 1024,
        large_segment_bytes: 400_000,
        reserve_bytes: 0,
        expects: None,
        direct_io: false,
    }
}

/// A simulated disk behind a fault injector.
fn faulty(sim: &SimDisk) -> FaultyDisk {
    FaultyDisk::new(Arc::new(sim.boot()))
}

async fn open(disk: &FaultyDisk) -> Result<Store, StoreError> {
    open_with(disk, config()).await
}

async fn open_with(disk: &FaultyDisk, config: StoreConfig) -> Result<Store, StoreError> {
    let host = Host::real().with_disk(Arc::new(disk.clone()));
    Store::open(&host, config, Owner { cluster: ClusterId(1), node: NodeId(1) })
        .inspect(Store::coalesce_writes)
}

/// Writes and deletes shards, without replacing any. Returns `false` if a request was refused.
async fn work(store: &Store, known: &mut BTreeMap<u64, Known>, rounds: u64) -> bool {
    for round in 0..rounds {
        let first = 10 * round;
        let is_done = note_put(store, known, first, 500).await
            && note_put(store, known, first + 1, LARGE).await
            && note_put(store, known, first + 2, 9_000).await
            && note_delete(store, known, &[first]).await
            && note_put(store, known, first + 3, LARGE).await
            && note_delete(store, known, &[first + 1]).await;
        if !is_done {
            return false;
        }
    }
    true
}

/// All that was acknowledged reads, whatever else the disk refuses.
async fn assert_reads_on(store: &Store, known: &BTreeMap<u64, Known>, when: &str) {
    for (&counter, known) in known {
        if let Known::There(length) = *known {
            let read = store.read(key(counter), 0, length as u64).await;
            assert_eq!(read, Ok(content(counter, length)), "{when}: {counter}");
        }
    }
}

async fn assert_takes_no_more(store: &Store, when: &str) {
    assert!(!store.usage().writable && store.why_suspect().is_some(), "{when}");
    for (counter, length) in [(9_000, 10), (9_001, LARGE)] {
        assert_eq!(put(store, counter, length).await, Err(StoreError::NotWritable), "{when}");
    }
}

#[tokio::test]
async fn a_failed_sync_at_each_of_the_first_200_loses_nothing_and_is_never_retried() {
    let mut told = 0;
    for nth in 0..200 {
        let when = format!("sync {nth}");
        let sim = new_disk();
        let disk = faulty(&sim);
        disk.add(Fault::once(Operation::Sync, FAILS, nth));
        let mut known = BTreeMap::new();
        if let Ok(store) = open(&disk).await {
            let is_done = work(&store, &mut known, 40).await;
            // A sync of the helper fails in the background, and shows only once the helper has
            // recorded it.
            let clock = &store.core.host.clock;
            let asked = clock.now();
            while disk.asked(Operation::Sync) > nth && store.why_suspect().is_none() {
                assert!(clock.now() - asked < NOTICED_WITHIN, "{when}: it still takes writes");
                clock.sleep(Duration::from_millis(1)).await;
            }
            let is_suspect = store.why_suspect().is_some();
            assert!(is_done || is_suspect, "{when}: refused, and nobody knows why");
            if is_suspect {
                told += 1;
                assert_takes_no_more(&store, &when).await;
            }
            assert_reads_on(&store, &known, &when).await;
        }
        // what the kernel threw away with the failed sync is gone
        sim.cut(if nth % 2 == 0 { CutStyle::DropAll } else { CutStyle::Torn { seed: nth } });
        let store = open(&faulty(&sim)).await.expect("a disk that works again opens");
        assert_knows(&store, &known, &when).await;
        put(&store, 9_002, 10).await.expect("and takes more");
    }
    assert!(told > 150, "{told}");
}

#[tokio::test]
async fn a_failed_or_short_write_at_each_of_the_first_100_loses_nothing() {
    for nth in 0..100 {
        let trouble = if nth % 2 == 0 { FAILS } else { Trouble::Short };
        let when = format!("write {nth}, {trouble:?}");
        let sim = new_disk();
        let disk = faulty(&sim);
        disk.add(Fault::once(Operation::Write, trouble, nth));
        let mut known = BTreeMap::new();
        if let Ok(store) = open(&disk).await {
            if !work(&store, &mut known, 20).await {
                // The refused caller may see the error before the disk reports it.
                let (clock, refused) = (&store.core.host.clock, store.core.host.clock.now());
                while store.why_suspect().is_none() {
                    assert!(clock.now() - refused < NOTICED_WITHIN, "{when}: nobody knows why");
                    clock.sleep(Duration::from_millis(1)).await;
                }
                assert_takes_no_more(&store, &when).await;
            }
            assert_reads_on(&store, &known, &when).await;
        }
        sim.cut(if nth % 3 == 0 { CutStyle::DropAll } else { CutStyle::KeepAll });
        let store = open(&faulty(&sim)).await.expect("a disk that works again opens");
        assert_knows(&store, &known, &when).await;
    }
}

/// Checks an image with a lost or misdirected write: each shard is intact, damaged or absent.
async fn harmed(store: &Store, known: &BTreeMap<u64, Known>, when: &str) -> usize {
    let mut harmed = 0;
    for (&counter, known) in known {
        let length = store.meta(key(counter)).map(|meta| meta.length).unwrap_or_default();
        match (store.read(key(counter), 0, length).await, *known) {
            (Ok(bytes), Known::There(length) | Known::Either(length)) => {
                assert_eq!(bytes, content(counter, length), "{when}: {counter}");
            }
            // a deletion that was lost: an orphan, which the audit finds
            (Ok(_), Known::Gone) => harmed += 1,
            (Err(StoreError::NotFound), Known::Gone | Known::Either(_)) => {}
            (Err(StoreError::NotFound | StoreError::Corrupt), _) => harmed += 1,
            (Err(error), _) => panic!("{when}: {counter}: {error}"),
        }
    }
    harmed
}

#[tokio::test]
async fn a_lost_or_misdirected_write_never_gives_a_wrong_byte_and_harms_few() {
    let mut harms = 0;
    for nth in 0..120 {
        let trouble = if nth % 2 == 0 { Trouble::Lost } else { Trouble::Misdirected(4096) };
        let when = format!("write {nth}, {trouble:?}");
        let sim = new_disk();
        let disk = faulty(&sim);
        disk.add(Fault::once(Operation::Write, trouble, nth));
        let mut known = BTreeMap::new();
        let opened = open(&disk).await;
        if let Ok(store) = &opened {
            work(store, &mut known, 8).await;
            let found = harmed(store, &known, &when).await;
            assert!(found <= 3, "{when}: {found} while it runs");
        }
        drop(opened);
        sim.cut(CutStyle::KeepAll);
        match open(&faulty(&sim)).await {
            Ok(store) => {
                let found = harmed(&store, &known, &when).await;
                assert!(found <= known.len() / 2, "{when}: {found} of {}", known.len());
                harms += found;
                put(&store, 9_002, 10).await.expect("the disk goes on");
                put(&store, 9_003, LARGE).await.expect("the disk goes on");
            }
            Err(error) => {
                // the superblock was never written: then nothing was
                assert!(known.is_empty() || nth < 8, "{when}: {error}");
            }
        }
    }
    assert!(harms > 0, "some of them hit something");
}

/// Whether a record of an earlier use of its segment lies where the next one after this shard goes.
fn is_followed_by_an_old_one(sim: &SimDisk, store: &Store, counter: u64) -> bool {
    let entry = store.core.entry(key(counter)).expect("is there");
    let files: &dyn Disk = sim;
    let bytes = files.read(&entry.segment.path).expect("reads");
    let next = usize::try_from((entry.offset + entry.span()).next_multiple_of(PAGE));
    bytes.get(next.expect("fits")..).is_some_and(|rest| rest.starts_with(b"ASHR"))
}

#[tokio::test]
async fn c6_d5_a_stale_sector_is_neither_what_was_written_there_nor_what_it_was_before() {
    const SMALL: usize = 9_000;
    let sim = new_disk();
    // too little to prefill: so nothing but shards is written
    sim.set_capacity(Some(3 << 20));
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    // three segments are full of them: so nothing lives between garbage, and is moved
    for counter in 0..63 {
        put(&store, counter, SMALL).await.expect("puts");
    }
    delete(&store, 0..63).await;
    until(&store, "a segment may be used again", |space| space.recycled_bytes > 0).await;
    let mut last = 100;
    put(&store, last, SMALL).await.expect("puts");
    while !is_followed_by_an_old_one(&sim, &store, last) {
        last += 1;
        assert!(last < 200, "no segment is used again");
        put(&store, last, SMALL).await.expect("puts");
    }
    let lost = last + 1;
    assert_eq!(store.space().moved_bytes, 0);
    disk.add(Fault::once(Operation::Write, Trouble::Lost, 0).on("/seg/s-"));
    assert_eq!(put(&store, lost, SMALL).await, Ok(()), "the disk says that it is written");
    assert_eq!(disk.struck(), 1);
    assert_eq!(store.read(key(lost), 0, SMALL as u64).await, Err(StoreError::Corrupt));
    put(&store, lost + 1, SMALL).await.expect("puts");
    drop(store);
    sim.cut(CutStyle::KeepAll);
    let store = open(&faulty(&sim)).await.expect("opens");
    assert!((0..63).all(|old| !store.contains(key(old))), "what was deleted has come back");
    let read = store.read(key(lost), 0, SMALL as u64).await;
    assert!(matches!(read, Err(StoreError::NotFound | StoreError::Corrupt)), "{read:?}");
    for counter in (100..lost).chain([lost + 1]) {
        super::assert_reads(&store, counter, SMALL).await;
    }
}

#[tokio::test]
async fn a_lost_write_of_the_superblock_leads_to_no_number_that_is_used_twice() {
    let sim = new_disk();
    let store = open(&faulty(&sim)).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    drop(store);
    sim.cut(CutStyle::KeepAll);
    // the second open reports a raised incarnation, but that write is lost
    let disk = faulty(&sim);
    disk.add(Fault::always(Operation::Write, Trouble::Lost).on("ashlar.super"));
    let store = open(&disk).await.expect("opens");
    let second = store.incarnation();
    put(&store, 2, 500).await.expect("puts");
    put(&store, 3, LARGE).await.expect("puts");
    drop(store);
    sim.cut(CutStyle::KeepAll);
    let store = open(&faulty(&sim)).await.expect("opens");
    assert!(store.incarnation() > second, "{} after {second}", store.incarnation());
    put(&store, 4, 500).await.expect("a new segment has a name of its own");
    put(&store, 5, LARGE).await.expect("a new segment has a name of its own");
    for (counter, length) in [(1, 500), (2, 500), (3, LARGE), (4, 500), (5, LARGE)] {
        super::assert_reads(&store, counter, length).await;
    }
}

#[tokio::test]
async fn a_lost_write_of_the_superblock_makes_no_disk_clean_that_was_used_since() {
    for length in [500, LARGE] {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        put(&store, 1, length).await.expect("puts");
        store.close().await;
        let disk = faulty(&sim);
        disk.add(Fault::always(Operation::Write, Trouble::Lost).on("ashlar.super"));
        let store = open(&disk).await.expect("opens");
        let second = store.incarnation();
        put(&store, 2, length).await.expect("puts");
        drop(store);
        sim.cut(CutStyle::KeepAll);
        let store = open(&faulty(&sim)).await.expect("opens");
        assert!(!store.recovered().clean && store.incarnation() > second, "{length}");
        put(&store, 3, length).await.expect("puts");
        for counter in 1..=3 {
            super::assert_reads(&store, counter, length).await;
        }
    }
}

async fn open_known(
    disk: &FaultyDisk,
    known: &BTreeMap<DiskId, Reached>,
) -> Result<Store, StoreError> {
    let host = Host::real().with_disk(Arc::new(disk.clone()));
    let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
    Store::open_known(&host, &config(), owner, known).await
}

#[tokio::test]
async fn r10_an_image_of_a_disk_that_ran_on_is_refused_however_often_it_is_opened() {
    let sim = new_disk();
    let store = open(&faulty(&sim)).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    let disk = store.disk_id();
    let known = BTreeMap::from([(disk, store.advance().await.expect("it is written"))]);
    let (same, image) = (copy_of(&sim), copy_of(&sim));
    put(&store, 2, 500).await.expect("puts");
    open_known(&faulty(&same), &known).await.expect("what came since is not known yet");
    let known = BTreeMap::from([(disk, store.advance().await.expect("it is written"))]);
    for _ in 0..5 {
        let refused = open_known(&faulty(&image), &known).await.expect_err("it lacks a shard");
        assert_eq!(refused, StoreError::OldImage { dir: DIR.into(), disk });
    }
    drop(store);
    for style in [CutStyle::DropAll, CutStyle::KeepAll, CutStyle::Torn { seed: 1 }] {
        sim.cut(style);
        let store = open_known(&faulty(&sim), &known).await.expect("it is the disk itself");
        super::assert_reads(&store, 2, 500).await;
    }
}

#[tokio::test]
async fn r10_no_lost_write_and_no_rot_makes_a_disk_look_like_an_old_image_of_itself() {
    let superblock = Path::new(DIR).join("ashlar.super");
    // from now on no write of the superblock comes to the disk; or one of its pages rots; or the newest record does
    for trouble in ["lost", "page 0", "page 1", "record"] {
        let sim = new_disk();
        drop(open(&faulty(&sim)).await.expect("opens"));
        sim.cut(CutStyle::KeepAll);
        let disk = faulty(&sim);
        if trouble == "lost" {
            disk.add(Fault::always(Operation::Write, Trouble::Lost).on("ashlar.super"));
        }
        let store = open(&disk).await.expect("opens");
        put(&store, 1, 500).await.expect("puts");
        put(&store, 2, 500).await.expect("puts");
        let known = store.advance().await.expect("the disk says that it is written");
        let known = BTreeMap::from([(store.disk_id(), known)]);
        let newest = store.core.entry(key(2)).expect("is there");
        match trouble {
            "page 0" => sim.flip(&superblock, 100).expect("is there"),
            "page 1" => sim.flip(&superblock, 4196).expect("is there"),
            "record" => sim.flip(&newest.segment.path, newest.offset).expect("is there"),
            _ => {}
        }
        drop((store, newest));
        sim.cut(CutStyle::DropAll);
        let store = open_known(&faulty(&sim), &known).await;
        let store = store.unwrap_or_else(|error| panic!("{trouble}: {error}"));
        super::assert_reads(&store, 1, 500).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_does_not_open_holds_up_nobody_who_asks_for_figures() {
    let sim = new_disk();
    let store = open(&faulty(&sim)).await.expect("opens");
    for counter in 0..6 {
        put(&store, counter, LARGE).await.expect("puts");
    }
    store.close().await;
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    let entry = store.core.entry(key(0)).expect("is there");
    let path = entry.segment.path.to_str().expect("is a name");
    disk.add(Fault::always(Operation::Name, Trouble::Hang).on(path));
    let host = store.core.host.clone();
    let reader = store.clone();
    let reading = async move { super::assert_reads(&reader, 0, LARGE).await };
    let asking = async {
        while disk.hanging() == 0 {
            host.clock.sleep(Duration::from_millis(1)).await;
        }
        let store = store.clone();
        let figures = host.tasks.run_blocking(move || (store.space(), store.live_bytes()));
        let told = host.clock.timeout(NOTICED_WITHIN, figures).await.is_ok();
        disk.heal();
        assert!(told, "they are known without the disk");
    };
    futures::join!(reading, asking);
}

#[tokio::test]
async fn a_page_that_cannot_be_read_costs_what_lies_there_and_no_disk() {
    for (class, length) in [("s-", 3_000), ("l-", LARGE)] {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        for counter in 1..=20 {
            put(&store, counter, length).await.expect("puts");
        }
        drop(store);
        sim.cut(CutStyle::KeepAll);
        // reads fail after the segment headers have been read
        let after = segments(&sim, class).len() as u64;
        let fails = Fault::always(Operation::Read, FAILS).on(&format!("/seg/{class}"));
        let disk = faulty(&sim);
        disk.add(Fault { after, ..fails.clone() });
        let refused = open(&disk).await.expect_err("a disk that reads nothing says nothing");
        assert!(matches!(refused, StoreError::Unreadable(_)), "{refused}");
        // the first record, and once more by itself
        let disk = faulty(&sim);
        disk.add(Fault { after, count: Some(2), ..fails });
        let store = open(&disk).await.expect("opens");
        assert!(!store.contains(key(1)), "{class}");
        put(&store, 1, length).await.expect("puts it again");
        for counter in 1..=20 {
            super::assert_reads(&store, counter, length).await;
        }
    }
}

/// Waits until the helper has finished its queued work.
async fn await_helper(store: &Store) {
    let (done, all) = tokio::sync::oneshot::channel();
    let last = Chore::Other(Box::new(move || done.send(()).unwrap_or_default()));
    assert!(store.core.chores.try_send(last).is_ok());
    all.await.expect("the helper works");
}

#[tokio::test]
async fn d4_what_cannot_be_read_after_a_cut_is_neither_cut_off_nor_punched() {
    // reads fail after the segment header and, for the trailer, after the shard header
    for (page, after) in [("header", 1), ("trailer", 2)] {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        put(&store, 1, LARGE).await.expect("puts");
        drop(store);
        sim.cut(CutStyle::KeepAll);
        // with what is read beside it, and once more by itself
        let fails = Fault::always(Operation::Read, FAILS).on("/seg/l-");
        let disk = faulty(&sim);
        disk.add(Fault { after, count: Some(2), ..fails });
        let store = open(&disk).await.expect("opens");
        assert!(!store.contains(key(1)) && disk.struck() == 2, "{page}");
        // After this reply the helper has its work queued, and it runs that in order.
        put(&store, 2, 500).await.expect("puts");
        await_helper(&store).await;
        drop(store);
        sim.cut(CutStyle::DropAll);
        // the disk has read it once more
        let store = open(&faulty(&sim)).await.expect("opens");
        super::assert_reads(&store, 1, LARGE).await;
        super::assert_reads(&store, 2, 500).await;
    }
}

#[tokio::test(start_paused = true)]
async fn d4_what_can_be_read_a_moment_later_is_there_after_a_cut() {
    // reads fail after the segment header and the shard's earlier pages; a page read is retried once
    for (what, after, count) in [("header", 1, 2), ("trailer", 2, 2), ("content", 3, 1)] {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        put(&store, 1, LARGE).await.expect("puts");
        put(&store, 2, LARGE).await.expect("puts");
        drop(store);
        sim.cut(CutStyle::KeepAll);
        let fails = Fault::always(Operation::Read, FAILS).on("/seg/l-");
        let disk = faulty(&sim);
        disk.add(Fault { after, count: Some(count), ..fails });
        let store = open_known(&disk, &BTreeMap::new()).await.expect("opens");
        assert_eq!((disk.struck(), store.recovered().torn), (count, 0), "{what}");
        for counter in 1..=2 {
            super::assert_reads(&store, counter, LARGE).await;
        }
    }
}

/// A cable or controller that is being reset fails the first reads.
#[tokio::test(start_paused = true)]
async fn l1_a_superblock_that_cannot_be_read_for_a_moment_or_in_part_costs_no_disk() {
    let sim = new_disk();
    let store = open(&faulty(&sim)).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    store.close().await;
    let page = |number| Fault::once(Operation::Read, FAILS, number).on("ashlar.super");
    for fault in [page(0), page(1), Fault::once(Operation::Name, FAILS, 0).on("/seg")] {
        let disk = faulty(&sim);
        disk.add(fault);
        let store = open_known(&disk, &BTreeMap::new()).await.expect("opens a moment later");
        assert_eq!(disk.struck(), 1);
        super::assert_reads(&store, 1, 500).await;
        store.close().await;
    }
    for number in 0..2 {
        let disk = faulty(&sim);
        disk.add(page(number));
        let store = open(&disk).await.expect("the other page has to do");
        super::assert_reads(&store, 1, 500).await;
        store.close().await;
    }
    let disk = faulty(&sim);
    disk.add(Fault::always(Operation::Read, FAILS).on("ashlar.super"));
    let refused = open_known(&disk, &BTreeMap::new()).await.expect_err("nobody knows the disk");
    assert!(matches!(refused, StoreError::Unreadable(_)), "it is not to be emptied: {refused}");
}

#[tokio::test]
async fn a_segment_whose_header_cannot_be_read_keeps_its_shards_and_gets_no_more() {
    for (class, length, is_closed) in
        [("s-", 3_000, false), ("s-", 3_000, true), ("l-", LARGE, false), ("l-", LARGE, true)]
    {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        for counter in 1..=20 {
            put(&store, counter, length).await.expect("puts");
        }
        if is_closed {
            store.close().await;
        }
        drop(store);
        sim.cut(CutStyle::KeepAll);
        let before = segments(&sim, class);
        // of a disk that was closed only the header of the one is read that was being filled
        let headers = if is_closed { 1 } else { before.len() as u64 };
        let fails = Fault::always(Operation::Read, FAILS).on(&format!("/seg/{class}"));
        let disk = faulty(&sim);
        disk.add(Fault { count: Some(headers), ..fails });
        let store = open(&disk).await.expect("opens");
        assert_eq!(disk.struck(), headers, "{class}");
        put(&store, 21, length).await.expect("puts");
        let newest = store.core.entry(key(21)).expect("is there");
        assert!(!before.contains(&newest.segment.path), "{class}: another segment has it");
        for counter in 1..=21 {
            super::assert_reads(&store, counter, length).await;
        }
        drop((store, newest));
        sim.cut(CutStyle::DropAll);
        let store = open(&faulty(&sim)).await.expect("opens");
        assert_eq!(store.recovered().damaged, 0, "{class}");
        for counter in 1..=21 {
            super::assert_reads(&store, counter, length).await;
        }
    }
}

#[tokio::test]
async fn a_segment_whose_header_has_rotted_keeps_its_shards() {
    for (class, length, is_closed) in
        [("s-", 3_000, false), ("s-", 3_000, true), ("l-", LARGE, false), ("l-", LARGE, true)]
    {
        let sim = new_disk();
        let store = open(&faulty(&sim)).await.expect("opens");
        for counter in 1..=20 {
            put(&store, counter, length).await.expect("puts");
        }
        if is_closed {
            store.close().await;
        }
        drop(store);
        sim.cut(CutStyle::KeepAll);
        for path in segments(&sim, class) {
            sim.flip(&path, 100).expect("it lies there");
        }
        for newest in 21..=23 {
            let store = open(&faulty(&sim)).await.expect("opens");
            assert_eq!(store.recovered().damaged, 0, "{class}");
            put(&store, newest, length).await.expect("puts");
            for counter in 1..=newest {
                super::assert_reads(&store, counter, length).await;
            }
            drop(store);
            sim.cut(CutStyle::DropAll);
        }
    }
}

#[tokio::test]
async fn a_bad_read_is_listed_for_repair_and_kills_no_disk() {
    let sim = new_disk();
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    put(&store, 2, LARGE).await.expect("puts");
    for (counter, length) in [(1, 500), (2, LARGE)] {
        disk.add(Fault::once(Operation::Read, FAILS, 0));
        let read = store.read(key(counter), 0, length as u64).await;
        assert!(matches!(read, Err(StoreError::Io(_))), "{read:?}");
        assert_eq!(store.damaged_shards().len(), 1, "it is to be healed");
        put(&store, counter, length).await.expect("putting it again replaces it");
        assert_eq!(store.damaged_shards(), []);
        super::assert_reads(&store, counter, length).await;
    }
    assert!(store.usage().writable);
}

/// The real clock plus an offset that the test controls.
#[derive(Default)]
struct HurriedClock {
    real: RealClock,
    passed_seconds: AtomicU64,
}

impl Clock for HurriedClock {
    fn now(&self) -> Monotonic {
        self.real.now() + Duration::from_secs(self.passed_seconds.load(Ordering::Relaxed))
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        self.real.sleep(span)
    }
}

/// A disk with a shard in each of enough regions to count as failing.
struct ManyPlaces {
    disk: FaultyDisk,
    clock: Arc<HurriedClock>,
    store: Store,
}

impl ManyPlaces {
    const ALL: std::ops::Range<u64> = 0..TOO_MANY_PLACES as u64;

    async fn new() -> Self {
        let (disk, clock) = (faulty(&new_disk()), Arc::new(HurriedClock::default()));
        let host = Host { clock: clock.clone(), ..Host::real() };
        let host = host.with_disk(Arc::new(disk.clone()));
        let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
        let store = Store::open(&host, config(), owner).expect("opens");
        let many = Self { disk, clock, store };
        for counter in Self::ALL {
            // two do not fit in one segment
            put(&many.store, counter, 300_000).await.expect("puts");
        }
        assert_eq!(
            Self::ALL.map(|counter| many.path(counter)).collect::<BTreeSet<_>>().len(),
            TOO_MANY_PLACES
        );
        await_helper(&many.store).await;
        many
    }

    fn path(&self, counter: u64) -> PathBuf {
        self.store.core.entry(key(counter)).expect("is there").segment.path.clone()
    }

    /// Fails reads of these shards, at intervals of `apart`.
    async fn fail(&self, counters: impl Iterator<Item = u64>, apart: Duration) {
        for counter in counters {
            self.clock.passed_seconds.fetch_add(apart.as_secs(), Ordering::Relaxed);
            // A commit replies just before it ends. If it spans the clock jump, the disk looks stalled until then.
            until(&self.store, "earlier operations end", |_| !self.store.is_silent()).await;
            let read = self.store.read(key(counter), 0, 1).await;
            assert!(matches!(read, Err(StoreError::Io(_))), "{read:?}");
        }
    }
}

/// L1: otherwise its shards would be repaired in place forever, and their extents would keep losing
/// redundancy.
#[tokio::test]
async fn l1_a_disk_that_goes_on_failing_to_read_is_suspect_until_it_is_opened_anew() {
    let many = ManyPlaces::new().await;
    let store = &many.store;
    many.disk.add(Fault::always(Operation::Read, Trouble::Device).on("/seg/l-"));
    for counter in ManyPlaces::ALL {
        assert!(!store.fails_reads(), "{counter} places say nothing yet");
        many.fail([counter].into_iter(), APART).await;
    }
    let why = store.why_suspect().expect("there is a reason");
    assert!(store.fails_reads() && why.contains("/seg/l-"), "{why}");
    // The disk stays writable, because its shards may have nowhere else to go.
    assert!(store.usage().writable);
    assert_eq!(store.delete(key(0)).await, Ok(true));
    put(store, 100, 500).await.expect("puts");
    store.close().await;
    many.disk.heal();
    let store = open(&many.disk).await.expect("opens");
    assert!(store.recovered().clean && !store.fails_reads());
    super::assert_reads(&store, 100, 500).await;
}

#[tokio::test]
async fn a_bad_sector_a_bad_moment_and_what_is_no_fault_of_the_device_make_no_disk_suspect() {
    let device = Fault::always(Operation::Read, Trouble::Device);
    // it is read a thousand times, for weeks
    let many = ManyPlaces::new().await;
    many.disk.add(device.clone().on(many.path(0).to_str().expect("is a name")));
    many.fail(std::iter::repeat_n(0, 1_000), Duration::from_secs(3600)).await;
    assert!(!many.store.fails_reads());
    // a controller is reset; later on there is a bad sector every few hours
    let many = ManyPlaces::new().await;
    many.disk.add(device.on("/seg/l-"));
    many.fail(ManyPlaces::ALL, Duration::ZERO).await;
    many.fail(ManyPlaces::ALL, COUNTS_FOR / 9).await;
    assert!(!many.store.fails_reads());
    // as where too many files are open
    let many = ManyPlaces::new().await;
    many.disk.add(Fault::always(Operation::Read, FAILS).on("/seg/l-"));
    many.fail(ManyPlaces::ALL, APART).await;
    assert!(!many.store.fails_reads());
}

#[tokio::test]
async fn a_disk_that_is_removed_says_that_it_failed_and_never_that_a_shard_is_absent() {
    let sim = new_disk();
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    put(&store, 2, LARGE).await.expect("puts");
    disk.remove();
    for (counter, length) in [(1, 500), (2, LARGE)] {
        let read = store.read(key(counter), 0, length as u64).await;
        assert!(matches!(read, Err(StoreError::Io(_))), "{read:?}");
        assert!(store.contains(key(counter)), "it is not called absent");
        // An identical write must not succeed while the existing shard is unreadable.
        let again = put(&store, counter, length).await;
        assert!(matches!(again, Err(StoreError::Io(_) | StoreError::NotWritable)), "{again:?}");
    }
    assert_takes_no_more(&store, "removed").await;
    let deleted = store.delete(key(1)).await;
    assert_eq!(deleted, Err(StoreError::NotWritable), "nor is it deleted");
    store.close().await;
    let refused = open(&disk).await.expect_err("it is not there");
    assert!(matches!(refused, StoreError::Missing(_) | StoreError::Io(_)), "{refused}");
}

#[tokio::test]
async fn a_disk_that_becomes_read_only_is_read_and_says_so_when_it_is_opened() {
    let sim = new_disk();
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    put(&store, 2, LARGE).await.expect("puts");
    disk.remount_read_only();
    let refused = put(&store, 3, 500).await;
    assert!(matches!(refused, Err(StoreError::Io(_))), "{refused:?}");
    assert_takes_no_more(&store, "read-only").await;
    super::assert_reads(&store, 1, 500).await;
    super::assert_reads(&store, 2, LARGE).await;
    store.close().await;
    assert_eq!(open(&disk).await.expect_err("cannot be written"), StoreError::ReadOnly(DIR.into()));
}

/// Only a few of the segments are open. The others are opened on demand.
#[tokio::test]
async fn what_was_not_open_when_a_disk_became_read_only_is_read_too() {
    let sim = new_disk();
    let store = open(&faulty(&sim)).await.expect("opens");
    for counter in 0..6 {
        put(&store, counter, LARGE).await.expect("puts");
    }
    store.close().await;
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    disk.remount_read_only();
    for counter in 0..6 {
        super::assert_reads(&store, counter, LARGE).await;
    }
    assert_eq!(store.damaged_shards(), []);
    let refused = put(&store, 6, LARGE).await;
    assert!(matches!(refused, Err(StoreError::Io(_))), "{refused:?}");
    assert_takes_no_more(&store, "read-only").await;
}

#[tokio::test]
async fn a_failed_write_of_what_works_behind_the_requests_ends_the_writes_too() {
    // of a hole, of the position of the scrub, of a checkpoint
    for path in ["/seg/l-", "ashlar.new", "/idx/ckpt"] {
        let sim = new_disk();
        let disk = faulty(&sim);
        let store = open(&disk).await.expect("opens");
        put(&store, 1, LARGE).await.expect("puts");
        put(&store, 2, 500).await.expect("puts");
        disk.add(Fault::always(Operation::Sync, FAILS).on(path));
        match path {
            "/seg/l-" => assert_eq!(store.delete(key(1)).await, Ok(true)),
            "ashlar.new" => drop(store.scrub_step(u64::MAX).await),
            _ => store.close().await,
        }
        let clock = store.core.host.clock.clone();
        while store.why_suspect().is_none() {
            clock.sleep(Duration::from_millis(1)).await;
        }
        assert!(!store.usage().writable, "{path}");
        drop(store);
        sim.cut(CutStyle::DropAll);
        let store = open(&faulty(&sim)).await.expect("opens");
        assert!(!store.recovered().clean);
        super::assert_reads(&store, 2, 500).await;
    }
}

#[tokio::test]
async fn a_disk_that_fails_beside_what_is_moved_takes_no_more_writes() {
    let sim = new_disk();
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    // each takes a page: one segment is full, and the next one has one of them
    for counter in 0..63 {
        put(&store, counter, 3_000).await.expect("puts");
    }
    await_helper(&store).await;
    put(&store, 63, 3_000).await.expect("puts");
    until(&store, "it is prefilled", |space| space.small_bytes == 2 * 262_144).await;
    await_helper(&store).await;
    // the syncs of the deletion, the new segment and the moved shards succeed; that of the next prefill fails
    disk.add(Fault::once(Operation::Sync, FAILS, 3).on("/seg/s-"));
    delete(&store, 0..61).await;
    until(&store, "it fails", |_| disk.struck() == 1).await;
    await_helper(&store).await;
    // Nothing else is moved, so the next write reports the error.
    assert!(matches!(put(&store, 100, 10).await, Err(StoreError::Io(_))));
    assert_takes_no_more(&store, "behind the moves").await;
    for counter in 61..64 {
        super::assert_reads(&store, counter, 3_000).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_hangs_is_answered_when_the_disk_answers_again() {
    let sim = new_disk();
    let disk = faulty(&sim);
    let store = open(&disk).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    put(&store, 3, LARGE).await.expect("puts");
    disk.add(Fault::always(Operation::Sync, Trouble::Hang).on("/s-"));
    let writing = spawn_put(&store, 2);
    while disk.hanging() == 0 {
        store.core.host.clock.sleep(Duration::from_millis(1)).await;
    }
    // Unrelated requests continue, and shards that are not durable stay invisible.
    super::assert_reads(&store, 1, 500).await;
    super::assert_reads(&store, 3, LARGE).await;
    assert!(!store.contains(key(2)));
    assert_eq!(store.usage().shards, 2, "nor does this wait");
    disk.heal();
    writing.await.expect("ends").expect("is durable");
    super::assert_reads(&store, 2, 500).await;
}

/// L1: all disks behind one controller may hang at once, each with its full number of requests.
/// They must not exhaust the shared threads, of which there are two here.
#[test]
fn l1_disks_that_hang_take_no_thread_from_the_others() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .max_blocking_threads(2)
        .build()
        .expect("starts");
    runtime.block_on(async {
        let disk = faulty(&new_disk());
        let hanging = open(&disk).await.expect("opens");
        let other = open(&faulty(&new_disk())).await.expect("opens");
        put(&hanging, 1, LARGE).await.expect("puts");
        disk.add(Fault::always(Operation::Read, Trouble::Hang));
        let reading = futures::future::join_all((0..8).map(|_| hanging.read(key(1), 0, 1)));
        let working = async {
            let host = &other.core.host;
            while disk.hanging() < 2 {
                host.clock.sleep(Duration::from_millis(1)).await;
            }
            let work = async {
                put(&other, 1, LARGE).await.expect("puts");
                super::assert_reads(&other, 1, LARGE).await;
                // as the metadata does
                host.tasks.run_blocking(|| ()).await;
            };
            let is_done = host.clock.timeout(Duration::from_secs(10), work).await.is_ok();
            disk.heal();
            assert!(is_done, "they wait for a disk that hangs");
        };
        let (read, ()) = futures::join!(reading, working);
        assert!(read.iter().all(Result::is_ok), "it answers again");
    });
}

/// L1: a checkpoint of ten million shards is a gigabyte. If the superblock write of each minute
/// waited for it, the disk would look hung and refuse writes.
#[tokio::test]
async fn l1_who_writes_the_superblock_does_not_wait_for_a_checkpoint() {
    let disk = faulty(&new_disk());
    let store = open(&disk).await.expect("opens");
    put(&store, 1, 500).await.expect("puts");
    disk.add(Fault::always(Operation::Write, Trouble::Hang).on("/idx/ckpt"));
    let advancing = async {
        let clock = &store.core.host.clock;
        while disk.hanging() == 0 {
            clock.sleep(Duration::from_millis(1)).await;
        }
        let advanced = clock.timeout(Duration::from_secs(10), store.advance()).await;
        disk.heal();
        advanced.expect("it waits for the checkpoint").expect("it is written");
    };
    futures::join!(store.close(), advancing);
    let store = open(&disk).await.expect("opens");
    assert!(store.recovered().clean, "the checkpoint is there, too");
    super::assert_reads(&store, 1, 500).await;
}

#[expect(clippy::disallowed_methods, reason = "a test writes while it looks")]
fn spawn_put(store: &Store, counter: u64) -> tokio::task::JoinHandle<Result<(), StoreError>> {
    let store = store.clone();
    tokio::spawn(async move { put(&store, counter, 500).await })
}

#[tokio::test]
async fn a_segment_of_another_disk_is_passed_over_and_a_missing_disk_is_not_made_anew() {
    let (sim, other) = (new_disk(), new_disk());
    let (store, foreign) =
        (open(&faulty(&sim)).await.expect("opens"), open(&faulty(&other)).await.expect("opens"));
    put(&store, 1, 500).await.expect("puts");
    put(&foreign, 2, 500).await.expect("puts");
    put(&foreign, 3, LARGE).await.expect("puts");
    let expected = store.disk_id();
    store.close().await;
    let (from, to): (&dyn Disk, &dyn Disk) = (&other, &sim);
    for path in from.list(&Path::new(DIR).join("seg")).expect("lists") {
        let name = format!(
            "seg/foreign-{}",
            path.file_name().and_then(|n| n.to_str()).expect("is a name")
        );
        to.replace(&Path::new(DIR).join(name), &from.read(&path).expect("reads")).expect("writes");
    }
    let config = |expects| StoreConfig { expects: Some(expects), ..config() };
    let store = open_with(&faulty(&sim), config(expected)).await.expect("opens");
    let listed: Vec<ShardKey> = store.list(None, 10).iter().map(|meta| meta.key).collect();
    assert_eq!(listed, [key(1)]);
    assert_eq!(store.meta(key(1)).map(|found| found.length), Some(meta(1, 500).length));
    let empty = faulty(&new_disk());
    let refused = open_with(&empty, config(DiskId(9))).await.expect_err("is not mounted");
    assert_eq!(refused, StoreError::NotMounted { dir: DIR.into(), disk: DiskId(9) });
}
