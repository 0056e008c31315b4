//! The requests and results of a restore.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most keys in [`StartRestore::keys`].
pub const LISTED_KEYS_MAX: usize = 4000;
/// Their greatest total length. The list is part of the job, which is rewritten with its progress.
pub const LISTED_BYTES_MAX: usize = 128 << 10;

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
    /// Only these keys: from 1 to 4,000, of up to 128 KiB in all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<String>>,
    /// Also restore the bucket's settings. Not with `to`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub settings: bool,
    /// For a later part of a long list of `keys`: the `undo` of the first part, which then undoes all parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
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
    /// The size of the objects to restore. A restore in place does not copy them.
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
    /// Whether it restores a list of keys.
    #[serde(default)]
    pub has_key_list: bool,
    /// Only in the response that starts the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<RestoreReport>,
}

/// What a restore or its dry run finds, apart from the keys that differ.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The bucket settings that have changed since the restored state. Empty for a copy.
    pub settings: Vec<SettingInfo>,
    /// The snapshot from before any setting was restored. Restoring it with `settings` undoes both objects and settings.
    pub settings_undo: Option<String>,
    /// The lifecycle rules that will delete or move restored objects.
    pub warnings: Vec<String>,
    /// The listed keys that have no object to restore or to delete.
    pub unmatched_keys: Vec<String>,
}

/// A bucket setting that differs from a past state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SettingInfo {
    /// Its name, such as `lifecycle` or `policy`.
    pub setting: String,
    /// `added`, `changed` or `removed` since then, or `unknown` if the history lacks its past value.
    pub change: String,
    /// When it was last changed.
    pub changed_ms: Option<u64>,
    /// By whom.
    pub principal: Option<String>,
    /// Whether a restore with `settings` changes it.
    pub is_restorable: bool,
    /// Why it cannot be fully restored.
    pub limitation: Option<String>,
    /// Whether this request has restored it, as far as the limitation allows.
    pub is_restored: bool,
    /// Why restoring it failed.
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
