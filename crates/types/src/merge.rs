//! A small range ends, and its left neighbour takes its keys (`docs/adr/0025`).

use crate::{
    ApplyVersions, BucketId, BucketRow, Epoch, Generation, RangeDescriptor, RangeId, Refusal,
    SessionId, Versioned,
};
use serde::{Deserialize, Serialize};

/// From these on ranges may be merged.
pub const MERGE_VERSIONS: ApplyVersions = ApplyVersions { root: 4, ranges: 4 };

/// What a range leaves behind that has ended. It has no objects; but what it has refused must stay refused, and the order
/// of versions goes on from its own (C6, C9, C11).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estate {
    /// The range as it was: nobody is answered any more who knows it so.
    pub range: RangeDescriptor,
    /// That of its latest operation.
    pub generation: Generation,
    /// The latest proposer's clock that it has seen.
    pub time_ms: u64,
    /// Sessions below are refused,
    pub floor: SessionId,
    /// except these.
    pub living: Vec<SessionId>,
    /// The buckets as it knows them: fences too.
    pub buckets: Vec<BucketRow>,
}

/// See [`crate::RangeOp::Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The epoch of the range that takes the keys, as this was decided from: at another one it is refused.
    pub base: Epoch,
    /// What is taken.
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

/// How far the merges of a range are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MergeState {
    /// It has ended, and leaves this.
    pub ended: Option<Box<Estate>>,
    /// It has taken the keys of another one, and the root's directory may not know it yet.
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
