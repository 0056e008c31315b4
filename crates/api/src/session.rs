//! The caller's identity.

use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Identifies the caller. It needs no permission.
pub const WHO_AM_I: Operation<Empty, WhoAmI> =
    Operation::get("/whoami", "sts:GetCallerIdentity", Scope::Resource, "Identify the caller");
/// Reveals only prefixes that the caller may list, so it needs no permission.
pub const LISTABLE_PREFIXES: Operation<PrefixQuery, Vec<String>> = Operation::get(
    "/whoami/prefixes",
    "sts:GetCallerIdentity",
    Scope::Resource,
    "Find the prefixes of a bucket that policies let the caller list",
);

/// The caller and the node that answered.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WhoAmI {
    /// The caller's ARN.
    pub arn: String,
    /// The ID of the caller's account.
    pub account: String,
    /// Whether the caller may read the state of the cluster.
    pub can_view_cluster: bool,
    /// The name of the node.
    pub node: String,
    /// The release that the node runs.
    pub version: String,
}

/// Selects a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PrefixQuery {
    /// The bucket's name.
    pub bucket: String,
}
