//! The tables of bucket settings and object attributes.
//!
//! Storage, replication and transport are generic over these tables: a new kind is one more entry,
//! **appended**, because its position is stored. `crates/catalog/README.md` lists the steps.

use crate::access::{Acl, BucketPolicy, Initiator, Ownership, PublicAccessBlock};
use crate::{SETTINGS_VERSIONS, Versioned};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Tags by key. The S3 layer enforces their limits.
pub type Tags = BTreeMap<String, String>;

/// Defines an enum of values, the enum of their kinds, and the enum of changes to them. Each entry
/// gives the first apply version that supports it.
macro_rules! table {
    (
        $(#[$doc:meta])* $value:ident, $kind:ident, $change:ident;
        $($(#[$entry_doc:meta])* $name:ident($type:ty) since $version:expr,)+
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum $value {
            $($(#[$entry_doc])* $name($type),)+
        }

        #[doc = concat!("Identifies a variant of [`", stringify!($value), "`].")]
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum $kind {
            $($(#[$entry_doc])* $name,)+
        }

        #[doc = concat!("A change to one [`", stringify!($value), "`]. Other kinds are unaffected.")]
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $change {
            /// Sets or replaces the value.
            Put($value),
            /// Removes the value, if there is one.
            Delete($kind),
        }

        impl $value {
            /// The kind of this value.
            pub fn kind(&self) -> $kind {
                match self {
                    $(Self::$name(_) => $kind::$name,)+
                }
            }
        }

        impl $kind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The first apply version that supports this kind.
            pub fn apply_version(self) -> u32 {
                match self {
                    $(Self::$name => $version,)+
                }
            }
        }

        impl $change {
            /// The kind that is changed.
            pub fn kind(&self) -> $kind {
                match self {
                    Self::Put(value) => value.kind(),
                    Self::Delete(kind) => *kind,
                }
            }

            /// The value after the change.
            pub fn value(&self) -> Option<&$value> {
                match self {
                    Self::Put(value) => Some(value),
                    Self::Delete(_) => None,
                }
            }
        }
    };
}

table! {
    /// A bucket setting, stored in its own row of the root range.
    BucketSetting, SettingKind, SettingChange;
    /// The bucket's tags.
    Tags(Tags) since SETTINGS_VERSIONS.root,
    /// The bucket policy.
    Policy(BucketPolicy) since SETTINGS_VERSIONS.root,
    /// The bucket's ACL. Without one it is private.
    Acl(Acl) since SETTINGS_VERSIONS.root,
    /// The ownership controls. Without this row, ACLs are disabled.
    Ownership(Ownership) since SETTINGS_VERSIONS.root,
    /// The public access block.
    PublicAccessBlock(PublicAccessBlock) since SETTINGS_VERSIONS.root,
    /// Rules for cross-origin requests.
    Cors(Vec<crate::CorsRule>) since SETTINGS_VERSIONS.root,
    /// The static website configuration.
    Website(Box<crate::Website>) since SETTINGS_VERSIONS.root,
    /// The default encryption.
    Encryption(crate::encryption::BucketEncryption) since SETTINGS_VERSIONS.root,
    /// Object lock is enabled, with this default. The root never removes it.
    ObjectLock(Option<crate::lock::DefaultRetention>) since SETTINGS_VERSIONS.root,
    /// Rules for expiry and transitions.
    Lifecycle(crate::lifecycle::Lifecycle) since SETTINGS_VERSIONS.root,
    /// A versioning configuration stated that MFA delete is disabled. This is only returned.
    MfaDeleteDisabled(()) since crate::TENANT_VERSIONS.root,
    /// The bucket has inherited a quota that some ranges do not enforce yet. The root sets and removes it.
    QuotaPending(()) since crate::TENANT_VERSIONS.root,
    /// The order in which the tags of lifecycle filters are returned. Any change of the rules removes it.
    LifecycleTagOrder(crate::lifecycle::TagOrder) since crate::TENANT_VERSIONS.root,
    /// A tenant's bucket named `minio`, which does not receive the paths of MinIO's health and admin APIs.
    MinioPathsReserved(()) since crate::MIGRATION_VERSIONS.root,
    /// The bucket records its changes.
    ChangeFeed(crate::feed::FeedSetting) since crate::FEED_VERSIONS.root,
    /// The rules for notifications.
    Notifications(crate::notification::Notifications) since crate::NOTIFICATION_VERSIONS.root,
    /// The rules for replication, and the buckets that replicate to this one.
    Replication(Box<crate::replication::Replication>) since crate::REPLICATION_VERSIONS.root,
    /// The time window, the snapshots and the latest restore.
    History(Box<crate::history::History>) since crate::HISTORY_VERSIONS.root,
    /// The destination of access logs.
    Logging(Box<crate::access_log::Logging>) since crate::SEARCH_VERSIONS.root,
    /// The inventory configurations.
    Inventory(crate::bucket_inventory::Inventories) since crate::SEARCH_VERSIONS.root,
    /// The state of their runs at this site.
    InventoryRuns(crate::bucket_inventory::Runs) since crate::SEARCH_VERSIONS.root,
    /// The name of the webhook target of each transform.
    Transforms(BTreeMap<String, String>) since crate::SEARCH_VERSIONS.root,
}

impl SettingKind {
    /// The kinds whose change can revoke access, and so must survive a recovery.
    pub const GOVERNING_ACCESS: &[Self] =
        &[Self::Policy, Self::Acl, Self::Ownership, Self::PublicAccessBlock];
}

table! {
    /// An attribute of an object version or an open upload, stored in its row.
    Attribute, AttributeKind, AttributeChange;
    /// The object's tags.
    Tags(Tags) since SETTINGS_VERSIONS.ranges,
    /// The object's owner and ACL. Without one it is private to the bucket owner.
    Acl(Acl) since SETTINGS_VERSIONS.ranges,
    /// The initiator of an open upload. Completion removes it.
    Initiator(Initiator) since SETTINGS_VERSIONS.ranges,
    /// One of [`crate::STORAGE_CLASSES`]. `STANDARD` is not stored.
    StorageClass(String) since SETTINGS_VERSIONS.ranges,
    /// The wrapped data key of encrypted content.
    Encryption(Box<crate::encryption::Encryption>) since SETTINGS_VERSIONS.ranges,
    /// The retention period.
    Retention(crate::lock::Retention) since SETTINGS_VERSIONS.ranges,
    /// Whether a legal hold is on.
    LegalHold(bool) since SETTINGS_VERSIONS.ranges,
    /// In a PUT or an open upload. The commit replaces it with a retention period.
    DefaultRetention(crate::lock::DefaultRetention) since SETTINGS_VERSIONS.ranges,
    /// The id of an imported version. It never changes.
    ForeignId(crate::ForeignId) since crate::MIGRATION_VERSIONS.ranges,
    /// The replication state. Only apply changes it.
    Stamps(crate::replication::Stamps) since crate::REPLICATION_VERSIONS.ranges,
    /// Added to the answer of a read. It is never stored.
    ReplicationStatus(crate::replication::Status) since crate::REPLICATION_VERSIONS.ranges,
    /// Added to the entries of a listing or search, except for objects with SSE-C. It is never stored as an attribute.
    Description(Box<crate::Description>) since crate::SEARCH_VERSIONS.ranges,
    /// The position of the last change to the ACL in a replicated bucket. Only apply changes it.
    AclStamp(crate::Generation) since crate::DELIVERY_VERSIONS.ranges,
}

impl Versioned for BucketSetting {
    const NAME: &'static str = "bucket setting";
    const VERSION: u8 = 1;
}
