//! The bodies of the `MetadataArchive` and `MetadataArchiveBatches` services. Every reply is a `Result` with a [`Fault`].

use ashlar_client::Failure;
use ashlar_host::Elapsed;
use ashlar_meta::archive::{CopyState, Header, Stream};
use ashlar_types::{DiskId, Epoch, Versioned};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// The longest interval at which a leader renews its claims.
pub(super) const RENEW_AFTER_MAX: Duration = Duration::from_secs(120);

#[derive(Serialize, Deserialize)]
pub(super) struct Message<T>(pub(super) T);

impl<T: Serialize + DeserializeOwned> Versioned for Message<T> {
    const NAME: &'static str = "archive message";
    const VERSION: u8 = 1;
}

/// The reply is the resulting state of the copy, if there is one.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct StoreRequest {
    pub(super) disk: DiskId,
    pub(super) stream: Stream,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Action {
    Probe,
    Append,
    Upload { id: u64, offset: u64 },
    Install { id: u64, header: Header },
}

pub(super) type Stored = Result<Option<CopyState>, Fault>;

/// Appends and probes for one disk. The segments follow one another in the message's data.
#[derive(Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) disk: DiskId,
    /// A random id under which the leader claims the copies of `items`.
    pub(super) session: u64,
    /// The next batch of the session follows within this time.
    pub(super) renew_after: Duration,
    /// Earlier claims that end.
    pub(super) released: BTreeSet<Stream>,
    /// Each stream with the length of its segment, which is 0 for a probe.
    pub(super) items: Vec<(Stream, usize)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct BatchReply {
    /// The disk did not know the session, or has found damage since its last batch.
    pub(super) must_probe: bool,
    /// One for each item.
    pub(super) results: Vec<Stored>,
}

/// Everything that the range had committed before the request is archived.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Flushed {
    pub(super) stream: Stream,
    pub(super) epoch: Epoch,
    pub(super) disks: Vec<DiskId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Fault {
    #[error("no leader is available")]
    NotLeader,
    #[error("meta.archive is off on another node; use the same value on all nodes")]
    Disabled,
    #[error("a node runs a release without the archive")]
    Unsupported,
    #[error("data disks are full; add disks, or delete objects in buckets without a history")]
    Full,
    #[error("{0}")]
    Failed(String),
    /// From a leader whose flush has timed out.
    #[error("the archive is behind the log")]
    Behind,
}

impl Fault {
    pub(super) fn failed(reason: impl std::fmt::Display) -> Self {
        Self::Failed(reason.to_string())
    }

    /// Whether waiting a moment is pointless.
    pub(super) fn is_lasting(&self) -> bool {
        match self {
            Self::Disabled | Self::Unsupported | Self::Full => true,
            Self::NotLeader | Self::Behind | Self::Failed(_) => false,
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            _ => Self::failed(error),
        }
    }
}

impl From<Elapsed> for Fault {
    fn from(error: Elapsed) -> Self {
        Self::failed(error)
    }
}

impl From<Failure> for Fault {
    fn from(error: Failure) -> Self {
        Self::failed(error)
    }
}
