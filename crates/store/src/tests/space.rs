//! The space of deleted shards, abandoned writes and empty segments is freed, but only after the
//! tombstone is durable and the last reader has finished. A power loss at any step neither loses
//! nor revives a shard (C1, C6, D9).

use super::sim::*;
use super::{assert_reads, content, key, meta};
use crate::device::chores::Chore;
use crate::engine::readers::Reading;
use crate::format::{Kind, large_span};
use crate::{Space, Store, StoreError};
use ashlar_host::{CutStyle, SimDisk};
use std::collections::BTreeMap;
use std::time::Duration;

#[tokio::test]
async fn a_deleted_large_shard_gives_its_room_back_for_good() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..6 {
        put(&store, counter, LARGE).await.unwrap();
    }
    put(&store, 10, 10).await.unwrap();
    until(&store, "the small segment is prefilled", |space| space.small_bytes == 262_144).await;
    let before = used(&disk);
    delete(&store, 1..4).await;
    let span = large_span(LARGE as u64);
    let is_done = |space: &Space| space.reclaimed_bytes == 3 * span && space.dead_records == 0;
    assert_eq!(until(&store, "three are punched", is_done).await.waiting_bytes, 0);
    assert!(before - used(&disk) > 3 * span - 8192, "{before} {}", used(&disk));
    disk.cut(CutStyle::DropAll);
    assert!(before - used(&disk) > 3 * span - 8192, "the holes are durable");
    for with_checkpoint in [true, false] {
        if !with_checkpoint {
            lose_checkpoints(&disk);
        }
        let store = open(&disk).await;
        assert_eq!(store.recovered().damaged, 0);
        let left: Vec<_> = store.list(None, 10).iter().map(|m| m.key.extent.counter).collect();
        assert_eq!(left, [0, 4, 5, 10], "the scan goes on behind a hole");
        for counter in [0, 4, 5] {
            assert_reads(&store, counter, LARGE).await;
        }
        disk.cut(CutStyle::DropAll);
    }
}

#[tokio::test]
async fn room_is_given_back_when_the_last_reader_has_left_and_not_before() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, LARGE).await.unwrap();
    let reading = Reading::enter(&store.core);
    let entry = store.core.entry(key(1)).unwrap();
    delete(&store, [1]).await;
    assert_eq!(store.read(key(1), 0, 1).await, Err(StoreError::NotFound));
    // After another reply, the committer has had a chance to reclaim.
    put(&store, 2, 10).await.unwrap();
    put(&store, 3, 10).await.unwrap();
    let space = store.space();
    assert!(space.waiting_bytes > LARGE as u64 && space.reclaimed_bytes == 0, "{space:?}");
    assert_eq!(entry.read(&store.core.pool, 0, LARGE as u64), Ok(content(1, LARGE)));
    drop(reading);
    until(&store, "it is punched", |space| space.waiting_bytes == 0 && space.dead_records == 0)
        .await;
    let verdict = entry.read(&store.core.pool, 0, LARGE as u64);
    assert_eq!(verdict, Err(StoreError::Corrupt), "the bytes are gone");
}

#[tokio::test]
async fn what_a_writer_reserved_and_did_not_fill_comes_back() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, LARGE).await.unwrap();
    put(&store, 10, 10).await.unwrap();
    until(&store, "the small segment is prefilled", |space| space.small_bytes == 262_144).await;
    let before = used(&disk);
    let mut given_up = store.begin(meta(2, 500_000)).await.unwrap();
    given_up.write(content(2, 400_000)).await.unwrap();
    drop(given_up);
    let space = until(&store, "all of one", |space| space.reclaimed_bytes > 500_000).await;
    let mut short = store.begin(meta(3, 500_000)).await.unwrap();
    short.write(content(3, 100_000)).await.unwrap();
    short.commit().await.unwrap();
    let first = space.reclaimed_bytes;
    until(&store, "the end of the other", |s| s.reclaimed_bytes > first + 390_000).await;
    assert!(before - used(&disk) > 890_000, "{before} {}", used(&disk));
    assert_reads(&store, 3, 100_000).await;
    // a cut before that leaves it to the next open
    let mut cut_off = store.begin(meta(4, 500_000)).await.unwrap();
    cut_off.write(content(4, 400_000)).await.unwrap();
    put(&store, 5, LARGE).await.unwrap();
    disk.cut(CutStyle::KeepAll);
    let store = open(&disk).await;
    until(&store, "what was cut off", |space| space.reclaimed_bytes > 500_000).await;
    for (counter, length) in [(1, LARGE), (3, 100_000), (5, LARGE)] {
        assert_reads(&store, counter, length).await;
    }
}

#[tokio::test]
async fn a_large_segment_in_which_nothing_lives_is_removed() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..14 {
        put(&store, counter, LARGE).await.unwrap();
    }
    assert_eq!(segments(&disk, "l-").len(), 3);
    delete(&store, 0..6).await;
    until(&store, "the first one goes", |space| space.large_segments == 2).await;
    let left = segments(&disk, "l-");
    assert_eq!(left.len(), 2);
    until(&store, "what lay in it is forgotten", |space| space.dead_records == 0).await;
    // the one that is being filled stays, and is left when the next one is begun
    delete(&store, 6..14).await;
    until(&store, "the second one goes", |space| space.large_segments == 1).await;
    put(&store, 20, 1_900_000).await.unwrap();
    until(&store, "the third one goes", |_| !segments(&disk, "l-").contains(&left[1])).await;
    disk.cut(CutStyle::DropAll);
    let store = open(&disk).await;
    assert_eq!((store.list(None, 30).len(), store.recovered().damaged), (1, 0));
    assert_reads(&store, 20, 1_900_000).await;
}

#[tokio::test]
async fn a_disk_without_a_free_byte_opens_after_a_cut() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..20 {
        put(&store, counter, 5_000).await.unwrap();
    }
    // it has a segment for itself, and all of that: what is free there would come back
    let filling = 3 << 20;
    put(&store, 20, filling).await.unwrap();
    disk.cut(CutStyle::KeepAll);
    // this one gives back what was prefilled
    drop(open(&disk).await);
    disk.cut(CutStyle::KeepAll);
    lose_checkpoints(&disk);
    disk.set_capacity(Some(used(&disk)));
    let store = open(&disk).await;
    assert!(store.recovered().records > 20 && store.list(None, 30).len() == 21);
    assert_reads(&store, 20, filling).await;
    // A deletion without space for its tombstone definitely has no effect.
    assert_eq!(store.delete(key(20)).await, Err(StoreError::Full));
    assert_reads(&store, 20, filling).await;
    disk.set_capacity(None);
    delete(&store, 0..21).await;
}

const RESERVE: u64 = 1 << 20;

/// Cuts the power after all but the first of a segment's six shards are punched.
async fn cut_behind_holes() -> SimDisk {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..6 {
        put(&store, counter, LARGE).await.unwrap();
    }
    delete(&store, 1..6).await;
    let holes = 5 * large_span(LARGE as u64);
    until(&store, "they are punched", |space| space.reclaimed_bytes == holes).await;
    disk.cut(CutStyle::KeepAll);
    disk
}

/// Opens a disk that has nothing free but its reserve, and puts large shards until one is refused.
async fn fill_up_to_the_reserve(disk: &SimDisk) -> Store {
    let capacity = used(disk) + RESERVE;
    disk.set_capacity(Some(capacity));
    let store = open_with(disk, RESERVE).await;
    let refused = loop {
        if let Err(error) = put(&store, 10 + store.usage().shards, LARGE).await {
            break error;
        }
    };
    assert_eq!((refused, store.why_suspect()), (StoreError::Full, None));
    let free = capacity - used(disk);
    assert!(free >= RESERVE / 4 * 3, "the reserve is not theirs: {free}");
    assert_reads(&store, 0, LARGE).await;
    store
}

#[tokio::test]
async fn l1_room_that_was_punched_before_a_cut_is_not_given_out_as_if_it_were_there() {
    let disk = cut_behind_holes().await;
    fill_up_to_the_reserve(&disk).await;
}

#[tokio::test]
async fn l1_room_that_was_punched_before_a_cut_is_taken_anew_where_there_is_some_and_stays_taken() {
    let disk = cut_behind_holes().await;
    open_with(&disk, RESERVE).await.close().await;
    disk.cut(CutStyle::DropAll);
    let store = fill_up_to_the_reserve(&disk).await;
    assert!(store.recovered().clean);
    assert!(store.usage().shards >= 6, "its segment has room for five: {:?}", store.space());
}

#[tokio::test]
async fn where_a_long_shard_finds_no_room_a_shorter_one_still_does() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, LARGE).await.unwrap();
    disk.set_capacity(Some(used(&disk)));
    // there is space for five more in the segment, and for no other segment
    assert_eq!(put(&store, 2, 1_900_000).await, Err(StoreError::Full));
    for counter in 3..8 {
        put(&store, counter, LARGE).await.unwrap();
    }
    assert_eq!(put(&store, 8, LARGE).await, Err(StoreError::Full));
}

#[tokio::test]
async fn nobody_waits_for_a_prefill_that_has_not_begun() {
    let disk = new_disk();
    let store = open(&disk).await;
    // as long as a large checkpoint is written
    let (end, busy) = std::sync::mpsc::sync_channel::<()>(0);
    let work = Chore::Other(Box::new(move || busy.recv().unwrap_or_default()));
    assert!(store.core.chores.try_send(work).is_ok());
    let puts = async {
        for counter in 0..150 {
            put(&store, counter, 5_000).await.unwrap();
        }
    };
    let written = store.core.host.clock.timeout(Duration::from_secs(20), puts).await;
    drop(end);
    assert!(written.is_ok());
    // The delayed prefill overwrites nothing.
    store.close().await;
    let store = open(&disk).await;
    for counter in 0..150 {
        assert_reads(&store, counter, 5_000).await;
    }
}

#[tokio::test]
async fn a_shard_deleted_while_the_helper_queue_is_full_frees_its_space() {
    let disk = new_disk();
    let store = open(&disk).await;
    for counter in 0..2 {
        put(&store, counter, LARGE).await.unwrap();
    }
    let chores = &store.core.chores;
    let full = chores.reserve_many(chores.max_capacity()).await.unwrap();
    delete(&store, [0]).await;
    let span = large_span(LARGE as u64);
    until(&store, "the space waits for the helper", |space| space.waiting_bytes == span).await;
    drop(full);
    until(&store, "the space is freed", |space| space.reclaimed_bytes == span).await;
}

#[tokio::test]
async fn who_still_waits_for_room_when_a_disk_closes_gets_none() {
    let disk = new_disk();
    let store = open(&disk).await;
    put(&store, 1, LARGE).await.unwrap();
    store.close().await;
    // The next open would allocate the same space again.
    assert!(store.core.try_reserve(meta(2, LARGE)).is_none());
    let late =
        store.core.reserve(Kind::Shard, meta(2, LARGE), crate::engine::large::HeaderWrite::Now);
    assert_eq!(late.err(), Some(StoreError::Closed));
}

/// Deletes large shards and waits for their space. Returns `false` after a power loss.
async fn delete_large(store: &Store, known: &mut BTreeMap<u64, Known>) -> bool {
    for counter in 0..8 {
        if !note_put(store, known, counter, LARGE).await {
            return false;
        }
    }
    if !note_delete(store, known, &[0, 2, 3]).await
        || !note_delete(store, known, &[1, 4, 5, 6]).await
    {
        return false;
    }
    for counter in 20..30 {
        if !note_put(store, known, counter, LARGE).await {
            return false;
        }
    }
    note_delete(store, known, &[20]).await && wait_for_room(store).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_at_any_step_of_punching_loses_nothing_and_brings_nothing_back() {
    for step in 0.. {
        let disk = new_disk();
        let store = open(&disk).await;
        disk.cut_after(step, style(step));
        let mut known = BTreeMap::new();
        let is_done = delete_large(&store, &mut known).await;
        disk.cut(style(step));
        if step % 3 == 0 {
            lose_checkpoints(&disk);
        }
        let store = open(&disk).await;
        assert_knows(&store, &known, &format!("cut at step {step}")).await;
        until(&store, "the room comes back", |space| space.waiting_bytes == 0).await;
        disk.cut(CutStyle::DropAll);
        let store = open(&disk).await;
        assert_knows(&store, &known, &format!("cut at step {step}, opened again")).await;
        if is_done {
            assert!(step > 60, "there are steps to cut at, not {step}");
            return;
        }
    }
}
