//! I/O errors and latency of disks.

use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Show the errors and latency of all open disks, by disk ID.
pub const DISK_HEALTH: Operation<Empty, BTreeMap<String, DiskHealth>> = Operation::get(
    "/disks/health",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the errors and latency of all open disks",
);
/// Show the errors and latency of this node's open disks, by disk ID.
pub const LOCAL_DISK_HEALTH: Operation<Empty, BTreeMap<String, DiskHealth>> = Operation::get(
    "/disks/health/local",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the errors and latency of this node's open disks",
);

/// The measurements of one disk. Null means unknown.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DiskHealth {
    /// Failed reads since the disk was opened.
    pub read_errors: Option<u64>,
    /// Failed writes and syncs since the disk was opened.
    pub write_errors: Option<u64>,
    /// The duration of the last probe's write and sync, or the age of a running operation if that is greater.
    pub latency_ms: Option<f64>,
}
