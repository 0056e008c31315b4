//! The caller's identity.

use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Identifies the caller. It needs no permission.
pub const WHO_AM_I: Operation<Empty, WhoAmI> =
    Operation::get("/whoami", "sts:GetCallerIdentity", Scope::Resource, "Identify the caller");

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
