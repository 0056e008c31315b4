//! The change feed of a bucket.

use crate::buckets::SelectBucket;
use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error code for a cursor after which events are missing.
pub const EXPIRED_CURSOR: &str = "ExpiredCursor";

/// Show whether a bucket records its changes.
pub const GET_FEED: Operation<SelectBucket, ChangeFeed> = Operation::get(
    "/buckets/feed",
    "s3:GetBucketChangeFeed",
    Scope::Resource,
    "Show whether a bucket records its changes",
);
/// Enable or disable the change feed of a bucket.
pub const SET_FEED: Operation<ChangeFeed, ChangeFeed> = Operation::post(
    "/buckets/feed",
    "s3:PutBucketChangeFeed",
    Scope::Resource,
    "Enable or disable the change feed of a bucket",
);
/// A bucket without a feed records its changes while this is called. It is a POST because cursors can be long.
pub const READ_CHANGES: Operation<ReadChanges, Changes> = Operation::post(
    "/buckets/changes",
    "s3:ListBucketChanges",
    Scope::Resource,
    "Read the next changes of a bucket",
);

/// The feed setting of a bucket.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ChangeFeed {
    /// The name of the bucket.
    pub bucket: String,
    /// How long changes are kept: 1 to 720. Null if the feed is disabled.
    pub retention_hours: Option<u32>,
}

impl ChangeFeed {
    /// The setting of `bucket`.
    pub fn new(bucket: String, retention_hours: Option<u32>) -> Self {
        Self { bucket, retention_hours }
    }
}

/// Selects changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ReadChanges {
    /// The name of the bucket.
    pub bucket: String,
    /// Only keys that start with this.
    pub prefix: String,
    /// The `cursor` of an earlier response for the same prefix.
    pub cursor: Option<String>,
    /// Where to start without a cursor: `latest`, the default, or `oldest`.
    pub start: Option<String>,
    /// Wait this long for a change, up to 20 seconds. The response then has `more` set, and the next call returns the change.
    pub wait_seconds: u64,
}

/// A page of changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Changes {
    /// Up to 1,000 changes, in the form that `GET /bucket?changes` returns.
    pub changes: Vec<serde_json::Value>,
    /// Where the next page starts.
    pub cursor: String,
    /// Whether further changes may be available at once.
    pub more: bool,
    /// Null if the bucket records its changes only while they are read.
    pub retention_hours: Option<u32>,
}
