//! Identities stored in the root range: accounts, users, groups, roles, policies and access keys.
//!
//! The root stores entities by kind and id and does not interpret them. Ids are random and never
//! reused, so an entity that is recreated under an old name inherits nothing. All times are in
//! milliseconds since 1970.

use crate::account_quota::AccountQuota;
use crate::keyring::{KeyRestriction, Keyring, NamedKey};
use crate::notification::Target;
use crate::site::Site;
use crate::{Tags, Versioned};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The account of the root key. Its root is the cluster administrator.
pub const FIRST_ACCOUNT: &str = "000000000000";

/// The account that a bucket's `owner` field names. Buckets that predate accounts belong to the first.
pub fn account_of_owner(owner: &str) -> &str {
    let is_id = owner.len() == 12 && owner.bytes().all(|byte| byte.is_ascii_digit());
    if is_id { owner } else { FIRST_ACCOUNT }
}

/// A tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Twelve digits.
    pub id: String,
    /// The name that operators use.
    pub name: String,
    /// The id in ACLs and `Owner` elements.
    pub canonical_id: String,
    /// The name in ACLs and `Owner` elements.
    pub display_name: String,
    /// The address by which ACLs may name the account.
    pub email: Option<String>,
    /// If set, none of the account's credentials work.
    pub disabled: bool,
    /// Cluster-wide rate limits.
    pub limits: AccountLimits,
    /// Creation time.
    pub created_ms: u64,
}

/// Rate limits of an account. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountLimits {
    /// Requests of any kind.
    pub requests_per_second: Option<u64>,
    /// Request bodies.
    pub upload_bytes_per_second: Option<u64>,
    /// Response bodies.
    pub download_bytes_per_second: Option<u64>,
}

/// The policies of a user, group or role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// Policy documents by name.
    pub inline: BTreeMap<String, String>,
    /// ARNs of managed policies.
    pub attached: BTreeSet<String>,
}

/// Defines an entity that has a name, a path and an ARN within an account.
macro_rules! named {
    ($(#[$doc:meta])* $type:ident, $resource:literal, { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct $type {
            /// The unique id.
            pub id: String,
            /// The id of the owning account.
            pub account: String,
            /// Unique within the account, ignoring case.
            pub name: String,
            /// Begins and ends with `/`.
            pub path: String,
            /// Creation time.
            pub created_ms: u64,
            $($fields)*
        }

        impl $type {
            /// The Amazon Resource Name.
            pub fn arn(&self) -> String {
                format!("arn:aws:iam::{}:{}{}{}", self.account, $resource, self.path, self.name)
            }
        }
    };
}

named! {
    /// A person or application with long-term access keys.
    User, "user", {
        /// The user's own policies.
        pub permissions: Permissions,
        /// Ids of the user's groups.
        pub groups: BTreeSet<String>,
        /// Visible to policies as `aws:PrincipalTag`.
        pub tags: Tags,
    }
}

named! {
    /// A set of users. Membership is stored in [`User::groups`].
    Group, "group", {
        /// Policies that apply to every member.
        pub permissions: Permissions,
    }
}

named! {
    /// An identity that is assumed through STS.
    Role, "role", {
        /// Policies that apply to every session.
        pub permissions: Permissions,
        /// The document that says who may assume the role.
        pub trust_policy: String,
        /// The ids that the user and role ARNs in the trust policy had when it was stored.
        pub trusted_ids: BTreeMap<String, String>,
        /// Free text.
        pub description: Option<String>,
        /// The longest session that may be requested.
        pub max_session_seconds: u32,
        /// Sessions issued before this time are invalid.
        pub revoked_before_ms: u64,
        /// Visible to policies as `aws:PrincipalTag`.
        pub tags: Tags,
    }
}

named! {
    /// A policy that can be attached to several identities.
    ManagedPolicy, "policy", {
        /// Free text.
        pub description: Option<String>,
        /// Versions by number.
        pub versions: BTreeMap<u32, PolicyVersion>,
        /// The version in effect.
        pub default_version: u32,
        /// The highest version number ever used.
        pub last_version: u32,
        /// The policy's tags.
        pub tags: Tags,
    }
}

/// One version of a managed policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The JSON text.
    pub document: String,
    /// Creation time.
    pub created_ms: u64,
}

/// A long-term credential.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The access key id.
    pub id: String,
    /// The id of the owning account.
    pub account: String,
    /// The id of the owning user; `None` for the account's root.
    pub user: Option<String>,
    /// The secret, encrypted and bound to `id`.
    pub sealed_secret: Vec<u8>,
    /// An inactive key is refused.
    pub active: bool,
    /// Creation time.
    pub created_ms: u64,
    /// The key is refused from this time on.
    pub expires_ms: Option<u64>,
}

/// Makes an access key a service account. It is stored and deleted together with the key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyDetails {
    /// The access key id.
    pub id: String,
    /// The id of the owning account.
    pub account: String,
    /// If present, the key and its sessions can do only what both this document and the owner's policies allow.
    pub policy: Option<String>,
    /// A label, which may be empty.
    pub name: String,
    /// Free text.
    pub description: String,
}

/// Marks a user or group as disabled. The user's keys are refused; the group's members are denied everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Disabled {
    /// The unique id of the user or group.
    pub id: String,
}

impl Disabled {
    /// The mark for the user or group with this id.
    pub fn new(id: &str) -> Self {
        Self { id: id.to_owned() }
    }
}

/// Records that a user, group, policy or access key was imported from another store. It remains if
/// the identity is deleted, so that a later import does not restore it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportRecord {
    /// A hash of the source, the kind and the name.
    pub id: String,
    /// The endpoint of the store.
    pub source: String,
    /// The name at the source.
    pub name: String,
    /// The entity that was created.
    pub entity: EntityKey,
    /// A hash of the identity at the source. It is encrypted because it covers the secret.
    pub sealed_source_digest: Vec<u8>,
    /// A hash of the entities as they were stored.
    pub stored_digest: String,
}

impl ImportRecord {
    /// A record with empty digests.
    pub fn new(id: String, source: &str, name: &str, entity: EntityKey) -> Self {
        let (source, name) = (source.to_owned(), name.to_owned());
        Self {
            id,
            source,
            name,
            entity,
            sealed_source_digest: Vec::new(),
            stored_digest: String::new(),
        }
    }
}

/// The approximate last use of an access key. The root deletes it with the key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// The access key id.
    pub id: String,
    /// The time of use.
    pub used_ms: u64,
}

/// An OpenID Connect issuer that an account trusts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OidcProvider {
    /// The unique id.
    pub id: String,
    /// The id of the owning account.
    pub account: String,
    /// The issuer URL, with its scheme.
    pub url: String,
    /// Accepted audiences.
    pub client_ids: Vec<String>,
    /// Certificate thumbprints.
    pub thumbprints: Vec<String>,
    /// Creation time.
    pub created_ms: u64,
    /// The provider's tags.
    pub tags: Tags,
}

/// Cluster-wide access state. There is at most one, and its id is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAccess {
    /// Always empty.
    pub id: String,
    /// The root key, once it has been rotated. It overrides the key in each node's directory.
    pub root_key: Option<AccessKey>,
    /// The root key before the last rotation, while it remains valid.
    pub previous_root_key: Option<AccessKey>,
    /// Session tokens are bound to this number, which every restore changes.
    pub session_epoch: u64,
    /// Set by a restore. Only the root key works, and lifecycle rules do not run.
    pub paused: bool,
}

/// State of a migration job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationRecord {
    /// Chosen by the job.
    pub id: String,
    /// The number of updates.
    pub revision: u64,
    /// The source's secret key, encrypted with the cluster key; may be empty.
    pub sealed_secret: Vec<u8>,
    /// Interpreted only by the job.
    pub state: Vec<u8>,
}

impl MigrationRecord {
    /// The size limit of `state`.
    pub const BYTES_MAX: usize = 512 << 10;
}

/// A type that is stored as an [`Entity`].
pub trait Stored: Into<Entity> + 'static {
    /// The kind of its entities.
    const KIND: EntityKind;

    /// The value inside `entity`, if it has this type.
    fn of(entity: &Entity) -> Option<&Self>;
}

macro_rules! entities {
    ($($type:ident),+ $(,)?) => {
        /// One identity row of the root.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Entity {
            $(#[doc = concat!("See [`", stringify!($type), "`].")] $type(Box<$type>),)+
        }

        /// Identifies a variant of [`Entity`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum EntityKind {
            $(#[doc = concat!("See [`", stringify!($type), "`].")] $type,)+
        }

        impl Entity {
            /// The kind and id under which it is stored.
            pub fn key(&self) -> EntityKey {
                match self {
                    $(Self::$type(value) => (EntityKind::$type, value.id.clone()),)+
                }
            }
        }

        $(impl From<$type> for Entity {
            fn from(value: $type) -> Self {
                Self::$type(Box::new(value))
            }
        }

        impl Stored for $type {
            const KIND: EntityKind = EntityKind::$type;

            fn of(entity: &Entity) -> Option<&Self> {
                if let Entity::$type(value) = entity { Some(value) } else { None }
            }
        })+
    };
}

// Append only: the position is stored.
entities!(
    Account,
    User,
    Group,
    Role,
    ManagedPolicy,
    AccessKey,
    KeyUse,
    OidcProvider,
    ClusterAccess,
    Keyring,
    NamedKey,
    AccountQuota,
    KeyRestriction,
    KeyDetails,
    Disabled,
    MigrationRecord,
    ImportRecord,
    Target,
    Site,
);

impl EntityKind {
    /// Whether a change to this kind can revoke access or rotate a key, and so must survive a recovery.
    pub fn governs_access(self) -> bool {
        !matches!(
            self,
            Self::KeyUse
                | Self::AccountQuota
                | Self::MigrationRecord
                | Self::ImportRecord
                | Self::Target
                | Self::Site
        )
    }

    /// The first apply version of the root that stores this kind.
    pub fn apply_version(self) -> u32 {
        if self <= Self::NamedKey {
            crate::SETTINGS_VERSIONS.root
        } else if self <= Self::KeyRestriction {
            crate::TENANT_VERSIONS.root
        } else if self <= Self::ImportRecord {
            crate::MIGRATION_VERSIONS.root
        } else if self <= Self::Target {
            crate::NOTIFICATION_VERSIONS.root
        } else {
            crate::REPLICATION_VERSIONS.root
        }
    }
}

impl Versioned for Entity {
    const NAME: &'static str = "identity";
    const VERSION: u8 = 1;
}

/// The kind and id of an entity.
pub type EntityKey = (EntityKind, String);

/// A change to one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityChange {
    /// Creates or replaces it.
    Put(Entity),
    /// Removes it, if it exists.
    Delete(EntityKey),
}
