//! Bucket replication: its rules, its state, and the comparison of both sides.

use crate::buckets::SelectBucket;
use crate::targets::Backlog;
use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const READ: &str = "s3:GetReplicationConfiguration";
const WRITE: &str = "s3:PutReplicationConfiguration";

/// It asks every metadata node.
pub const STATUS: Operation<SelectBucket, BucketReplication> = Operation::get(
    "/replication",
    READ,
    Scope::Resource,
    "Show a bucket's destinations and their backlogs",
);
/// Replaces a rule with the same destination and prefix. It contacts a new destination, and fails with 400 or 409 if that cannot
/// be used.
pub const ADD_RULE: Operation<AddRule, BucketReplication> = Operation::post(
    "/replication/add",
    WRITE,
    Scope::Resource,
    "Add a replication rule to a bucket",
);
/// The replicas stay, and the backlog is discarded.
pub const REMOVE: Operation<SelectDestination, BucketReplication> = Operation::post(
    "/replication/remove",
    WRITE,
    Scope::Resource,
    "Stop replicating a bucket to a destination",
);
/// A source can link itself again with [`RESYNC`].
pub const REMOVE_SOURCES: Operation<SelectBucket, BucketReplication> = Operation::post(
    "/replication/remove-sources",
    WRITE,
    Scope::Resource,
    "Stop accepting replicas in a bucket",
);
/// It repeats the recent deletes, and deletes nothing else at the destination.
pub const RESYNC: Operation<SelectDestination, BucketReplication> = Operation::post(
    "/replication/resync",
    WRITE,
    Scope::Resource,
    "Link a destination again and queue every version for it",
);
/// It also needs `s3:ListBucketVersions`.
pub const COMPARE: Operation<Compare, Comparison> = Operation::get(
    "/replication/compare",
    READ,
    Scope::Resource,
    "Compare a page of a bucket with its destination",
);
/// [`STATUS`] sums these up.
pub const NODE_LINKS: Operation<SelectBucketId, NodeLinks> = Operation::get(
    "/replication/node",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report a bucket's replication in the ranges that the receiving node leads",
);
/// Nodes use it to share a bandwidth limit.
pub const NODE_TRANSFERS: Operation<Empty, NodeTransfers> = Operation::get(
    "/replication/transfers",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the targets with a bandwidth limit to which the receiving node is sending",
);

/// A new rule.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AddRule {
    /// The source bucket.
    pub bucket: String,
    /// `TARGET/BUCKET`, or `TARGET` for a bucket of the same name.
    pub destination: String,
    /// Only keys that start with this.
    pub prefix: Option<String>,
    /// Also replicates permanent deletes. Delete markers are always replicated.
    pub deletes: bool,
    /// The storage class of the replicas.
    pub storage_class: Option<String>,
}

/// Selects a destination of a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SelectDestination {
    /// The source bucket.
    pub bucket: String,
    /// `TARGET/BUCKET` or `TARGET`. It may be omitted if only one destination matches.
    pub destination: Option<String>,
}

/// The replication state of a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketReplication {
    /// The bucket.
    pub bucket: String,
    /// Where it replicates to.
    pub destinations: Vec<DestinationInfo>,
    /// The names of the remote buckets whose replicas it accepts.
    pub sources: Vec<String>,
    /// `false` if a range has no leader, or that did not respond in time, so that backlogs may be too small.
    pub is_complete: bool,
}

/// One destination of a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DestinationInfo {
    /// `TARGET/BUCKET`.
    pub destination: String,
    /// `one-way` or `two-way` for an ashlar cluster, and `mirror` for another store.
    pub mode: String,
    /// The prefixes of its enabled rules.
    pub prefixes: Vec<String>,
    /// Whether any of them replicates permanent deletes.
    pub deletes: bool,
    /// What it has yet to get.
    pub backlog: Backlog,
}

/// Selects a page of a comparison.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Compare {
    /// The source bucket.
    pub bucket: String,
    /// As in [`SelectDestination`].
    pub destination: Option<String>,
    /// `next` of the previous page.
    pub cursor: Option<String>,
}

/// A page of a comparison.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of source versions in the page that the rules select.
    pub compared: u64,
    /// In listing order.
    pub differences: Vec<Difference>,
    /// The cursor of the next page; absent after the last.
    pub next: Option<String>,
}

/// A version that is not the same on both sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: String,
    /// The version id; absent for a mirror.
    pub version: Option<String>,
    /// `missing` or `extra` at the destination, or what differs: `content`, `tags`, `lock`, and between sites `acl` or `class`.
    pub kind: String,
}

impl Difference {
    /// A difference of this kind.
    pub fn new(key: String, version: Option<String>, kind: &str) -> Self {
        Self { key, version, kind: kind.to_owned() }
    }
}

/// Selects a bucket by its id.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SelectBucketId {
    /// The id.
    pub bucket_id: u64,
}

/// The destinations of a bucket in the ranges that one node leads.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeLinks {
    /// The ids of the ranges.
    pub ranges: Vec<u64>,
    /// The id and the state of a destination, for each range.
    pub links: Vec<(u64, Backlog)>,
    /// The node had no time to count everything.
    pub is_partial: bool,
}

/// The result of [`NODE_TRANSFERS`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeTransfers {
    /// Each as `ACCOUNT/NAME`.
    pub targets: Vec<String>,
}
