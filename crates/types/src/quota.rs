//! Bucket quotas, and their division among ranges (`docs/adr/0027`).
//!
//! Each range checks writes only against its own *slice* of the quota. The slices sum to the root's
//! grant. They change in numbered steps, one at a time per bucket: the root records the step, a
//! range applies it, and the root records the result. Any node may complete a pending step.

use crate::{BucketId, KeyPoint, Versioned};
use serde::{Deserialize, Serialize};

/// The quota of a bucket, as the root keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketQuota {
    /// The bucket.
    pub bucket: BucketId,
    /// How many bytes it may hold; `None`: there is no limit.
    pub limit: Option<u64>,
    /// The sum of the slices that ranges hold. More than the limit where that was set below what is used.
    pub granted: u64,
    /// The number of the latest step: it only grows.
    pub number: u64,
    /// The pending step. No other begins until it has ended.
    pub step: Option<SliceStep>,
    /// Whether a step for the next range follows, to propagate a changed limit to every range.
    pub walks: bool,
}

impl BucketQuota {
    /// Of a bucket that never had one.
    pub fn none(bucket: BucketId) -> Self {
        Self { bucket, limit: None, granted: 0, number: 0, step: None, walks: false }
    }

    /// The bytes that can still be granted.
    pub fn free(&self) -> u64 {
        self.limit.unwrap_or(u64::MAX).saturating_sub(self.granted)
    }
}

impl Versioned for BucketQuota {
    const NAME: &'static str = "bucket quota";
    const VERSION: u8 = 1;
}

/// One change of the slice of one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceStep {
    /// Selects the range that holds this point when the step is applied. Ranges inherit the record
    /// of applied steps.
    pub at: KeyPoint,
    /// Every step of a bucket has its own.
    pub number: u64,
    /// The change to the slice.
    pub change: SliceChange,
}

/// The step that ends the slices of a bucket that is gone for good: none follows it.
pub const LAST_SLICE_STEP: u64 = u64::MAX;

/// A change to a quota slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SliceChange {
    /// Increases the slice by this many bytes.
    Grant(u64),
    /// Returns all unused bytes, so that any growth needs a grant. Creates the slice if the range
    /// has none.
    Recall,
    /// There is no limit any more.
    End,
}

/// The size of a slice around a step, in bytes; 0 if there is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SliceChanged {
    /// Before the step.
    pub was: u64,
    /// After the step.
    pub is: u64,
}

/// What a bucket has in a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BucketShare {
    /// Objects, their older versions and delete markers.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes of parts of open uploads: before apply version 8, counted only where there is a quota.
    pub uploading: u64,
    /// The slice of the quota; `None`: there is no limit here.
    pub slice: Option<u64>,
}

impl BucketShare {
    /// The bytes that count against the quota.
    pub fn used(&self) -> u64 {
        self.bytes.saturating_add(self.uploading)
    }

    /// What of the slice is not used.
    pub fn idle(&self) -> u64 {
        self.slice.unwrap_or(0).saturating_sub(self.used())
    }
}
