//! Compares the store with a map under random writes, deletions, reads, scrubs, races, space
//! shortages, restarts and power losses, with reclamation and compaction running (C1, C6, D5, D9).

use super::sim::*;
use super::{content, key, meta};
use crate::index::BUFFER_RECORDS;
use crate::{ShardKey, ShardWriter, Store, StoreError};
use ashlar_host::{CutStyle, Host, LocalTasks, SimDisk};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Debug, Clone)]
enum Step {
    /// Writes shards of one length.
    Put {
        first: u64,
        count: u64,
        length: usize,
    },
    /// Deletes shards at a fixed stride.
    Delete {
        first: u64,
        count: u64,
        every: usize,
    },
    /// Writes and deletes the same shards concurrently.
    Race {
        first: u64,
        count: u64,
        length: usize,
    },
    /// Starts a large shard and leaves it open until the next `Begin` or restart.
    Begin,
    Read(u64),
    Scrub(u64),
    /// Large shards are moved out of sparse segments.
    Compact(u64),
    /// Limits the free space. `None` removes the limit.
    Squeeze(Option<u64>),
    Close,
    Cut(CutStyle),
    /// A power loss that also damages the checkpoint.
    CutAndScan(CutStyle),
}

const KEYS: u64 = 200;

fn cut_style() -> impl Strategy<Value = CutStyle> {
    prop_oneof![
        Just(CutStyle::DropAll),
        Just(CutStyle::KeepAll),
        any::<u64>().prop_map(|seed| CutStyle::Torn { seed }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![4 => 1_000..9_000usize, 1 => 60_000..70_000usize, 1 => 0..100usize];
    let few = prop_oneof![3 => 20..60u64, 1 => 1..5u64];
    prop_oneof![
        10 => (0..KEYS, few.clone(), length.clone())
            .prop_map(|(first, count, length)| Step::Put { first, count, length }),
        2 => (0..KEYS, 1..4u64, 100_000..500_000usize)
            .prop_map(|(first, count, length)| Step::Put { first, count, length }),
        10 => (0..KEYS, 20..120u64, 1..4usize)
            .prop_map(|(first, count, every)| Step::Delete { first, count, every }),
        3 => (0..KEYS, few, length)
            .prop_map(|(first, count, length)| Step::Race { first, count, length }),
        1 => Just(Step::Begin),
        2 => (0..KEYS).prop_map(Step::Read),
        1 => (1..2_000_000u64).prop_map(Step::Scrub),
        2 => (1..2_000_000u64).prop_map(Step::Compact),
        1 => prop_oneof![Just(None), (500_000..3_000_000u64).prop_map(Some)].prop_map(Step::Squeeze),
        1 => Just(Step::Close),
        2 => cut_style().prop_map(Step::Cut),
        1 => cut_style().prop_map(Step::CutAndScan),
    ]
}

struct World {
    disk: SimDisk,
    store: Store,
    writing: Option<ShardWriter>,
    model: BTreeMap<u64, usize>,
}

impl World {
    async fn put(&mut self, counters: impl Iterator<Item = u64>, length: usize) {
        let counters: Vec<u64> = counters.collect();
        let all = counters.iter().map(|&counter| put(&self.store, counter, length));
        for (counter, result) in counters.iter().zip(super::futures_join(all).await) {
            match self.model.get(counter) {
                Some(&known) if known != length => assert_eq!(result, Err(StoreError::Conflict)),
                Some(_) => assert_eq!(result, Ok(())),
                None if result == Err(StoreError::Full) => {}
                None => {
                    assert_eq!(result, Ok(()), "{counter}");
                    self.model.insert(*counter, length);
                }
            }
        }
    }

    async fn delete(&mut self, counters: impl Iterator<Item = u64>) {
        let counters: Vec<u64> = counters.collect();
        let keys: Vec<ShardKey> = counters.iter().copied().map(key).collect();
        let answers = self.store.delete_many(&keys).await;
        for (counter, answer) in counters.iter().zip(answers) {
            assert_eq!(answer, Ok(self.model.remove(counter).is_some()), "{counter}");
        }
    }

    /// Either order is right, and the store reports which one it was.
    async fn race(&mut self, counters: impl Iterator<Item = u64>, length: usize) {
        let counters: Vec<u64> = counters.collect();
        let keys: Vec<ShardKey> = counters.iter().copied().map(key).collect();
        let puts = super::futures_join(counters.iter().map(|&n| put(&self.store, n, length)));
        let moves = self.store.compact_step(1_000_000);
        let (_, answers, _) = futures::join!(puts, self.store.delete_many(&keys), moves);
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        for counter in counters {
            match self.store.meta(key(counter)) {
                Some(meta) => {
                    assert_eq!(meta.length, length as u64, "what was there before is deleted");
                    self.model.insert(counter, length);
                }
                None => drop(self.model.remove(&counter)),
            }
        }
    }

    async fn reopen(&mut self, is_clean: bool) {
        self.disk.set_capacity(None);
        self.store = open_index(&self.disk, self.store.core.buffer_records()).await;
        self.writing = None;
        let recovered = self.store.recovered();
        assert_eq!((recovered.clean, recovered.damaged), (is_clean, 0), "{recovered:?}");
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Put { first, count, length } => self.put(first..first + count, length).await,
            Step::Delete { first, count, every } => {
                self.delete((first..first + count).step_by(every)).await;
            }
            Step::Race { first, count, length } => self.race(first..first + count, length).await,
            Step::Begin => {
                self.writing = self.store.begin(meta(KEYS * 10, 150_000)).await.ok();
            }
            Step::Read(counter) => {
                let length = self.model.get(&counter).copied();
                let read = self.store.read(key(counter), 0, length.unwrap_or(1) as u64).await;
                let expected = length.map(|length| content(counter, length));
                assert_eq!(read, expected.ok_or(StoreError::NotFound));
            }
            Step::Scrub(budget) => assert_eq!(self.store.scrub_step(budget).await.found, []),
            Step::Compact(budget) => drop(self.store.compact_step(budget).await),
            Step::Squeeze(free) => {
                let used = used(&self.disk);
                self.disk.set_capacity(free.map(|free| used + free));
            }
            Step::Close => {
                self.disk.set_capacity(None);
                self.store.close().await;
                self.reopen(true).await;
            }
            Step::Cut(style) => {
                self.disk.cut(style);
                self.reopen(false).await;
            }
            Step::CutAndScan(style) => {
                self.disk.cut(style);
                lose_checkpoints(&self.disk);
                self.reopen(false).await;
            }
        }
    }

    fn assert_lists_the_model(&self) {
        let listed: BTreeMap<u64, usize> = self
            .store
            .list(None, 10_000)
            .iter()
            .map(|meta| (meta.key.extent.counter, usize::try_from(meta.length).unwrap()))
            .collect();
        assert_eq!(listed, self.model);
    }

    async fn assert_is_the_model(&self) {
        self.assert_lists_the_model();
        for (&counter, &length) in &self.model {
            super::assert_reads(&self.store, counter, length).await;
        }
        assert_eq!(self.store.scrub_step(u64::MAX).await.found, []);
        assert_eq!(self.store.damaged_shards(), []);
    }
}

const RESERVE: u64 = 1 << 20;

/// A small buffer puts the index on disk. The store's workers then run on the test's runtime.
async fn open_index(disk: &SimDisk, buffer_records: usize) -> Store {
    if buffer_records == BUFFER_RECORDS {
        return open_with(disk, RESERVE).await;
    }
    let host = Host { tasks: Arc::new(LocalTasks), ..Host::real() };
    let store = open_on(&host.with_disk(Arc::new(disk.boot())), RESERVE).await;
    store.core.scan_bytes_max.store(200_000, Ordering::Relaxed);
    store.core.set_buffer_records(buffer_records);
    store
}

#[tokio::test(start_paused = true)]
async fn a_disk_is_a_map_with_its_index_in_runs() {
    let mut runner = TestRunner::deterministic();
    for case in 0..12 {
        let steps = prop::collection::vec(step(), 20..60).new_tree(&mut runner).unwrap();
        follow(steps.current(), [3, 20, 70][case % 3]).await;
    }
}

async fn follow(steps: Vec<Step>, buffer_records: usize) {
    let disk = new_disk();
    let store = open_index(&disk, buffer_records).await;
    let mut world = World { disk, store, writing: None, model: BTreeMap::new() };
    for step in steps {
        world.take(step).await;
        world.assert_lists_the_model();
    }
    world.assert_is_the_model().await;
    for last in [Step::Cut(CutStyle::DropAll), Step::CutAndScan(CutStyle::KeepAll), Step::Close] {
        world.take(last).await;
        world.assert_is_the_model().await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn a_disk_is_a_map_while_room_comes_back(steps in prop::collection::vec(step(), 20..60)) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(follow(steps, BUFFER_RECORDS));
    }
}
