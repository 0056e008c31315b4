//! Errors from starting the metadata role or opening a replica.

use ashlar_types::{ClusterId, RangeId};
use std::path::PathBuf;

/// Why the metadata role does not start.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The metadata directory cannot be used.
    #[error("cannot use the metadata directory {0}: {1}")]
    Directory(PathBuf, std::io::Error),
    /// A restore was interrupted.
    #[error(
        "restoring a backup to {0} was interrupted: repeat `ashlar recover`, or remove that directory and restore the backup again"
    )]
    HalfRestored(PathBuf),
    /// The WAL cannot be opened.
    #[error("the metadata log cannot be opened: {0}")]
    Wal(#[from] ashlar_wal::WalError),
    /// The key-value store cannot be opened even when empty, or keeps failing after rebuilds.
    #[error("the metadata store cannot be opened: {0}")]
    Map(String),
    /// A snapshot cannot be read, but may be intact.
    #[error(
        "{0}; the log entries it covers were purged, so the range stays closed until the snapshot is readable"
    )]
    Snapshot(String),
    /// A snapshot is corrupt.
    #[error("{0}; the log entries it covers were purged")]
    DamagedSnapshot(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// Stored metadata cannot be decoded.
    #[error("cannot decode the metadata of {0}: {1}")]
    Stored(RangeId, String),
    /// Another cluster's directory.
    #[error(
        "the metadata directory belongs to cluster {found}, not to {wanted}: use another directory"
    )]
    OtherCluster {
        /// The cluster id in the directory.
        found: ClusterId,
        /// The expected cluster id.
        wanted: ClusterId,
    },
    /// The settings contradict each other.
    #[error("invalid metadata settings: {0}")]
    Settings(String),
    /// The state that a range's log continues from is missing.
    #[error("{0} cannot be opened: its initial state is missing on this node")]
    NoBeginning(RangeId),
    /// A replica cannot be opened, for the given reason.
    #[error("{0} cannot be opened: {1}")]
    Group(RangeId, String),
    /// The cluster uses an apply version that this binary does not support.
    #[error(
        "this release is too old for the cluster ({0}: {1}). Install the release that the other nodes run"
    )]
    OldRelease(RangeId, String),
}
