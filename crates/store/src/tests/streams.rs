//! Streamed reads and writes: their disk requests, their memory, and their behaviour under faults.

use super::io_paths::local_store;
use super::sim::{LARGE, delete, new_disk, open, until};
use super::{all_frames, assert_reads, content, futures_join, key, meta, put};
use crate::device::buffer::FRAME_BYTES;
use crate::device::read_ahead::EVICTABLE_AFTER;
use crate::device::read_policy::FAST_WINDOW_FRAMES;
use crate::device::transfers::Transfers;
use crate::format::{PAGE, TRAILER_HEAD_BYTES, large_span, trailer_offset};
use crate::store::write_behind::WRITE_DELAY_MAX;
use crate::{Damage, ShardReader, Store, StoreError};
use ashlar_host::{CutStyle, Fault, Host, Monotonic, Operation, Trouble};
use futures::FutureExt;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

const MIB: usize = 1 << 20;

async fn reader(store: &Store, counter: u64, range: Range<usize>) -> ShardReader {
    store.reader(key(counter), range.start as u64..range.end as u64).await.unwrap()
}

async fn drain(reader: &mut ShardReader) -> Result<Vec<u8>, StoreError> {
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// With a paused clock, returns when all other tasks are idle.
async fn settle(store: &Store) {
    store.core.host.clock.sleep(Duration::from_millis(1)).await;
}

async fn occupy(store: &Store, transfers: &Transfers) -> OwnedSemaphorePermit {
    transfers.admit(&store.core.host, &store.core.visits, || usize::MAX).await.unwrap()
}

#[tokio::test]
async fn a_reader_returns_any_range_from_real_files() {
    let dir = tempfile::tempdir().unwrap();
    let store = super::open(dir.path()).await;
    for (counter, length) in (0..).zip([5000, 65_536, FRAME_BYTES + 1, 5 * MIB + 77]) {
        put(&store, counter, length).await.unwrap();
        let bytes = content(counter, length);
        for range in [0..length, 1..length - 1, length / 3..length / 2, length..length] {
            let read = drain(&mut reader(&store, counter, range.clone()).await).await;
            assert!(read.unwrap() == bytes[range.clone()], "{range:?} of {length}");
        }
        let mut whole = reader(&store, counter, 0..length).await;
        let expected =
            (length >= 65_536).then(|| bytes.chunks(65_536).map(crc32c::crc32c).collect());
        assert_eq!(whole.skip_verification().await, Ok(expected));
        assert!(drain(&mut whole).await.unwrap() == bytes);
        assert_eq!(reader(&store, counter, 1..length).await.skip_verification().await, Ok(None));
    }
    assert_eq!(
        store.reader(key(0), 0..5001).await.err(),
        Some(StoreError::BadRange { length: 5000 })
    );
    assert_eq!(store.reader(key(9), 0..1).await.err(), Some(StoreError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn a_stream_takes_one_read_per_window_and_at_most_one_for_its_trailer() {
    for (length, is_slow, reads) in [(MIB, false, 1), (9 * MIB, false, 6), (9 * MIB, true, 3)] {
        let (_, disk, store) = local_store().await;
        put(&store, 1, length).await.unwrap();
        for second in (1..20).filter(|_| is_slow) {
            store.core.read_policy.lock().record(
                0,
                Monotonic::default(),
                Monotonic(Duration::from_secs(second)),
            );
        }
        let before = disk.asked(Operation::Read);
        assert_eq!(drain(&mut reader(&store, 1, 0..length).await).await.unwrap().len(), length);
        assert_eq!(disk.asked(Operation::Read) - before, reads);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_popular_shard_is_served_from_the_page_cache() {
    let (_, disk, store) = local_store().await;
    store.close().await;
    let config = crate::StoreConfig { direct_io: true, ..store.core.config.clone() };
    let superblock = store.core.superblock.lock().now();
    let owner = crate::Owner { cluster: superblock.cluster, node: superblock.node };
    let store = Store::open(&store.core.host, config, owner).unwrap();
    put(&store, 1, LARGE).await.unwrap();
    let (before, bytes) = (disk.asked(Operation::Read), content(1, LARGE));
    for _ in 0..8 {
        assert!(drain(&mut reader(&store, 1, 0..LARGE).await).await.unwrap() == bytes);
    }
    assert_eq!(disk.asked(Operation::Read) - before, 2, "one direct, and one to fill the cache");
}

#[tokio::test(start_paused = true)]
async fn d5_a_reader_stops_at_the_damaged_piece_and_lists_it() {
    for in_trailer in [false, true] {
        let (sim, _, store) = local_store().await;
        put(&store, 1, MIB).await.unwrap();
        let entry = store.core.entry(key(1)).unwrap();
        let fifth_block = match in_trailer {
            true => trailer_offset(entry.offset, entry.reserved) + TRAILER_HEAD_BYTES as u64 + 16,
            false => entry.offset + PAGE + FRAME_BYTES as u64,
        };
        sim.flip(&entry.segment.path, fifth_block).unwrap();
        let mut stream = reader(&store, 1, 0..MIB).await;
        if in_trailer {
            assert_eq!(stream.skip_verification().await, Ok(None));
        }
        assert_eq!(stream.next().await, Ok(Some(content(1, FRAME_BYTES))));
        assert_eq!(stream.next().await, Err(StoreError::Corrupt));
        assert_eq!(store.damaged_shards(), [(key(1), Damage::Content)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_ahead_is_reported_after_the_pieces_before_it() {
    let (_, disk, store) = local_store().await;
    put(&store, 1, 3 * MIB).await.unwrap();
    let mut stream = reader(&store, 1, 0..3 * MIB).await;
    stream.skip_verification().await.unwrap().unwrap();
    disk.add(Fault::always(Operation::Read, Trouble::Device));
    for _ in 0..FAST_WINDOW_FRAMES {
        stream.next().await.unwrap().unwrap();
    }
    assert!(matches!(stream.next().await, Err(StoreError::Io(_))));
    assert_eq!(store.damaged_shards().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn s5_stalled_readers_stay_within_the_limit_and_lose_their_memory_to_others() {
    let (_, disk, store) = local_store().await;
    store.set_stream_memory(6 * MIB as u64);
    let mut stalled = Vec::new();
    for counter in 1..=3 {
        put(&store, counter, 4 * MIB).await.unwrap();
        let mut stream = reader(&store, counter, 0..4 * MIB).await;
        stream.next().await.unwrap();
        stalled.push(stream);
    }
    put(&store, 4, 2 * MIB).await.unwrap();
    assert_eq!(store.core.read_ahead.frames_in_use(), 15);
    store.core.host.clock.sleep(2 * EVICTABLE_AFTER).await;
    let before = disk.asked(Operation::Read);
    drain(&mut reader(&store, 4, 0..2 * MIB).await).await.unwrap();
    assert_eq!(disk.asked(Operation::Read) - before, 1);
    assert!(drain(&mut stalled[0]).await.unwrap() == content(1, 4 * MIB)[FRAME_BYTES..]);
    drop(stalled);
    settle(&store).await;
    assert_eq!(store.core.read_ahead.frames_in_use(), 0);
}

#[tokio::test]
async fn an_idle_reader_follows_a_move_and_does_not_delay_a_deletion() {
    let store = super::sparse::sparse(&new_disk()).await;
    store.set_stream_memory(0);
    let mut streams = futures_join([2, 12].into_iter().map(|n| reader(&store, n, 0..LARGE))).await;
    for stream in &mut streams {
        stream.skip_verification().await.unwrap().unwrap();
    }
    let reclaimed = store.space().reclaimed_bytes;
    delete(&store, [12]).await;
    until(&store, "the hole is punched", |space| space.reclaimed_bytes > reclaimed).await;
    store.compact_step(u64::MAX).await;
    until(&store, "the old segments are removed", |space| space.large_segments == 1).await;
    assert!(drain(&mut streams[0]).await.unwrap() == content(2, LARGE));
    assert_eq!(drain(&mut streams[1]).await, Err(StoreError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn short_requests_overtake_streams_which_fail_if_the_disk_hangs() {
    let (_, _, store) = local_store().await;
    let _busy = (
        occupy(&store, &store.core.large_reads).await,
        occupy(&store, &store.core.large_writes).await,
    );
    put(&store, 1, MIB).await.unwrap();
    let mut long = reader(&store, 1, 0..MIB).await;
    let mut waiting = Box::pin(long.next());
    assert_eq!(waiting.as_mut().now_or_never(), None);
    settle(&store).await;
    assert_eq!(store.core.large_reads.waiting(), 1);
    assert!(
        drain(&mut reader(&store, 1, 0..FRAME_BYTES).await).await.unwrap()
            == content(1, FRAME_BYTES)
    );
    let _hung = store.core.visits.enter(&store.core.host);
    assert!(matches!(put(&store, 2, 3 * MIB).await, Err(StoreError::Io(_))));
}

#[tokio::test(start_paused = true)]
async fn l1_a_read_that_is_no_longer_polled_does_not_block_other_streams() {
    let (_, _, store) = local_store().await;
    put(&store, 1, MIB).await.unwrap();
    let busy = occupy(&store, &store.core.large_reads).await;
    let (mut first, mut second) =
        (reader(&store, 1, 0..MIB).await, reader(&store, 1, 0..MIB).await);
    let mut suspended = Box::pin(first.next());
    assert_eq!(suspended.as_mut().now_or_never(), None);
    drop(busy);
    let read = store.core.host.clock.timeout(Duration::from_secs(60), drain(&mut second)).await;
    assert!(read.unwrap().unwrap() == content(1, MIB));
    assert_eq!(suspended.await, Ok(Some(content(1, FRAME_BYTES))));
}

#[tokio::test(start_paused = true)]
async fn short_streams_share_one_write_and_one_sync() {
    let (_, disk, store) = local_store().await;
    let counts = || [Operation::Write, Operation::Sync].map(|operation| disk.asked(operation));
    let before = counts();
    assert_eq!(futures_join((1..=4).map(|n| put(&store, n, MIB))).await, vec![Ok(()); 4]);
    store.core.host.clock.sleep(2 * WRITE_DELAY_MAX).await;
    assert_eq!(counts(), before.map(|count| count + 1));
    assert_reads(&store, 4, MIB).await;
}

#[tokio::test(start_paused = true)]
async fn a_short_stream_that_pauses_is_written_in_parts_and_survives_a_power_cut() {
    let (sim, _, store) = local_store().await;
    let (mut writer, bytes) = (store.begin(meta(1, MIB)).await.unwrap(), content(1, MIB));
    writer.write(bytes.slice(..FRAME_BYTES)).await.unwrap();
    drop(all_frames(&store).await);
    writer.write(bytes.slice(FRAME_BYTES..)).await.unwrap();
    writer.commit().await.unwrap();
    sim.cut(CutStyle::DropAll);
    tokio::time::resume();
    assert_reads(&open(&sim).await, 1, MIB).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_writes_nothing_after_the_store_is_closed() {
    let (_, disk, store) = local_store().await;
    let mut writer = store.begin(meta(1, 3 * MIB)).await.unwrap();
    writer.write(content(1, FRAME_BYTES)).await.unwrap();
    store.close().await;
    let before = disk.asked(Operation::Write);
    assert_eq!(writer.finish().await, Err(StoreError::NotWritable));
    assert_eq!(disk.asked(Operation::Write), before);
}

#[tokio::test]
async fn d4_recovery_frees_a_blank_reservation_but_not_a_record_without_a_header() {
    let (sim, _, store) = local_store().await;
    put(&store, 1, LARGE).await.unwrap();
    put(&store, 2, LARGE).await.unwrap();
    let _blank = store.core.try_reserve(meta(3, MIB)).unwrap();
    put(&store, 4, LARGE).await.unwrap();
    let entry = store.core.entry(key(1)).unwrap();
    sim.flip(&entry.segment.path, entry.offset).unwrap();
    sim.cut(CutStyle::DropAll);
    let store = open(&sim).await;
    let space = until(&store, "the gap is freed", |space| space.reclaimed_bytes > 0).await;
    assert_eq!(space.reclaimed_bytes, large_span(MIB as u64));
    for counter in [2, 4] {
        assert_reads(&store, counter, LARGE).await;
    }
}

#[tokio::test]
async fn d3_recovery_frees_blank_reservations_that_a_checkpoint_covers() {
    let (sim, _, store) = local_store().await;
    let _between = store.core.try_reserve(meta(1, MIB)).unwrap();
    put(&store, 2, LARGE).await.unwrap();
    let _last = store.core.try_reserve(meta(3, MIB)).unwrap();
    store.core.request_checkpoint();
    let is_saved = |_: &_| store.core.checkpointed.load(Ordering::Acquire) > 0;
    until(&store, "the checkpoint is written", is_saved).await;
    sim.cut(CutStyle::DropAll);
    let store = open(&sim).await;
    put(&store, 5, LARGE).await.unwrap();
    let space = until(&store, "the gaps are freed", |space| space.reclaimed_bytes > 0).await;
    assert_eq!(space.reclaimed_bytes, 2 * large_span(MIB as u64));
    for counter in [2, 5] {
        assert_reads(&store, counter, LARGE).await;
    }
}

#[tokio::test]
async fn d3_recovery_frees_a_blank_reservation_at_the_end_of_an_older_segment() {
    let (sim, _, store) = local_store().await;
    let blank = store.core.try_reserve(meta(1, 7 * MIB)).unwrap();
    put(&store, 2, MIB).await.unwrap();
    assert_eq!(store.space().large_segments, 2);
    sim.cut(CutStyle::DropAll);
    let store = open(&sim).await;
    let space = until(&store, "the gap is freed", |space| space.reclaimed_bytes > 0).await;
    assert_eq!(space.reclaimed_bytes, blank.segment.header.bytes - blank.header.offset);
    assert_eq!(store.scrub_step(u64::MAX).await.verified_shards, 2);
}

#[test]
fn streams_need_no_timers_by_default() {
    let dir = tempfile::tempdir().unwrap();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let store = Store::open(&Host::real(), super::config(dir.path()), super::OWNER).unwrap();
        let shards = || (0..).zip([LARGE, MIB, 9 * MIB, 9 * MIB]);
        let puts = shards().map(|(counter, length)| put(&store, counter, length));
        assert_eq!(futures_join(puts).await, vec![Ok(()); 4]);
        for (counter, length) in shards() {
            assert_reads(&store, counter, length).await;
        }
        store.close().await;
    });
}
