//! Tombstones keep a late or repeated transfer from bringing a removed version back (C6).

use super::rows::{self, TombstoneRow};
use crate::step::Step;
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::replication::{Item, Tombstone};
use ashlar_types::{Generation, KeyPoint, decode};

/// Counted from the time when every destination has the tombstone. Part of apply: changing it needs a new apply version.
const KEPT_MS: u64 = 7 * 24 * 3600 * 1000;

impl Txn<'_> {
    pub(super) fn tombstone(
        &self,
        at: &KeyPoint,
        item: Item,
    ) -> Result<Option<TombstoneRow>, CatalogError> {
        self.get(&rows::tombstone_key(at, item))
    }

    pub(super) fn highest_tombstone(
        &self,
        at: &KeyPoint,
    ) -> Result<Option<Generation>, CatalogError> {
        let ((from, to), mut highest) = (rows::tombstones_of(at), None);
        for (_, value) in self.rows(&from, to.as_deref(), 2)? {
            highest = highest.max(Some(decode::<TombstoneRow>(&value)?.tombstone.position));
        }
        Ok(highest)
    }
}

impl Step<'_, '_> {
    /// Replaces the tombstone of the item. Queue it first.
    pub(super) fn put_tombstone(
        &mut self,
        at: &KeyPoint,
        tombstone: Tombstone,
        bypass: Option<Generation>,
        is_shared: bool,
    ) -> Result<(), CatalogError> {
        let item = rows::item_of(tombstone.name, tombstone.position);
        self.remove_tombstone(at, item)?;
        let (time_ms, sender) = (self.change_time_ms(), self.sender);
        let row = TombstoneRow { tombstone, time_ms, is_shared, sender, expires_ms: None, bypass };
        self.txn.put(rows::tombstone_key(at, item), &row);
        self.schedule_tombstone(at, item)
    }

    pub(super) fn remove_tombstone(
        &mut self,
        at: &KeyPoint,
        item: Item,
    ) -> Result<(), CatalogError> {
        if let Some(row) = self.txn.tombstone(at, item)? {
            let key = rows::tombstone_key(at, item);
            self.cancel_expiry(&key, &row);
            self.txn.remove(key);
        }
        Ok(())
    }

    /// Makes the item's tombstone, if there is one, expire if and only if no destination has yet to get it.
    pub(super) fn schedule_tombstone(
        &mut self,
        at: &KeyPoint,
        item: Item,
    ) -> Result<(), CatalogError> {
        let Some(mut row) = self.txn.tombstone(at, item)? else { return Ok(()) };
        let is_unsent = !self.txn.rows_under(&rows::pending_prefix(at, item))?.is_empty();
        if is_unsent == row.expires_ms.is_none() {
            return Ok(());
        }
        let key = rows::tombstone_key(at, item);
        self.cancel_expiry(&key, &row);
        row.expires_ms = (!is_unsent).then(|| self.head.time_ms.saturating_add(KEPT_MS));
        if let Some(time_ms) = row.expires_ms {
            self.expire_at(time_ms, &key);
        }
        self.txn.put(key, &row);
        Ok(())
    }

    fn cancel_expiry(&mut self, key: &[u8], row: &TombstoneRow) {
        if let Some(time_ms) = row.expires_ms {
            self.txn.remove(key::expiry(self.range, time_ms, key));
        }
    }
}
