//! Startup reads only a checkpoint, its increments and the tails of the active segments, so its
//! duration does not depend on the amount of data (D9).

use super::sim::*;
use super::{assert_reads, key};
use crate::format::{Class, SegmentHeader};
use crate::{Space, Store, StoreError};
use ashlar_host::{CutStyle, OpenMode, SimDisk};
use ashlar_types::DiskId;
use std::path::Path;
use std::sync::atomic::Ordering;

const SMALL: usize = 3_000;

async fn fill(store: &Store, first: u64) {
    for counter in first..first + 400 {
        put(store, counter, SMALL).await.unwrap();
    }
    for counter in first + 400..first + 414 {
        put(store, counter, LARGE).await.unwrap();
    }
}

async fn assert_has(store: &Store, first: u64) {
    for counter in (first..first + 400).step_by(9) {
        assert_reads(store, counter, SMALL).await;
    }
    for counter in first + 400..first + 414 {
        assert_reads(store, counter, LARGE).await;
    }
}

/// Gives all segments except the newest of each class another disk's header, so that a segment is
/// skipped if its header is read.
fn spoil_headers(disk: &SimDisk) {
    let other =
        SegmentHeader { class: Class::Small, disk: DiskId(9), generation: 1, bytes: 1 }.encode();
    for class in ["s-", "l-"] {
        let segments = segments(disk, class);
        assert!(segments.len() >= 3, "{segments:?}");
        for path in &segments[..segments.len() - 1] {
            let file = ashlar_host::Disk::open(disk, path, OpenMode::ReadWrite).unwrap();
            file.write_at(&other, 0).unwrap();
            file.sync_data().unwrap();
        }
    }
}

#[tokio::test]
async fn a_start_reads_no_full_segment() {
    let disk = new_disk();
    let store = open(&disk).await;
    fill(&store, 0).await;
    store.close().await;
    spoil_headers(&disk);
    let store = open(&disk).await;
    assert!(store.recovered().clean && store.recovered().scanned_bytes == 0);
    assert_has(&store, 0).await;
    // goes on in the segments that were being filled
    fill(&store, 1_000).await;
    put(&store, 5_000, 10).await.unwrap();
    disk.cut(CutStyle::DropAll);
    let store = open(&disk).await;
    let recovered = store.recovered();
    assert_eq!((recovered.clean, recovered.damaged), (false, 0));
    let written = 400 * SMALL as u64 + 14 * LARGE as u64;
    assert!(recovered.scanned_bytes < written / 3, "{recovered:?} of {written}");
    for first in [0, 1_000] {
        assert_has(&store, first).await;
    }
    assert_reads(&store, 5_000, 10).await;
}

#[tokio::test]
async fn an_addendum_that_is_missing_or_damaged_costs_time_and_nothing_else() {
    for damaged in 0..6 {
        let disk = new_disk();
        let store = open(&disk).await;
        put(&store, 9_000, 10).await.unwrap();
        store.close().await;
        let store = open(&disk).await;
        fill(&store, 0).await;
        delete(&store, (0..100).chain(400..403)).await;
        until(&store, "they are punched", |space| space.waiting_bytes == 0).await;
        disk.cut(CutStyle::KeepAll);
        let addenda: Vec<_> = idx(&disk).into_iter().filter(|path| is_increment(path)).collect();
        assert!(addenda.len() > 5, "{addenda:?}");
        if damaged % 2 == 0 {
            disk.flip(&addenda[damaged], 90).unwrap();
        } else {
            ashlar_host::Disk::remove_file(&disk, &addenda[damaged]).unwrap();
        }
        let store = open(&disk).await;
        assert_eq!(store.recovered().damaged, 0);
        assert_eq!(store.usage().shards, 414 - 103 + 1);
        for counter in [100, 399, 403, 413] {
            assert_reads(&store, counter, if counter < 400 { SMALL } else { LARGE }).await;
        }
        let left: Vec<_> = idx(&disk).into_iter().filter(|path| is_increment(path)).collect();
        assert_eq!(left.len(), 1, "those of the last checkpoint are gone");
    }
}

#[tokio::test]
async fn a_deletion_outlives_a_recovery_that_has_no_room_for_a_checkpoint() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, LARGE).await.unwrap();
    // up to the end of the segment: what is free there would come back
    let filling = 1_773_568;
    put(&store, 2, filling).await.unwrap();
    assert_eq!(store.core.entry(key(2)).unwrap().segment.bytes_left(), 0);
    store.close().await;
    // this checkpoint shows both, and stays the newest one
    let store = open(&disk).await;
    delete(&store, [1]).await;
    disk.cut(CutStyle::KeepAll);
    disk.set_capacity(Some(used(&disk)));
    let store = open(&disk).await;
    until(&store, "it is punched", |space| space.dead_records == 0 && space.waiting_bytes == 0)
        .await;
    // and a segment in which there was nothing but its tombstone has had the time to go
    disk.set_capacity(None);
    for counter in 10..20 {
        put(&store, counter, 10).await.unwrap();
        store.core.host.clock.sleep(std::time::Duration::from_millis(5)).await;
    }
    disk.cut(CutStyle::KeepAll);
    let store = open(&disk).await;
    assert_eq!(store.recovered().damaged, 0);
    assert_eq!(store.read(key(1), 0, 1).await, Err(StoreError::NotFound));
    assert_reads(&store, 2, filling).await;
}

#[tokio::test]
async fn c6_what_is_torn_stays_away_also_where_a_full_disk_moves_the_tombstone_of_before_first() {
    let disk = new_disk();
    let store = open(&disk).await;
    let newest = |store: &Store| *store.core.segments.lock().keys().next_back().unwrap();
    let has = |store: &Store, segment: u64| store.core.segments.lock().contains_key(&segment);
    // each takes a page: the first segment is full
    for counter in 1..=63 {
        put(&store, counter, SMALL).await.unwrap();
    }
    delete(&store, [1]).await;
    let second = newest(&store);
    for counter in 100..162 {
        put(&store, counter, SMALL).await.unwrap();
    }
    delete(&store, 100..162).await;
    until(&store, "only the tombstone is moved", |_| !has(&store, second)).await;
    let moves = newest(&store);
    // most of the third one lives; the last that comes there is torn
    for counter in (200..258).chain([1]) {
        put(&store, counter, SMALL).await.unwrap();
    }
    let torn = store.core.entry(key(1)).unwrap();
    disk.cut(CutStyle::KeepAll);
    disk.flip(&torn.segment.path, torn.offset + 128 + 5).unwrap();
    let files: &dyn ashlar_host::Disk = &disk;
    for recycled in files.list(&Path::new(DIR).join("free")).unwrap() {
        files.remove_file(&recycled).unwrap();
    }
    disk.set_capacity(Some(used(&disk)));
    let store = open(&disk).await;
    assert_eq!((store.recovered().torn, store.contains(key(1))), (1, false));
    // there is free space again, and compaction is the first to write
    disk.set_capacity(None);
    store.core.wake();
    until(&store, "the tombstone is moved again", |_| !has(&store, moves)).await;
    // The second record proves that all before it are durable.
    put(&store, 300, SMALL).await.unwrap();
    put(&store, 301, SMALL).await.unwrap();
    disk.cut(CutStyle::KeepAll);
    let store = open(&disk).await;
    assert_eq!(store.recovered().damaged, 0);
    assert_eq!(store.read(key(1), 0, 1).await, Err(StoreError::NotFound));
    assert_reads(&store, 200, SMALL).await;
}

#[tokio::test]
async fn what_a_failed_sync_left_in_memory_is_no_shard_when_a_process_begins_anew() {
    for length in [SMALL, LARGE] {
        let disk = new_disk();
        let store = open(&disk).await;
        put(&store, 1, length).await.unwrap();
        let is_quiet = |space: &Space| space.small_segments == 0 || space.small_bytes == 262_144;
        until(&store, "nothing else is synced", is_quiet).await;
        disk.fail_sync_after(0);
        put(&store, 2, length).await.unwrap_err();
        store.close().await;
        // A process restart without a power loss.
        disk.forget_failed_syncs();
        let store = open(&disk).await;
        put(&store, 2, length).await.unwrap();
        disk.cut(CutStyle::DropAll);
        let store = open(&disk).await;
        assert_reads(&store, 1, length).await;
        assert_reads(&store, 2, length).await;
    }
}

#[tokio::test]
async fn a_large_shard_may_come_first_where_a_cut_has_left_a_short_small_segment() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, SMALL).await.unwrap();
    let record = store.core.entry(key(1)).unwrap();
    disk.cut(CutStyle::DropAll);
    // of the last page only the record is there
    let file = ashlar_host::Disk::open(&disk, &record.segment.path, OpenMode::ReadWrite).unwrap();
    file.set_len(record.offset + record.span()).unwrap();
    file.sync_data().unwrap();
    // nothing more comes into that segment, and so it counts as full
    open(&disk).await.close().await;
    let store = open(&disk).await;
    assert!(store.recovered().clean);
    put(&store, 2, LARGE).await.unwrap();
    put(&store, 3, SMALL).await.unwrap();
    for (counter, length) in [(1, SMALL), (2, LARGE), (3, SMALL)] {
        assert_reads(&store, counter, length).await;
    }
}

#[tokio::test]
async fn nothing_is_added_behind_a_gap() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 9_000, 10).await.unwrap();
    store.close().await;
    let store = open(&disk).await;
    let next = || store.core.chain.lock().map(|chain| chain.next);
    let first = next().unwrap();
    store.core.scan_bytes_max.store(1, Ordering::Relaxed);
    put(&store, 1, SMALL).await.unwrap();
    until(&store, "the first one is written", |space| {
        next() == Some(first + 1) && space.small_bytes == 262_144
    })
    .await;
    assert_eq!(idx(&disk).len(), 3);
    // No space for an increment, and then space again.
    disk.set_capacity(Some(used(&disk) + 100));
    put(&store, 2, 10).await.unwrap();
    until(&store, "the next one is not", |_| next().is_none()).await;
    disk.set_capacity(None);
    for counter in 3..10 {
        put(&store, counter, SMALL).await.unwrap();
    }
    assert_eq!(idx(&disk).len(), 3);
    disk.cut(CutStyle::DropAll);
    let store = open(&disk).await;
    assert_eq!((store.usage().shards, store.recovered().damaged), (10, 0));
    assert_reads(&store, 2, 10).await;
}
