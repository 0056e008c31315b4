//! Groups of users. [`crate::iam::ATTACH_POLICY`] gives them permissions.

use crate::iam::{ByName, InAccount, Policy};
use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Sorted by name.
pub const LIST_GROUPS: Operation<InAccount, Vec<Group>> =
    Operation::get("/groups", "iam:ListGroups", Scope::Resource, "List the groups");
/// Also needs permission to read the group's policies.
pub const GET_GROUP: Operation<ByName, GroupDetails> = Operation::get(
    "/groups/get",
    "iam:GetGroup",
    Scope::Resource,
    "Show a group's members and policies",
);
/// The group starts without members or policies.
pub const CREATE_GROUP: Operation<ByName, Group> =
    Operation::post("/groups/create", "iam:CreateGroup", Scope::Resource, "Create a group");
/// The group must have no members or policies.
pub const DELETE_GROUP: Operation<ByName, Empty> =
    Operation::post("/groups/delete", "iam:DeleteGroup", Scope::Resource, "Delete an empty group");
/// Succeeds if the user is already a member.
pub const ADD_MEMBER: Operation<GroupMember, Empty> = Operation::post(
    "/groups/add-member",
    "iam:AddUserToGroup",
    Scope::Resource,
    "Add a user to a group",
);
/// Succeeds if the user is not a member.
pub const REMOVE_MEMBER: Operation<GroupMember, Empty> = Operation::post(
    "/groups/remove-member",
    "iam:RemoveUserFromGroup",
    Scope::Resource,
    "Remove a user from a group",
);

/// A group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Group {
    /// The name.
    pub name: String,
    /// The ARN.
    pub arn: String,
    /// Whether `mc admin group disable` has suspended its policies.
    pub disabled: bool,
    /// Creation time, in milliseconds since 1970.
    pub created_ms: u64,
}

/// The members and policies of a group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct GroupDetails {
    /// User names.
    pub members: Vec<String>,
    /// The attached policies.
    pub policies: Vec<Policy>,
    /// Policy documents by name.
    pub inline_policies: BTreeMap<String, String>,
}

/// A user in a group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct GroupMember {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The group's name.
    pub group: String,
    /// The user's name.
    pub user: String,
}
