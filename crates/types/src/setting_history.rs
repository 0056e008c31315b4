//! Past values of bucket settings. See "Settings history" in `docs/internals/history.md`.

use crate::history::Stamp;
use crate::lifecycle::{Lifecycle, TagOrder};
use crate::replication::{Destination, LinkId, Replication};
use crate::{BucketName, BucketSetting, RootOp, SettingKind, Versioning};
use serde::{Deserialize, Serialize};

/// Identifies a setting of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SettingId {
    /// The versioning state, which is in the bucket's row.
    Versioning,
    /// A setting with its own row.
    Stored(SettingKind),
}

impl SettingId {
    /// The settings that have a history.
    pub fn recorded() -> impl Iterator<Item = Self> {
        let stored = SettingKind::ALL.iter().copied().map(Self::Stored);
        stored.chain([Self::Versioning]).filter(|setting| setting.is_recorded())
    }

    /// Whether it has a history. Part of apply: changing it needs a new apply version.
    pub fn is_recorded(self) -> bool {
        self.name_and_action().is_some()
    }

    /// The stable name that users see. It is empty unless the setting is recorded.
    pub fn name(self) -> &'static str {
        self.name_and_action().unwrap_or_default().0
    }

    /// The action that a request needs to set or remove a recorded setting.
    pub fn action(self, is_removal: bool) -> &'static str {
        match self {
            Self::Stored(SettingKind::Policy) if is_removal => "s3:DeleteBucketPolicy",
            Self::Stored(SettingKind::Website) if is_removal => "s3:DeleteBucketWebsite",
            _ => self.name_and_action().unwrap_or_default().1,
        }
    }

    fn name_and_action(self) -> Option<(&'static str, &'static str)> {
        let Self::Stored(kind) = self else {
            return Some(("versioning", "s3:PutBucketVersioning"));
        };
        Some(match kind {
            SettingKind::Tags => ("tags", "s3:PutBucketTagging"),
            SettingKind::Policy => ("policy", "s3:PutBucketPolicy"),
            SettingKind::Acl => ("acl", "s3:PutBucketAcl"),
            SettingKind::Ownership => ("ownership", "s3:PutBucketOwnershipControls"),
            SettingKind::PublicAccessBlock => {
                ("public-access-block", "s3:PutBucketPublicAccessBlock")
            }
            SettingKind::Cors => ("cors", "s3:PutBucketCORS"),
            SettingKind::Website => ("website", "s3:PutBucketWebsite"),
            SettingKind::Encryption => ("encryption", "s3:PutEncryptionConfiguration"),
            SettingKind::ObjectLock => ("object-lock", "s3:PutBucketObjectLockConfiguration"),
            SettingKind::Lifecycle => ("lifecycle", "s3:PutLifecycleConfiguration"),
            SettingKind::MfaDeleteDisabled => ("mfa-delete", "s3:PutBucketVersioning"),
            SettingKind::ChangeFeed => ("change-feed", "s3:PutBucketChangeFeed"),
            SettingKind::Notifications => ("notifications", "s3:PutBucketNotification"),
            SettingKind::Replication => ("replication", "s3:PutReplicationConfiguration"),
            SettingKind::Logging => ("logging", "s3:PutBucketLogging"),
            SettingKind::Inventory => ("inventory", "s3:PutInventoryConfiguration"),
            SettingKind::Transforms => ("transforms", "s3:PutBucketTransforms"),
            SettingKind::QuotaPending
            | SettingKind::LifecycleTagOrder
            | SettingKind::MinioPathsReserved
            | SettingKind::History
            | SettingKind::InventoryRuns => return None,
        })
    }
}

/// What a user has configured, without revisions and worker state. Its methods are part of apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SettingValue {
    /// The setting is not set, or versioning was never enabled.
    Absent,
    /// Versioning is enabled or suspended.
    Versioning(Versioning),
    /// Lifecycle rules, and the order in which their tags are returned.
    Lifecycle(Lifecycle, TagOrder),
    /// Any other setting.
    Stored(BucketSetting),
}

impl SettingValue {
    /// The value of `setting` in a bucket with this versioning state and these rows.
    pub fn of(
        setting: SettingId,
        versioning: Versioning,
        row: impl Fn(SettingKind) -> Option<BucketSetting>,
    ) -> Self {
        match setting {
            SettingId::Versioning if versioning == Versioning::Off => Self::Absent,
            SettingId::Versioning => Self::Versioning(versioning),
            SettingId::Stored(kind) => match (row(kind), row(SettingKind::LifecycleTagOrder)) {
                (
                    Some(BucketSetting::Lifecycle(rules)),
                    Some(BucketSetting::LifecycleTagOrder(order)),
                ) => Self::Lifecycle(rules, order),
                (stored, _) => stored.map_or(Self::Absent, Self::from),
            },
        }
    }

    /// How `new` differs from this value, if it does. The order of tags does not count.
    pub fn change_to(&self, new: &Self) -> Option<ChangeKind> {
        match (self, new) {
            (Self::Lifecycle(old, _), Self::Lifecycle(new, _)) if old == new => None,
            _ if self == new => None,
            (Self::Absent, _) => Some(ChangeKind::Added),
            (_, Self::Absent) => Some(ChangeKind::Removed),
            _ => Some(ChangeKind::Changed),
        }
    }

    /// See [`BucketSetting::charged_bytes`].
    pub fn charged_bytes(&self) -> u64 {
        match self {
            Self::Absent | Self::Versioning(_) => 0,
            Self::Lifecycle(rules, _) => BucketSetting::Lifecycle(rules.clone()).charged_bytes(),
            Self::Stored(setting) => setting.charged_bytes(),
        }
    }
}

impl From<BucketSetting> for SettingValue {
    fn from(mut setting: BucketSetting) -> Self {
        match &mut setting {
            BucketSetting::Lifecycle(rules) => {
                return Self::Lifecycle(rules.clone(), TagOrder::new());
            }
            BucketSetting::Notifications(it) if it.rules.is_empty() => return Self::Absent,
            BucketSetting::Replication(it) if it.is_only_for_site() => return Self::Absent,
            BucketSetting::Inventory(all) if all.is_empty() => return Self::Absent,
            BucketSetting::Transforms(all) if all.is_empty() => return Self::Absent,
            BucketSetting::Notifications(it) => it.revision = 0,
            BucketSetting::Replication(it) => clear_link_state(it),
            BucketSetting::Inventory(all) => all.values_mut().for_each(|it| it.revision = 0),
            _ => {}
        }
        Self::Stored(setting)
    }
}

fn clear_link_state(setting: &mut Replication) {
    (setting.revision, setting.site, setting.former_sources) = (0, 0, Vec::new());
    setting.sources.retain(|source| !source.is_site());
    setting.destinations.retain(|destination| !destination.is_site());
    for Destination { id, remote, resync_ms, .. } in &mut setting.destinations {
        (*id, *remote, *resync_ms) = (LinkId(0), None, 0);
    }
}

/// How a setting differs from an earlier value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ChangeKind {
    /// It was not set.
    Added,
    /// It had another value.
    Changed,
    /// It is no longer set.
    Removed,
    /// The history lacks the earlier value. No [`RecordedChange`] has this kind.
    Unknown,
}

impl ChangeKind {
    /// The stable name that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Changed => "changed",
            Self::Removed => "removed",
            Self::Unknown => "unknown",
        }
    }
}

/// One change of a setting, without its values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordedChange {
    /// The setting.
    pub setting: SettingId,
    /// Counts the changes of this setting from 1, so a gap shows how many are no longer kept.
    pub number: u64,
    /// What it did.
    pub kind: ChangeKind,
    /// When it was made.
    pub stamp: Stamp,
    /// The caller's ARN. It is empty if the cluster made the change, or the caller is not known.
    pub principal: String,
}

impl RecordedChange {
    /// A change with these fields.
    pub fn new(
        setting: SettingId,
        number: u64,
        kind: ChangeKind,
        stamp: Stamp,
        principal: String,
    ) -> Self {
        Self { setting, number, kind, stamp, principal }
    }
}

/// A setting that may have changed since a point. It may also have been changed back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastSetting {
    /// The setting.
    pub setting: SettingId,
    /// Its value at the point; `None` if that is unknown.
    pub past: Option<SettingValue>,
    /// Its current value.
    pub current: SettingValue,
    /// Its latest recorded change.
    pub last_change: Option<RecordedChange>,
}

impl PastSetting {
    /// A setting with these fields.
    pub fn new(
        setting: SettingId,
        past: Option<SettingValue>,
        current: SettingValue,
        last_change: Option<RecordedChange>,
    ) -> Self {
        Self { setting, past, current, last_change }
    }

    /// How the current value differs from the past one; `None` if they are known to be equal.
    pub fn difference(&self) -> Option<ChangeKind> {
        self.past.as_ref().map_or(Some(ChangeKind::Unknown), |past| past.change_to(&self.current))
    }
}

impl RootOp {
    /// The change inside [`Self::Attributed`], or else itself.
    #[must_use]
    pub fn unattributed(&self) -> &Self {
        if let Self::Attributed { op, .. } = self { op } else { self }
    }

    /// The bucket and the setting that it changes. It does not look inside a wrapper.
    pub fn changed_setting(&self) -> Option<(&BucketName, SettingId)> {
        match self {
            Self::SetVersioning { name, .. } => Some((name, SettingId::Versioning)),
            Self::ChangeSetting { name, change, .. }
            | Self::ReplaceSetting { name, change, .. } => {
                Some((name, SettingId::Stored(change.kind())))
            }
            _ => None,
        }
    }
}
