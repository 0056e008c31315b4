//! Summaries, by which background jobs know without a scan whether a bucket has work for them in a range.
//!
//! A summary may overstate the work, but never understates it. Apply widens it, and only a complete scan narrows it.
//! A bucket without a summary must be scanned.

use crate::layout::Layout;
use crate::lifecycle::Lifecycle;
use crate::{BucketId, Extent, ExtentOwner, Interval, InventoryPosition};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A storage class as [`BucketId::of_class`] returns it.
pub type Class = Option<BucketId>;

/// How content may be stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StorageSummary {
    /// The shortest and the longest extent of each class and layout.
    pub lengths: BTreeMap<(Class, Layout), (u64, u64)>,
    /// Classes that any of the content may have entered or left.
    pub changed_classes: BTreeSet<BucketId>,
    /// The longest inline content.
    pub inline_bytes: u32,
}

impl StorageSummary {
    /// Includes one content.
    pub fn add(&mut self, class: Class, extents: &[Extent], inline_bytes: u32) {
        for extent in extents {
            self.add_lengths((class, extent.layout()), (extent.length, extent.length));
        }
        self.inline_bytes = self.inline_bytes.max(inline_bytes);
    }

    /// Includes everything in `other`.
    pub fn include(&mut self, other: &Self) {
        other.lengths.iter().for_each(|(&kind, &lengths)| self.add_lengths(kind, lengths));
        self.changed_classes.extend(&other.changed_classes);
        self.inline_bytes = self.inline_bytes.max(other.inline_bytes);
    }

    fn add_lengths(&mut self, kind: (Class, Layout), (shortest, longest): (u64, u64)) {
        let known = self.lengths.entry(kind).or_insert((shortest, longest));
        *known = (known.0.min(shortest), known.1.max(longest));
    }
}

/// A step of a scan that narrows a summary. An end has an effect only if its start is the latest one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryOp {
    /// The bucket.
    pub bucket: BucketId,
    /// A random number that pairs the start and the end.
    pub scan: u64,
    /// The step.
    pub step: ScanStep,
}

/// See [`SummaryOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanStep {
    /// A scan of all content starts.
    StartStorage,
    /// What it has found.
    EndStorage(StorageSummary),
    /// A lifecycle scan starts.
    StartLifecycle {
        /// The keys that it covers, which must be those of the range.
        keys: Interval,
        /// Identifies the bucket's rules.
        digest: u128,
        /// Rules that are due no later than the bucket's. Without them, every change counts as due.
        rules: Option<Lifecycle>,
    },
    /// The earliest due time that it has found.
    EndLifecycle(u64),
}

/// A read of the local replica. Each has the answer of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SummaryQuery {
    /// The storage summaries of all buckets that are not empty.
    Storage,
    /// When the lifecycle rules with this digest can first be due in a bucket.
    Lifecycle(BucketId, u128),
    /// The buckets that have open uploads.
    Uploading,
    /// A page of a bucket's content.
    Contents(BucketId, Option<InventoryPosition>),
    /// The inline bytes of a content.
    Inline(ExtentOwner),
}

/// The answer to a [`SummaryQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SummaryAnswer {
    /// For each bucket: what the last scan found, if there was one, and what has been written since its start.
    Storage(Vec<(BucketId, Option<StorageSummary>, StorageSummary)>),
    /// Milliseconds since 1970; 0 if unknown.
    Lifecycle(u64),
    /// In order.
    Uploading(Vec<BucketId>),
    /// The page, and the position of the next one.
    Contents(Vec<StoredItem>, Option<InventoryPosition>),
    /// `None` if the owner no longer has any.
    Inline(Option<Bytes>),
}

/// The content of a version or a part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredItem {
    /// Its owner.
    pub owner: ExtentOwner,
    /// The owner's storage class.
    pub class: Class,
    /// Its extents.
    pub extents: Vec<Extent>,
    /// The length of its inline part.
    pub inline_bytes: u32,
}
