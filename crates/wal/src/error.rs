//! The errors of the log.

use ashlar_types::RangeId;
use std::path::PathBuf;

/// A refusal or failure of the log. Cloneable, because one error may go to many waiting callers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// The directory cannot be used. Fix the cause, then restart.
    #[error("the write-ahead log in {} cannot be opened: {reason}", path.display())]
    Open {
        /// The directory or file.
        path: PathBuf,
        /// The I/O error.
        reason: String,
    },
    /// Another process holds the log: stop it first.
    #[error("the write-ahead log in {} is in use by another process ({reason}): stop that process first", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        reason: String,
    },
    /// Written by a newer binary: upgrade this one, nothing was changed.
    #[error("{} has write-ahead log format {found}, but this binary supports up to {known}: upgrade ashlar", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The format or record kind found.
        found: u16,
        /// The newest one known.
        known: u16,
    },
    /// An append does not follow the last entry, which is a bug in the caller. Nothing was written.
    #[error("{group}: cannot append at index {found}: the next log index is {expected}")]
    Gap {
        /// The group.
        group: RangeId,
        /// The index that may come next.
        expected: u64,
        /// The index that came.
        found: u64,
    },
    /// The group was dropped from this node; only `Created` may follow.
    #[error(
        "{group} was dropped from this node: it must be created again before it accepts records"
    )]
    Dropped {
        /// The group.
        group: RangeId,
    },
    /// Entries that are not in the log: purged, truncated, or never appended.
    #[error("{group}: entries {from}..{to} are not all in the log")]
    Missing {
        /// The group.
        group: RangeId,
        /// First index asked for.
        from: u64,
        /// Index after the last asked for.
        to: u64,
    },
    /// An entry on disk fails its checksum. The replica must resync from its leader.
    #[error(
        "{group}: entry {index} cannot be read back ({reason}): the replica must resync from its leader"
    )]
    Unreadable {
        /// The group.
        group: RangeId,
        /// The entry.
        index: u64,
        /// What was wrong.
        reason: String,
    },
    /// One record larger than the format holds.
    #[error("{group}: a record of {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The group.
        group: RangeId,
        /// Its size.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// A write or sync failed: the log takes nothing more, the node must stop. Whether the record is on disk is unknown.
    #[error(
        "the write-ahead log has failed ({reason}): check the metadata disk and restart the node"
    )]
    Failed {
        /// The I/O error.
        reason: String,
    },
    /// The log was closed. The record was not written.
    #[error("the write-ahead log is closed")]
    Closed,
}
