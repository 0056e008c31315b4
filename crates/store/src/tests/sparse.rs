//! Compaction removes sparse large segments. Moved shards stay intact under reads and power losses,
//! and shards that were deleted, replaced or damaged meanwhile are not moved (C1, C6, D5, D9).

use super::sim::*;
use super::{all_frames, assert_reads, content, key, meta};
use crate::engine::readers::Reading;
use crate::format::large_span;
use crate::{Damage, Store, StoreError};
use ashlar_host::{CutStyle, SimDisk};

/// A store with six shards per segment, and one live shard in each of the first two.
pub(super) async fn sparse(disk: &SimDisk) -> Store {
    let store = open(disk).await;
    for counter in 0..14 {
        put(&store, counter, LARGE).await.unwrap();
    }
    assert_eq!(store.space().large_segments, 3);
    delete(&store, (0..12).filter(|counter| counter % 6 != 2)).await;
    // Wait until the holes are punched, so that a power loss cannot precede some of them.
    let holes = 10 * large_span(LARGE as u64);
    until(&store, "they are punched", |space| space.reclaimed_bytes == holes).await;
    store
}

const LEFT: [u64; 4] = [2, 8, 12, 13];

#[tokio::test]
async fn what_lives_between_holes_is_moved_and_the_files_go() {
    let disk = new_disk();
    let store = sparse(&disk).await;
    let sequence = store.core.entry(key(2)).unwrap().sequence;
    let span = large_span(LARGE as u64);
    assert_eq!(store.compact_step(1).await, span, "one at least");
    assert_eq!(store.compact_step(u64::MAX).await, span, "and then the other one");
    assert_eq!(store.compact_step(u64::MAX).await, 0, "and then nothing more");
    let space = until(&store, "the files go", |space| space.large_segments == 1).await;
    assert_eq!((space.large_live_bytes, space.moved_bytes), (4 * span, 2 * span));
    assert_eq!(store.core.entry(key(2)).unwrap().sequence, sequence, "it is the same record");
    for with_checkpoint in [true, false] {
        disk.cut(CutStyle::DropAll);
        if !with_checkpoint {
            lose_checkpoints(&disk);
        }
        let store = open(&disk).await;
        assert_eq!((store.list(None, 20).len(), store.recovered().damaged), (4, 0));
        for counter in LEFT {
            assert_reads(&store, counter, LARGE).await;
        }
        assert_eq!(store.scrub_step(u64::MAX).await.found, []);
    }
    disk.cut(CutStyle::KeepAll);
    let store = open(&disk).await;
    delete(&store, LEFT).await;
    disk.cut(CutStyle::KeepAll);
    lose_checkpoints(&disk);
    assert_eq!(open(&disk).await.list(None, 20), []);
}

#[tokio::test]
async fn l1_a_segment_that_ends_in_a_hole_is_as_sparse_after_a_scan() {
    let disk = new_disk();
    drop(sparse(&disk).await);
    disk.cut(CutStyle::KeepAll);
    lose_checkpoints(&disk);
    let store = open(&disk).await;
    // no header remains after either of the two to show the length of its segment
    assert_eq!(store.compact_step(u64::MAX).await, 2 * large_span(LARGE as u64));
    until(&store, "the files go", |space| space.large_segments == 1).await;
    for counter in LEFT {
        assert_reads(&store, counter, LARGE).await;
    }
}

#[tokio::test]
async fn what_was_moved_behind_an_open_write_is_there_after_a_scan() {
    let disk = new_disk();
    let store = sparse(&disk).await;
    // The scan starts here, and sees the later records of the checkpoint again.
    let writing = store.begin(meta(50, LARGE)).await.unwrap();
    assert!(store.compact_step(u64::MAX).await > 0);
    store.close().await;
    drop(writing);
    let store = open(&disk).await;
    put(&store, 60, 10).await.unwrap();
    disk.cut(CutStyle::KeepAll);
    let store = open(&disk).await;
    until(&store, "what was open is punched", |space| space.reclaimed_bytes > 0).await;
    for counter in LEFT {
        assert_reads(&store, counter, LARGE).await;
    }
}

#[tokio::test]
async fn a_reader_reads_on_where_the_shard_was() {
    let disk = new_disk();
    let store = sparse(&disk).await;
    let reading = Reading::enter(&store.core);
    let entry = store.core.entry(key(2)).unwrap();
    assert!(store.compact_step(u64::MAX).await > 0);
    assert_ne!(store.core.entry(key(2)).unwrap().place(), entry.place());
    put(&store, 100, 10).await.unwrap();
    assert_eq!(entry.read(&store.core.pool, 0, LARGE as u64), Ok(content(2, LARGE)));
    drop(reading);
    until(&store, "the files go", |space| space.large_segments == 1).await;
}

#[tokio::test]
async fn a_damaged_shard_stays_where_it_is_until_it_is_healed() {
    let disk = new_disk();
    let store = sparse(&disk).await;
    let entry = store.core.entry(key(2)).unwrap();
    disk.flip(&entry.segment.path, entry.offset + 4096 + 200_000).unwrap();
    assert_eq!(store.compact_step(u64::MAX).await, large_span(LARGE as u64), "the other one");
    assert_eq!(store.damaged_shards(), [(key(2), Damage::Content)], "nobody waits for the scrub");
    assert_eq!(store.compact_step(u64::MAX).await, 0, "it is not tried again and again");
    assert_eq!(store.core.entry(key(2)).unwrap().place(), entry.place());
    assert_eq!(store.read(key(2), 200_000, 1).await, Err(StoreError::Corrupt));
    put(&store, 2, LARGE).await.unwrap();
    until(&store, "its segment goes", |space| space.large_segments <= 2).await;
    assert_reads(&store, 2, LARGE).await;
}

#[tokio::test]
async fn what_a_busy_disk_has_no_time_to_move_is_moved_later() {
    let disk = new_disk();
    let store = sparse(&disk).await;
    tokio::time::pause();
    let busy = all_frames(&store).await;
    assert_eq!(store.compact_step(u64::MAX).await, 0);
    drop(busy);
    assert_eq!(store.compact_step(u64::MAX).await, 2 * large_span(LARGE as u64));
}

#[tokio::test]
async fn what_is_deleted_or_put_again_while_it_is_moved_is_left_alone() {
    for is_put_again in [false, true] {
        let disk = new_disk();
        let store = sparse(&disk).await;
        let change = async {
            delete(&store, [2, 8]).await;
            if is_put_again {
                put(&store, 2, 400_000).await.unwrap();
            }
        };
        futures::join!(store.compact_step(u64::MAX), change);
        let check = async |store: &Store| {
            assert_eq!(store.read(key(8), 0, 1).await, Err(StoreError::NotFound));
            if is_put_again {
                assert_reads(store, 2, 400_000).await;
            } else {
                assert_eq!(store.read(key(2), 0, 1).await, Err(StoreError::NotFound));
            }
        };
        check(&store).await;
        disk.cut(CutStyle::KeepAll);
        lose_checkpoints(&disk);
        check(&open(&disk).await).await;
    }
}

#[tokio::test]
async fn moves_take_nothing_of_the_reserve() {
    let disk = new_disk();
    drop(sparse(&disk).await);
    disk.cut(CutStyle::KeepAll);
    disk.set_capacity(Some(used(&disk) + (1 << 20)));
    let store = open_with(&disk, 1 << 20).await;
    // the last segment has space for four; then there is none
    while put(&store, 20 + store.usage().shards, LARGE).await.is_ok() {}
    assert_eq!(store.compact_step(u64::MAX).await, 0);
    assert_reads(&store, 2, LARGE).await;
    disk.set_capacity(None);
    assert!(store.compact_step(u64::MAX).await > 0, "when there is room it goes on");
    assert_reads(&store, 2, LARGE).await;
}
