//! The client's errors. Only a command that fails with [`Failure::Unknown`] may have been applied;
//! every other variant guarantees that it was not (C7).

use ashlar_types::{Bucket, DecodeError, Extent, QueryRefusal, Refusal, RootRefusal};

/// Why a client operation failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    /// The range's state machine rejected the command. Retrying it unchanged gives the same result.
    #[error(transparent)]
    Refused(Refusal),
    /// The range rejected the read.
    #[error(transparent)]
    Query(QueryRefusal),
    /// The root range rejected the command.
    #[error(transparent)]
    Root(RootRefusal),
    /// This bucket already has the requested name.
    #[error("the bucket exists")]
    BucketExists(Box<Bucket>),
    /// The request was not applied and can be retried later (503).
    #[error("the cluster is unavailable and the request was not applied: {reason}")]
    Unavailable {
        /// The cause.
        reason: String,
    },
    /// The command was sent, but no reply arrived before the deadline. It was applied once or not
    /// at all (504).
    #[error("the request may or may not have been applied: {reason}")]
    Unknown {
        /// The cause.
        reason: String,
    },
    /// No open placement group has enough free space, or the metadata disks are full (507).
    #[error(
        "not enough free disk space for this write; add disks, or delete objects in buckets without a history"
    )]
    NoSpace,
    /// Fewer than k shards of an extent can be read.
    #[error(
        "extent {} of {} cannot be read: only {readable} of the {} required shards are available; check `ashlar disk ls`",
        extent.id, extent.pg, extent.profile.data
    )]
    Lost {
        /// The extent.
        extent: Box<Extent>,
        /// The number of shards that could be read.
        readable: u8,
    },
    /// The extent's content does not match the checksum in its metadata. The read ends with this
    /// error instead of completing.
    #[error("extent {} is corrupt: its checksum does not match the metadata", extent.id)]
    Corrupt {
        /// The extent.
        extent: Box<Extent>,
    },
    /// The content length is required, because a shard's space is reserved when its stream opens
    /// (411).
    #[error("the length of the content must be known before it is written")]
    LengthRequired,
    /// The content was longer or shorter than announced. Nothing was stored.
    #[error("expected {announced} bytes of content, received {found}")]
    LengthDiffers {
        /// The announced length.
        announced: u64,
        /// The received length.
        found: u64,
    },
    /// A peer sent a response that this binary cannot interpret. If that leaves a command's effect
    /// in doubt, the error is [`Failure::Unknown`] instead.
    #[error("invalid response from another node: {detail}")]
    Protocol {
        /// The defect in the response.
        detail: String,
    },
}

impl Failure {
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::Unavailable { reason: reason.into() }
    }

    pub(crate) fn unknown(reason: impl Into<String>) -> Self {
        Self::Unknown { reason: reason.into() }
    }

    pub(crate) fn protocol(detail: impl Into<String>) -> Self {
        Self::Protocol { detail: detail.into() }
    }

    /// The response type does not match the request.
    pub(crate) fn other_answer(asked: &str) -> Self {
        Self::protocol(format!("unexpected response type for {asked}"))
    }

    /// Whether the command may have been applied.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Self {
        Self::protocol(error.to_string())
    }
}
