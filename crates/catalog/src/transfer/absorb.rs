//! Adds the rows of a transfer to the range that takes over their keys.

use crate::CatalogError;
use crate::key::{self, family};
use crate::range::Range;
use crate::row::{ExtentRow, KnownBucket, UsageRow};
use crate::split::{bucket_of, change_by, change_usage};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use ashlar_types::{
    Applied, BucketId, BucketState, Epoch, Refusal, SCALE_VERSIONS, Transfer, decode,
};
use std::collections::BTreeMap;

/// Rows of the ended range that must be combined with this range's. Their keys already name this range.
type SharedRows = BTreeMap<Vec<u8>, Vec<u8>>;

const MALFORMED: CatalogError = CatalogError::Inconsistent("malformed key in a transferred row");

impl Range {
    /// The other range has ended for good, so no difference between the two may refuse this.
    pub(crate) fn join_with_rows(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        base: Epoch,
        transfer: &Transfer,
    ) -> Result<Applied, Stop> {
        if self.head.apply_version < SCALE_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        let own = self.descriptor.interval.clone();
        self.take_keys(txn, index, base, &transfer.estate)?;
        let gone = &transfer.estate.range;
        let mut step = self.step(txn);
        step.next_generation();
        step.head.sweeping.extend(&transfer.sweeping);
        let shared = super::shared_bucket(gone);
        let rows = step.copy_rows(transfer, shared)?;
        if let Some(bucket) = shared {
            let other = rows.get(&key::bucket(step.range, bucket));
            let other: Option<KnownBucket> = other.map(|value| decode(value)).transpose()?;
            // These compare both bucket rows, so they must precede their combination.
            step.absorb_feed(gone, other.as_ref().is_some_and(|it| it.has_feed), &rows)?;
            step.absorb_replication(gone, other.as_ref().and_then(|it| it.replication), &rows)?;
            step.combine_bucket(bucket, [&own, &gone.interval], other)?;
            if step.bucket_row(bucket)?.is_some_and(|row| row.state == BucketState::Open) {
                step.head.sweeping.retain(|&swept| swept != bucket);
            }
        }
        step.recheck_transferred_keys(transfer)?;
        Ok(Applied::Done)
    }
}

impl Step<'_, '_> {
    /// Writes all rows except the settings and queues of the `shared` bucket, which it returns.
    fn copy_rows(
        &mut self,
        transfer: &Transfer,
        shared: Option<BucketId>,
    ) -> Result<SharedRows, CatalogError> {
        let (gone, mut rest) = (transfer.estate.range.id, SharedRows::new());
        for (old, value) in &transfer.rows {
            let (kind, suffix) = old.first().copied().zip(old.get(9..)).ok_or(MALFORMED)?;
            if family::OF_OBJECTS.contains(&kind) {
                self.txn.move_row(old.clone(), Some(value.clone()));
                continue;
            }
            let row = [&key::of_range(kind, self.range)[..], suffix].concat();
            match kind {
                // Holds and running collectors go by this range's generations, so it counts as freed now (D2).
                family::GARBAGE => {
                    let ExtentRow { extent, .. } = decode(value)?;
                    self.txn.put(row, &ExtentRow { extent, generation: self.head.generation });
                }
                // The next scan rebuilds it.
                family::SUMMARY => {}
                family::USAGE => {
                    change_usage(self.txn, row, change_by(&decode::<UsageRow>(value)?, 1))?;
                }
                family::EXPIRY => {
                    let time_ms = suffix.get(..8).and_then(key::read_u64).ok_or(MALFORMED)?;
                    self.expire_as(time_ms, &suffix[8..], value.clone());
                }
                family::BUCKET | family::FEED | family::LINKS | family::QUEUE
                    if Some(bucket_of(&row)?) == shared =>
                {
                    rest.insert(row, value.clone());
                }
                family::FEED => self.move_feed_row(gone, row, value)?,
                family::LINKS => self.move_link_row(gone, row, value)?,
                _ => self.txn.put_bytes(row, value.clone()),
            }
        }
        Ok(rest)
    }
}
