//! Maintains the summaries of [`ashlar_types::summary`].
//!
//! The start of a scan creates the row. From then on it also records what is written, which the scan may miss. A write
//! changes the row only if it widens the summary. Removing a row is always safe.

mod due;
mod read;

pub(crate) use read::answer;

use crate::CatalogError;
use crate::change::{Cause, Change, Edit};
use crate::key::{self, family};
use crate::row::{ObjectRow, Version};
use crate::step::{Step, Stop};
use ashlar_types::lifecycle::Lifecycle;
use ashlar_types::summary::{ScanStep, StorageSummary, SummaryOp};
use ashlar_types::{
    Applied, BucketId, Content, Extent, RangeId, Refusal, SCALE_VERSIONS, STORAGE_CLASSES,
    Versioned,
};
use serde::{Deserialize, Serialize};

const STORAGE: u8 = 0;
const LIFECYCLE: u8 = 1;

#[derive(Default, Serialize, Deserialize)]
struct StorageRow {
    scan: u64,
    /// Covers the content that existed when `scan` started. `None` if unknown.
    scanned: Option<StorageSummary>,
    written: StorageSummary,
}

impl Versioned for StorageRow {
    const NAME: &'static str = "storage summary";
    const VERSION: u8 = 1;
}

#[derive(Serialize, Deserialize)]
struct LifecycleRow {
    scan: u64,
    digest: u128,
    /// The earliest due time that `scan` found; 0 until it ends.
    scanned_ms: u64,
    /// The earliest due time of the keys that have changed since its start.
    written_ms: u64,
    rules: Option<Lifecycle>,
}

impl Versioned for LifecycleRow {
    const NAME: &'static str = "lifecycle summary";
    const VERSION: u8 = 1;
}

impl Step<'_, '_> {
    pub(crate) fn summary(&mut self, op: &SummaryOp) -> Result<Applied, Stop> {
        if !self.has_summaries() {
            return Err(Refusal::Unsupported.into());
        }
        self.overlapping(op.bucket)?;
        let [storage, lifecycle] =
            [STORAGE, LIFECYCLE].map(|kind| row_key(self.range, op.bucket, kind));
        let scan = op.scan;
        match &op.step {
            ScanStep::StartStorage => {
                let mut row: StorageRow = self.txn.get(&storage)?.unwrap_or_default();
                let written = std::mem::take(&mut row.written);
                if let Some(scanned) = &mut row.scanned {
                    scanned.include(&written);
                }
                self.txn.put(storage, &StorageRow { scan, ..row });
            }
            ScanStep::EndStorage(found) => {
                if let Some(row) =
                    self.txn.get::<StorageRow>(&storage)?.filter(|row| row.scan == scan)
                {
                    self.txn.put(storage, &StorageRow { scanned: Some(found.clone()), ..row });
                }
            }
            ScanStep::StartLifecycle { keys, .. } if keys != self.interval => {
                return Err(Refusal::OutsideRange.into());
            }
            ScanStep::StartLifecycle { digest, rules, .. } => {
                let (digest, rules) = (*digest, rules.clone());
                let row = LifecycleRow { scan, digest, scanned_ms: 0, written_ms: u64::MAX, rules };
                self.txn.put(lifecycle, &row);
            }
            ScanStep::EndLifecycle(due_ms) => {
                if let Some(row) =
                    self.txn.get::<LifecycleRow>(&lifecycle)?.filter(|row| row.scan == scan)
                {
                    self.txn.put(lifecycle, &LifecycleRow { scanned_ms: *due_ms, ..row });
                }
            }
        }
        Ok(Applied::Done)
    }

    /// Required when the range gains keys of the bucket.
    pub(crate) fn forget_summaries(&mut self, bucket: BucketId) -> Result<(), CatalogError> {
        for kind in [STORAGE, LIFECYCLE] {
            let row = row_key(self.range, bucket, kind);
            if self.txn.get_bytes(&row)?.is_some() {
                self.txn.remove(row);
            }
        }
        Ok(())
    }

    /// Call it after the version rows are written.
    pub(crate) fn summarize_change(&mut self, change: &Change<'_>) -> Result<(), CatalogError> {
        let before = match change.cause {
            Cause::Edit(Edit::Repair | Edit::ShardLoss | Edit::Recode) => return Ok(()),
            Cause::Edit(_) => change.before.and_then(Version::object),
            _ => None,
        };
        if let Some(after) = change.after.and_then(Version::object) {
            self.summarize_class(change.at.bucket, before, after)?;
        }
        self.summarize_versions(change)
    }

    /// New content has no class until its version gives it one.
    pub(crate) fn summarize_content(
        &mut self,
        bucket: BucketId,
        content: &Content,
    ) -> Result<(), CatalogError> {
        let inline_bytes = u32::try_from(content.tail.len()).unwrap_or(u32::MAX);
        self.widen_storage(bucket, |summary| summary.add(None, &content.extents, inline_bytes))
    }

    /// A copy keeps the class of its owner. It counts for every class, because finding that of a part takes unbounded work.
    pub(crate) fn summarize_copy(
        &mut self,
        bucket: BucketId,
        copies: &[Extent],
    ) -> Result<(), CatalogError> {
        let classes = STORAGE_CLASSES.iter().copied().filter_map(BucketId::of_class);
        self.widen_storage(bucket, |summary| {
            summary.add(None, copies, 0);
            summary.changed_classes.extend(classes);
        })
    }

    pub(crate) fn summarize_class(
        &mut self,
        bucket: BucketId,
        before: Option<&ObjectRow>,
        after: &ObjectRow,
    ) -> Result<(), CatalogError> {
        let class = |row: &ObjectRow| BucketId::of_class(row.attributes.storage_class());
        let (old, new) = (before.and_then(class), class(after));
        if old == new {
            return Ok(());
        }
        self.widen_storage(bucket, |summary| {
            summary.changed_classes.extend(old.into_iter().chain(new));
        })
    }

    fn widen_storage(
        &mut self,
        bucket: BucketId,
        widen: impl FnOnce(&mut StorageSummary),
    ) -> Result<(), CatalogError> {
        if !self.has_summaries() {
            return Ok(());
        }
        let key = row_key(self.range, bucket, STORAGE);
        let Some(mut row) = self.txn.get::<StorageRow>(&key)? else { return Ok(()) };
        let before = row.written.clone();
        widen(&mut row.written);
        if row.written != before {
            self.txn.put(key, &row);
        }
        Ok(())
    }

    fn has_summaries(&self) -> bool {
        self.head.apply_version >= SCALE_VERSIONS.ranges
    }
}

fn row_key(range: RangeId, bucket: BucketId, kind: u8) -> Vec<u8> {
    let mut row = key::of_bucket(family::SUMMARY, range, bucket);
    row.push(kind);
    row
}
