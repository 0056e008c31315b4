//! The index from the id of an imported version to its generation.

use crate::row::{ForeignIdRow, Version};
use crate::step::Step;
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::{KeyPoint, VersionId};

/// How long a row outlives its version, so that a listing can continue after that version.
const KEPT_MS: u64 = 24 * 3600 * 1000;

impl Txn<'_> {
    pub(crate) fn foreign_id(
        &self,
        at: &KeyPoint,
        id: VersionId,
    ) -> Result<Option<ForeignIdRow>, CatalogError> {
        self.get(&key::foreign_id(at, id))
    }
}

impl Step<'_, '_> {
    /// Indexes a new version, and cancels the expiry that an earlier import of it left.
    pub(crate) fn index_foreign_id(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
    ) -> Result<(), CatalogError> {
        let Some(id) = version.foreign_id().cloned() else { return Ok(()) };
        let row = key::foreign_id(at, id.id());
        if let Some(ForeignIdRow { expires_ms: Some(time_ms), .. }) = self.txn.get(&row)? {
            self.txn.remove(key::expiry(self.range, time_ms, &row));
        }
        self.txn.put(row, &ForeignIdRow { id, generation: version.generation(), expires_ms: None });
        Ok(())
    }

    /// Schedules the expiry of a removed version's row.
    pub(crate) fn expire_foreign_id(&mut self, at: &KeyPoint, version: Version<'_>) {
        let Some(id) = version.foreign_id().cloned() else { return };
        let (row, generation) = (key::foreign_id(at, id.id()), version.generation());
        let time_ms = self.head.time_ms.saturating_add(KEPT_MS);
        self.expire_at(time_ms, &row);
        self.txn.put(row, &ForeignIdRow { id, generation, expires_ms: Some(time_ms) });
    }
}
