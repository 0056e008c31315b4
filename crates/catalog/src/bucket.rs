//! A range's bucket rows, against which apply validates operations, and the fence that starts a
//! bucket's deletion.
//!
//! A fence refuses every later operation, so the bucket's open uploads can be aborted a few per
//! entry. That cannot be undone. A deletion therefore first makes every range refuse the bucket,
//! and installs the fences only if no range reports objects.

use crate::row::{KnownBucket, UploadRow};
use crate::step::{Step, Stop};
use crate::{CatalogError, KeySpan, key};
use ashlar_types::{
    Applied, BucketId, BucketRow, BucketState, Epoch, KeyPoint, OBJECT_VERSIONS,
    REFUSED_BUCKETS_APPLY_VERSION, Refusal, SWEEP_APPLY_VERSION, Versioning, decode,
};

/// The most uploads of fenced buckets that one entry aborts, so that it takes milliseconds.
const SWEPT_PER_ENTRY_MAX: usize = 32;

impl Step<'_, '_> {
    pub(crate) fn set_bucket(&mut self, new: &BucketRow) -> Result<Applied, Stop> {
        self.overlapping(new.bucket)?;
        if new.versioning != Versioning::Off && !self.keeps_versions() {
            return Err(Refusal::Unsupported.into());
        }
        let known = self.bucket_row(new.bucket)?;
        if known.is_none_or(|known| known.epoch < new.epoch) {
            self.install_bucket(new)?;
        }
        Ok(Applied::Done)
    }

    /// Refuses a bucket from now on, and leaves its uploads alone.
    pub(crate) fn refuse_bucket(
        &mut self,
        bucket: BucketId,
        epoch: Epoch,
    ) -> Result<Applied, Stop> {
        if self.head.apply_version < REFUSED_BUCKETS_APPLY_VERSION {
            return Err(Refusal::Unsupported.into());
        }
        self.refuse(bucket, epoch)?;
        Ok(Applied::Fenced(self.interval.clone()))
    }

    pub(crate) fn fence_bucket(&mut self, bucket: BucketId, epoch: Epoch) -> Result<Applied, Stop> {
        let is_new = self.refuse(bucket, epoch)?;
        self.forget_summaries(bucket)?;
        let may_have_uploads = self.head.apply_version >= REFUSED_BUCKETS_APPLY_VERSION
            && !self.head.sweeping.contains(&bucket);
        if is_new || may_have_uploads {
            self.head.sweeping.push(bucket);
        }
        Ok(Applied::Fenced(self.interval.clone()))
    }

    /// Refuses a bucket that has no objects here. Returns `false` if it was already refused.
    fn refuse(&mut self, bucket: BucketId, epoch: Epoch) -> Result<bool, Stop> {
        self.overlapping(bucket)?;
        let known = self.bucket_row(bucket)?;
        if !self.must_change(known.as_ref(), epoch, BucketState::Fenced)? {
            return Ok(false);
        }
        if self.is_in_use(bucket)? {
            return Err(Refusal::BucketNotEmpty.into());
        }
        let versioning = known.map_or(Versioning::Off, |known| known.versioning);
        self.put_bucket(&BucketRow { bucket, epoch, state: BucketState::Fenced, versioning })?;
        Ok(true)
    }

    /// Whether the bucket cannot be deleted. A key that deletes and recreates it must not end its history.
    pub(crate) fn is_in_use(&self, bucket: BucketId) -> Result<bool, CatalogError> {
        let is_held = |known: KnownBucket| known.is_migrating() || known.recording().is_some();
        Ok(self.usage(bucket)?.objects > 0 || self.known_bucket(bucket)?.is_some_and(is_held))
    }

    pub(crate) fn unfence_bucket(
        &mut self,
        bucket: BucketId,
        epoch: Epoch,
    ) -> Result<Applied, Stop> {
        self.overlapping(bucket)?;
        let known = self.bucket_row(bucket)?;
        if self.must_change(known.as_ref(), epoch, BucketState::Open)? {
            let versioning = known.map_or(Versioning::Off, |known| known.versioning);
            let row = BucketRow { bucket, epoch, state: BucketState::Open, versioning };
            self.install_bucket(&row)?;
        }
        Ok(Applied::Done)
    }

    /// Whether the range's apply version supports object versions.
    pub(crate) fn keeps_versions(&self) -> bool {
        self.head.apply_version >= OBJECT_VERSIONS.ranges
    }

    /// Aborts some of the open uploads of fenced buckets.
    pub(crate) fn sweep(&mut self) -> Result<(), CatalogError> {
        let mut left = SWEPT_PER_ENTRY_MAX;
        while let Some(&bucket) = self.head.sweeping.first() {
            let (from, to) = self.rows_of(key::family::UPLOAD, bucket);
            let rows = self.txn.rows(&from, to.as_deref(), left)?;
            let last = rows.len() < left;
            left -= rows.len();
            // A backup taken since the last operation references the parts freed here. A new
            // generation distinguishes them from those freed before it (D2).
            if !rows.is_empty() && self.head.apply_version >= SWEEP_APPLY_VERSION {
                self.next_generation();
            }
            for (row, value) in rows {
                let upload: UploadRow = decode(&value)?;
                let (object_key, _) = key::split(&row)
                    .ok_or(CatalogError::Inconsistent("malformed key in an upload row"))?;
                let at = KeyPoint::new(bucket, object_key);
                self.end_upload(&at, upload.upload, upload.record.generation)?;
            }
            if !last {
                break;
            }
            self.head.sweeping.remove(0);
        }
        Ok(())
    }

    /// This range's rows of a bucket in an object family.
    pub(crate) fn rows_of(&self, family: u8, bucket: BucketId) -> KeySpan {
        key::bucket_interval(family, bucket, self.interval)
    }

    pub(crate) fn bucket_row(&self, bucket: BucketId) -> Result<Option<BucketRow>, CatalogError> {
        Ok(self.known_bucket(bucket)?.map(|known| known.row))
    }

    pub(crate) fn install_bucket(&mut self, row: &BucketRow) -> Result<(), CatalogError> {
        self.put_bucket(row)?;
        if row.state == BucketState::Fenced {
            self.head.sweeping.push(row.bucket);
        }
        Ok(())
    }

    /// Keeps the quota slice, the migration mode, the change feed, replication and history.
    fn put_bucket(&mut self, row: &BucketRow) -> Result<(), CatalogError> {
        let known = match self.known_bucket(row.bucket)? {
            Some(known) => KnownBucket { row: row.clone(), ..known },
            None => KnownBucket::new(row.clone()),
        };
        self.txn.put(key::bucket(self.range, row.bucket), &known);
        self.head.sweeping.retain(|&bucket| bucket != row.bucket);
        Ok(())
    }

    pub(crate) fn overlapping(&self, bucket: BucketId) -> Result<(), Refusal> {
        if self.interval.overlaps_bucket(bucket) { Ok(()) } else { Err(Refusal::OutsideRange) }
    }

    /// Whether the row must change to be in `state` at `epoch`. Refuses a stale epoch.
    fn must_change(
        &self,
        known: Option<&BucketRow>,
        epoch: Epoch,
        state: BucketState,
    ) -> Result<bool, Refusal> {
        match known {
            Some(known) if known.epoch == epoch && known.state == state => Ok(false),
            Some(known) if known.epoch >= epoch => {
                Err(Refusal::BucketEpoch { known: Some(known.epoch) })
            }
            Some(_) | None => Ok(true),
        }
    }
}
