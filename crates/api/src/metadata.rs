//! Metadata ranges, integrity checks and backups.

use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List the metadata ranges.
pub const LIST_RANGES: Operation<Empty, Vec<RangeInfo>> =
    Operation::get("/ranges", action::VIEW_CLUSTER, Scope::Cluster, "List the metadata ranges");
/// Start or cancel the move of a replica.
pub const MOVE_RANGE: Operation<MoveRange, Empty> = Operation::post(
    "/ranges/move",
    action::CHANGE_TOPOLOGY,
    Scope::Cluster,
    "Start or cancel the move of a replica",
);
/// Start a split and return the ID of the new range.
pub const SPLIT_RANGE: Operation<SplitAt, SelectRange> = Operation::post(
    "/ranges/split",
    action::CHANGE_RANGES,
    Scope::Cluster,
    "Start a split and return the ID of the new range",
);
/// Merge a small range into the preceding one.
pub const MERGE_RANGE: Operation<SelectRange, Empty> = Operation::post(
    "/ranges/merge",
    action::CHANGE_RANGES,
    Scope::Cluster,
    "Merge a small range into the preceding one",
);
/// Check and compare the replicas of a range.
pub const VERIFY_RANGE: Operation<SelectRange, Vec<ReplicaInfo>> = Operation::post(
    "/ranges/verify",
    action::AUDIT,
    Scope::Cluster,
    "Check and compare the replicas of a range",
);
/// Show the active and supported metadata versions.
pub const VERSIONS: Operation<Empty, Versions> = Operation::get(
    "/cluster/versions",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the active and supported metadata versions",
);
/// Check for missing and orphaned shards.
pub const AUDIT: Operation<AuditData, AuditInfo> = Operation::post(
    "/cluster/audit",
    action::AUDIT,
    Scope::Cluster,
    "Check for missing and orphaned shards",
);
/// Back up the metadata to a directory on the node.
pub const SAVE_SNAPSHOT: Operation<SaveSnapshot, SnapshotInfo> = Operation::post(
    "/cluster/snapshot",
    action::BACKUP,
    Scope::Cluster,
    "Back up the metadata to a directory on the node",
);
/// Back up the metadata for download from this node.
pub const START_DOWNLOAD: Operation<StartDownload, SnapshotDownload> = Operation::post(
    "/cluster/snapshot/download/start",
    action::BACKUP,
    Scope::Cluster,
    "Back up the metadata for download from this node",
);
/// Read a chunk of a backup file.
pub const READ_DOWNLOAD: Operation<ReadDownload, SnapshotChunk> = Operation::get(
    "/cluster/snapshot/download",
    action::BACKUP,
    Scope::Cluster,
    "Read a chunk of a backup file",
);
/// Remove the node's copy of a downloaded backup.
pub const END_DOWNLOAD: Operation<EndDownload, Empty> = Operation::post(
    "/cluster/snapshot/download/end",
    action::BACKUP,
    Scope::Cluster,
    "Remove the node's copy of a downloaded backup",
);
/// Allow deletion of data that is retained only for backups.
pub const RELEASE_SNAPSHOT: Operation<Empty, Empty> = Operation::post(
    "/cluster/snapshot/release",
    action::BACKUP,
    Scope::Cluster,
    "Allow deletion of data that is retained only for backups",
);

/// A metadata range.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RangeInfo {
    /// The ID of the range, or `root`.
    pub range: String,
    /// Increases when the bounds change.
    pub epoch: u64,
    /// The inclusive lower bound. Null at the start of the key space.
    pub from: Option<BoundInfo>,
    /// The exclusive upper bound. Null at the end of the key space.
    pub to: Option<BoundInfo>,
    /// The leader, if it is reachable.
    pub leader: Option<String>,
    /// The nodes that hold a replica.
    pub voters: Vec<String>,
    /// The move in progress.
    pub moving: Option<MoveInfo>,
}

/// A position in the key space.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BoundInfo {
    /// The bucket ID.
    pub bucket: String,
    /// The object key.
    pub key: String,
}

/// A move of replicas.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MoveInfo {
    /// Nodes that give up a replica.
    pub from: Vec<String>,
    /// Nodes that receive one.
    pub to: Vec<String>,
}

/// Selects a range.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SelectRange {
    /// The ID of the range, or `root`.
    pub range: String,
}

/// A move of one replica.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRange {
    /// The ID of the range, or `root`.
    pub range: String,
    /// The node that gives up its replica.
    pub from: Option<String>,
    /// The node that receives a replica.
    pub to: Option<String>,
    /// Cancel this move.
    #[serde(default)]
    pub cancel: bool,
}

/// A split point: either `range`, or `bucket` and `key`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitAt {
    /// The range to split at its middle object.
    pub range: Option<String>,
    /// The name of a bucket.
    pub bucket: Option<String>,
    /// The first key of the new range.
    pub key: Option<String>,
}

/// The result of checking a replica. The optional fields are null if it did not respond.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaInfo {
    /// The ID of the range, or `root`.
    pub range: String,
    /// The node that holds the replica.
    pub node: String,
    /// The number of rows.
    pub rows: Option<u64>,
    /// The last applied log entry.
    pub applied: Option<u64>,
    /// The metadata version.
    pub apply_version: Option<u32>,
    /// Whether the replica is consistent.
    pub is_right: bool,
    /// `right`, or the inconsistency.
    pub finding: String,
}

/// Metadata versions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Versions {
    /// The active version of the root range.
    pub root: u32,
    /// The active version of the other ranges.
    pub ranges: u32,
    /// The versions that the nodes support.
    pub nodes: Vec<SupportInfo>,
    /// Ranges that have not reached the active version.
    pub ranges_behind: Vec<String>,
}

/// The newest metadata versions that a node supports.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SupportInfo {
    /// The ID of the node.
    pub node: String,
    /// The release that it runs.
    pub release: Option<String>,
    /// For the root range.
    pub root: Option<u32>,
    /// For the other ranges.
    pub ranges: Option<u32>,
    /// The reason why the versions are unknown.
    pub why_not: Option<String>,
}

/// The required freshness of an audit.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditData {
    /// Reuse an audit up to this old. By default a new one runs.
    pub age_seconds: Option<u64>,
}

/// The result of an audit.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AuditInfo {
    /// The time since the audit ended.
    pub age_ms: u64,
    /// The number of objects.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// Shards that are missing or damaged.
    pub missing_shards: u64,
    /// Shards that could not be checked.
    pub unknown_shards: u64,
    /// Unreferenced extents that were queued for deletion.
    pub orphans: u64,
    /// The number of permanently lost objects.
    pub lost_objects: u64,
    /// The first of those objects.
    pub lost: Vec<ObjectTolerance>,
    /// The objects with the lowest fault tolerance.
    pub worst: Vec<ObjectTolerance>,
}

/// The fault tolerance of an object.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectTolerance {
    /// The name of the bucket.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The failures that it survives.
    pub tolerance: crate::status::Tolerance,
}

/// The destination of a backup.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveSnapshot {
    /// The absolute path of a new or empty directory on the node that receives the request.
    pub directory: String,
    /// Retain deleted data, so that every object in the backup stays restorable.
    #[serde(default)]
    pub keep_deleted: bool,
}

/// A finished backup.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotInfo {
    /// The name of the node that holds it.
    pub node: String,
    /// The number of ranges.
    pub ranges: usize,
    /// The total size.
    pub bytes: u64,
}

/// A backup to be downloaded. It replaces any earlier download from the same node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartDownload {
    /// Retain deleted data, so that every object in the backup stays restorable.
    #[serde(default)]
    pub keep_deleted: bool,
}

/// A backup that is ready for download.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotDownload {
    /// The ID of the download.
    pub id: String,
    /// The names of its files, with the manifest last.
    pub files: Vec<String>,
}

/// A position in a backup file.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadDownload {
    /// The ID of the download.
    pub id: String,
    /// The name of the file.
    pub file: String,
    /// The offset of the first byte.
    pub offset: u64,
}

/// A chunk of a backup file.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotChunk {
    /// Up to 4 MiB in base64. Empty at the end of the file.
    pub data: String,
}

/// The outcome of a download.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndDownload {
    /// The ID of the download.
    pub id: String,
    /// Whether the client has stored every file. With `keep_deleted`, this releases the data retained for the previous backup.
    pub is_stored: bool,
}
