//! Classification of command outcomes. The catalog, the client and the gateway must agree on it, so
//! each new [`Refusal`] is classified here, once.

use crate::{Applied, Checksum, Etag, Interval, Refusal, VersionName};

/// What a refusal means for the command and for the extents that it references.
///
/// Apply depends on the class: moving a refusal to another class needs a new apply version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalClass {
    /// The range evaluated the command, recorded the result and queued the extents for deletion.
    Final,
    /// Nothing was recorded. The caller removes the cause and resends the command with the same
    /// sequence number and extents.
    Retryable,
    /// An earlier send may have been applied. The orphan audit decides about the extents.
    Indeterminate,
    /// The caller had abandoned the command, which already freed the extents.
    Abandoned,
    /// The extents belong to another session and must not be freed.
    Foreign,
}

impl Refusal {
    /// What this refusal means for the command and its extents.
    pub fn class(&self) -> RefusalClass {
        match self {
            Self::BucketEpoch { .. }
            | Self::OutsideRange
            | Self::NoRoom { .. }
            | Self::Frozen(_)
            | Self::RequesterRequired => RefusalClass::Retryable,
            Self::SessionFenced | Self::Forgotten => RefusalClass::Indeterminate,
            Self::Abandoned => RefusalClass::Abandoned,
            Self::ForeignExtent => RefusalClass::Foreign,
            Self::ConditionFailed
            | Self::NoSuchKey
            | Self::NoSuchUpload
            | Self::PartsChanged
            | Self::ObjectChanged
            | Self::BucketFenced
            | Self::BucketNotEmpty
            | Self::Unsupported
            | Self::NotMissing
            | Self::ExtentChanged
            | Self::TooFewLeft
            | Self::SessionLives
            | Self::ExtentNamed
            | Self::Splitting
            | Self::NotPrepared
            | Self::BadSplitPoint
            | Self::MembersChanging
            | Self::StaleStep
            | Self::RangeInUse(_)
            | Self::NotNeighbours
            | Self::TooLargeToMerge
            | Self::HasEvents
            | Self::NoSuchVersion
            | Self::Locked
            | Self::Migrating
            | Self::Unsettled
            | Self::StaleImport
            | Self::HasFeed
            | Self::FeedGap
            | Self::HasReplication
            | Self::Replica(_)
            | Self::HasHistory
            | Self::History(_)
            | Self::LockNeedsVersioning
            | Self::DeleteMarker { .. } => RefusalClass::Final,
        }
    }
}

/// The result of writing an object or a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResult {
    /// The entity tag.
    pub etag: Etag,
    /// The modification time, in milliseconds since 1970.
    pub modified_ms: u64,
    /// The checksums.
    pub checksums: Vec<Checksum>,
    /// The version; `None` for a part, or if the bucket never had versioning.
    pub version: Option<VersionName>,
}

impl Applied {
    /// The result of a write, with or without versioning; `None` for other commands.
    pub fn into_write(self) -> Option<WriteResult> {
        match self {
            Self::Written { etag, modified_ms, checksums, .. } => {
                Some(WriteResult { etag, modified_ms, checksums, version: None })
            }
            Self::WrittenVersion { etag, modified_ms, checksums, version, .. } => {
                Some(WriteResult { etag, modified_ms, checksums, version: Some(version) })
            }
            _ => None,
        }
    }

    /// The interval that a bucket fence covers; `None` for other commands.
    pub fn into_fenced(self) -> Option<Interval> {
        match self {
            Self::Fenced(interval) => Some(interval),
            _ => None,
        }
    }
}
