//! Lifecycle rules, and the guarded actions that a scan derives from them.

mod due;

pub use due::VersionPlace;

use crate::{Attribute, AttributeKind, Attributes, BucketId, Etag, Tags, UploadId, VersionName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The targets of transitions. An object only moves towards the end of this list.
pub const TRANSITION_CLASSES: [&str; 6] =
    ["STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];
/// The attributes that a scan reads. An action is skipped if one of them has changed.
pub const SCANNED_ATTRIBUTES: &[AttributeKind] = &[
    AttributeKind::Tags,
    AttributeKind::StorageClass,
    AttributeKind::Retention,
    AttributeKind::LegalHold,
];

/// The lifecycle configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    /// The length of a day. It is stored, so that no later setting can speed up existing rules.
    pub day_ms: u64,
    /// The `x-amz-transition-default-minimum-object-size` header, which is only returned.
    pub minimum_size: Option<String>,
    /// The rules.
    pub rules: Vec<Rule>,
}

impl crate::Versioned for Lifecycle {
    const NAME: &'static str = "lifecycle rules";
    const VERSION: u8 = 1;
}

/// For each rule whose tags were not sorted, by index: the written position of each tag, in key order.
pub type TagOrder = BTreeMap<u16, Vec<u16>>;

/// One rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Unique within the bucket.
    pub id: String,
    /// Whether it has any effect.
    pub enabled: bool,
    /// The objects that it applies to.
    pub filter: Filter,
    /// When current versions expire.
    pub expiration: Option<Due>,
    /// Whether a delete marker is removed once it is the only version.
    pub expired_markers: Option<bool>,
    /// When current versions move to which storage class.
    pub transitions: Vec<(Due, String)>,
    /// When older versions expire.
    pub noncurrent_expiration: Option<Noncurrent>,
    /// When older versions move to which storage class.
    pub noncurrent_transitions: Vec<(Noncurrent, String)>,
    /// The age in days at which open uploads are aborted.
    pub abort_uploads_days: Option<u32>,
}

/// Conditions that must all hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// How it was written.
    pub form: FilterForm,
    /// The start of the key.
    pub prefix: Option<String>,
    /// Required tags.
    pub tags: Tags,
    /// An exclusive lower bound on the size.
    pub larger_than: Option<u64>,
    /// An exclusive upper bound on the size.
    pub smaller_than: Option<u64>,
}

/// Tools compare the document that they read with the one that they wrote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilterForm {
    /// At most one condition in `Filter`.
    #[default]
    Single,
    /// Conditions in `Filter/And`.
    And,
    /// `Prefix` directly in the rule.
    Legacy,
}

/// When an action on a current version is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Due {
    /// At the first midnight after this age.
    Days(u32),
    /// From this time on, in milliseconds since 1970.
    Date(u64),
}

/// When an action on an older version is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Noncurrent {
    /// Days since the version was replaced.
    pub days: Option<u32>,
    /// The number of newest noncurrent versions that are exempt.
    pub keep: Option<u32>,
}

impl Due {
    /// The due time for an age that starts at `since_ms`.
    pub fn time_ms(self, since_ms: u64, day_ms: u64) -> u64 {
        match self {
            Self::Days(days) => {
                let day_ms = day_ms.max(1);
                since_ms.div_ceil(day_ms).saturating_add(days.into()).saturating_mul(day_ms)
            }
            Self::Date(time_ms) => time_ms,
        }
    }
}

impl Rule {
    /// Whether the rule is enabled and its filter matches.
    pub fn applies(&self, key: &[u8], size: u64, attributes: &Attributes) -> bool {
        let Filter { prefix, tags, larger_than, smaller_than, .. } = &self.filter;
        let has_tag = |(name, value): (&String, &String)| matches!(attributes.get(AttributeKind::Tags), Some(Attribute::Tags(own)) if own.get(name) == Some(value));
        self.enabled
            && prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_bytes()))
            && larger_than.is_none_or(|bound| size > bound)
            && smaller_than.is_none_or(|bound| size < bound)
            && tags.iter().all(has_tag)
    }

    /// When the rule aborts an open upload of this key.
    pub fn abort_due(&self, key: &[u8]) -> Option<Due> {
        self.abort_uploads_days
            .filter(|_| self.applies(key, 0, &Attributes::default()))
            .map(Due::Days)
    }
}

/// Actions for one range. Each is skipped if its guard fails, so a batch can be late or repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleBatch {
    /// The bucket.
    pub bucket: BucketId,
    /// The proposer's time.
    pub now_ms: u64,
    /// Object keys and their actions.
    pub actions: Vec<(Vec<u8>, Action)>,
}

/// A version as the scan saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scanned {
    /// Its name.
    pub version: VersionName,
    /// Its modification time.
    pub modified_ms: u64,
    /// `None` for a delete marker.
    pub etag: Option<Etag>,
    /// Its [`SCANNED_ATTRIBUTES`].
    pub attributes: Attributes,
}

/// One guarded change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Deletes the current version, or covers it with a delete marker if versions are kept.
    Expire(Scanned),
    /// Removes an older version.
    ExpireNoncurrent {
        /// The version.
        target: Scanned,
        /// The name and time of a newer version. While that exists, the target has not been current.
        newer: (VersionName, u64),
        /// The number of newer noncurrent versions that must exist.
        keep: u32,
    },
    /// Removes a delete marker that is the only version.
    RemoveMarker(Scanned),
    /// Changes the storage class.
    Transition(Scanned, String),
    /// Aborts an open upload.
    AbortUpload(UploadId),
}
