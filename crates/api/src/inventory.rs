//! The runs of a bucket's inventories. S3's API configures them.

use crate::buckets::SelectBucket;
use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List the inventories of a bucket with their latest reports.
pub const LIST_INVENTORIES: Operation<SelectBucket, Vec<InventoryInfo>> = Operation::get(
    "/buckets/inventories",
    "s3:GetInventoryConfiguration",
    Scope::Resource,
    "List the inventories of a bucket with their latest reports",
);
/// The request is served when [`InventoryInfo::served`] reaches the returned [`InventoryInfo::requested`].
pub const RUN_INVENTORY: Operation<RunInventory, InventoryInfo> = Operation::post(
    "/buckets/inventories/run",
    "s3:PutInventoryConfiguration",
    Scope::Resource,
    "Request an inventory report now",
);

/// Selects an inventory.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RunInventory {
    /// The name of the bucket.
    pub bucket: String,
    /// The id of the configuration. It can be omitted if the bucket has only one.
    pub id: Option<String>,
}

/// One configuration and its state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct InventoryInfo {
    /// The id of the configuration.
    pub id: String,
    /// `daily`, `weekly` or `disabled`.
    pub schedule: String,
    /// The URL of the folder with its reports.
    pub destination: String,
    /// Whether a report is requested or being written.
    pub is_running: bool,
    /// Whether the operator has paused all inventories.
    pub is_paused: bool,
    /// The number of reports that were requested.
    pub requested: u64,
    /// The number of those requests that have been served, or have failed.
    pub served: u64,
    /// Why the latest attempt failed.
    pub error: Option<String>,
    /// The latest complete report.
    pub report: Option<ReportInfo>,
}

/// A complete report.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReportInfo {
    /// When its listing began, in milliseconds since 1970.
    pub started_ms: u64,
    /// The number of rows.
    pub rows: u64,
    /// The URL of its manifest.
    pub manifest: String,
    /// A URL with a wildcard that selects its data files.
    pub files: String,
}
