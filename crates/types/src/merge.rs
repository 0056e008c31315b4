//! Range merges: a small range ends, and its left neighbour takes its keys (`docs/adr/0025`).

use crate::{
    ApplyVersions, BucketId, BucketRow, Epoch, Generation, RangeDescriptor, RangeId, Refusal,
    SessionId, Versioned,
};
use serde::{Deserialize, Serialize};

/// The first apply versions that support merges.
pub const MERGE_VERSIONS: ApplyVersions = ApplyVersions { root: 4, ranges: 4 };

/// The merge state that an ended range passes to its neighbour, so that refusals stay in force and
/// generations keep increasing (C6, C9, C11). It contains no objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estate {
    /// The range's last descriptor. Requests that use it are no longer served.
    pub range: RangeDescriptor,
    /// That of its latest operation.
    pub generation: Generation,
    /// The latest proposer time that the range has seen.
    pub time_ms: u64,
    /// Lower sessions are refused, unless listed in `living`.
    pub floor: SessionId,
    /// The live sessions below `floor`.
    pub living: Vec<SessionId>,
    /// The range's bucket rows, including fences.
    pub buckets: Vec<BucketRow>,
}

/// See [`crate::RangeOp::Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The expected epoch of the receiving range. The command is refused at any other.
    pub base: Epoch,
    /// The merge state of the ended range.
    pub estate: Estate,
}

/// A range has taken the keys of another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeDone {
    /// The epoch that it had before.
    pub base: Epoch,
    /// The range as it is now.
    pub whole: RangeDescriptor,
    /// The range that has ended.
    pub gone: RangeId,
}

/// The progress of a range's merges.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MergeState {
    /// The merge state, if the range has ended.
    pub ended: Option<Box<Estate>>,
    /// A completed merge that the root's directory may not have recorded yet.
    pub untold: Option<MergeDone>,
    /// Why it cannot end now; `None`: it can.
    pub in_use: Option<String>,
    /// Whether it can take the keys of its right neighbour: no split or merge of it is under way.
    pub can_join: bool,
    /// By which version the range applies what is in its log.
    pub apply_version: u32,
}

impl Versioned for Estate {
    const NAME: &'static str = "what a range leaves";
    const VERSION: u8 = 1;
}

/// The contents of a range that has ended with rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transfer {
    /// The range's head. Its buckets are among the rows.
    pub estate: Estate,
    /// Deleted buckets whose uploads are still being aborted.
    pub sweeping: Vec<BucketId>,
    /// Keys and values, as the catalog stores them.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Transfer {
    /// The most bytes of keys and values. Part of apply: changing it needs a new apply version.
    pub const BYTES_MAX: usize = 1 << 20;
    /// The most rows. Also part of apply.
    pub const ROWS_MAX: usize = 8192;

    /// See the fields.
    pub fn new(estate: Estate, sweeping: Vec<BucketId>, rows: Vec<(Vec<u8>, Vec<u8>)>) -> Self {
        Self { estate, sweeping, rows }
    }
}

impl Versioned for Transfer {
    const NAME: &'static str = "range transfer";
    const VERSION: u8 = 1;
}

/// Whether the rows of a range can move to its neighbour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TransferState {
    /// They can.
    Possible {
        /// The size of their keys and values.
        bytes: u64,
    },
    /// Not until they change.
    Refused(Refusal),
    /// The range has ended with them.
    Ended(Box<Transfer>),
}
