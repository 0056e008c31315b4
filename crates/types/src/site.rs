//! The pairing of a cluster with a second site. See `docs/internals/sites.md`.

use crate::identity::{AccessKey, EntityKey, EntityKind, FIRST_ACCOUNT, IdentityChange};
use crate::journal::IdentityOp;
use crate::notification::TargetName;
use crate::{RootOp, SettingKind};
use serde::{Deserialize, Serialize};

/// Names the other site among targets, destinations and sources. No user can choose it.
pub const PEER: &str = "@site";

/// The principal of the other site's requests.
pub const PEER_ARN: &str = "arn:aws:iam::000000000000:site";

/// A primary applies lifecycle rules for this long after the other site has confirmed its role.
const ROLE_VALID_MS: u64 = 3 * 60_000;

/// The part that a cluster has in its pair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SiteRole {
    /// The pairing has ended, and some buckets may still be linked.
    #[default]
    Unpaired,
    /// It accepts changes of identities, buckets and settings.
    Primary,
    /// It copies them from the primary.
    Secondary,
}

/// The entity of a paired cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Site {
    /// Always [`Site::ID`].
    pub id: String,
    /// The role.
    pub role: SiteRole,
    /// [`RootOp::Follow`] must name it. Raising it stops a copy that is in progress.
    pub fence: u64,
    /// The key with which both sites sign their requests.
    pub key: Option<AccessKey>,
    /// When a secondary last had the primary's configuration, or a primary last had its role confirmed; or 0.
    pub synced_ms: u64,
    /// Interpreted only by the site worker.
    pub state: Vec<u8>,
}

impl Site {
    /// The id of the entity.
    pub const ID: &str = "site";

    /// The target that has the other site's address.
    pub fn target() -> TargetName {
        TargetName::new(FIRST_ACCOUNT, PEER)
    }

    /// Only the primary does. Without contact it may have been replaced, and have rules that no longer exist.
    pub fn applies_lifecycle(&self, now_ms: u64) -> bool {
        match self.role {
            SiteRole::Unpaired => true,
            SiteRole::Primary => now_ms.abs_diff(self.synced_ms) < ROLE_VALID_MS,
            SiteRole::Secondary => false,
        }
    }
}

/// Whether both sites have this entity. Part of apply: changing it needs a new apply version.
pub fn is_shared_entity((kind, id): &EntityKey) -> bool {
    match kind {
        EntityKind::Account
        | EntityKind::User
        | EntityKind::Group
        | EntityKind::Role
        | EntityKind::ManagedPolicy
        | EntityKind::AccessKey
        | EntityKind::OidcProvider
        | EntityKind::NamedKey
        | EntityKind::AccountQuota
        | EntityKind::KeyRestriction
        | EntityKind::KeyDetails
        | EntityKind::Disabled => true,
        EntityKind::Target => *id != Site::target().to_string(),
        EntityKind::KeyUse
        | EntityKind::ClusterAccess
        | EntityKind::Keyring
        | EntityKind::MigrationRecord
        | EntityKind::ImportRecord
        | EntityKind::Site => false,
    }
}

/// Whether both sites have this setting. Part of apply: changing it needs a new apply version.
pub fn is_shared_setting(kind: SettingKind) -> bool {
    !matches!(
        kind,
        SettingKind::Replication
            | SettingKind::QuotaPending
            | SettingKind::History
            | SettingKind::InventoryRuns
    )
}

impl IdentityChange {
    /// The entity that it changes.
    pub fn key(&self) -> EntityKey {
        match self {
            Self::Put(entity) => entity.key(),
            Self::Delete(key) => key.clone(),
        }
    }
}

impl RootOp {
    /// The change inside [`Self::Follow`], or else itself.
    #[must_use]
    pub fn unfenced(&self) -> &Self {
        if let Self::Follow { op, .. } = self { op } else { self }
    }

    /// Whether it changes a bucket, a setting or a shared entity. Part of apply: changing it needs a new apply version.
    pub fn is_configuration(&self) -> bool {
        match self {
            Self::CreateBucket { .. }
            | Self::CreateBucketWith { .. }
            | Self::DeleteBucketBegin { .. }
            | Self::SetVersioning { .. }
            | Self::SetQuota { .. }
            | Self::ChangeSetting { .. }
            | Self::ReplaceSetting { .. } => true,
            Self::Attributed { op, .. } => op.is_configuration(),
            Self::Identity(IdentityOp::Change { changes, .. }) => {
                changes.iter().any(|change| is_shared_entity(&change.key()))
            }
            _ => false,
        }
    }
}
