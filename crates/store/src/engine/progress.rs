//! The types in which recovery, checkpoints, reclamation and compaction share their progress.

use crate::ShardKey;
use crate::segment::dead_records::DeadCopy;
use std::collections::{BTreeMap, VecDeque};

/// Statistics of the recovery at open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Recovered {
    /// The disk had been closed cleanly: nothing was scanned.
    pub clean: bool,
    /// Records replayed on top of the checkpoint.
    pub records: u64,
    /// Bytes read from small segments, plus the spans of the large shards that were examined.
    pub scanned_bytes: u64,
    /// Incomplete records that were never acknowledged.
    pub torn: u64,
    /// Acknowledged records that are damaged: for repair.
    pub damaged: u64,
}

/// The current checkpoint, and the position in its chain of increments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chain {
    /// Counts the checkpoints captured since the open. 0 is the one found on the disk.
    pub(crate) capture: u64,
    /// The number of the checkpoint.
    pub(crate) checkpoint: u64,
    pub(crate) sequence: u64,
    /// The number of the next increment.
    pub(crate) next: u64,
}

/// The space that the helper has durably freed.
#[derive(Debug, Default)]
pub(crate) struct Reclaimed {
    pub(crate) punched: Vec<DeadCopy>,
    pub(crate) gone: Vec<u64>,
    pub(crate) bytes: u64,
}

/// A live shard or tombstone in a segment that is being compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resident {
    /// The generation of the segment.
    pub(crate) generation: u64,
    /// `None` for a tombstone, so tombstones sort first.
    pub(crate) offset: Option<u64>,
    pub(crate) key: ShardKey,
}

/// The state of the compaction of large segments.
#[derive(Debug, Default)]
pub(crate) struct Sparse {
    pub(crate) queue: VecDeque<Resident>,
    /// The live bytes of each segment in which a move failed. It is retried when that number
    /// changes.
    pub(crate) passed_over: BTreeMap<u64, u64>,
}

/// The fields of [`crate::Space`] that the committer maintains.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Figures {
    pub(crate) dead_records: u64,
    pub(crate) tombstones: u64,
    pub(crate) waiting_bytes: u64,
    pub(crate) reclaimed_bytes: u64,
    pub(crate) moved_bytes: u64,
}
