//! The history of a bucket: its window, snapshots and restores.
//!
//! A past state is given as the name of a snapshot, or as a time in RFC 3339.

mod log;
mod purge;
mod restore;

pub use log::{Activity, ActivityInterval, LogEntries, LogEntry, ReadActivity, ReadLog};
pub use purge::{Purge, PurgePage, Purged, PurgedPage};
pub use restore::{
    LISTED_BYTES_MAX, LISTED_KEYS_MAX, PlanRestore, RestoreInfo, RestoreProblem, RestoreReport,
    SettingInfo, StartRestore,
};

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
/// Erase or count a page of overwritten and deleted versions.
pub const PURGE_PAGE: Operation<PurgePage, PurgedPage> = Operation::post(
    "/buckets/history/purge/page",
    MANAGE,
    Scope::Resource,
    "Erase or count a page of overwritten and deleted versions",
);
/// List the changes in the history of a bucket.
pub const LOG: Operation<ReadLog, LogEntries> = Operation::get(
    "/buckets/history/log",
    READ,
    Scope::Resource,
    "List the changes in the history of a bucket",
);
/// Count the changes of a bucket per interval.
pub const ACTIVITY: Operation<ReadActivity, Activity> = Operation::get(
    "/buckets/history/activity",
    READ,
    Scope::Resource,
    "Count the changes of a bucket per interval",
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
    "Start restoring a past state of a bucket; history:Restore also allows it",
);
/// List the keys that a restore would change.
pub const PLAN_RESTORE: Operation<PlanRestore, Differences> = Operation::post(
    "/buckets/restore/plan",
    READ,
    Scope::Resource,
    "List the keys that a restore would change; history:Restore also allows it",
);
/// Show the latest restore of a bucket.
pub const GET_RESTORE: Operation<SelectBucket, RestoreInfo> = Operation::get(
    "/buckets/restore",
    READ,
    Scope::Resource,
    "Show the latest restore of a bucket; history:Restore also allows it",
);
/// Stop the running restore of a bucket.
pub const CANCEL_RESTORE: Operation<SelectBucket, RestoreInfo> = Operation::post(
    "/buckets/restore/cancel",
    MANAGE,
    Scope::Resource,
    "Stop the running restore of a bucket; history:Restore also allows it",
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

/// Names a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SelectSnapshot {
    /// The name of the bucket.
    pub bucket: String,
    /// The name of the snapshot.
    pub name: String,
    /// For a new snapshot: a time in the window whose state it keeps. By default the present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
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
    /// The past time whose state it keeps; null if it keeps the state at `created_ms`.
    pub pinned_ms: Option<u64>,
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
    /// Only on the first page of what a restore would change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<RestoreReport>,
}

/// A key whose content, metadata or attributes differ.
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
