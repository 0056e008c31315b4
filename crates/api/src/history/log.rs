//! The changes that a history has recorded, one by one and as counts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadLog {
    /// The name of the bucket.
    pub bucket: String,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only this key.
    pub key: Option<String>,
    /// Only changes at or after this time.
    pub since_ms: Option<u64>,
    /// Only changes at or before this time.
    pub until_ms: Option<u64>,
    /// Skip a key's older versions once at least this many of its changes were found. By default none are skipped.
    pub per_key: Option<u64>,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

/// A page of changes. It may be empty before the end.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LogEntries {
    /// The changes of keys: by key, then from the newest version on.
    pub changes: Vec<LogEntry>,
    /// The changes of bucket settings, oldest first. Only the first page has them.
    pub settings: Vec<LogEntry>,
    /// The keys whose older versions were skipped because of `per_key`.
    pub truncated_keys: Vec<String>,
    /// Where the next page starts; null at the end.
    pub cursor: Option<String>,
}

/// A change of a key or of a bucket setting.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LogEntry {
    /// When it was made. This can be before the window, where no state can be read by time.
    pub time_ms: u64,
    /// The same in RFC 3339. The state at this time includes the change.
    pub time: String,
    /// One millisecond earlier: the state just before the change.
    pub before: String,
    /// For a key: `write`, `restore`, `delete`, `delete-marker`, `remove-marker` or `edit`. For a setting: `added`, `changed` or `removed`.
    pub action: String,
    /// The key; null for a setting.
    pub key: Option<String>,
    /// The setting, such as `lifecycle`; null for a key.
    pub setting: Option<String>,
    /// What an `edit` changed: `tags`, `acl`, `storage-class`, `encryption`, `retention` or `legal-hold`.
    pub attribute: Option<String>,
    /// The version that was added, changed or removed.
    pub version_id: Option<String>,
    /// Its size; null for a delete marker.
    pub size: Option<u64>,
    /// Its entity tag, without quotes.
    pub etag: Option<String>,
    /// The caller's ARN, `anonymous`, `lifecycle`, `replication` or `migration`; null if it was not recorded.
    pub principal: Option<String>,
}

/// Selects changes to count, in at most 1,000 intervals.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadActivity {
    /// The name of the bucket.
    pub bucket: String,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Only this key.
    pub key: Option<String>,
    /// The start of the first interval.
    pub since_ms: u64,
    /// Only changes at or before this time.
    pub until_ms: u64,
    /// The length of an interval.
    pub interval_ms: u64,
    /// Skip a key's older versions once at least this many of its changes were found. By default none are skipped.
    pub per_key: Option<u64>,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

/// The counts for some of the keys. Add up all pages, and take the least `first_ms` of each interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Activity {
    /// The intervals that have changes, oldest first.
    pub intervals: Vec<ActivityInterval>,
    /// The keys whose older versions were skipped because of `per_key`.
    pub truncated_keys: Vec<String>,
    /// Where the next page starts; null at the end.
    pub cursor: Option<String>,
}

/// The changes in one interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ActivityInterval {
    /// Its start.
    pub start_ms: u64,
    /// The time of its first change. The state one millisecond earlier has none of its changes.
    pub first_ms: u64,
    /// Objects that were written or restored.
    pub writes: u64,
    /// Versions that were removed, and delete markers that were added or removed.
    pub deletes: u64,
    /// Changes of an object's attributes.
    pub edits: u64,
    /// Changes of bucket settings.
    pub settings: u64,
}
