//! Accounts, users, access keys and policies. Times are in milliseconds since 1970.

use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The action that permits changing accounts and acting as the root of another account.
pub const MANAGE_ACCOUNTS: &str = "admin:ManageAccounts";

/// List the accounts.
pub const LIST_ACCOUNTS: Operation<Empty, Accounts> =
    Operation::get("/accounts", "admin:ListAccounts", Scope::Cluster, "List the accounts");
/// Create an account with a root key.
pub const CREATE_ACCOUNT: Operation<CreateAccount, NewAccount> = Operation::post(
    "/accounts/create",
    MANAGE_ACCOUNTS,
    Scope::Cluster,
    "Create an account with a root key",
);
/// Change an account's state or limits.
pub const UPDATE_ACCOUNT: Operation<UpdateAccount, Account> = Operation::post(
    "/accounts/update",
    MANAGE_ACCOUNTS,
    Scope::Cluster,
    "Change an account's state or limits",
);
/// Delete an empty account.
pub const DELETE_ACCOUNT: Operation<DeleteAccount, Empty> =
    Operation::post("/accounts/delete", MANAGE_ACCOUNTS, Scope::Cluster, "Delete an empty account");
/// List the users.
pub const LIST_USERS: Operation<InAccount, Users> =
    Operation::get("/users", "iam:ListUsers", Scope::Resource, "List the users");
/// Show a user's policies and groups.
pub const GET_USER: Operation<ByName, UserDetails> = Operation::get(
    "/users/get",
    "iam:GetUser",
    Scope::Resource,
    "Show a user's policies and groups",
);
/// Create a user.
pub const CREATE_USER: Operation<CreateUser, User> =
    Operation::post("/users/create", "iam:CreateUser", Scope::Resource, "Create a user");
/// Delete a user with its keys and inline policies.
pub const DELETE_USER: Operation<ByName, Empty> = Operation::post(
    "/users/delete",
    "iam:DeleteUser",
    Scope::Resource,
    "Delete a user with its keys and inline policies",
);
/// List access keys.
pub const LIST_KEYS: Operation<ListKeys, Keys> =
    Operation::get("/keys", "iam:ListAccessKeys", Scope::Resource, "List access keys");
/// Create or import an access key.
pub const CREATE_KEY: Operation<CreateKey, NewKey> = Operation::post(
    "/keys/create",
    "iam:CreateAccessKey",
    Scope::Resource,
    "Create or import an access key",
);
/// Change an access key's state or expiry.
pub const UPDATE_KEY: Operation<UpdateKey, Key> = Operation::post(
    "/keys/update",
    "iam:UpdateAccessKey",
    Scope::Resource,
    "Change an access key's state or expiry",
);
/// Replace the secret of an access key. It also needs `iam:CreateAccessKey`.
pub const SET_KEY_SECRET: Operation<SetKeySecret, Empty> = Operation::post(
    "/keys/set-secret",
    "iam:UpdateAccessKey",
    Scope::Resource,
    "Replace the secret of an access key",
);
/// Delete an access key.
pub const DELETE_KEY: Operation<DeleteKey, Empty> =
    Operation::post("/keys/delete", "iam:DeleteAccessKey", Scope::Resource, "Delete an access key");
/// End all present sessions of a role.
pub const REVOKE_SESSIONS: Operation<ByName, Empty> = Operation::post(
    "/roles/revoke-sessions",
    "iam:PutRolePolicy",
    Scope::Resource,
    "End all present sessions of a role",
);
/// List the managed policies.
pub const LIST_POLICIES: Operation<InAccount, Policies> =
    Operation::get("/policies", "iam:ListPolicies", Scope::Resource, "List the managed policies");
/// Show a managed policy.
pub const GET_POLICY: Operation<ByName, PolicyDocument> = Operation::get(
    "/policies/get",
    "iam:GetPolicyVersion",
    Scope::Resource,
    "Show a managed policy",
);
/// Create or replace a managed policy.
pub const PUT_POLICY: Operation<PutPolicy, Policy> = Operation::post(
    "/policies/put",
    "iam:CreatePolicy",
    Scope::Resource,
    "Create or replace a managed policy",
);
/// Find mistakes in an identity policy. It needs no permission.
pub const CHECK_POLICY: Operation<CheckPolicy, PolicyWarnings> = Operation::post(
    "/policies/check",
    "sts:GetCallerIdentity",
    Scope::Resource,
    "Find mistakes in an identity policy",
);
/// Delete a managed policy that is not attached.
pub const DELETE_POLICY: Operation<ByName, Empty> = Operation::post(
    "/policies/delete",
    "iam:DeletePolicy",
    Scope::Resource,
    "Delete a managed policy that is not attached",
);
/// Attach a policy to a user, group or role.
pub const ATTACH_POLICY: Operation<Attachment, Empty> = Operation::post(
    "/policies/attach",
    "iam:AttachUserPolicy",
    Scope::Resource,
    "Attach a policy to a user, group or role",
);
/// Detach a policy from a user, group or role.
pub const DETACH_POLICY: Operation<Attachment, Empty> = Operation::post(
    "/policies/detach",
    "iam:DetachUserPolicy",
    Scope::Resource,
    "Detach a policy from a user, group or role",
);
/// Set or remove an inline policy of a user or group.
pub const SET_INLINE_POLICY: Operation<SetInlinePolicy, Empty> = Operation::post(
    "/policies/inline",
    "iam:PutUserPolicy",
    Scope::Resource,
    "Set or remove an inline policy of a user or group",
);
/// Explain why a request is allowed or denied.
pub const EXPLAIN: Operation<Explain, Explanation> = Operation::post(
    "/policies/explain",
    "iam:SimulatePrincipalPolicy",
    Scope::Resource,
    "Explain why a request is allowed or denied",
);

/// Selects an account.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InAccount {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
}

/// Selects a user, role or policy.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ByName {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The name. A policy may also be given by its ARN.
    pub name: String,
}

/// All accounts.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Accounts {
    /// Sorted by name.
    pub accounts: Vec<Account>,
}

/// A tenant.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    /// Twelve digits.
    pub id: String,
    /// The unique name.
    pub name: String,
    /// The id in ACLs.
    pub canonical_id: String,
    /// The address by which ACLs may name the account.
    pub email: Option<String>,
    /// Whether all of its credentials are refused.
    pub disabled: bool,
    /// Null means unlimited.
    pub limits: Limits,
    /// Creation time.
    pub created_ms: u64,
}

/// Cluster-wide rate limits of an account.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Requests of any kind.
    pub requests_per_second: Option<u64>,
    /// Request bodies.
    pub upload_bytes_per_second: Option<u64>,
    /// Response bodies.
    pub download_bytes_per_second: Option<u64>,
}

/// A new account.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// The unique name.
    pub name: String,
    /// The address by which ACLs may name the account.
    pub email: Option<String>,
    /// Null or 0 means unlimited.
    #[serde(default)]
    pub limits: Limits,
}

/// An account and its root key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NewAccount {
    /// The account.
    pub account: Account,
    /// The access key id.
    pub access_key: String,
    /// The secret key, which cannot be retrieved later.
    pub secret_key: Secret,
}

/// Changes to an account. Omitted fields keep their values.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateAccount {
    /// The name or id.
    pub account: String,
    /// Whether all of its credentials are refused.
    pub disabled: Option<bool>,
    /// 0 removes a limit.
    #[serde(default)]
    pub limits: Limits,
}

/// The account to delete.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteAccount {
    /// The name or id.
    pub account: String,
}

/// The users of an account.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Users {
    /// Sorted by name.
    pub users: Vec<User>,
}

/// A user.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The name.
    pub name: String,
    /// The ARN.
    pub arn: String,
    /// Creation time.
    pub created_ms: u64,
}

/// A user and the sources of its permissions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UserDetails {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The attached policies.
    pub policies: Vec<Policy>,
    /// Policy documents by name.
    pub inline_policies: BTreeMap<String, String>,
    /// Group names.
    pub groups: Vec<String>,
}

/// A new user.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The name.
    pub name: String,
    /// Names or ARNs of policies to attach.
    #[serde(default)]
    pub policies: Vec<String>,
}

/// Selects access keys.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListKeys {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// Only this user's keys; by default all keys that the caller may list.
    pub user: Option<String>,
}

/// Access keys.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Keys {
    /// Sorted by id.
    pub keys: Vec<Key>,
}

/// An access key without its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// The access key id.
    pub access_key: String,
    /// The user's name; null for the account's root.
    pub user: Option<String>,
    /// False if the key is disabled.
    pub active: bool,
    /// Whether the expiry time has passed.
    pub expired: bool,
    /// Creation time.
    pub created_ms: u64,
    /// Expiry time.
    pub expires_ms: Option<u64>,
    /// The approximate time of the last use.
    pub last_used_ms: Option<u64>,
}

/// A new access key. With `buckets` or `policies`, the user is created too and must not exist.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKey {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The user's name; by default the caller.
    pub user: Option<String>,
    /// Each is `BUCKET` or `BUCKET/FOLDER`.
    #[serde(default)]
    pub buckets: Vec<String>,
    /// Allows listing and downloading in `buckets`.
    #[serde(default)]
    pub read: bool,
    /// Allows uploading and deleting in `buckets`.
    #[serde(default)]
    pub write: bool,
    /// Names or ARNs of policies to attach.
    #[serde(default)]
    pub policies: Vec<String>,
    /// Expiry time.
    pub expires_ms: Option<u64>,
    /// An existing pair to use instead of a random one.
    pub import: Option<KeyPair>,
}

/// An access key id and its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyPair {
    /// The access key id.
    pub access_key: String,
    /// The secret key.
    pub secret_key: Secret,
}

/// An access key that was just created.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NewKey {
    /// The key.
    #[serde(flatten)]
    pub key: Key,
    /// The secret key, which cannot be retrieved later; null for an imported key.
    pub secret_key: Option<Secret>,
    /// Requested buckets that do not exist yet.
    pub missing_buckets: Vec<String>,
}

/// Changes to an access key. Omitted fields keep their values.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateKey {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The access key id.
    pub access_key: String,
    /// False disables the key.
    pub active: Option<bool>,
    /// Expiry time; 0 means never.
    pub expires_ms: Option<u64>,
}

/// A new secret for an existing access key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetKeySecret {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The access key id.
    pub access_key: String,
    /// The new secret key.
    pub secret_key: Secret,
}

/// The access key to delete.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteKey {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The access key id.
    pub access_key: String,
}

/// Managed policies.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Policies {
    /// The account's own, then the built-in ones.
    pub policies: Vec<Policy>,
}

/// A managed policy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Policy {
    /// The name.
    pub name: String,
    /// The ARN.
    pub arn: String,
    /// A built-in policy cannot be changed.
    pub built_in: bool,
    /// The number of the version in effect.
    pub version: u32,
}

/// A managed policy with its text.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PolicyDocument {
    /// The policy.
    #[serde(flatten)]
    pub policy: Policy,
    /// The JSON text of the version in effect.
    pub document: String,
}

/// A policy to store. Replacing one requires `iam:CreatePolicyVersion`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutPolicy {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The name.
    pub name: String,
    /// The JSON text.
    pub document: String,
}

/// A policy to check.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CheckPolicy {
    /// The JSON text.
    pub document: String,
}

/// The probable mistakes in a policy.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PolicyWarnings {
    /// Each names a statement.
    pub warnings: Vec<String>,
}

/// A policy and exactly one of a user, a group and a role.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// The policy's name or ARN.
    pub policy: String,
    /// A user name.
    pub user: Option<String>,
    /// A group name.
    pub group: Option<String>,
    /// A role name.
    pub role: Option<String>,
}

/// An inline policy of exactly one of a user and a group.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetInlinePolicy {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// A user name.
    pub user: Option<String>,
    /// A group name.
    pub group: Option<String>,
    /// The name of the policy.
    pub name: String,
    /// The JSON text. Null removes the policy.
    pub document: Option<String>,
}

/// A hypothetical request, by exactly one of `user`, `role`, `access_key` and `anonymous`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Explain {
    /// The account's name or id; by default the caller's.
    pub account: Option<String>,
    /// A user name.
    pub user: Option<String>,
    /// A role name.
    pub role: Option<String>,
    /// An access key id.
    pub access_key: Option<String>,
    /// The request is unsigned.
    #[serde(default)]
    pub anonymous: bool,
    /// For example `s3:GetObject`.
    pub action: String,
    /// An ARN, `*`, `BUCKET` or `BUCKET/KEY`.
    pub resource: String,
    /// Values of condition keys.
    #[serde(default)]
    pub context: BTreeMap<String, Vec<String>>,
}

/// The decision on a request.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// Whether the request would be allowed.
    pub allowed: bool,
    /// The sender's ARN.
    pub principal: String,
    /// The resource's ARN.
    pub resource: String,
    /// The decision and its cause, in one sentence.
    pub reason: String,
    /// The deciding statement, if there is one.
    pub statement: Option<Statement>,
}

/// Identifies a policy statement.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Statement {
    /// For example `bucket policy`.
    pub kind: String,
    /// The name of the policy.
    pub policy: String,
    /// The position, counted from 1.
    pub number: usize,
    /// The statement's `Sid`.
    pub sid: Option<String>,
}

/// A secret key.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
