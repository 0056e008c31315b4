//! Running totals of the index, so that usage queries need not visit all shards or segments.

use crate::format::small_span;
use crate::segment::entry::Entry;
use crate::{ShardKey, ShardMeta};
use ashlar_types::{PgId, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// Shard counts and sizes, by slot and for the whole disk.
#[derive(Debug, Default)]
pub(crate) struct Sums {
    /// The number of shards in each slot of each placement group.
    pub(super) slots: BTreeMap<(PgId, Slot), u64>,
    /// The sum of [`shard_bytes`] for each of these slots. It may be an estimate, so it serves only for balancing.
    pub(super) slot_bytes: BTreeMap<(PgId, Slot), u64>,
    /// The space that all shards take.
    pub(super) bytes: u64,
}

impl Sums {
    pub(crate) fn of(index: &BTreeMap<ShardKey, Entry>) -> Self {
        let mut sums = Self::default();
        index.values().for_each(|entry| sums.gain(entry));
        sums
    }

    pub(crate) fn gain(&mut self, entry: &Entry) {
        let slot = (entry.meta.pg, entry.meta.key.slot);
        *self.slots.entry(slot).or_default() += 1;
        *self.slot_bytes.entry(slot).or_default() += shard_bytes(&entry.meta);
        self.bytes += entry.span();
    }

    pub(crate) fn lose(&mut self, meta: &ShardMeta, span: u64) {
        let slot = (meta.pg, meta.key.slot);
        let left = self.slots.get_mut(&slot).expect("only what was counted can leave");
        *left -= 1;
        if *left == 0 {
            self.slots.remove(&slot);
            self.slot_bytes.remove(&slot);
        } else if let Some(bytes) = self.slot_bytes.get_mut(&slot) {
            *bytes = bytes.saturating_sub(shard_bytes(meta));
        }
        self.bytes -= span;
    }

    /// The slots that have shards.
    pub(crate) fn slots(&self) -> BTreeSet<(PgId, Slot)> {
        self.slots.keys().copied().collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn slot_bytes(&self) -> BTreeMap<(PgId, Slot), u64> {
        self.slot_bytes.clone()
    }
}

/// The size of a shard with its header. Unlike its span, this does not depend on the segment.
pub(super) fn shard_bytes(meta: &ShardMeta) -> u64 {
    small_span(meta.length)
}
