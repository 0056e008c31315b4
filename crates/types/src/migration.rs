//! The commands and queries that import a bucket from another store. `docs/internals/migration.md` describes the protocol.

use crate::{
    AttributeChange, Attributes, BucketRow, CompleteUpload, CreateUpload, Epoch, ForeignId,
    Generation, KeyPoint, Put, PutPart, Summary, UploadId, VersionId, VersionName, Versioned,
};
use serde::{Deserialize, Serialize};

/// The most changes in one [`ImportAction::Update`].
pub const UPDATES_MAX: usize = 256;

/// Identifies a migration. A later migration of the same bucket needs a greater id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MigrationId(pub u64);

/// The phase of a bucket's migration. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// Clients cannot write.
    Copy,
    /// Clients can read and write settled keys only.
    Switched,
    /// Imports are refused, and clients can use every key.
    Closing,
    /// The marks have been removed.
    Ended,
}

/// The migration state of a bucket in one range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mode {
    /// The bucket's latest migration.
    pub migration: MigrationId,
    /// Its phase.
    pub phase: Phase,
}

/// See [`crate::RangeOp::SetMode`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMode {
    /// Installed if the range has no newer row.
    pub bucket: BucketRow,
    /// The new mode.
    pub mode: Mode,
}

/// The migration state of a key. A key without a stored mark has the default one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mark {
    /// The number of imports that were applied, not counting staging actions.
    pub revision: u64,
    /// Once the key is settled, the value of [`Import::settle`].
    pub settled: Option<u64>,
    /// The staged uploads, oldest first. They are aborted when the revision advances.
    pub uploads: Vec<UploadId>,
}

impl Versioned for Mark {
    const NAME: &'static str = "migration mark";
    const VERSION: u8 = 1;
}

/// See [`crate::RangeOp::Import`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the sender knows it.
    pub bucket_epoch: Epoch,
    /// The mode that the sender saw before it read the source.
    pub mode: Mode,
    /// The revision that the key's mark must have.
    pub revision: u64,
    /// The change.
    pub action: ImportAction,
    /// Also settles the key, and records this digest of its state at the source. Requires [`Phase::Switched`].
    pub settle: Option<u64>,
}

/// A change to an unsettled key. A wrapped command must have the same key; its bucket epoch is ignored.
///
/// A new version becomes the newest. Without a [`ForeignId`] it replaces the version `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportAction {
    /// Adds an object.
    Object(Box<Put>, Attributes),
    /// Adds a delete marker.
    Marker {
        /// Its id at the source.
        id: Option<ForeignId>,
        /// Its time, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// Removes a version or delete marker, if it exists.
    Remove(VersionName),
    /// Changes attributes. With an empty list, only the mark changes.
    Update(Vec<(VersionName, AttributeChange)>),
    /// Starts staging a multipart object.
    CreateUpload(Box<CreateUpload>, Attributes),
    /// Stages a part.
    Part(Box<PutPart>),
    /// Discards a staged object.
    AbortUpload(UploadId),
    /// Adds a staged object.
    CompleteUpload(Box<CompleteUpload>),
}

impl ImportAction {
    /// Whether it only affects a staged upload. Such an action keeps the revision and cannot settle the key.
    pub fn is_staging(&self) -> bool {
        matches!(self, Self::CreateUpload(..) | Self::Part(_) | Self::AbortUpload(_))
    }
}

/// See [`crate::RangeQuery::Migration`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationQuery {
    /// A page of the keys that have a mark or a version.
    Keys {
        /// The first key.
        from: KeyPoint,
        /// Of the first key, only versions older than this generation.
        older_than: Option<Generation>,
        /// The exclusive end; `None` for the end of the bucket.
        to: Option<Vec<u8>>,
    },
    /// The id that a version of a key had at the source.
    ForeignId(KeyPoint, VersionId),
}

/// See [`crate::RangeAnswer::Migration`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationAnswer {
    /// A page. With a generation, its last key has more versions, which are older than that.
    Keys(KeyPage, Option<Generation>),
    /// `None` if the version was not imported, or was removed more than a day ago.
    ForeignId(Option<ForeignId>),
    /// Refuses a read of an object whose key is not settled.
    Unsettled,
}

/// Consecutive keys of one range.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The bucket's mode in this range.
    pub mode: Option<Mode>,
    /// The keys, in order. There may be none although more pages follow.
    pub keys: Vec<KeyState>,
    /// The inclusive start of the next page; `None` after the last.
    pub next: Option<Vec<u8>>,
}

/// The mark and versions of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The key.
    pub key: Vec<u8>,
    /// Its mark.
    pub mark: Mark,
    /// Newest first. Omitted once the key is settled.
    pub versions: Vec<StoredVersion>,
}

/// A version or delete marker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersion {
    /// Its name in this cluster.
    pub name: VersionName,
    /// Its time, in milliseconds since 1970.
    pub modified_ms: u64,
    /// `None` for a delete marker.
    pub object: Option<Summary>,
    /// Its foreign id, tags, storage class, retention and legal hold.
    pub attributes: Attributes,
}
