//! Applies and exports set-up files, which declare buckets, identities and targets.

use crate::iam::Secret;
use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const ACTION: &str = "admin:Provision";

/// Each change also needs the permission of the operation that makes it. An invalid file fails with 400 and changes nothing.
pub const APPLY: Operation<Apply, Plan> = Operation::post(
    "/provision",
    ACTION,
    Scope::Cluster,
    "Create and update what a set-up file declares",
);
/// The file contains no secrets.
pub const EXPORT: Operation<Empty, Export> =
    Operation::get("/provision", ACTION, Scope::Cluster, "Describe the cluster as a set-up file");

/// A set-up file and the values that it refers to.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Apply {
    /// The name of the file in error messages.
    pub name: String,
    /// The TOML text.
    pub text: String,
    /// The value of each reference, by `env:NAME` or `file:PATH`. The node never reads its own variables or files.
    pub values: BTreeMap<String, Secret>,
    /// Report the changes without making them.
    pub dry_run: bool,
}

/// The changes that were made, or that a dry run would make.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Plan {
    /// In the order in which they are made. Empty if the cluster matches the file.
    pub changes: Vec<Change>,
}

/// One change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Change {
    /// The line of the file that asks for it.
    pub line: usize,
    /// Such as `create bucket photos`.
    pub description: String,
    /// A consequence that deserves attention.
    pub warning: Option<String>,
}

/// The set-up of a cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Export {
    /// The TOML text.
    pub text: String,
    /// What exists in the cluster, but a set-up file cannot express.
    pub omitted: Vec<String>,
}
