//! The shards that one disk held at the start of an audit, with a mark for each one that the audit found referenced.
//!
//! References arrive in the order of object keys. Looking each one up in the index would cost a seek, so the index is read
//! once in its own order and kept at three bytes per shard. All methods block.

use crate::DataNode;
use crate::disk_queries::{PAGE_SHARDS, damaged, held};
use ashlar_store::{Damage, ShardKey, Store};
use ashlar_types::{DiskId, ExtentId, HeldShard, SessionId, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// Index pages that one call reads.
const STEP_PAGES: usize = 16;
/// Shares a byte with the slot, which is below 32.
const MARK: u8 = 0x80;

/// A shard on a given disk.
pub type ShardId = (ExtentId, Slot);

/// The shard list of one disk, for the mark and sweep of an audit.
#[derive(Debug)]
pub struct Census {
    disk: DiskId,
    shards: MarkSet,
    last: Option<ShardKey>,
    is_complete: bool,
}

impl Census {
    /// An empty census.
    pub fn new(disk: DiskId) -> Self {
        Self { disk, shards: MarkSet::default(), last: None, is_complete: false }
    }

    /// Whether the whole index has been read.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The number of shards listed so far.
    pub fn shards(&self) -> u64 {
        self.shards.count
    }

    /// Reads the next part of the index.
    pub fn extend(&mut self, node: &DataNode) -> Result<(), String> {
        let store = self.store(node)?;
        for _ in 0..STEP_PAGES {
            if self.is_complete {
                break;
            }
            let page = store.try_list(self.last, PAGE_SHARDS).map_err(|error| error.to_string())?;
            page.iter().for_each(|shard| self.shards.push(shard.key));
            self.last = page.last().map(|shard| shard.key);
            self.is_complete = page.is_empty();
        }
        Ok(())
    }

    /// Marks `shards` in a complete census. Returns those that are absent and those that are damaged.
    pub fn mark(
        &mut self,
        node: &DataNode,
        shards: &[ShardId],
    ) -> Result<(Vec<ShardId>, Vec<ShardId>), String> {
        let store = self.store(node)?;
        let known_damaged = damaged(&store);
        let (mut absent, mut damaged) = (Vec::new(), Vec::new());
        for &(extent, slot) in shards {
            let key = ShardKey { extent, slot };
            if !self.shards.mark(key)
                && store.try_meta(key).map_err(|error| error.to_string())?.is_none()
            {
                absent.push((extent, slot));
            } else if known_damaged.contains(&key) {
                damaged.push((extent, slot));
            }
        }
        Ok((absent, damaged))
    }

    /// Those of `shards` whose content was read and failed its checksum. An I/O error proves nothing about the content.
    pub fn corrupt(
        &self,
        node: &DataNode,
        mut shards: Vec<ShardId>,
    ) -> Result<Vec<ShardId>, String> {
        let damaged = self.store(node)?.damaged_shards().into_iter();
        let corrupt: BTreeSet<ShardId> = damaged
            .filter(|(_, damage)| *damage == Damage::Content)
            .map(|(key, _)| (key.extent, key.slot))
            .collect();
        shards.retain(|shard| corrupt.contains(shard));
        Ok(shards)
    }

    /// Some of the unmarked shards that still exist, and the position to continue after.
    pub fn unmarked(
        &self,
        node: &DataNode,
        after: Option<ShardId>,
    ) -> Result<(Vec<HeldShard>, Option<ShardId>), String> {
        let (store, mut found) = (self.store(node)?, Vec::new());
        if self.shards.marked == self.shards.count {
            return Ok((found, None));
        }
        let damaged = damaged(&store);
        let mut after = after.map(|(extent, slot)| ShardKey { extent, slot });
        for _ in 0..STEP_PAGES {
            let page = store.try_list(after, PAGE_SHARDS).map_err(|error| error.to_string())?;
            let unmarked = page.iter().filter(|shard| self.shards.is_unmarked(shard.key));
            found.extend(unmarked.map(|shard| held(shard, &damaged)));
            after = page.last().map(|shard| shard.key);
            if after.is_none() || found.len() >= PAGE_SHARDS {
                break;
            }
        }
        Ok((found, after.map(|key| (key.extent, key.slot))))
    }

    fn store(&self, node: &DataNode) -> Result<Store, String> {
        let store = node.store(self.disk).filter(|store| !store.is_index_unavailable());
        store.ok_or_else(|| "the disk is unavailable on its node".to_owned())
    }
}

/// A session and the high bits of a counter.
type Block = (SessionId, u64);
/// The low 16 bits of a counter, then the slot and the mark.
type Entry = [u8; 3];

#[derive(Debug, Default)]
struct MarkSet {
    blocks: BTreeMap<Block, Vec<Entry>>,
    count: u64,
    marked: u64,
}

impl MarkSet {
    /// Fastest and smallest in key order.
    fn push(&mut self, key: ShardKey) {
        let (block, entry) = pack(key);
        if let Some(mut full) = self.blocks.last_entry().filter(|last| *last.key() != block) {
            full.get_mut().shrink_to_fit();
        }
        let entries = self.blocks.entry(block).or_default();
        if let Err(index) = search(entries, entry) {
            entries.insert(index, entry);
            self.count += 1;
        }
    }

    /// Returns whether the shard is listed.
    fn mark(&mut self, key: ShardKey) -> bool {
        let (block, entry) = pack(key);
        let Some(entries) = self.blocks.get_mut(&block) else { return false };
        let Ok(index) = search(entries, entry) else { return false };
        self.marked += u64::from(entries[index] == entry);
        entries[index][2] |= MARK;
        true
    }

    /// `false` for a shard that is not listed: it may have arrived after its reference was checked.
    fn is_unmarked(&self, key: ShardKey) -> bool {
        let (block, entry) = pack(key);
        let Some(entries) = self.blocks.get(&block) else { return false };
        search(entries, entry).is_ok_and(|index| entries[index] == entry)
    }
}

fn pack(ShardKey { extent, slot }: ShardKey) -> (Block, Entry) {
    let [.., high, low] = extent.counter.to_be_bytes();
    ((extent.session, extent.counter >> 16), [high, low, slot.0])
}

fn search(entries: &[Entry], entry: Entry) -> Result<usize, usize> {
    entries.binary_search_by_key(&entry, |&[high, low, slot]| [high, low, slot & !MARK])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(session: u64, counter: u64, slot: u8) -> ShardKey {
        ShardKey { extent: ExtentId { session: SessionId(session), counter }, slot: Slot(slot) }
    }

    #[test]
    fn d2_a_mark_affects_one_shard_and_an_unlisted_shard_is_never_swept() {
        let keys = [key(1, 5, 0), key(1, 5, 31), key(1, 261, 0), key(1, 65_541, 0), key(2, 5, 0)];
        for marked in keys {
            let mut set = MarkSet::default();
            keys.into_iter().for_each(|key| set.push(key));
            assert!(set.mark(marked) && set.mark(marked));
            assert_eq!(keys.map(|key| set.is_unmarked(key)), keys.map(|key| key != marked));
            for unlisted in [key(1, 6, 0), key(3, 5, 0)] {
                assert!(!set.is_unmarked(unlisted) && !set.mark(unlisted));
            }
            assert_eq!((set.marked, set.count), (1, 5));
        }
    }

    /// With RS(4+2), one of 1,000 disks has a shard of every 167th extent.
    #[test]
    fn s5_a_shard_takes_little_more_than_three_bytes() {
        let mut set = MarkSet::default();
        (0..100_000).for_each(|number| set.push(key(1, number * 167, 0)));
        let entries: usize =
            set.blocks.values().map(|block| block.capacity() * size_of::<Entry>()).sum();
        // B-tree nodes are about half full.
        let blocks = 2 * set.blocks.len() * size_of::<(Block, Vec<Entry>)>();
        assert!(entries + blocks < 330_000, "{entries} + {blocks}");
    }
}
