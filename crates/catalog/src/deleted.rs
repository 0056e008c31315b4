//! Gives a retried delete its original response (C7).
//!
//! A retried PUT is recognised by the object that it created. In a versioned bucket, the delete
//! marker records the request in the same way. Otherwise nothing remains of the key. An
//! unconditional delete is then idempotent, but a conditional one would be refused, so a row
//! records its request for a while.

use crate::row::{ObjectRow, VersionRow};
use crate::step::Step;
use crate::{CatalogError, key};
use ashlar_types::{Applied, Delete, RETRIED_DELETES_APPLY_VERSION, RequestToken, WriteCondition};

/// How long a delete request is recorded. Clients stop retrying within minutes.
const DELETED_KEPT_MS: u64 = 3600 * 1000;

impl Step<'_, '_> {
    /// The earlier result of this request; `None` if it is not a retry.
    pub(crate) fn deleted_before(
        &self,
        op: &Delete,
        current: Option<&ObjectRow>,
    ) -> Result<Option<Applied>, CatalogError> {
        if current.is_none()
            && let Some(marked) = self.marked_before(op)?
        {
            return Ok(Some(marked));
        }
        let Some(token) = self.kept_token(op) else { return Ok(None) };
        let kept = self.txn.get_bytes(&key::deleted(&op.at, token))?;
        Ok(kept.map(|_| Applied::Deleted { existed: true }))
    }

    /// The earlier result, if this request created the delete marker that is the key's newest
    /// version.
    pub(crate) fn marked_before(&self, op: &Delete) -> Result<Option<Applied>, CatalogError> {
        let Some(token) = self.kept_token(op) else { return Ok(None) };
        match self.txn.newest_older(&op.at)? {
            Some(VersionRow::Marker(marker)) if marker.token == Some(token) => {
                Ok(Some(Applied::Marked { version: marker.version }))
            }
            Some(VersionRow::Marker(_) | VersionRow::Object(_)) | None => Ok(None),
        }
    }

    /// Records the request that deleted an object in an unversioned bucket.
    pub(crate) fn remember_delete(&mut self, op: &Delete) {
        if op.condition == WriteCondition::Always {
            return;
        }
        if let Some(token) = self.kept_token(op) {
            let row = key::deleted(&op.at, token);
            self.expire_at(self.head.time_ms.saturating_add(DELETED_KEPT_MS), &row);
            self.txn.put_bytes(row, vec![1]);
        }
    }

    /// The request token, if the range's apply version stores it.
    pub(crate) fn kept_token(&self, op: &Delete) -> Option<RequestToken> {
        op.token.filter(|_| self.head.apply_version >= RETRIED_DELETES_APPLY_VERSION)
    }
}
