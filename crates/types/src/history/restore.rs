//! The stored state of a restore job, and its command.

use super::{Difference, KeyState, Point, Selection, Snapshot};
use crate::{BucketId, BucketName, BucketRow, Epoch, KeyPoint};
use serde::{Deserialize, Serialize};

/// A job that copies a past state forward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Restore {
    /// Random.
    pub id: u64,
    /// The state to restore.
    pub source: Point,
    /// Its name or time, for display.
    pub source_name: String,
    /// The keys to restore.
    pub selection: Selection,
    /// Where to put copies. `None` restores in place.
    pub destination: Option<Destination>,
    /// The state before a restore in place.
    pub undo: Option<Snapshot>,
    /// The ARN of the caller who started it.
    pub principal: String,
    /// When it was started.
    pub started_ms: u64,
    /// A command has asked it to stop. It counts as running until its worker has stopped writing.
    pub is_cancelled: bool,
    /// How far it is.
    pub progress: RestoreProgress,
}

/// A bucket, and the text that is put before each key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Destination {
    /// The bucket's name.
    pub name: BucketName,
    /// The bucket's id.
    pub bucket: BucketId,
    /// The prefix.
    pub prefix: String,
}

impl Destination {
    /// The keys below `prefix` in this bucket.
    pub fn new(name: BucketName, bucket: BucketId, prefix: String) -> Self {
        Self { name, bucket, prefix }
    }
}

/// The counts cover the keys before `next_key`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreProgress {
    /// The phase.
    pub state: RestoreState,
    /// Where the phase continues.
    pub next_key: Vec<u8>,
    /// The keys to change.
    pub total_keys: u64,
    /// The size of the objects to restore.
    pub total_bytes: u64,
    /// Objects that were written.
    pub written: u64,
    /// Their size.
    pub written_bytes: u64,
    /// Keys that were deleted.
    pub deleted: u64,
    /// Keys that were skipped because a client has changed them.
    pub conflicts: u64,
    /// Keys that could not be changed.
    pub failed: u64,
    /// The first of the skipped and failed keys, with the reason.
    pub problems: Vec<(String, String)>,
    /// What delays the job, or has ended it.
    pub error: Option<String>,
}

/// The phases of a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreState {
    /// It computes the totals.
    #[default]
    Counting,
    /// It changes keys.
    Running,
    /// It has visited every key.
    Finished,
    /// A command has stopped it.
    Cancelled,
    /// It cannot continue.
    Failed,
}

impl Restore {
    /// A restore in place that has not started. The caller sets the other fields.
    pub fn new(id: u64, source: Point, selection: Selection) -> Self {
        Self {
            id,
            source,
            source_name: String::new(),
            selection,
            destination: None,
            undo: None,
            principal: String::new(),
            started_ms: 0,
            is_cancelled: false,
            progress: RestoreProgress::default(),
        }
    }

    /// Whether it has not ended.
    pub fn is_running(&self) -> bool {
        matches!(self.progress.state, RestoreState::Counting | RestoreState::Running)
    }
}

impl RestoreProgress {
    /// The keys that it has visited.
    pub fn done_keys(&self) -> u64 {
        self.written + self.deleted + self.conflicts + self.failed
    }
}

/// See [`crate::RangeOp::RestoreKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreKey {
    /// The key.
    pub at: KeyPoint,
    /// The bucket's configuration epoch as the caller knows it.
    pub bucket_epoch: Epoch,
    /// The state before the restore. A key that has changed since is refused.
    pub undo: Point,
    /// The key's object in that state.
    pub old: Option<KeyState>,
    /// The state to restore.
    pub source: Point,
    /// The key's object in that state.
    pub new: Option<KeyState>,
    /// Whether the object's ACL loses its public grants.
    pub blocks_public_acls: bool,
}

impl RestoreKey {
    /// Applies a difference between the states `undo` and `source`.
    pub fn new(bucket: &BucketRow, [undo, source]: [Point; 2], difference: &Difference) -> Self {
        let (at, Difference { old, new, .. }) =
            (KeyPoint::new(bucket.bucket, &difference.key[..]), difference);
        Self {
            at,
            bucket_epoch: bucket.epoch,
            undo,
            old: *old,
            source,
            new: *new,
            blocks_public_acls: false,
        }
    }
}
