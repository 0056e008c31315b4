//! Finds the removals that only add rows, which a full range must refuse like writes.

use crate::row::{KnownBucket, VersionRow};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::{RangeId, RangeOp, Versioning};

/// A delete marker on an object is not among them unless the bucket has a history: there is at most one for each version.
pub(crate) fn removal_adds_rows(
    txn: &Txn<'_>,
    range: RangeId,
    op: &RangeOp,
) -> Result<bool, CatalogError> {
    let Some(at) = op.key() else { return Ok(false) };
    let Some(known) = txn.get::<KnownBucket>(&key::bucket(range, at.bucket))? else {
        return Ok(false);
    };
    let has_history = known.recording().is_some();
    Ok(match op.unattributed() {
        RangeOp::Delete(op) if known.row.versioning != Versioning::Off => {
            match txn.version(at, None)? {
                Some(VersionRow::Object(_)) => has_history,
                // A client's retry gets its first answer (C7).
                Some(VersionRow::Marker(marker)) => op.token.is_none() || marker.token != op.token,
                None => true,
            }
        }
        RangeOp::ChangeAttribute(_) => has_history,
        _ => false,
    })
}
