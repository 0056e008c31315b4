//! Holds, which keep data on the disks for backups and recoveries.

use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List the holds of backups and recoveries.
pub const LIST_HOLDS: Operation<Empty, Vec<HoldInfo>> = Operation::get(
    "/cluster/holds",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the holds of backups and recoveries",
);
/// Add a named hold, before a backup is saved.
pub const ADD_HOLD: Operation<AddHold, Empty> = Operation::post(
    "/cluster/holds/add",
    action::BACKUP,
    Scope::Cluster,
    "Add a named hold, before a backup is saved",
);
/// Release holds, and return their names.
pub const RELEASE_HOLDS: Operation<ReleaseHolds, Vec<String>> = Operation::post(
    "/cluster/holds/release",
    action::BACKUP,
    Scope::Cluster,
    "Release holds, and return their names",
);

/// A hold. Several holds may cover the same data.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HoldInfo {
    /// Its name.
    pub name: String,
    /// `backup`, `named` or `recovery`.
    pub kind: String,
    /// Its age. Null if it was created before apply version 14.
    pub age_seconds: Option<u64>,
    /// The size of the deleted, overwritten and re-encoded data that it holds, without parity.
    pub bytes: u64,
    /// Whether `bytes` is a lower bound, because not every range could be counted in time.
    pub is_partial: bool,
    /// The unreferenced extents that it also holds, as of the last audit. Their size is unknown. Null before that audit.
    pub unreferenced_extents: Option<u64>,
}

/// A hold that lasts until it is released by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AddHold {
    /// Up to 63 letters, digits, `-`, `_` and `.`.
    pub name: String,
}

/// The holds to release. If a name is unknown, none is released.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseHolds {
    /// Their names.
    pub names: Vec<String>,
    /// Also release the holds of all recoveries and restores.
    pub recovery: bool,
}
