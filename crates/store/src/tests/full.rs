//! A full disk, in virtual time. It reports `Full` only when live data fills it, and then at once;
//! until then writes wait for compaction. Deletions, moves and the index always have space, even
//! after power losses (L1).

use super::sim::*;
use super::{assert_reads, content, futures_join, key, meta};
use crate::engine::readers::Reading;
use crate::store::WAITERS_MAX;
use crate::{ROOM_PATIENCE, ShardKey, Store, StoreError};
use ashlar_host::{
    CutStyle, Disk, Fabric, Host, Life, Monotonic, Random, SeededRandom, SimHost, Weather,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const CAPACITY: u64 = 32 << 20;
const RESERVE: u64 = 4 * SEGMENT;
/// The size of a small segment.
const SEGMENT: u64 = 256 * 1024;
/// The highest share of live data at which the disk must not be full.
const LIVING_PERCENT: u64 = 70;
/// The range of shard numbers. About a third of them exist at a time.
const NUMBERS: u64 = 20_000;
/// Put at the same time.
const WAVE: usize = 16;

struct World {
    machine: SimHost,
    life: Life,
    store: Store,
    reserve_bytes: u64,
    random: SeededRandom,
    /// The content of which every shard is a prefix.
    content: Bytes,
    /// The length of each live shard.
    living: BTreeMap<u64, usize>,
}

impl World {
    async fn new(seed: u64) -> Self {
        Self::with(seed, CAPACITY, RESERVE).await
    }

    async fn with(seed: u64, capacity: u64, reserve_bytes: u64) -> Self {
        let machine =
            SimHost::new(&Fabric::new(seed, Weather::default()), Ipv4Addr::LOCALHOST.into(), seed);
        machine.disk().create_dir_all(Path::new(DIR)).unwrap();
        machine.disk().set_capacity(Some(capacity));
        let (host, life) = machine.boot();
        let store = open_on(&host, reserve_bytes).await;
        let (random, content, living) =
            (SeededRandom::new(seed), content(seed, 60_000), BTreeMap::new());
        Self { machine, life, store, reserve_bytes, random, content, living }
    }

    fn now(&self) -> Monotonic {
        self.store.core.host.clock.now()
    }

    fn living_bytes(&self) -> u64 {
        self.living.values().map(|&length| length as u64).sum()
    }

    /// Writes shards concurrently, and returns whether all of them fit.
    async fn put(&mut self, shards: BTreeMap<u64, usize>) -> bool {
        let (store, content) = (&self.store, &self.content);
        let puts = shards.iter().map(|(&counter, &length)| {
            store.put_small(meta(counter, length), content.slice(..length))
        });
        let answers = futures_join(puts).await;
        let mut have_room = true;
        for ((counter, length), answer) in shards.into_iter().zip(answers) {
            match answer {
                Ok(()) => {
                    self.living.insert(counter, length);
                }
                Err(error) => {
                    assert_eq!(error, StoreError::Full);
                    have_room = false;
                }
            }
        }
        have_room
    }

    /// Removes a random shard from the model, and returns its number and length.
    fn take(&mut self) -> (u64, usize) {
        let last = self.living.last_key_value().map_or(0, |(&last, _)| last);
        let from = self.random.next_u64() % (last + 1);
        let mut behind = self.living.range(from..).chain(&self.living);
        let taken = behind.next().map(|(&counter, &length)| (counter, length));
        let taken = taken.expect("some are there");
        self.living.remove(&taken.0);
        taken
    }

    /// Takes a shard, nine times in ten from the youngest tenth, as with mostly temporary data.
    fn take_young(&mut self) -> u64 {
        let part = if self.random.next_u64().is_multiple_of(10) { 1 } else { 10 };
        let place = self.random.next_u64() % (self.living.len() as u64 / part);
        let place = usize::try_from(place).unwrap();
        let taken = self.living.keys().rev().nth(place).copied().unwrap();
        self.living.remove(&taken);
        taken
    }

    /// Adds and replaces shards, and deletes others to keep the live data within its limit.
    async fn replace_some(&mut self) {
        let mut coming = BTreeMap::new();
        while coming.len() < WAVE {
            let length = usize::try_from(self.random.next_u64() % 5_500).unwrap() + 500;
            coming.insert(self.random.next_u64() % NUMBERS, length);
        }
        let living = &mut self.living;
        let mut going: Vec<u64> =
            coming.keys().copied().filter(|counter| living.remove(counter).is_some()).collect();
        let mut bytes = self.living_bytes() + coming.values().sum::<usize>() as u64;
        while bytes > CAPACITY * LIVING_PERCENT / 100 {
            let (counter, length) = self.take();
            going.push(counter);
            bytes -= length as u64;
        }
        delete(&self.store, going).await;
        let have_room = self.put(coming).await;
        assert!(have_room, "{} bytes live in {:?}", self.living_bytes(), self.store.space());
    }

    /// Writes shards until one is refused, and returns how long the refusal took.
    async fn fill(&mut self) -> Duration {
        self.fill_with(3_000).await
    }

    async fn fill_with(&mut self, length: usize) -> Duration {
        for first in (0..CAPACITY / length.min(1_000) as u64).step_by(WAVE) {
            let asked = self.now();
            let wave = (first..first + WAVE as u64).map(|counter| (counter, length));
            if !self.put(wave.collect()).await {
                return self.now() - asked;
            }
        }
        panic!("it is never full: {:?}", self.store.space());
    }

    /// Fills the disk and deletes some shards, whose space is freed when the returned guard is
    /// dropped.
    async fn fill_for_a_reader(&mut self) -> Reading {
        self.fill().await;
        let reading = Reading::enter(&self.store.core);
        delete(&self.store, 0..3_000).await;
        self.living = self.living.split_off(&3_000);
        reading
    }

    /// Deletes up to `most` random shards.
    async fn delete_some(&mut self, most: u64) -> Result<(), StoreError> {
        let count = 1 + self.random.next_u64() % most.min(self.living.len() as u64);
        let going: Vec<ShardKey> = (0..count).map(|_| key(self.take().0)).collect();
        self.store.delete_many(&going).await.into_iter().try_for_each(|deleted| deleted.map(drop))
    }

    /// Cuts the power and reopens the disk.
    async fn cut(&mut self, style: CutStyle) {
        self.machine.cut_power(&self.life, style).await;
        let (host, life) = self.machine.boot();
        self.life = life;
        self.store = open_on(&host, self.reserve_bytes).await;
    }

    async fn assert_is_there(&self) {
        assert_eq!(self.store.usage().shards, self.living.len() as u64);
        for (&counter, &length) in self.living.iter().step_by(50) {
            let read = self.store.read(key(counter), 0, length as u64).await;
            assert_eq!(read, Ok(self.content.slice(..length)), "{counter}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_disk_is_never_full_while_a_third_of_it_is_garbage_or_free() {
    let mut world = World::new(1).await;
    for _ in 0..1_200 {
        world.replace_some().await;
    }
    let moved = world.store.space().moved_bytes;
    assert!(moved > CAPACITY, "room was short for long: {moved}");
    world.assert_is_there().await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_disk_is_not_full_either_when_cuts_leave_compaction_undone() {
    let mut world = World::new(2).await;
    for _ in 0..600 {
        world.replace_some().await;
    }
    for cut in 0..30 {
        for _ in 0..10 {
            world.replace_some().await;
        }
        // somewhere in the moves that follow
        world.store.core.host.clock.sleep(Duration::from_micros(700 * cut)).await;
        world.cut(style(cut)).await;
    }
    world.assert_is_there().await;
}

#[tokio::test(start_paused = true)]
async fn what_outlives_most_is_moved_apart_from_what_comes_and_not_again_and_again() {
    let mut world = World::new(8).await;
    let wave = |first: u64| -> BTreeMap<u64, usize> {
        (first..first + WAVE as u64).map(|counter| (counter, 3_000)).collect()
    };
    let mut next = 0;
    while world.living_bytes() < CAPACITY * 55 / 100 {
        assert!(world.put(wave(next)).await);
        next += WAVE as u64;
    }
    let (filled, before) = (next, world.store.space().moved_bytes);
    for _ in 0..1_500 {
        let going: Vec<u64> = (0..WAVE).map(|_| world.take_young()).collect();
        delete(&world.store, going).await;
        assert!(world.put(wave(next)).await);
        next += WAVE as u64;
    }
    let (put, moved) = (3_000 * (next - filled), world.store.space().moved_bytes - before);
    // as much as was put; among new shards it would be a fifth more
    assert!(moved < put * 11 / 10, "{moved} moved for {put}");
    assert!(moved > put / 10, "room was short");
    world.assert_is_there().await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_disk_full_of_what_lives_says_so_at_once_saves_its_index_and_can_be_emptied() {
    let mut world = World::new(3).await;
    let took = world.fill().await;
    assert!(took < Duration::from_millis(100), "{took:?}");
    assert!(world.living_bytes() > CAPACITY / 3 * 2, "{}", world.living_bytes());
    // the checkpoint is nearly as long as the reserve
    world.store.close().await;
    world.cut(CutStyle::DropAll).await;
    assert!(world.store.recovered().clean);
    world.assert_is_there().await;
    // each takes a page: together eight times the reserve
    for _ in 0..2_000 {
        let (counter, _) = world.take();
        delete(&world.store, [counter]).await;
    }
    world.assert_is_there().await;
    let left: Vec<u64> = std::mem::take(&mut world.living).into_keys().collect();
    for some in left.chunks(500) {
        delete(&world.store, some.iter().copied()).await;
    }
    world.fill().await;
    assert!(world.living_bytes() > CAPACITY / 2, "{}", world.living_bytes());
}

/// A scenario that fills a disk and deletes most of it.
#[derive(Debug, Clone, Copy)]
struct Emptying {
    seed: u64,
    capacity: u64,
    /// The size of the reserve, in segments.
    segments: u64,
    shard_bytes: usize,
    /// Deleted at a time, at most.
    at_once: u64,
    /// The number of deletion rounds after which the power is cut, if any.
    cut_after: Option<usize>,
}

impl Emptying {
    async fn assert_goes_on(self) {
        let Self { seed, capacity, segments, shard_bytes, at_once, cut_after } = self;
        let mut world = World::with(seed, capacity, segments * SEGMENT).await;
        world.fill_with(shard_bytes).await;
        let all = world.living.len();
        while world.living.len() > all / 4 {
            for _ in 0..cut_after.unwrap_or(all).min(world.living.len() / 40 + 1) {
                let deleted = world.delete_some(at_once).await;
                assert_eq!(deleted, Ok(()), "{self:?} {:?}", world.store.space());
            }
            if cut_after.is_some() {
                // somewhere in the moves that follow
                let pause = Duration::from_micros(world.random.next_u64() % 5_000);
                world.store.core.host.clock.sleep(pause).await;
                world.cut(style(world.random.next_u64())).await;
            }
        }
        world.assert_is_there().await;
        let left: Vec<u64> = std::mem::take(&mut world.living).into_keys().collect();
        delete(&world.store, left).await;
        world.fill_with(shard_bytes).await;
        assert!(world.living.len() * 10 > all * 7, "{self:?}: {} of {all}", world.living.len());
    }

    /// With shards of all lengths, one by one and some at a time, with and without cuts.
    async fn assert_always_goes_on(capacity: u64, segments: u64) {
        let mut seed = 0;
        for shard_bytes in [1_000, 4_096, 30_000] {
            for (at_once, cut_after) in [(1, None), (1, Some(40)), (30, None), (30, Some(3))] {
                seed += 1;
                let case = Self { seed, capacity, segments, shard_bytes, at_once, cut_after };
                case.assert_goes_on().await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_full_disk_takes_all_deletions_with_the_least_reserve() {
    Emptying::assert_always_goes_on(6 << 20, 2).await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_full_disk_takes_all_deletions_with_the_usual_reserves() {
    Emptying::assert_always_goes_on(6 << 20, 4).await;
    Emptying::assert_always_goes_on(6 << 20, 8).await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_full_disk_takes_all_deletions_with_the_reserve_of_a_node() {
    Emptying::assert_always_goes_on(12 << 20, 32).await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_full_disk_takes_deletions_also_where_the_power_goes_after_each() {
    for (seed, segments) in [(1, 2), (2, 4)] {
        let (capacity, at_once, cut_after) = (3 << 20, 1, Some(1));
        let case = Emptying { seed, capacity, segments, shard_bytes: 4_096, at_once, cut_after };
        case.assert_goes_on().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_refuses_small_shards_says_so_also_where_a_large_one_finds_room() {
    let mut world = World::new(9).await;
    put(&world.store, NUMBERS, LARGE).await.unwrap();
    assert!(!world.store.usage().refuses_small);
    world.fill().await;
    assert_eq!(put(&world.store, NUMBERS + 1, 3_000).await, Err(StoreError::Full));
    let usage = world.store.usage();
    assert!(usage.refuses_small && usage.free > LARGE as u64, "{usage:?}");
    put(&world.store, NUMBERS + 2, LARGE).await.unwrap();
    delete(&world.store, 0..3_000).await;
    until(&world.store, "there is room", |_| !world.store.usage().refuses_small).await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_large_shard_gets_the_room_of_small_ones_that_have_died() {
    let mut world = World::new(4).await;
    world.fill().await;
    let going: Vec<u64> = (0..world.living.len() / 3).map(|_| world.take().0).collect();
    delete(&world.store, going).await;
    let length = 4 << 20;
    put(&world.store, NUMBERS, length).await.unwrap();
    assert_reads(&world.store, NUMBERS, length).await;
}

#[tokio::test]
async fn l1_a_large_shard_leaves_small_ones_half_of_the_room_on_a_disk_shorter_than_a_segment() {
    let disk = new_disk();
    disk.set_capacity(Some(CAPACITY));
    let host = Host::real().with_disk(Arc::new(disk.boot()));
    let store = open_as(&host, RESERVE, 1 << 30).await;
    put(&store, 0, LARGE).await.unwrap();
    for counter in 1..150 {
        assert_eq!(put(&store, counter, 60_000).await, Ok(()), "{counter} {:?}", store.space());
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_segment_that_held_nothing_but_tombstones_goes_when_these_are_needed_no_more() {
    let mut world = World::new(5).await;
    assert!(world.put((0..4_500).map(|counter| (counter, 10)).collect()).await);
    delete(&world.store, 0..4_500).await;
    // a checkpoint shows the deletions one of these times
    world.machine.odds().set(Some(5));
    for counter in 5_000..5_060 {
        put(&world.store, counter, 10).await.unwrap();
    }
    until(&world.store, "one is being filled, and one by moves", |s| s.small_segments <= 2).await;
}

#[tokio::test]
async fn l1_a_deletion_finds_the_room_of_segments_that_wait_to_be_used_again() {
    let disk = new_disk();
    // too little to prefill
    disk.set_capacity(Some(3 << 20));
    let store = open_with(&disk, 512 * 1024).await;
    // each takes a page: two segments are full, and the third one is as long as what is in it
    for counter in 0..127 {
        put(&store, counter, 3_000).await.unwrap();
    }
    delete(&store, 0..126).await;
    until(&store, "both wait", |space| space.recycled_bytes == 2 * 262_144).await;
    disk.set_capacity(Some(used(&disk)));
    delete(&store, [126]).await;
    assert_eq!(store.usage().shards, 0);
}

#[tokio::test(start_paused = true)]
async fn l1_who_waits_for_room_hears_in_time_that_none_has_come_and_not_all_may_wait() {
    let mut world = World::new(6).await;
    let reading = world.fill_for_a_reader().await;
    let asked = world.now();
    assert_eq!(put(&world.store, NUMBERS, 3_000).await, Err(StoreError::Full));
    let waited = world.now() - asked;
    assert!(waited >= ROOM_PATIENCE, "{waited:?}");
    assert!(waited < Duration::from_secs(5), "longer than an epoch waits: {waited:?}");

    let puts = (0..WAITERS_MAX as u64 + 8).map(|more| put(&world.store, NUMBERS + more, 100));
    let leaving = async {
        world.store.core.host.clock.sleep(Duration::from_secs(1)).await;
        drop(reading);
    };
    let (answers, ()) = tokio::join!(futures_join(puts), leaving);
    let stored = answers.iter().filter(|answer| answer.is_ok()).count();
    assert_eq!(stored, WAITERS_MAX, "as many have waited, and found room");
}

#[tokio::test(start_paused = true)]
async fn l1_who_waits_for_room_holds_up_no_stop_and_hears_at_once_that_the_disk_has_failed() {
    for (fails, expected) in [(false, StoreError::Full), (true, StoreError::NotWritable)] {
        let mut world = World::new(7).await;
        let _reading = world.fill_for_a_reader().await;
        let (core, asked) = (world.store.core.clone(), world.now());
        let ending = async {
            core.host.clock.sleep(Duration::from_secs(1)).await;
            if fails {
                core.poison("write", Path::new(DIR), &"it broke");
            } else {
                core.host.shutdown.request();
            }
        };
        let (answer, ()) = tokio::join!(put(&world.store, NUMBERS, 3_000), ending);
        assert_eq!(answer, Err(expected));
        let waited = world.now() - asked;
        assert!(waited < Duration::from_millis(1_100), "{waited:?}");
    }
}
