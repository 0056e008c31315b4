//! Public queries of the shard index.

use crate::index::item::{Order, SortKey};
use crate::segment::entry::Row;
use crate::{ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{ExtentId, PgId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the index counts as unavailable after a failed read. Longer than a move waits between attempts.
const UNAVAILABLE_FOR: Duration = Duration::from_secs(60);

/// Shards with the CRC-32C of their content, and the extent after which the next page starts, if there is one.
pub type SlotPage = (Vec<(ShardMeta, u32)>, Option<ExtentId>);

impl Store {
    /// Whether the index is on disk and cannot be read now. Such a disk cannot list its shards, so it cannot be drained.
    pub fn is_index_unavailable(&self) -> bool {
        let failed_at = *self.core.index_failed_at.lock();
        failed_at.is_some_and(|at| self.core.host.clock.now() - at < UNAVAILABLE_FOR)
            || (self.is_silent() && self.core.index.read().is_on_disk())
    }

    /// The approximate bytes in each slot that has shards here. Reads nothing from the disk.
    pub fn slot_bytes(&self) -> BTreeMap<(PgId, Slot), u64> {
        self.core.sums().slot_bytes()
    }

    /// Looks up a shard. `None` is certain; an index that cannot be read is an error.
    pub async fn lookup(&self, key: ShardKey) -> Result<Option<ShardMeta>, StoreError> {
        Ok(self.core.fetch_row(key).await?.map(|row| row.meta))
    }

    /// As [`Store::lookup`], from memory only. The outer `None` means that the answer requires a disk read.
    pub fn lookup_cached(&self, key: ShardKey) -> Option<Option<ShardMeta>> {
        Some(self.core.cached_row(key)?.map(|row| row.meta))
    }

    /// As [`Store::lookup`], but blocks.
    pub fn try_meta(&self, key: ShardKey) -> Result<Option<ShardMeta>, StoreError> {
        let _visit = self.core.visits.enter(&self.core.host);
        Ok(self.core.row(key)?.map(|row| row.meta))
    }

    /// Up to `limit` shards that follow `after`, in key order. Blocks.
    pub fn try_list(
        &self,
        after: Option<ShardKey>,
        limit: usize,
    ) -> Result<Vec<ShardMeta>, StoreError> {
        let _visit = self.core.visits.enter(&self.core.host);
        let all = Order::Key.range();
        let start = after.map_or(all.start, |key| SortKey::shard(key).successor());
        Ok(self.core.scan(start..all.end, limit)?.iter().map(|row| row.meta).collect())
    }

    /// Up to `limit` shards of one slot of a group that follow `after`, in extent order.
    pub async fn slot_page(
        &self,
        pg: PgId,
        slot: Slot,
        after: Option<ExtentId>,
        limit: usize,
    ) -> Result<SlotPage, StoreError> {
        let store = self.clone();
        let list = move || store.try_list_slot(pg, slot, after, limit);
        let is_on_disk = self.core.index.read().is_on_disk();
        if is_on_disk { self.core.visits.run(&self.core.host, list).await? } else { list() }
    }

    /// As [`Store::slot_page`], but blocks.
    pub fn try_list_slot(
        &self,
        pg: PgId,
        slot: Slot,
        after: Option<ExtentId>,
        limit: usize,
    ) -> Result<SlotPage, StoreError> {
        let _visit = self.core.visits.enter(&self.core.host);
        let limit = limit.max(1);
        let rows = self.core.scan(SortKey::slot_range(pg, slot, after), limit.saturating_add(1))?;
        let next = (rows.len() > limit).then(|| rows[limit - 1].meta.key.extent);
        Ok((rows.iter().take(limit).map(|row: &Row| (row.meta, row.crc)).collect(), next))
    }

    /// The extent, segment and offset of up to `limit` shards of a slot that follow `after`, in extent order. Blocks.
    pub fn slot_positions(
        &self,
        pg: PgId,
        slot: Slot,
        after: Option<ExtentId>,
        limit: usize,
    ) -> Result<Vec<(ExtentId, u64, u64)>, StoreError> {
        let _visit = self.core.visits.enter(&self.core.host);
        let rows = self.core.scan(SortKey::slot_range(pg, slot, after), limit)?;
        Ok(rows.iter().map(|row| (row.meta.key.extent, row.generation, row.offset)).collect())
    }

    /// Whether a shard is here; also `true` if the index cannot be read. Blocks.
    pub fn contains(&self, key: ShardKey) -> bool {
        self.try_meta(key) != Ok(None)
    }

    /// As [`Store::try_meta`], with `None` for an error. Do not use it to establish that a shard is absent.
    pub fn meta(&self, key: ShardKey) -> Option<ShardMeta> {
        self.try_meta(key).unwrap_or_default()
    }

    /// As [`Store::try_list`], with no shards for an error. Do not use it to establish that a shard is absent.
    pub fn list(&self, after: Option<ShardKey>, limit: usize) -> Vec<ShardMeta> {
        self.try_list(after, limit).unwrap_or_default()
    }

    /// As [`Store::try_list_slot`], with no shards for an error. Do not use it to establish that a shard is absent.
    pub fn list_slot(
        &self,
        pg: PgId,
        slot: Slot,
        after: Option<ExtentId>,
        limit: usize,
    ) -> SlotPage {
        self.try_list_slot(pg, slot, after, limit).unwrap_or_default()
    }
}
