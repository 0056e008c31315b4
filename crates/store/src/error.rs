//! The errors of a disk. Each variant tells the caller what to do next.

use ashlar_types::{ClusterId, DiskId, NodeId};
use std::io;
use std::path::{Path, PathBuf};

/// The text of the error for a directory whose disk hangs.
pub const NOT_RESPONDING: &str = "the disk does not respond";

/// Why a store operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The directory is not there: a wrong path, or a disk that is not mounted.
    #[error("{0} does not exist: mount the disk, or create the directory")]
    Missing(PathBuf),
    /// The directory is not writable.
    #[error(
        "{0} cannot be written: mount it read-write and make it writable by the user that runs ashlar"
    )]
    ReadOnly(PathBuf),
    /// Another process, or another store in this one, has the directory open.
    #[error(
        "{0} is in use by another process: stop that process, or give this node another directory"
    )]
    InUse(PathBuf),
    /// The directory has segments but no superblock. Formatting would lose them.
    #[error(
        "{0} holds segments but no superblock: it is damaged; empty it to use it as a new disk"
    )]
    NoSuperblock(PathBuf),
    /// The directory held a disk and is now empty, probably because it is not mounted. It is not
    /// formatted.
    #[error(
        "{dir} held disk {disk} and is empty: mount it, or replace it if it is lost (ashlar disk replace)"
    )]
    NotMounted {
        /// The directory.
        dir: PathBuf,
        /// The disk that it held.
        disk: DiskId,
    },
    /// Both copies of the superblock are damaged.
    #[error(
        "{0}: both copies of the superblock are damaged; empty the directory to use it as a new disk"
    )]
    BadSuperblock(PathBuf),
    /// The directory holds a stale image of the disk, which lacks later writes.
    #[error(
        "{dir} holds an older image of disk {disk}: mount the current disk, or replace it with an empty one"
    )]
    OldImage {
        /// The directory.
        dir: PathBuf,
        /// The disk of which it is an image.
        disk: DiskId,
    },
    /// The disk belongs to another cluster.
    #[error(
        "{dir} belongs to cluster {found}, not to {expected}: give this node another directory"
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster in the superblock.
        found: ClusterId,
        /// The caller's cluster.
        expected: ClusterId,
    },
    /// The disk belongs to another node of this cluster.
    #[error("{dir} belongs to {found}, not to {expected}: give this node another directory")]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node in the superblock.
        found: NodeId,
        /// The calling node.
        expected: NodeId,
    },
    /// A newer release wrote the disk.
    #[error("{dir} has format {found}, but this binary supports up to {known}: upgrade ashlar")]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// The format found.
        found: u32,
        /// The newest supported format.
        known: u32,
    },
    /// A size in the configuration that cannot work.
    #[error("{0}")]
    BadConfig(&'static str),
    /// The open met a read error, so it cannot establish which shards exist. Retry shortly.
    #[error("{0}")]
    Unreadable(String),
    /// The shard definitely does not exist on this disk.
    #[error("there is no such shard on this disk")]
    NotFound,
    /// The content fails its checksum. Read another shard and repair this one.
    #[error("the shard is damaged on this disk")]
    Corrupt,
    /// The range extends past the end of the shard.
    #[error("the range is outside the shard, which has {length} bytes")]
    BadRange {
        /// The shard's length.
        length: u64,
    },
    /// Another content is stored under the same extent and slot.
    #[error("different data is already stored under this extent and slot")]
    Conflict,
    /// The content exceeds the declared length, or the size limit of small shards.
    #[error("the shard is longer than its declared length")]
    TooLong,
    /// Only the reserve is left. Write elsewhere; deletions still work.
    #[error("the disk is full")]
    Full,
    /// Too much is being written to the disk at once: write elsewhere, or later.
    #[error("the disk has too many concurrent writes")]
    Busy,
    /// A write or sync has failed, and the disk is read-only until it is reopened.
    #[error("the disk is read-only after a write error: check or replace it")]
    NotWritable,
    /// The store has been closed.
    #[error("the disk has been closed")]
    Closed,
    /// An I/O error. A write may or may not have taken effect.
    #[error("{0}")]
    Io(String),
}

impl StoreError {
    /// An error of the file system while doing `what` to `path`.
    pub(crate) fn io(what: &str, path: &Path, error: &io::Error) -> Self {
        Self::Io(format!("cannot {what} {}: {error}", path.display()))
    }

    /// A read error while opening the disk.
    pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::Unreadable(format!("cannot read {}: {error}", path.display()))
    }

    /// Whether the error is a lack of space or an unsupported operation, rather than a disk fault.
    pub(crate) fn is_harmless(error: &io::Error) -> bool {
        matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::Unsupported
        )
    }

    /// As [`StoreError::io`], but reports a denied write as a read-only directory.
    pub(crate) fn writing(what: &str, path: &Path, dir: &Path, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                Self::ReadOnly(dir.to_owned())
            }
            _ => Self::io(what, path, error),
        }
    }
}
