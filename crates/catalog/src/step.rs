//! The context in which one command is applied, and helpers that all operations share.

use crate::history::Recording;
use crate::row::{ExtentRow, HeadRow, KnownBucket, Slice, UsageRow};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::feed::Source;
use ashlar_types::{
    BucketId, BucketState, Content, Epoch, Extent, Generation, Interval, KeyPoint, RangeId,
    Refusal, Versioning, bug,
};

/// Why an operation has no result.
#[derive(Debug)]
pub(crate) enum Stop {
    /// A refusal, which is the same on every replica.
    Refused(Refusal),
    /// A failure of this replica only.
    Failed(CatalogError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<E: Into<CatalogError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The context of an operation.
pub(crate) struct Step<'s, 'v> {
    pub(crate) txn: &'s mut Txn<'v>,
    pub(crate) range: RangeId,
    pub(crate) interval: &'s Interval,
    pub(crate) head: &'s mut HeadRow,
    /// Set once an import is admitted: the bucket as the operation inside it sees it. Object locks do not apply then.
    pub(crate) importing: Option<KnownBucket>,
    /// What causes the changes of this command, for the change feed.
    pub(crate) source: Option<Source>,
    /// Set on admission if the bucket has or had replication.
    pub(crate) is_replicated: bool,
    /// The bucket whose replica is being merged.
    pub(crate) sender: Option<BucketId>,
    /// Whether a lifecycle rule has caused that change in the other cluster.
    pub(crate) is_remote_expiration: bool,
    /// Set on admission if the bucket has or had history.
    pub(crate) history: Option<Recording>,
}

impl Step<'_, '_> {
    /// The generation of the operation that is about to be done.
    pub(crate) fn next_generation(&mut self) -> Generation {
        // Only a corrupt head can reach the maximum.
        self.head.generation = Generation(self.head.generation.0.saturating_add(1));
        self.head.generation
    }

    /// Checks the interval, bucket and bucket epoch before an operation on a key. Returns the
    /// versioning state.
    pub(crate) fn admit(&mut self, at: &KeyPoint, epoch: Epoch) -> Result<Versioning, Stop> {
        self.admit_growth(at, epoch).map(|(versioning, _)| versioning)
    }

    /// Like `admit`, for an operation that can grow the bucket. Also returns the range's quota
    /// slice.
    pub(crate) fn admit_growth(
        &mut self,
        at: &KeyPoint,
        epoch: Epoch,
    ) -> Result<(Versioning, Option<Slice>), Stop> {
        if let Some(known) = &self.importing {
            return Ok((known.row.versioning, known.slice));
        }
        let known = self.admit_bucket(at, epoch)?;
        if (known.has_feed || self.is_replicated || self.is_recording())
            && self.source.is_none()
            && !bug!("change-without-event")
        {
            return Err(Refusal::RequesterRequired.into());
        }
        if let Some(number) = known.history.and_then(Recording::frozen)
            && !bug!("write-during-snapshot")
        {
            return Err(Refusal::Frozen(number).into());
        }
        match self.txn.write_refusal(at, known.mode)? {
            Some(refusal) => Err(refusal.into()),
            None => Ok((known.row.versioning, known.slice)),
        }
    }

    /// The checks that clients' writes share with imports.
    pub(crate) fn admit_bucket(
        &mut self,
        at: &KeyPoint,
        epoch: Epoch,
    ) -> Result<KnownBucket, Stop> {
        if !self.interval.contains(at) && !bug!("write-outside-of-the-range") {
            return Err(Refusal::OutsideRange.into());
        }
        let Some(known) = self.known_bucket(at.bucket)? else {
            return Err(Refusal::BucketEpoch { known: None }.into());
        };
        let row = &known.row;
        if row.state == BucketState::Fenced && epoch <= row.epoch {
            return Err(Refusal::BucketFenced.into());
        }
        if row.epoch != epoch {
            return Err(Refusal::BucketEpoch { known: Some(row.epoch) }.into());
        }
        self.is_replicated = known.replication.is_some();
        self.history = known.history;
        Ok(known)
    }

    pub(crate) fn known_bucket(
        &self,
        bucket: BucketId,
    ) -> Result<Option<KnownBucket>, CatalogError> {
        self.txn.get(&key::bucket(self.range, bucket))
    }

    /// Queues an extent for deletion; it needs no repair any more.
    pub(crate) fn discard(&mut self, extent: &Extent) {
        if !extent.missing.is_empty() {
            self.txn.remove(key::repair(self.range, margin(extent), extent.id));
        }
        let row = ExtentRow { extent: extent.clone(), generation: self.head.generation };
        self.txn.put(key::garbage(self.range, extent.id), &row);
    }

    /// Queues for deletion the extents of a content that no record will reference.
    pub(crate) fn discard_all(&mut self, content: &Content) {
        content.extents.iter().for_each(|extent| self.discard(extent));
    }

    /// Schedules the removal of a row.
    pub(crate) fn expire_at(&mut self, time_ms: u64, row: &[u8]) {
        self.expire_as(time_ms, row, vec![1]);
    }

    /// Like `expire_at`, with a value for the expiry row.
    pub(crate) fn expire_as(&mut self, time_ms: u64, row: &[u8], value: Vec<u8>) {
        self.txn.put_bytes(key::expiry(self.range, time_ms, row), value);
        self.head.next_expiry_ms = self.head.next_expiry_ms.min(time_ms);
    }

    pub(crate) fn usage(&self, bucket: BucketId) -> Result<UsageRow, CatalogError> {
        Ok(self.txn.get(&key::usage(self.range, bucket))?.unwrap_or_default())
    }

    /// Updates usage for replacing an object of `old` bytes with one of `new` bytes.
    pub(crate) fn count(
        &mut self,
        bucket: BucketId,
        old: Option<u64>,
        new: Option<u64>,
    ) -> Result<(), CatalogError> {
        let before = self.usage(bucket)?;
        let changed = |total: u64, out: Option<u64>, add: Option<u64>| {
            total.checked_sub(out.unwrap_or(0))?.checked_add(add.unwrap_or(0))
        };
        let objects = changed(before.objects, old.map(|_| 1), new.map(|_| 1));
        let bytes = changed(before.bytes, old, new);
        let (Some(objects), Some(bytes)) = (objects, bytes) else {
            return Err(CatalogError::Inconsistent("usage is not the sum of the objects"));
        };
        put_usage(self.txn, key::usage(self.range, bucket), &UsageRow { objects, bytes, ..before });
        Ok(())
    }

    /// Updates usage for replacing `old` bytes of an open upload's parts with `new` bytes.
    pub(crate) fn count_parts(
        &mut self,
        bucket: BucketId,
        old: u64,
        new: u64,
    ) -> Result<(), CatalogError> {
        if old == new {
            return Ok(());
        }
        let before = self.usage(bucket)?;
        let uploading = before.uploading.checked_sub(old).and_then(|rest| rest.checked_add(new));
        let uploading = uploading
            .ok_or(CatalogError::Inconsistent("usage is not the sum of the open uploads"))?;
        put_usage(self.txn, key::usage(self.range, bucket), &UsageRow { uploading, ..before });
        Ok(())
    }
}

/// Writes a usage row, or removes it if all counters are zero.
pub(crate) fn put_usage(txn: &mut Txn<'_>, row: Vec<u8>, usage: &UsageRow) {
    if *usage == UsageRow::default() {
        txn.remove(row);
    } else {
        txn.put(row, usage);
    }
}

/// How many more shards an extent may lose.
pub(crate) fn margin(extent: &Extent) -> u8 {
    let missing = u8::try_from(extent.missing.count()).unwrap_or(u8::MAX);
    extent.profile.parity.saturating_sub(missing)
}
