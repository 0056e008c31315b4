//! The history of a bucket: its window, snapshots and restores.
//!
//! A past state is given as the name of a snapshot, or as a time in RFC 3339.

use crate::buckets::SelectBucket;
use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const READ: &str = "history:Read";
const MANAGE: &str = "history:Manage";

/// Show the window, snapshots and latest restore of a bucket.
pub const GET_HISTORY: Operation<SelectBucket, HistoryInfo> = Operation::get(
    "/buckets/history",
    READ,
    Scope::Resource,
    "Show the window, snapshots and latest restore of a bucket",
);
/// Set how long a bucket keeps overwritten and deleted objects.
pub const SET_WINDOW: Operation<SetWindow, HistoryInfo> = Operation::post(
    "/buckets/history",
    MANAGE,
    Scope::Resource,
    "Set how long a bucket keeps overwritten and deleted objects",
);
/// Erase the overwritten and deleted versions of a key.
pub const PURGE: Operation<Purge, Purged> = Operation::post(
    "/buckets/history/purge",
    MANAGE,
    Scope::Resource,
    "Erase the overwritten and deleted versions of a key",
);
/// List the keys that differ between two states of a bucket.
pub const DIFF: Operation<Diff, Differences> = Operation::get(
    "/buckets/history/diff",
    READ,
    Scope::Resource,
    "List the keys that differ between two states of a bucket",
);
/// Take a snapshot of a bucket.
pub const CREATE_SNAPSHOT: Operation<SelectSnapshot, SnapshotInfo> =
    Operation::post("/buckets/snapshots", MANAGE, Scope::Resource, "Take a snapshot of a bucket");
/// Remove a snapshot of a bucket.
pub const REMOVE_SNAPSHOT: Operation<SelectSnapshot, Empty> = Operation::post(
    "/buckets/snapshots/remove",
    MANAGE,
    Scope::Resource,
    "Remove a snapshot of a bucket",
);
/// Set or remove the snapshot schedule of a bucket.
pub const SET_SCHEDULE: Operation<SetSchedule, HistoryInfo> = Operation::post(
    "/buckets/snapshots/schedule",
    MANAGE,
    Scope::Resource,
    "Set or remove the snapshot schedule of a bucket",
);
/// Start restoring a past state of a bucket.
pub const START_RESTORE: Operation<StartRestore, RestoreInfo> = Operation::post(
    "/buckets/restore",
    MANAGE,
    Scope::Resource,
    "Start restoring a past state of a bucket",
);
/// List the keys that a restore would change.
pub const PLAN_RESTORE: Operation<PlanRestore, Differences> = Operation::post(
    "/buckets/restore/plan",
    READ,
    Scope::Resource,
    "List the keys that a restore would change",
);
/// Show the latest restore of a bucket.
pub const GET_RESTORE: Operation<SelectBucket, RestoreInfo> = Operation::get(
    "/buckets/restore",
    READ,
    Scope::Resource,
    "Show the latest restore of a bucket",
);
/// Stop the running restore of a bucket.
pub const CANCEL_RESTORE: Operation<SelectBucket, RestoreInfo> = Operation::post(
    "/buckets/restore/cancel",
    MANAGE,
    Scope::Resource,
    "Stop the running restore of a bucket",
);

/// The history of a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HistoryInfo {
    /// The name of the bucket.
    pub bucket: String,
    /// The length of the window; 0 if there is none.
    pub keep_seconds: u64,
    /// The earliest time that can be read. Null without a window, and until it has started.
    pub earliest_ms: Option<u64>,
    /// The overwritten and deleted versions that only the history keeps.
    pub versions: u64,
    /// Their size.
    pub bytes: u64,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotInfo>,
    /// The snapshot schedule.
    pub schedule: Option<ScheduleInfo>,
    /// The latest restore.
    pub restore: Option<RestoreInfo>,
}

/// Sets the window.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetWindow {
    /// The name of the bucket.
    pub bucket: String,
    /// Up to ten years. 0 removes the window; snapshots stay.
    pub keep_seconds: u64,
    /// Required if the change discards part of the history.
    #[serde(default)]
    pub accept: bool,
}

/// Selects the key to erase from the history and from all snapshots.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Purge {
    /// The name of the bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
}

/// The result of a purge.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Purged {
    /// The versions and delete markers that were erased.
    pub versions: u64,
    /// Whether the key still has versions or delete markers in the bucket. They were not erased.
    pub has_versions: bool,
}

/// Names a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SelectSnapshot {
    /// The name of the bucket.
    pub bucket: String,
    /// The name of the snapshot.
    pub name: String,
}

/// A snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// Its name.
    pub name: String,
    /// When it was taken.
    pub created_ms: u64,
    /// `manual`, `schedule` or `restore`.
    pub origin: String,
    /// When a snapshot that undoes a restore is removed.
    pub expires_ms: Option<u64>,
    /// The name under which S3 clients read it. Null if that would be too long.
    pub s3_bucket: Option<String>,
}

/// A snapshot schedule.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The interval, from one minute to one year.
    pub every_seconds: u64,
    /// How many of its snapshots are kept.
    pub keep: usize,
}

/// Sets the schedule.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetSchedule {
    /// The name of the bucket.
    pub bucket: String,
    /// Null removes the schedule; its snapshots stay.
    pub schedule: Option<ScheduleInfo>,
    /// Required if the change discards part of the history.
    #[serde(default)]
    pub accept: bool,
}

/// Selects two states and some keys.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Diff {
    /// The name of the bucket.
    pub bucket: String,
    /// The old state.
    pub from: String,
    /// The new state; by default the present.
    pub to: Option<String>,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only this key.
    pub key: Option<String>,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

/// A page of keys that differ. It may be empty before the end.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Differences {
    /// In key order.
    pub differences: Vec<DifferenceInfo>,
    /// Where the next page starts; null at the end.
    pub cursor: Option<String>,
}

/// A key whose content, metadata or tags differ.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DifferenceInfo {
    /// The key.
    pub key: String,
    /// Its object in the old state.
    pub old: Option<ObjectInfo>,
    /// Its object in the new state.
    pub new: Option<ObjectInfo>,
}

/// An object in one state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// Its size.
    pub size: u64,
    /// Its modification time.
    pub modified_ms: u64,
    /// Its entity tag, without quotes.
    pub etag: String,
}

/// Describes a restore.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StartRestore {
    /// The name of the bucket.
    pub bucket: String,
    /// The state to restore.
    pub at: String,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only this key.
    pub key: Option<String>,
    /// `BUCKET` or `BUCKET/PREFIX`: copy the objects there, and overwrite nothing. By default, restore in place.
    pub to: Option<String>,
}

/// Selects a page of what a restore would change.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PlanRestore {
    /// The restore.
    pub restore: StartRestore,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

/// A restore job.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoreInfo {
    /// Identifies it.
    pub id: String,
    /// `counting`, `running`, `cancelling`, `finished`, `cancelled` or `failed`.
    pub state: String,
    /// The restored state.
    pub at: String,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only this key.
    pub key: Option<String>,
    /// The destination; null for a restore in place.
    pub to: Option<String>,
    /// The snapshot of the state before a restore in place.
    pub undo: Option<String>,
    /// The caller who started it.
    pub principal: String,
    /// When it was started.
    pub started_ms: u64,
    /// The keys to change. It grows while the state is `counting`.
    pub total_keys: u64,
    /// The bytes to copy.
    pub total_bytes: u64,
    /// Objects that were written, or that the target already had.
    pub written: u64,
    /// Their size.
    pub written_bytes: u64,
    /// Keys that were deleted.
    pub deleted: u64,
    /// Keys that were skipped because a client has changed them, or because the destination has another object.
    pub conflicts: u64,
    /// Keys that could not be changed.
    pub failed: u64,
    /// The first 20 skipped or failed keys.
    pub problems: Vec<RestoreProblem>,
    /// What delays the job, or has ended it.
    pub error: Option<String>,
}

/// A key that was not restored.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoreProblem {
    /// The key.
    pub key: String,
    /// The reason.
    pub reason: String,
}

impl RestoreInfo {
    /// Whether the job has not ended.
    pub fn is_running(&self) -> bool {
        matches!(&*self.state, "counting" | "running" | "cancelling")
    }

    /// The keys that it has visited.
    pub fn done_keys(&self) -> u64 {
        self.written + self.deleted + self.conflicts + self.failed
    }
}
