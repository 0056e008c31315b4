//! The requests and results of a purge.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// Selects a page of overwritten and deleted versions. It needs `key`, `prefix` or `after`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PurgePage {
    /// The name of the bucket.
    pub bucket: String,
    /// Only this key.
    pub key: Option<String>,
    /// Only keys that start with this. It must not be empty.
    pub prefix: Option<String>,
    /// Only versions that were written after this time.
    pub after: Option<String>,
    /// Count the versions, and erase nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// The `cursor` of the previous page.
    pub cursor: Option<String>,
}

/// The result of one page of a purge. It may be empty before the end.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PurgedPage {
    /// The versions and delete markers that were erased or counted.
    pub versions: u64,
    /// Whether `key` still has versions or delete markers in the bucket. They are not erased.
    pub has_versions: bool,
    /// Whether the bucket never had versioning.
    pub is_unversioned: bool,
    /// The snapshots that may contain selected versions. Those that a user has named come first.
    pub snapshots: Vec<String>,
    /// Where the next page starts; null at the end.
    pub cursor: Option<String>,
}
