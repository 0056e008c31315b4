//! Answers queries about the content of a disk, mainly for audits: checksums of cells, the shards
//! in given cells, and whether given shards exist.
//!
//! Queries only read the index. An absence is definite, because every acknowledged shard is indexed
//! (D9). Only older releases request cells; this one uses a `census`.

use crate::DataNode;
use ashlar_store::{ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{
    CellSum, DiskAnswer, DiskQuery, Epoch, ExtentId, HeldShard, PgId, ShardCell, Slot,
};
use std::collections::{BTreeMap, BTreeSet};

/// Shards that are listed at once.
pub(crate) const PAGE_SHARDS: usize = 4096;

impl DataNode {
    /// Answers a query. Blocks, possibly for a scan of the whole index.
    pub(crate) fn inventory(&self, query: &DiskQuery) -> DiskAnswer {
        let store = self.store(query.disk()).filter(|store| !store.is_index_unavailable());
        let Some(store) = &store else {
            return DiskAnswer::UnknownDisk;
        };
        let answer = match query {
            DiskQuery::Cells { shift, .. } => cells(store, *shift).map(DiskAnswer::Cells),
            DiskQuery::Shards { shift, cells, .. } => {
                shards_in(store, *shift, cells).map(DiskAnswer::Shards)
            }
            DiskQuery::Holds { pg, pg_epoch, shards, .. } => {
                self.holds(store, *pg, *pg_epoch, shards)
            }
            DiskQuery::SlotBytes { .. } => Ok(DiskAnswer::SlotBytes(store.slot_bytes())),
            DiskQuery::Positions { pg, slot, after, .. } => {
                store.slot_positions(*pg, *slot, *after, PAGE_SHARDS).map(DiskAnswer::Positions)
            }
        };
        // As for a disk that is out, the audit draws no conclusion from this answer.
        answer.unwrap_or_else(|error| {
            tracing::warn!(disk = %store.disk_id(), %error, "cannot read the shard index for an audit");
            DiskAnswer::UnknownDisk
        })
    }

    fn holds(
        &self,
        store: &Store,
        pg: PgId,
        pg_epoch: Epoch,
        shards: &[(ExtentId, Slot)],
    ) -> Result<DiskAnswer, StoreError> {
        if self.pg_epoch(pg) != Some(pg_epoch) {
            return Ok(DiskAnswer::OtherEpoch);
        }
        let is_there = |&(extent, slot): &(ExtentId, Slot)| {
            store.try_meta(ShardKey { extent, slot }).map(|meta| meta.is_some())
        };
        shards.iter().map(is_there).collect::<Result<_, _>>().map(DiskAnswer::Holds)
    }
}

fn cells(store: &Store, shift: u8) -> Result<Vec<(ShardCell, CellSum)>, StoreError> {
    let damaged = damaged(store);
    let mut sums: BTreeMap<ShardCell, CellSum> = BTreeMap::new();
    for_each(store, |shard| {
        if !damaged.contains(&shard.key) {
            sums.entry(cell(shard, shift)).or_default().add(shard.key.extent);
        }
    })?;
    Ok(sums.into_iter().collect())
}

fn shards_in(store: &Store, shift: u8, cells: &[ShardCell]) -> Result<Vec<HeldShard>, StoreError> {
    let (wanted, damaged) = (cells.iter().collect::<BTreeSet<_>>(), damaged(store));
    let mut found = Vec::new();
    for_each(store, |shard| {
        if wanted.contains(&cell(shard, shift)) {
            found.push(held(shard, &damaged));
        }
    })?;
    Ok(found)
}

pub(crate) fn held(shard: &ShardMeta, damaged: &BTreeSet<ShardKey>) -> HeldShard {
    let ShardMeta { key, profile, pg, bucket, .. } = *shard;
    let ShardKey { extent, slot } = key;
    HeldShard { extent, slot, pg, profile, bucket, damaged: damaged.contains(&key) }
}

fn cell(shard: &ShardMeta, shift: u8) -> ShardCell {
    ShardCell::of(shard.pg, shard.key.slot, shard.key.extent, shift)
}

pub(crate) fn damaged(store: &Store) -> BTreeSet<ShardKey> {
    store.damaged_shards().into_iter().map(|(key, _)| key).collect()
}

fn for_each(store: &Store, mut visit: impl FnMut(&ShardMeta)) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let page = store.try_list(after, PAGE_SHARDS)?;
        page.iter().for_each(&mut visit);
        match page.last() {
            Some(last) => after = Some(last.key),
            None => return Ok(()),
        }
    }
}
