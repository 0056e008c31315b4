//! Quota slices: how many bytes a bucket may have in this range (`docs/adr/0027`).
//!
//! Invariant (D7): a bucket's usage here, including the parts of open uploads, does not exceed its
//! slice. A write that would exceed it is refused and its result is not remembered, so the sender
//! can obtain a grant and retry. A bucket that never had a quota has no slice and pays nothing.

use crate::row::{KnownBucket, ObjectRow, Prepared, Slice, UsageRow, VersionRow};
use crate::step::{Step, Stop};
use crate::txn::{Txn, row_hash};
use crate::{CatalogError, key};
use ashlar_types::{
    Applied, BucketId, KeyPoint, QUOTAS, RangeId, Refusal, SCALE_VERSIONS, SliceChange,
    SliceChanged, SliceStep, VersionName, Versioning, encode,
};

impl Step<'_, '_> {
    /// Checks that the slice allows replacing `old` bytes with `new` bytes.
    pub(crate) fn judge_growth(
        &self,
        bucket: BucketId,
        slice: Option<Slice>,
        old: u64,
        new: u64,
    ) -> Result<(), Stop> {
        let Some(Slice { bytes: Some(held), asks, .. }) = slice else { return Ok(()) };
        let growth = new.saturating_sub(old);
        let needed = self.usage(bucket)?.used().saturating_add(growth);
        if growth == 0 || (needed <= held && !asks) {
            return Ok(());
        }
        Err(Refusal::NoRoom { growth, lacking: needed.saturating_sub(held) }.into())
    }

    /// The bytes that a new object frees. Computed only if there is a limit.
    pub(crate) fn replaced_bytes(
        &self,
        at: &KeyPoint,
        slice: Option<Slice>,
        current: Option<&ObjectRow>,
        versioning: Versioning,
    ) -> Result<u64, CatalogError> {
        if slice.is_none_or(|slice| slice.bytes.is_none()) {
            return Ok(0);
        }
        let freed = |row: &ObjectRow| self.freed_bytes(at, row);
        match (versioning, current) {
            (Versioning::On, _) | (Versioning::Off, None) => Ok(0),
            (Versioning::Off, Some(row)) => freed(row),
            (Versioning::Suspended, Some(row)) if row.name() == VersionName::Null => freed(row),
            (Versioning::Suspended, _) => match self.txn.older(at, VersionName::Null)? {
                Some(VersionRow::Object(row)) => freed(&row),
                Some(VersionRow::Marker(_)) | None => Ok(0),
            },
        }
    }

    /// Applies a quota step. A repeated step gets its original result, also from a range that has
    /// since been split off.
    pub(crate) fn change_slice(&mut self, step: &SliceStep) -> Result<Applied, Stop> {
        if !self.interval.contains(&step.at) {
            return Err(Refusal::OutsideRange.into());
        }
        if self.head.apply_version < QUOTAS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        let bucket = step.at.bucket;
        let Some(known) = self.known_bucket(bucket)? else {
            return Err(Refusal::BucketEpoch { known: None }.into());
        };
        match known.slice {
            Some(slice) if slice.number == step.number => {
                if self.head.apply_version >= SCALE_VERSIONS.ranges
                    && let Some(held) = slice.bytes
                    && held < self.usage(bucket)?.used()
                {
                    return Ok(Applied::SliceIncomplete(slice.changed));
                }
                return Ok(Applied::SliceChanged(slice.changed));
            }
            Some(slice) if slice.number > step.number => return Err(Refusal::StaleStep.into()),
            Some(_) | None => {}
        }
        let held = known.slice.and_then(|slice| slice.bytes);
        let (bytes, asks) = match (step.change, held) {
            (SliceChange::Grant(more), Some(held)) => (Some(held.saturating_add(more)), false),
            // A range without a slice gets no grant yet. It starts with its usage and must request
            // more.
            (SliceChange::Grant(_) | SliceChange::Recall, _) => {
                (Some(self.usage(bucket)?.used()), true)
            }
            (SliceChange::End, _) => (None, false),
        };
        let changed = SliceChanged { was: held.unwrap_or(0), is: bytes.unwrap_or(0) };
        let slice = Some(Slice { bytes, asks, number: step.number, changed });
        self.txn.put(key::bucket(self.range, bucket), &KnownBucket { slice, ..known });
        Ok(Applied::SliceChanged(changed))
    }
}

/// Divides the slice of a bucket that has keys on both sides of a split. Each side gets its usage
/// plus half of the unused bytes, so the sum is unchanged. Until now the right side's row was a
/// copy of the left's.
pub(crate) fn divide_slice(
    txn: &mut Txn<'_>,
    prepared: &mut Prepared,
    parent: RangeId,
    bucket: BucketId,
) -> Result<(), CatalogError> {
    let (left, right) = (key::bucket(parent, bucket), key::bucket(prepared.split.child, bucket));
    let Some(known) = txn.get::<KnownBucket>(&left)? else { return Ok(()) };
    let Some(slice @ Slice { bytes: Some(held), .. }) = known.slice else { return Ok(()) };
    let used = |range| -> Result<u64, CatalogError> {
        let usage: Option<UsageRow> = txn.get(&key::usage(range, bucket))?;
        Ok(usage.unwrap_or_default().used())
    };
    let (kept, taken) = (used(parent)?, used(prepared.split.child)?);
    // A merge can add keys that a new quota has yet to reach. They lie on the right, and the slice does not cover them.
    let rest = held.saturating_sub(kept);
    let of_right = rest.min(taken) + rest.saturating_sub(taken) / 2;
    let with =
        |bytes| KnownBucket { slice: Some(Slice { bytes: Some(bytes), ..slice }), ..known.clone() };
    let copy = encode(&with(of_right));
    let before = txn.get_bytes(&right)?.map_or(0, |copied| row_hash(&right, &copied));
    prepared.hash = prepared.hash.wrapping_add(row_hash(&right, &copy)).wrapping_sub(before);
    txn.put_bytes(right, copy);
    txn.put(left, &with(held - of_right));
    Ok(())
}
