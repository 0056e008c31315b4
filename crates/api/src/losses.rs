//! Object versions that no returning disk can bring back.

use crate::{Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List one page of lost object versions.
pub const LIST_LOST: Operation<SelectLost, LostPage> = Operation::get(
    "/cluster/lost",
    action::AUDIT,
    Scope::Cluster,
    "List one page of lost object versions",
);
/// Accept the loss of one page of lost object versions. It changes and deletes no object. The last page ends with an audit.
pub const ACCEPT_LOST: Operation<SelectLost, LostPage> = Operation::post(
    "/cluster/lost/accept",
    "admin:AcceptLoss",
    Scope::Cluster,
    "Accept the loss of one page of lost object versions",
);

/// The largest and the default size of a page.
pub const PAGE_VERSIONS_MAX: usize = 1000;

/// A page of the lost versions of the cluster, a bucket or a key.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SelectLost {
    /// Only this bucket.
    pub bucket: Option<String>,
    /// Only this key. Needs `bucket`.
    pub key: Option<String>,
    /// Only this version. Needs `key`.
    pub version_id: Option<String>,
    /// Also select versions that need shards with read errors on disks that otherwise work.
    #[serde(default)]
    pub unreadable: bool,
    /// The `next` token of the previous page.
    pub after: Option<String>,
    /// The size of the page, from 1 to 1000.
    pub limit: Option<usize>,
}

/// A page of lost versions. It can be empty although more pages follow.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LostPage {
    /// The versions.
    pub lost: Vec<LostVersion>,
    /// The number of versions that this page passed over because a returning disk may bring them back.
    pub unreachable: u64,
    /// The token for the next page. Null on the last page.
    pub next: Option<String>,
}

/// A lost object version.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LostVersion {
    /// The name of the bucket.
    pub bucket: String,
    /// The object key.
    pub key: String,
    /// The S3 version ID, which is the text `null` without versioning. Null if only the bucket's history has the version.
    pub version_id: Option<String>,
    /// The size.
    pub bytes: u64,
    /// Whether the version would be readable if the read errors ended.
    #[serde(default)]
    pub unreadable: bool,
    /// Whether the loss was accepted.
    pub accepted: bool,
}
