//! Limits on what one account may store.

use crate::{BucketSetting, Website, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limit of a resource that has none.
pub const UNLIMITED: u64 = u64::MAX;

/// Something that an account can use up. Append only: the position is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Resource {
    /// The number of buckets.
    Buckets,
    /// The [`BucketSetting::charged_bytes`] of all buckets.
    SettingBytes,
    /// The size of users, groups, roles, policies, providers, access keys and KMS keys.
    IdentityBytes,
    /// The size of objects, older versions and parts of open uploads.
    StoredBytes,
    /// The number of objects, older versions and delete markers.
    Objects,
}

impl Resource {
    /// Every resource.
    pub const ALL: &[Self] =
        &[Self::Buckets, Self::SettingBytes, Self::IdentityBytes, Self::StoredBytes, Self::Objects];

    /// The name in the admin API and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Buckets => "buckets",
            Self::SettingBytes => "setting_bytes",
            Self::IdentityBytes => "identity_bytes",
            Self::StoredBytes => "stored_bytes",
            Self::Objects => "objects",
        }
    }

    /// Apply enforces the limits on buckets and settings, so changing those needs a new apply version.
    pub fn default_limit(self) -> u64 {
        match self {
            Self::Buckets => 10_000,
            Self::SettingBytes | Self::IdentityBytes => 32 << 20,
            Self::StoredBytes | Self::Objects => UNLIMITED,
        }
    }
}

/// An amount of each of some resources.
pub type Amounts = BTreeMap<Resource, u64>;

/// The limits that the operator has set for an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccountQuota {
    /// The id of the account.
    pub id: String,
    /// Other resources have their default limit.
    pub limits: Amounts,
}

impl AccountQuota {
    /// The quota of the account `id`.
    pub fn new(id: &str, limits: Amounts) -> Self {
        Self { id: id.to_owned(), limits }
    }
}

impl BucketSetting {
    /// An estimate of the memory that it takes. Changing it needs a new apply version.
    ///
    /// Settings of a fixed size are free, so that an account at its limit can still block public access.
    pub fn charged_bytes(&self) -> u64 {
        const RULE_BYTES: usize = 512;
        const ITEM_BYTES: usize = 64;
        let (rules, items) = match self {
            Self::Lifecycle(lifecycle) => {
                let items = lifecycle.rules.iter().map(|rule| {
                    rule.filter.tags.len()
                        + rule.transitions.len()
                        + rule.noncurrent_transitions.len()
                });
                (lifecycle.rules.len(), items.sum())
            }
            Self::Cors(rules) => {
                let items = rules.iter().map(|rule| {
                    rule.origins.len()
                        + rule.methods.len()
                        + rule.headers.len()
                        + rule.exposed_headers.len()
                });
                (rules.len(), items.sum())
            }
            Self::Website(website) => match &**website {
                Website::Serve { rules, .. } => (rules.len(), 0),
                Website::RedirectAll(_) => (1, 0),
            },
            Self::Tags(tags) => (0, tags.len()),
            Self::Notifications(setting) => {
                (setting.rules.len(), setting.rules.iter().map(|rule| rule.events.len()).sum())
            }
            // An account at its limit must still reach the other site.
            Self::Replication(setting) if setting.is_only_for_site() => return 0,
            Self::Replication(setting) => {
                (setting.rules.len(), setting.rules.iter().map(|rule| rule.tags.len()).sum())
            }
            // Its size is bounded, and a key that fills the quota must not prevent a restore.
            Self::History(_) => return 0,
            // Each configuration also pays for the state of its runs.
            Self::Inventory(all) => (all.len() * 8, all.values().map(|it| it.fields.len()).sum()),
            Self::InventoryRuns(_) => return 0,
            Self::Transforms(transforms) => (0, transforms.len()),
            Self::Policy(_) | Self::Acl(_) | Self::Encryption(_) | Self::Logging(_) => (0, 0),
            Self::Ownership(_)
            | Self::PublicAccessBlock(_)
            | Self::ObjectLock(_)
            | Self::LifecycleTagOrder(_)
            | Self::MfaDeleteDisabled(())
            | Self::MinioPathsReserved(())
            | Self::ChangeFeed(_)
            | Self::QuotaPending(()) => return 0,
        };
        (encode(self).len() + rules * RULE_BYTES + items * ITEM_BYTES) as u64
    }
}
