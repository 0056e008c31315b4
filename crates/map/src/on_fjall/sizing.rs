//! Sizes fjall's memory and threads by the machine.

use ashlar_host::{Disk, OpenMode, RealDisk, memory_limit};
use fjall::config::PartitioningPolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use std::path::Path;

pub(super) const MEMTABLE_BYTES_MIN: u64 = 8 << 20;
/// A larger memtable would lengthen recovery.
const MEMTABLE_BYTES_MAX: u64 = 64 << 20;
/// Only very large machines exceed this, because the compaction of level 0 must fit into the metadata reserve.
const MEMTABLE_BYTES_USUAL: u64 = 32 << 20;
const KEYSPACE: &str = "rows";
/// Present if the keyspace was created with [`MEMTABLE_BYTES_MAX`] as fjall's own limit.
const LARGE_MEMTABLES_MARK: &str = "large-memtables";

#[derive(Debug, Clone, Copy)]
pub(super) struct Sizing {
    /// A small share of the memory, because the page cache holds the tables too.
    pub(super) cache_bytes: u64,
    /// With random keys, every four memtables rewrite all of level 1, so small ones multiply the writes.
    pub(super) memtable_bytes: u64,
    /// Compaction threads in addition to fjall's worker.
    pub(super) compactors: usize,
}

impl Sizing {
    pub(super) fn of_this_machine(dir: &Path) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // A new store has no directory yet.
        let disk = dir.ancestors().find_map(|dir| RealDisk.usage(dir).ok());
        Self::of(memory_limit().unwrap_or(0), cores)
            .on_disk(disk.map_or(0, |disk| disk.total_bytes))
    }

    /// A flush does not check the free space, and a small disk has a small reserve.
    fn on_disk(self, total_bytes: u64) -> Self {
        let limit = (total_bytes / 1024).max(MEMTABLE_BYTES_MIN);
        Self { memtable_bytes: self.memtable_bytes.min(limit), ..self }
    }

    pub(super) fn of(memory_bytes: u64, cores: usize) -> Self {
        let memtable_bytes = (memory_bytes / 32).min(MEMTABLE_BYTES_USUAL).max(memory_bytes / 2048);
        let is_small = memory_bytes <= 16 << 30;
        Self {
            cache_bytes: (memory_bytes / 256).clamp(32 << 20, 4 << 30),
            memtable_bytes: memtable_bytes.clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX),
            compactors: if is_small { 0 } else { (cores / 8).min(3) },
        }
    }

    /// Opens or creates the keyspace, and returns the largest size of its memtables.
    ///
    /// fjall stores its own limit at creation and offers no way to read or change it. After a rollback, sealing later than that
    /// would flood the worker's queue, so a store without the mark keeps the minimum. Losing the mark in a crash is therefore safe.
    pub(super) fn open_keyspace(self, db: &Database, dir: &Path) -> fjall::Result<(Keyspace, u64)> {
        let creates_large =
            !db.keyspace_exists(KEYSPACE) && self.memtable_bytes > MEMTABLE_BYTES_MIN;
        let mark = dir.join(LARGE_MEMTABLES_MARK);
        let is_marked = RealDisk.exists(&mark);
        let is_large = is_marked || creates_large;
        let limit = if is_large { MEMTABLE_BYTES_MAX } else { MEMTABLE_BYTES_MIN };
        let rows = db.keyspace(KEYSPACE, || keyspace_options(limit))?;
        if creates_large && !is_marked {
            RealDisk.open(&mark, OpenMode::CreateNew)?;
            RealDisk.sync_dir(dir)?;
        }
        Ok((rows, self.memtable_bytes.min(limit)))
    }
}

/// Partitions indexes and filters below level 0, where fjall stops pinning them. By default, a table in levels 1 and 2 has a single
/// block for each, so one cache miss reads megabytes.
fn keyspace_options(memtable_bytes: u64) -> KeyspaceCreateOptions {
    let below_level_0 = || PartitioningPolicy::new([false, true]);
    KeyspaceCreateOptions::default()
        .max_memtable_size(memtable_bytes)
        .index_block_partitioning_policy(below_level_0())
        .filter_block_partitioning_policy(below_level_0())
}

/// The size at which a store with `table_bytes` seals a memtable. A small store is cheap to compact and gains nothing from large ones.
pub(crate) fn seal_bytes(memtable_bytes: u64, table_bytes: u64) -> u64 {
    (table_bytes / 4).max(MEMTABLE_BYTES_MIN).min(memtable_bytes)
}

#[cfg(test)]
mod tests {
    use super::super::FjallMap;
    use super::*;
    use ashlar_catalog::{OrderedMap, Writes};
    use fjall::AbstractTree;

    #[test]
    fn cache_memtables_and_threads_grow_with_the_machine() {
        let sized = |gib: u64, cores| {
            let sizing = Sizing::of(gib << 30, cores);
            (sizing.cache_bytes >> 20, sizing.memtable_bytes >> 20, sizing.compactors)
        };
        assert_eq!(
            [sized(0, 1), sized(1, 64), sized(8, 4)],
            [(32, 8, 0), (32, 32, 0), (32, 32, 0)]
        );
        assert_eq!(
            [0, 64 << 20, 1 << 40].map(|tables| seal_bytes(32 << 20, tables) >> 20),
            [8, 16, 32]
        );
        assert_eq!(sized(16, 16), (64, 32, 0));
        assert_eq!(sized(64, 4), (256, 32, 0));
        assert_eq!(sized(64, 16), (256, 32, 2));
        assert_eq!(sized(4096, 256), (4096, 64, 3));
        let dir = tempfile::tempdir().unwrap();
        let map = FjallMap::open(dir.path()).unwrap();
        assert_eq!(map.db.cache_capacity(), Sizing::of_this_machine(dir.path()).cache_bytes);
    }

    #[test]
    fn a_small_disk_keeps_small_memtables() {
        let memtable_mib =
            |gib: u64| Sizing::of(1 << 40, 1).on_disk(gib << 30).memtable_bytes >> 20;
        assert_eq!([0, 8, 32, 1024].map(memtable_mib), [8, 8, 32, 64]);
    }

    #[test]
    fn a_cold_read_loads_a_small_part_of_a_tables_index_and_filter() {
        let key = |number: u32| format!("c{number:064}");
        let dir = tempfile::tempdir().unwrap();
        let map = FjallMap::open(dir.path()).unwrap();
        for first in 0..8 {
            for number in (first..80_000).step_by(8) {
                map.rows.tree.insert(key(number), [7; 200], 0);
            }
            map.rows.tree.flush_active_memtable(0).unwrap();
        }
        map.rows.tree.compact(map.rows.config.compaction_strategy.clone(), 0).unwrap();
        assert_eq!(map.rows.tree.l0_run_count(), 0);
        drop(map);
        let map = FjallMap::open(dir.path()).unwrap();
        let cached_bytes = || map.rows.tree.tree_config().cache.size();
        let before = cached_bytes();
        assert!(map.rows.tree.get(key(40_000), 1).unwrap().is_some());
        let loaded = cached_bytes() - before;
        assert!((1..32 << 10).contains(&loaded), "{loaded} bytes");
    }

    #[test]
    fn memtables_are_large_only_if_both_the_store_and_the_machine_allow_it() {
        let (small, large) = (Sizing::of(0, 1), Sizing::of(64 << 30, 1));
        for (created, opened, is_sealed) in
            [(large, large, false), (large, small, true), (small, large, true)]
        {
            let dir = tempfile::tempdir().unwrap();
            let map = FjallMap::open_sized(dir.path(), created).unwrap();
            map.rows.tree.insert("b", vec![7; 40 << 20], 0);
            map.rows.tree.flush_active_memtable(0).unwrap();
            drop(map);
            let map = FjallMap::open_sized(dir.path(), opened).unwrap();
            map.write(Writes([(b"c".to_vec(), Some(vec![7; 9 << 20]))].into())).unwrap();
            assert_eq!(map.rows.tree.active_memtable().size() == 0, is_sealed);
        }
    }
}
