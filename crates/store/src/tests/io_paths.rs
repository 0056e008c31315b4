//! Combined writes and cached reads: the disk operations they need, and their behaviour under faults.

use super::sim::{new_disk, open_as};
use super::{
    LENGTHS, all_frames, assert_reads, content, copy_dir, futures_join, key, meta, open, put,
    put_whole,
};
use crate::device::buffer::FRAME_BYTES;
use crate::device::visits::RESPONSIVE_WITHIN;
use crate::format::PAGE;
use crate::store::writer::FRAMES_MAX;
use crate::{Damage, Store, StoreError};
use ashlar_host::{Fault, FaultyDisk, Host, LocalTasks, Operation, SimDisk, Trouble};
use futures::FutureExt;
use std::sync::Arc;

const LENGTH: usize = 70_000;

/// A store that runs on the test's thread and holds shard 0.
pub(super) async fn local_store() -> (SimDisk, FaultyDisk, Store) {
    let sim = new_disk();
    let disk = FaultyDisk::new(Arc::new(sim.boot()));
    let host = Host { tasks: Arc::new(LocalTasks), ..Host::real() };
    let store = open_as(&host.with_disk(Arc::new(disk.clone())), 0, 8 << 20).await;
    put(&store, 0, LENGTH).await.unwrap();
    (sim, disk, store)
}

#[tokio::test]
async fn whole_shards_of_all_lengths_are_recovered_from_real_files() {
    let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(dir.path()).await;
    let shards = || (0..).zip(LENGTHS);
    let twice = shards().chain(shards());
    let results = futures_join(twice.map(|(n, length)| put_whole(&store, n, length))).await;
    assert_eq!(results, vec![Ok(()); 2 * LENGTHS.len()]);
    assert_eq!(put_whole(&store, 5, LENGTH).await, Err(StoreError::Conflict));
    copy_dir(dir.path(), crashed.path());
    let store = open(crashed.path()).await;
    for (counter, length) in shards().chain(shards()) {
        assert_reads(&store, counter, length).await;
    }
    assert_eq!(store.scrub_step(u64::MAX).await.found, []);
}

#[tokio::test]
async fn a_batch_of_whole_shards_takes_one_write_and_one_sync() {
    let (_, disk, store) = local_store().await;
    let counts = || [Operation::Write, Operation::Sync].map(|operation| disk.asked(operation));
    let before = counts();
    let results = futures_join((1..=8).map(|counter| put_whole(&store, counter, LENGTH))).await;
    assert_eq!(results, vec![Ok(()); 8]);
    assert_eq!(counts(), before.map(|count| count + 1));
    for counter in 1..=8 {
        assert_reads(&store, counter, LENGTH).await;
    }
}

#[tokio::test]
async fn a_whole_shard_is_not_acknowledged_after_a_failed_write_or_sync() {
    for operation in [Operation::Write, Operation::Sync] {
        let (_, disk, store) = local_store().await;
        disk.add(Fault::once(operation, Trouble::Device, 0));
        assert!(matches!(put_whole(&store, 1, LENGTH).await, Err(StoreError::Io(_))));
        assert!(!store.contains(key(1)));
        assert_eq!(put_whole(&store, 2, LENGTH).await, Err(StoreError::NotWritable));
        drop(all_frames(&store).await);
    }
}

#[tokio::test(start_paused = true)]
async fn queued_frames_share_a_write_unless_frames_are_scarce() {
    for (taken, writes) in [(0, 1), (FRAMES_MAX - 10, 24)] {
        let (_, disk, store) = local_store().await;
        let _taken = store.core.frames.try_acquire_many(u32::try_from(taken).unwrap()).unwrap();
        let length = 24 * FRAME_BYTES - 5;
        let mut writer = store.begin(meta(1, length)).await.unwrap();
        let before = disk.asked(Operation::Write);
        writer.write(content(1, length)).await.unwrap();
        writer.finish().await.unwrap();
        assert_eq!(disk.asked(Operation::Write) - before, writes);
        writer.commit().await.unwrap();
        assert_reads(&store, 1, length).await;
    }
}

#[tokio::test]
async fn a_stream_cannot_be_committed_after_a_failed_write() {
    let (_, disk, store) = local_store().await;
    let length = 12 * FRAME_BYTES;
    store.set_stream_memory(0);
    let mut writer = store.begin(meta(1, length)).await.unwrap();
    disk.add(Fault::once(Operation::Write, Trouble::Device, 0));
    assert!(matches!(writer.write(content(1, length)).await, Err(StoreError::Io(_))));
    assert!(matches!(writer.commit().await, Err(StoreError::Io(_))));
    drop(all_frames(&store).await);
}

#[tokio::test]
async fn only_a_repeated_read_of_a_responsive_disk_stays_on_the_calling_thread() {
    let (_, _, store) = local_store().await;
    let at_once = || store.read(key(0), 5, 100).now_or_never();
    assert_eq!(at_once(), None);
    store.read(key(0), 5, 100).await.unwrap();
    assert_eq!(at_once(), Some(Ok(content(0, 105).slice(5..))));
    let _stalled = store.core.visits.enter(&store.core.host);
    store.core.host.clock.sleep(RESPONSIVE_WITHIN).await;
    assert_eq!(at_once(), None);
}

#[tokio::test]
async fn a_cache_miss_falls_back_to_the_disk() {
    let (_, disk, store) = local_store().await;
    assert_reads(&store, 0, LENGTH).await;
    let mut unsynced = store.begin(meta(1, LENGTH)).await.unwrap();
    unsynced.finish().await.unwrap();
    let before = disk.asked(Operation::Read);
    assert_reads(&store, 0, LENGTH).await;
    assert_eq!(disk.asked(Operation::Read) - before, 1, "a whole shard needs no trailer");
}

#[tokio::test]
async fn damage_found_by_a_cached_read_is_listed_and_not_served() {
    let (sim, _, store) = local_store().await;
    assert_reads(&store, 0, LENGTH).await;
    let entry = store.core.entry(key(0)).unwrap();
    sim.flip(&entry.segment.path, entry.offset + PAGE).unwrap();
    assert_eq!(store.read(key(0), 0, LENGTH as u64).await, Err(StoreError::Corrupt));
    assert_eq!(store.damaged_shards(), [(key(0), Damage::Content)]);
}
