//! A bucket with all its settings, in the form that requests use.

use ashlar_policy::{Kind, Policy};
use ashlar_types::access::{Acl, Ownership, PublicAccessBlock};
use ashlar_types::history::{History, Mode};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Attribute, AttributeKind, Attributes, Bucket, BucketSetting, SettingKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All settings of a bucket. Building it parses the policy, so it should be cached.
#[derive(Debug, Default)]
pub struct BucketSettings {
    values: BTreeMap<SettingKind, BucketSetting>,
    policy: Option<Policy>,
    has_public_policy: bool,
}

impl FromIterator<BucketSetting> for BucketSettings {
    fn from_iter<I: IntoIterator<Item = BucketSetting>>(settings: I) -> Self {
        let values: BTreeMap<_, _> = settings.into_iter().map(|one| (one.kind(), one)).collect();
        let Some(BucketSetting::Policy(stored)) = values.get(&SettingKind::Policy) else {
            return Self { values, ..Self::default() };
        };
        let policy = Policy::parse_or_deny(&stored.text, Kind::Bucket)
            .bind_principals(|arn| stored.principals.get(arn).cloned());
        Self { values, has_public_policy: policy.is_public(), policy: Some(policy) }
    }
}

impl PartialEq for BucketSettings {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl Eq for BucketSettings {}

impl BucketSettings {
    /// The setting of this kind.
    pub fn get(&self, kind: SettingKind) -> Option<&BucketSetting> {
        self.values.get(&kind)
    }

    /// The bucket policy.
    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_ref()
    }

    /// Whether the bucket policy grants access to everyone.
    pub fn has_public_policy(&self) -> bool {
        self.has_public_policy
    }

    /// The history setting, if the bucket records its changes.
    pub fn history(&self) -> Option<&History> {
        match self.get(SettingKind::History)? {
            BucketSetting::History(history) if history.mode() != Mode::Off => Some(history),
            _ => None,
        }
    }

    pub(crate) fn ownership(&self) -> Ownership {
        match self.get(SettingKind::Ownership) {
            Some(BucketSetting::Ownership(ownership)) => *ownership,
            _ => Ownership::default(),
        }
    }

    pub(crate) fn acls_enabled(&self) -> bool {
        self.ownership() != Ownership::BucketOwnerEnforced
    }

    pub(crate) fn public_access_block(&self) -> PublicAccessBlock {
        match self.get(SettingKind::PublicAccessBlock) {
            Some(BucketSetting::PublicAccessBlock(block)) => *block,
            _ => PublicAccessBlock::default(),
        }
    }

    /// The bucket's ACL, if it has one that is in effect.
    pub(crate) fn acl(&self) -> Option<&Acl> {
        match self.get(SettingKind::Acl) {
            Some(BucketSetting::Acl(acl)) if self.acls_enabled() => Some(acl),
            _ => None,
        }
    }

    /// An object's ACL, if it has one that is in effect.
    pub(crate) fn object_acl<'a>(&self, object: &'a Attributes) -> Option<&'a Acl> {
        match object.get(AttributeKind::Acl) {
            Some(Attribute::Acl(acl)) if self.acls_enabled() => Some(acl),
            _ => None,
        }
    }
}

/// A bucket and its settings.
#[derive(Debug, Clone)]
pub struct BucketState {
    /// The bucket.
    pub bucket: Bucket,
    /// Its settings.
    pub settings: Arc<BucketSettings>,
}

impl BucketState {
    /// The id of the account that owns the bucket.
    pub fn account(&self) -> &str {
        account_of_owner(&self.bucket.owner)
    }
}
