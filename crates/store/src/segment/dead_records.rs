//! Tracks dead records, which are obsolete but still on the disk, and the tombstones that hide
//! them.
//!
//! Recovery without a checkpoint sees every record on the disk. A tombstone must therefore stay as
//! long as any older record of its key can be found: the deleted shard, the source of a move, a
//! replaced damaged record or a torn write. A checkpoint from before the deletion counts as one
//! more copy. Each copy is tracked from the moment it becomes obsolete until it is durably gone.
//! Unlike the index, this state is always in memory.

use super::chunked::ChunkedMap;
use crate::ShardKey;
use std::collections::BTreeMap;

/// An obsolete record that is still on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadCopy {
    /// The generation of its segment.
    pub(crate) generation: u64,
    pub(crate) key: ShardKey,
    /// The offset of its header.
    pub(crate) offset: u64,
    /// The space that it takes.
    pub(crate) span: u64,
}

/// The newest tombstone of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tombstone {
    pub(crate) sequence: u64,
    /// The generation of its segment.
    pub(crate) generation: u64,
}

#[derive(Debug, Default, Clone, Copy)]
struct DeadKey {
    copies: usize,
    tombstone: Option<Tombstone>,
}

/// The dead records of a disk. When the last copy of a key is gone, its tombstone is released.
#[derive(Debug, Default)]
pub(crate) struct DeadRecords {
    copies: ChunkedMap<DeadCopy, ()>,
    /// Deletions, by sequence, that no checkpoint reflects yet. The shard's row in the last
    /// checkpoint counts as a copy.
    uncheckpointed: BTreeMap<u64, ShardKey>,
    by_key: ChunkedMap<ShardKey, DeadKey>,
    /// For each segment, the number of its tombstones that hide a copy outside it. They keep the
    /// segment from being freed.
    needed: BTreeMap<u64, u64>,
}

impl DeadRecords {
    /// The copies and tombstones, for a checkpoint to read. It shares their memory.
    pub(crate) fn snapshot(&self) -> Self {
        Self { copies: self.copies.clone(), by_key: self.by_key.clone(), ..Self::default() }
    }

    /// Adds a record that became obsolete.
    pub(crate) fn add(&mut self, copy: DeadCopy) {
        self.change(copy.key, |dead_records| {
            if dead_records.copies.insert(copy, ()) {
                dead_records.enter(copy.key);
            }
        });
    }

    /// Removes a record that is durably gone.
    pub(crate) fn forget(&mut self, copy: &DeadCopy) {
        self.change(copy.key, |dead_records| {
            if dead_records.copies.remove(*copy) {
                dead_records.leave(copy.key);
            }
        });
    }

    /// Adds a deletion that no checkpoint reflects yet. Idempotent, because recovery may see both a
    /// tombstone and its moved copy.
    pub(crate) fn add_uncheckpointed(&mut self, sequence: u64, key: ShardKey) {
        self.change(key, |dead_records| {
            if dead_records.uncheckpointed.insert(sequence, key).is_none() {
                dead_records.enter(key);
            }
        });
    }

    /// Releases the deletions up to `sequence`, which a durable checkpoint now reflects.
    pub(crate) fn show(&mut self, sequence: u64) {
        while let Some(first) = self.uncheckpointed.first_entry().filter(|e| *e.key() <= sequence) {
            let key = first.remove();
            self.change(key, |dead_records| dead_records.leave(key));
        }
    }

    fn enter(&mut self, key: ShardKey) {
        let dead_key = self.by_key.get(key).unwrap_or_default();
        self.by_key.insert(key, DeadKey { copies: dead_key.copies + 1, ..dead_key });
    }

    fn leave(&mut self, key: ShardKey) {
        let dead_key = self.by_key.get(key).expect("a copy lies in a grave");
        if dead_key.copies == 1 {
            self.by_key.remove(key);
        } else {
            self.by_key.insert(key, DeadKey { copies: dead_key.copies - 1, ..dead_key });
        }
    }

    /// Removes all records of a segment that is durably gone.
    pub(crate) fn forget_segment(&mut self, generation: u64) {
        let inside: Vec<DeadCopy> = self.of_segment(generation).copied().collect();
        for copy in &inside {
            self.forget(copy);
        }
    }

    /// Records a written or moved tombstone, unless its key has no copies or a newer tombstone.
    pub(crate) fn mark(&mut self, key: ShardKey, tombstone: Tombstone) {
        self.change(key, |dead_records| {
            if let Some(dead_key) = dead_records.by_key.get(key) {
                let known = dead_key.tombstone.map(|known| known.sequence);
                if known <= Some(tombstone.sequence) {
                    dead_records
                        .by_key
                        .insert(key, DeadKey { tombstone: Some(tombstone), ..dead_key });
                }
            }
        });
    }

    /// The tombstone of a key, if one is still needed for copies anywhere.
    pub(crate) fn tombstone(&self, key: ShardKey) -> Option<Tombstone> {
        self.by_key.get(key).and_then(|dead_key| dead_key.tombstone)
    }

    /// The tombstone of a key, if it marks a copy outside of its own segment.
    pub(crate) fn needed_tombstone(&self, key: ShardKey) -> Option<Tombstone> {
        self.keeps(key).and_then(|_| self.tombstone(key))
    }

    /// The number of tombstones that keep this segment from being freed.
    pub(crate) fn needed_in(&self, generation: u64) -> u64 {
        self.needed.get(&generation).copied().unwrap_or_default()
    }

    /// The number of such tombstones in all segments.
    pub(crate) fn needed(&self) -> u64 {
        self.needed.values().sum()
    }

    /// The dead copies in a segment.
    pub(crate) fn of_segment(&self, generation: u64) -> impl Iterator<Item = &DeadCopy> {
        self.copies_from(first_of(generation)).take_while(move |c| c.generation == generation)
    }

    /// All dead copies.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &DeadCopy> {
        self.copies_from(first_of(0))
    }

    fn copies_from(&self, first: DeadCopy) -> impl Iterator<Item = &DeadCopy> {
        self.copies.iter(Some(first)).map(|(copy, ())| copy)
    }

    pub(crate) fn copy_count(&self) -> usize {
        self.copies.len()
    }

    /// An upper bound on the number of dead copies and tombstones.
    pub(crate) fn records_max(&self) -> usize {
        self.copies.len() + self.by_key.len()
    }

    /// All tombstones that mark a copy, in the order of their keys.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (ShardKey, Tombstone)> {
        self.tombstones_after(None)
    }

    /// As [`DeadRecords::tombstones`], starting after a key.
    pub(crate) fn tombstones_after(
        &self,
        after: Option<ShardKey>,
    ) -> impl Iterator<Item = (ShardKey, Tombstone)> {
        let dead_records = self.by_key.iter(after).filter(move |(key, _)| Some(*key) != after);
        dead_records.filter_map(|&(key, dead_key)| dead_key.tombstone.map(|found| (key, found)))
    }

    /// Applies a change to one key, and updates the counts of needed tombstones.
    fn change(&mut self, key: ShardKey, change: impl FnOnce(&mut Self)) {
        let before = self.keeps(key);
        change(self);
        let after = self.keeps(key);
        if before == after {
            return;
        }
        if let Some(generation) = before {
            let left = self.needed.get_mut(&generation).expect("what is kept was counted");
            *left -= 1;
            if *left == 0 {
                self.needed.remove(&generation);
            }
        }
        if let Some(generation) = after {
            *self.needed.entry(generation).or_default() += 1;
        }
    }

    /// The segment of the key's tombstone, if that tombstone hides a copy outside the segment.
    fn keeps(&self, key: ShardKey) -> Option<u64> {
        let dead_key = self.by_key.get(key)?;
        let Tombstone { generation, .. } = dead_key.tombstone?;
        let inside = self.copies_from(DeadCopy { key, ..first_of(generation) });
        let inside = inside.take_while(|copy| copy.generation == generation && copy.key == key);
        (dead_key.copies > inside.count()).then_some(generation)
    }
}

fn first_of(generation: u64) -> DeadCopy {
    let extent = ashlar_types::ExtentId::from_bytes([0; 16]);
    let key = ShardKey { extent, slot: ashlar_types::Slot(0) };
    DeadCopy { generation, key, offset: 0, span: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ExtentId, SessionId, Slot};

    fn key(counter: u64) -> ShardKey {
        ShardKey { extent: ExtentId { session: SessionId(1), counter }, slot: Slot(0) }
    }

    fn copy(counter: u64, generation: u64, offset: u64) -> DeadCopy {
        DeadCopy { generation, key: key(counter), offset, span: 128 }
    }

    #[test]
    fn a_tombstone_is_needed_while_a_copy_lies_in_another_segment() {
        let mut dead_records = DeadRecords::default();
        dead_records.add(copy(1, 10, 0));
        dead_records.add(copy(1, 11, 0));
        dead_records.mark(key(1), Tombstone { sequence: 5, generation: 11 });
        assert_eq!((dead_records.needed_in(10), dead_records.needed_in(11)), (0, 1));
        dead_records.mark(key(1), Tombstone { sequence: 5, generation: 12 });
        assert_eq!((dead_records.needed_in(11), dead_records.needed_in(12)), (0, 1));
        dead_records.forget_segment(10);
        assert_eq!(dead_records.needed_in(12), 1, "the other copy still lies there");
        dead_records.forget(&copy(1, 11, 0));
        assert_eq!((dead_records.needed_in(12), dead_records.tombstone(key(1))), (0, None));
    }

    #[test]
    fn a_tombstone_in_the_segment_of_its_only_copy_goes_with_it() {
        let mut dead_records = DeadRecords::default();
        dead_records.add(copy(2, 10, 0));
        dead_records.add(copy(2, 10, 128));
        dead_records.mark(key(2), Tombstone { sequence: 5, generation: 10 });
        assert_eq!(dead_records.needed_in(10), 0);
        dead_records.add(copy(2, 9, 0));
        assert_eq!(dead_records.needed_in(10), 1);
        dead_records.forget_segment(9);
        dead_records.forget_segment(10);
        assert_eq!((dead_records.copy_count(), dead_records.tombstones().count()), (0, 0));
    }

    #[test]
    fn a_tombstone_is_needed_until_a_checkpoint_shows_the_deletion() {
        let mut dead_records = DeadRecords::default();
        dead_records.add(copy(1, 10, 0));
        dead_records.add_uncheckpointed(5, key(1));
        dead_records.add_uncheckpointed(5, key(1));
        dead_records.mark(key(1), Tombstone { sequence: 5, generation: 10 });
        dead_records.forget_segment(10);
        dead_records.show(4);
        assert_eq!(dead_records.needed_in(10), 1);
        dead_records.show(5);
        assert_eq!((dead_records.needed(), dead_records.tombstone(key(1))), (0, None));
    }

    #[test]
    fn the_newest_tombstone_of_a_key_holds_and_one_over_nothing_is_not_kept() {
        let mut dead_records = DeadRecords::default();
        dead_records.mark(key(3), Tombstone { sequence: 1, generation: 1 });
        assert_eq!(dead_records.tombstone(key(3)), None);
        dead_records.add(copy(3, 1, 0));
        dead_records.mark(key(3), Tombstone { sequence: 7, generation: 2 });
        dead_records.mark(key(3), Tombstone { sequence: 6, generation: 3 });
        assert_eq!(dead_records.tombstone(key(3)), Some(Tombstone { sequence: 7, generation: 2 }));
    }
}
