//! The index on disk: queries against a model, the cost of opening and listing, damage, full disks and the scrub.

use super::sim::{delete, idx, lose_checkpoints, new_disk, open_on, runs, used};
use super::{assert_reads, content, futures_join, key, meta};
use crate::format::PAGE;
use crate::{Damage, ShardMeta, Store, StoreError};
use ashlar_host::{
    CutStyle, Disk, Fault, FaultyDisk, Host, LocalTasks, Operation, Random, SeededRandom, SimDisk,
    Trouble,
};
use ashlar_types::{PgId, Slot};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

const GROUPS: u32 = 16;
const LENGTH: usize = 40;
const RESERVE: u64 = 1 << 20;

struct World {
    disk: SimDisk,
    faults: FaultyDisk,
    store: Store,
    random: SeededRandom,
    model: BTreeMap<u64, ShardMeta>,
}

async fn open(disk: &SimDisk, buffer_records: usize) -> (FaultyDisk, Store) {
    let (faults, random) = (FaultyDisk::new(Arc::new(disk.boot())), Arc::new(SeededRandom::new(1)));
    let host = Host { tasks: Arc::new(LocalTasks), random, ..Host::real() };
    let store = open_on(&host.with_disk(Arc::new(faults.clone())), RESERVE).await;
    store.core.set_buffer_records(buffer_records);
    (faults, store)
}

impl World {
    async fn new(buffer_records: usize) -> Self {
        let disk = new_disk();
        let (faults, store) = open(&disk, buffer_records).await;
        Self { disk, faults, store, random: SeededRandom::new(2), model: BTreeMap::new() }
    }

    /// One run, of which nothing is cached. Disk order is the reverse of key order.
    async fn with_one_run(shards: u64) -> Self {
        let mut world = Self::new(usize::MAX).await;
        assert!(world.put((0..shards).rev()).await);
        world.settle().await;
        world.store.core.set_buffer_records(500);
        world.restart().await;
        assert_eq!(runs(&world.disk).len(), 1);
        world
    }

    /// Returns `false` if the disk is full.
    async fn put(&mut self, counters: impl Iterator<Item = u64>) -> bool {
        let group = || PgId(u32::try_from(self.random.next_u64() >> 32).unwrap() % GROUPS);
        let new = counters.filter(|counter| !self.model.contains_key(counter));
        let new = Vec::from_iter(new.map(|n| (n, ShardMeta { pg: group(), ..meta(n, LENGTH) })));
        let expected = self.model.len() + new.len();
        for batch in new.chunks(100) {
            let puts =
                batch.iter().map(|&(n, meta)| self.store.put_small(meta, content(n, LENGTH)));
            for (&(counter, meta), result) in batch.iter().zip(futures_join(puts).await) {
                if result != Err(StoreError::Full) {
                    result.unwrap();
                    self.model.insert(counter, meta);
                }
            }
        }
        self.model.len() == expected
    }

    async fn delete(&mut self, counters: impl Iterator<Item = u64>) {
        let present = Vec::from_iter(counters.filter(|n| self.model.remove(n).is_some()));
        for batch in present.chunks(200) {
            delete(&self.store, batch.iter().copied()).await;
        }
    }

    /// Paused time advances only when every task is idle.
    async fn settle(&self) {
        self.store.core.host.clock.sleep(Duration::from_secs(1)).await;
    }

    async fn restart(&mut self) {
        self.store.close().await;
        self.crash().await;
    }

    async fn crash(&mut self) {
        self.disk.cut(CutStyle::Torn { seed: self.random.next_u64() });
        (self.faults, self.store) = open(&self.disk, self.store.core.buffer_records()).await;
        assert_eq!(self.store.recovered().damaged, 0);
    }

    fn flip(&self, pages: impl IntoIterator<Item = u64>) {
        for page in pages {
            let offset = page * PAGE + self.random.next_u64() % PAGE;
            self.disk.flip(&runs(&self.disk)[0], offset).unwrap();
        }
    }

    fn run_bytes(&self) -> u64 {
        let disk: &dyn Disk = &self.disk;
        runs(&self.disk).iter().map(|path| disk.read(path).unwrap().len() as u64).sum()
    }

    async fn assert_matches_model(&self) {
        let Self { store, model, .. } = self;
        assert!(store.try_list(None, usize::MAX).unwrap().iter().eq(model.values()));
        let (shards, bytes) = (model.len() as u64, model.len() as u64 * 192);
        assert_eq!((store.usage().shards, store.live_bytes()), (shards, bytes));
        assert_eq!(store.space().small_live_bytes, bytes);
        assert_eq!(store.slots(), BTreeSet::from_iter(model.values().map(|m| (m.pg, m.key.slot))));
        for pg in (0..GROUPS).map(PgId) {
            let (mut listed, mut next) = store.slot_page(pg, Slot(1), None, 90).await.unwrap();
            while next.is_some() {
                let page = store.slot_page(pg, Slot(1), next, 90).await.unwrap();
                listed.extend(page.0);
                next = page.1;
            }
            assert!(listed.iter().map(|(meta, _)| meta).eq(model.values().filter(|m| m.pg == pg)));
            let slot_bytes = store.slot_bytes().remove(&(pg, Slot(1))).unwrap_or(0);
            assert_eq!(slot_bytes, listed.len() as u64 * 192);
        }
        for counter in (0..200).map(|_| self.random.next_u64() % 8_000) {
            assert_eq!(store.lookup(key(counter)).await, Ok(model.get(&counter).copied()));
            if model.contains_key(&counter) {
                assert_reads(store, counter, LENGTH).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queries_match_a_model_across_merges_compaction_and_crashes() {
    for buffer_records in [60, 1_500] {
        let (mut world, mut moved) = (World::new(buffer_records).await, 0);
        for round in 1..=16 {
            let [put, deleted] = [(); 2].map(|()| world.random.next_u64() % 6_000);
            assert!(world.put(put..put + 2_000).await);
            world.delete((deleted..deleted + 1_500).filter(|n| n % 9 != 0)).await;
            moved += world.store.space().moved_bytes;
            match round % 8 {
                2 | 5 => world.crash().await,
                7 => world.restart().await,
                _ => {}
            }
            world.assert_matches_model().await;
        }
        world.settle().await;
        assert!(moved > 0 && (1..16).contains(&world.store.core.run_paths().len()));
        world.store.close().await;
        lose_checkpoints(&world.disk);
        world.crash().await;
        world.assert_matches_model().await;
    }
}

#[tokio::test(start_paused = true)]
async fn opening_reads_no_run_and_a_listing_reads_only_its_slot() {
    let world = World::with_one_run(16_000).await;
    let reads = || world.faults.asked(Operation::Read);
    let (pages, opening) = (world.run_bytes() / PAGE, reads());
    assert!(opening < 12 && pages > 200, "{opening} reads, {pages} pages");
    let disk: &dyn Disk = &world.disk;
    let all: usize = idx(&world.disk).iter().map(|path| disk.read(path).unwrap().len()).sum();
    assert!(all as u64 - world.run_bytes() < PAGE, "the checkpoint has no rows");
    assert_eq!((world.store.lookup_cached(key(7)), reads()), (None, opening));
    world.store.lookup(key(7)).await.unwrap();
    assert_eq!(world.store.lookup_cached(key(7)), Some(Some(world.model[&7])));
    assert_eq!(reads(), opening + 2, "a directory and a data page");
    let (listed, _) = world.store.slot_page(PgId(3), Slot(1), None, usize::MAX).await.unwrap();
    assert!(listed.len() > 900 && reads() - opening < pages / 16);
}

#[tokio::test(start_paused = true)]
async fn d5_any_one_page_of_a_stripe_is_reconstructed_and_the_scrub_replaces_the_run() {
    let mut world = World::with_one_run(1_200).await;
    for page in 0..world.run_bytes() / PAGE {
        let damaged = runs(&world.disk);
        world.flip([page]);
        world.assert_matches_model().await;
        assert_eq!(world.store.scrub_step(u64::MAX).await.found, []);
        world.settle().await;
        assert!(!world.disk.exists(&damaged[0]), "page {page}");
        assert_eq!(world.store.why_suspect(), None);
        world.restart().await;
        assert!(world.store.recovered().clean);
    }
}

#[tokio::test(start_paused = true)]
async fn d9_lost_pages_are_errors_until_the_next_open_rebuilds_the_index() {
    let mut world = World::with_one_run(3_000).await;
    world.flip([2, 3]);
    assert!(matches!(world.store.read(key(0), 0, 1).await, Err(StoreError::Io(_))));
    assert!(world.store.lookup(key(0)).await.is_err() && world.store.contains(key(0)));
    assert!(world.store.try_list(None, 10).is_err() && world.store.delete(key(0)).await.is_err());
    assert!(world.store.why_suspect().unwrap().contains("rebuild the index"));
    assert_reads(&world.store, 2_999, LENGTH).await;
    world.restart().await;
    assert_eq!(world.store.recovered().records, 3_000);
    world.assert_matches_model().await;
}

#[tokio::test(start_paused = true)]
async fn l1_the_index_is_unavailable_while_reads_fail_or_the_disk_hangs() {
    let world = World::with_one_run(3_000).await;
    let (store, core) = (&world.store, &world.store.core);
    let hanging = core.visits.enter(&core.host);
    assert!(!store.is_index_unavailable());
    core.host.clock.sleep(Duration::from_secs(11)).await;
    assert!(store.is_index_unavailable());
    drop(hanging);
    assert!(!store.is_index_unavailable());
    world.flip([2, 3]);
    for _ in 0..3 {
        assert!(store.try_list(None, 10).is_err());
        core.host.clock.sleep(Duration::from_secs(40)).await;
        assert!(store.is_index_unavailable());
    }
    core.host.clock.sleep(Duration::from_secs(40)).await;
    assert!(!store.is_index_unavailable());
}

#[tokio::test(start_paused = true)]
async fn d9_recovery_rebuilds_the_index_if_it_needs_a_lost_page() {
    let mut world = World::with_one_run(1_000).await;
    world.delete(0..5).await;
    world.flip([2, 3]);
    world.crash().await;
    assert_eq!(world.store.recovered().records, 1_005);
    world.assert_matches_model().await;
}

#[tokio::test(start_paused = true)]
async fn d4_compaction_keeps_segments_that_it_cannot_list() {
    let mut world = World::with_one_run(4_000).await;
    world.store.core.set_buffer_records(usize::MAX);
    // Deletions find their rows in the cache. Compaction has to read the run.
    (0..4_000).for_each(|counter| assert!(world.store.contains(key(counter))));
    world.faults.add(Fault::always(Operation::Read, Trouble::Error(ErrorKind::Other)).on("/run-"));
    world.delete((0..4_000).filter(|n| n % 10 != 0)).await;
    world.settle().await;
    assert!(world.faults.struck() > 0);
    assert!(world.store.slot_page(PgId(1), Slot(1), None, 10).await.is_err());
    assert!(!world.store.scrub_step(u64::MAX).await.is_pass_end);
    world.faults.heal();
    assert_eq!(world.store.why_suspect(), None, "a temporary failure causes no rebuild");
    for &counter in world.model.keys() {
        assert_reads(&world.store, counter, LENGTH).await;
    }
    world.restart().await;
    world.settle().await;
    assert!(world.store.space().moved_bytes > 0);
    world.assert_matches_model().await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_that_fails_for_lack_of_space_is_included_in_the_next() {
    for file in ["/run-", "/ckpt-"] {
        let mut world = World::with_one_run(1_000).await;
        let full = Trouble::Error(ErrorKind::StorageFull);
        world.faults.add(Fault::always(Operation::Write, full).on(file));
        assert!(world.put(1_000..4_000).await);
        world.delete(500..1_500).await;
        world.assert_matches_model().await;
        assert!(world.faults.struck() > 1);
        world.faults.heal();
        world.restart().await;
        assert!(world.store.recovered().clean);
        world.assert_matches_model().await;
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_full_disk_closes_cleanly_and_can_be_emptied_and_filled_again() {
    let mut world = World::new(1_000).await;
    world.disk.set_capacity(Some(6 << 20));
    for _ in 0..2 {
        let mut end = 0;
        while world.put(end..end + 100).await {
            end += 100;
            world.settle().await;
        }
        assert!(end > 8_000, "{end} shards in {} bytes", used(&world.disk));
        world.restart().await;
        assert!(world.store.recovered().clean);
        let full = world.run_bytes();
        for first in 0..3 {
            world.delete((first..end + 100).step_by(3)).await;
        }
        world.settle().await;
        world.assert_matches_model().await;
        assert!(world.run_bytes() < full / 3, "{} of {full}", world.run_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn the_shards_of_a_missing_segment_leave_the_index() {
    let mut world = World::with_one_run(3_000).await;
    let path = |counter| world.store.core.entry(key(counter)).unwrap().segment.path.clone();
    let missing = path(1_500);
    world.model.retain(|&counter, _| path(counter) != missing);
    world.store.close().await;
    world.disk.remove_file(&missing).unwrap();
    (world.faults, world.store) = open(&world.disk, 500).await;
    assert_eq!(world.store.recovered().damaged, 3_000 - world.model.len() as u64);
    world.assert_matches_model().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_checkpoint_of_the_first_release_moves_to_disk_after_opening() {
    let mut world = World::new(usize::MAX).await;
    assert!(world.put(0..crate::index::BUFFER_RECORDS as u64).await);
    world.store.close().await;
    assert!(runs(&world.disk).is_empty());
    let host = world.store.core.host.clone();
    world.store = open_on(&host, RESERVE).await;
    world.settle().await;
    assert_eq!(runs(&world.disk).len(), 1);
    world.crash().await;
    assert_eq!(world.store.recovered().records, 0);
    world.assert_matches_model().await;
}

#[tokio::test(start_paused = true)]
async fn d5_the_scrub_goes_in_disk_order_and_resumes_after_a_restart() {
    let mut world = World::with_one_run(1_000).await;
    let mut entries = [0, 300, 600, 999].map(|n| world.store.core.entry(key(n)).unwrap());
    entries.sort_by_key(crate::segment::entry::Entry::place);
    for entry in &entries {
        world.disk.flip(&entry.segment.path, entry.offset + 130).unwrap();
    }
    let mut pass = world.store.scrub_step(500 * 168).await;
    world.restart().await;
    pass.add(world.store.scrub_step(u64::MAX).await);
    assert_eq!(pass.found, entries.map(|entry| (entry.meta.key, Damage::Content)));
    assert_eq!((pass.found[0].0, pass.verified_shards), (key(999), 996));
}

#[tokio::test(start_paused = true)]
async fn d5_compaction_reports_damage_that_it_could_move_past_the_scrub() {
    let mut world = World::with_one_run(4_000).await;
    let entry = world.store.core.entry(key(3_990)).unwrap();
    world.disk.flip(&entry.segment.path, entry.offset + 130).unwrap();
    world.delete((0..4_000).filter(|n| n % 10 != 0)).await;
    world.settle().await;
    assert_eq!(world.store.damaged_shards(), [(key(3_990), Damage::Content)]);
}
