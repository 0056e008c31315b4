//! A preview of lifecycle rules.

use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Also needs `s3:ListBucketVersions`.
pub const DRY_RUN: Operation<DryRun, DryRunResult> = Operation::post(
    "/lifecycle/dry-run",
    "s3:GetLifecycleConfiguration",
    Scope::Resource,
    "List the actions that lifecycle rules would take",
);

/// Selects the rules to preview. Nothing is changed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DryRun {
    /// The bucket.
    pub bucket: String,
    /// A `LifecycleConfiguration` in XML. Defaults to the stored one.
    pub configuration: Option<String>,
    /// Only the rule with this ID, even if it is disabled.
    pub rule: Option<String>,
    /// Evaluate the rules this many days from now.
    #[serde(default)]
    pub in_days: u32,
}

/// The actions of one scan.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DryRunResult {
    /// The first 1,000 actions.
    pub actions: Vec<DueAction>,
    /// The number of objects for each kind of action.
    pub totals: BTreeMap<String, u64>,
    /// Their combined size.
    pub bytes: u64,
    /// The number of versions that were examined.
    pub scanned: u64,
    /// Whether the scan stopped at its limit of two million versions.
    pub truncated: bool,
}

/// One action.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DueAction {
    /// What would happen, such as `delete` or `add delete marker`.
    pub action: String,
    /// The object's key.
    pub key: String,
    /// The version or upload ID.
    pub id: String,
    /// The object's size.
    pub size: u64,
    /// The rule's ID.
    pub rule: String,
}
