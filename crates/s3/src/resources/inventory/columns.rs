//! The columns of an inventory report: their names, their types and their values.

use crate::protocol::checksum;
use crate::protocol::version::version_text;
use crate::resources::object_lock::{hold_name, mode_name};
use crate::resources::replication::status_name;
use ashlar_types::access::{Acl, Grantee, Permission};
use ashlar_types::bucket_inventory::Inventory;
use ashlar_types::encryption::Scheme;
use ashlar_types::lock::Retention;
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind as Kind, Attributes, ListEntry, Summary,
    VersionEntry, VersionName,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The type of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueType {
    /// UTF-8.
    Text,
    /// A count.
    Number,
    /// Milliseconds since 1970.
    Time,
    /// True or false.
    Flag,
}

/// The content of a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// For [`ValueType::Text`].
    Text(String),
    /// For the other types. A flag is 0 or 1.
    Integer(u64),
}

/// An object, a version or a delete marker.
#[derive(Debug)]
pub struct Row {
    key: String,
    version: Option<(VersionName, bool)>,
    modified_ms: u64,
    /// `None` for a delete marker.
    summary: Option<Summary>,
    attributes: Attributes,
}

/// A row, the name of its bucket, and the bucket's account.
type Subject<'a> = (&'a Row, &'a str, &'a str);

/// One column.
#[derive(Debug)]
#[non_exhaustive]
pub struct Column {
    /// The name in configurations and in the schema of CSV.
    pub field: &'static str,
    /// The name in Parquet.
    pub name: &'static str,
    /// The type.
    pub value_type: ValueType,
    needs: Option<Kind>,
    value: fn(Subject<'_>) -> Option<Value>,
}

impl Column {
    /// Its value for a row of the bucket `bucket` of `account`.
    pub fn value(&self, row: &Row, bucket: &str, account: &str) -> Option<Value> {
        // A delete marker has no attributes, not even default ones.
        let applies = row.summary.is_some() || matches!(self.needs, None | Some(Kind::ForeignId));
        applies.then(|| (self.value)((row, bucket, account)))?
    }
}

impl Row {
    /// The row of a current object.
    pub fn of_object((entry, attributes): (ListEntry, Attributes)) -> Option<Self> {
        let ListEntry::Key { key, summary } = entry else { return None };
        Some(Self::new(&key, None, summary.modified_ms, Some(summary), attributes))
    }

    /// The row of a version or a delete marker.
    pub fn of_version((entry, attributes): (VersionEntry, Attributes)) -> Option<Self> {
        let (key, version, modified_ms, summary) = match entry {
            VersionEntry::Object { key, version, latest, summary } => {
                (key, (version, latest), summary.modified_ms, Some(summary))
            }
            VersionEntry::Marker { key, version, latest, modified_ms } => {
                (key, (version, latest), modified_ms, None)
            }
            VersionEntry::CommonPrefix(_) => return None,
        };
        Some(Self::new(&key, Some(version), modified_ms, summary, attributes))
    }

    fn new(
        key: &[u8],
        version: Option<(VersionName, bool)>,
        modified_ms: u64,
        summary: Option<Summary>,
        attributes: Attributes,
    ) -> Self {
        let key = String::from_utf8_lossy(key).into_owned();
        Self { key, version, modified_ms, summary, attributes }
    }

    /// Removes the description if another account owns the object. For a bucket in which ACLs are enabled.
    pub fn conceal_unless_owned_by(&mut self, account: &str) {
        if matches!(self.attributes.get(Kind::Acl), Some(Attribute::Acl(acl)) if acl.owner != account)
        {
            self.attributes.change(AttributeChange::Delete(Kind::Description));
        }
    }

    /// The key and version after which a listing continues.
    pub fn position(&self) -> (&[u8], Option<VersionName>) {
        (self.key.as_bytes(), self.version.map(|(version, _)| version))
    }

    fn retention(&self) -> Option<&Retention> {
        match self.attributes.get(Kind::Retention)? {
            Attribute::Retention(retention) => Some(retention),
            _ => None,
        }
    }

    fn acl(&self, account: &str) -> Acl {
        match self.attributes.get(Kind::Acl) {
            Some(Attribute::Acl(acl)) => acl.clone(),
            _ => Acl::private(account),
        }
    }
}

macro_rules! columns {
    ($($field:literal $name:literal $type:ident $($kind:ident)?: $value:expr,)+) => {
        [$(Column {
            field: $field,
            name: $name,
            value_type: ValueType::$type,
            needs: columns!(@needs $($kind)?),
            value: $value,
        },)+]
    };
    (@needs) => { None };
    (@needs $kind:ident) => { Some(Kind::$kind) };
}

static ALWAYS: [Column; 2] = columns! {
    "Bucket" "bucket" Text: |(_, bucket, _)| text(bucket),
    "Key" "key" Text: |(row, ..)| text(&row.key),
};

static OF_VERSIONS: [Column; 3] = columns! {
    "VersionId" "version_id" Text ForeignId: |(row, ..)| {
        let (version, _) = row.version.filter(|(version, _)| *version != VersionName::Null)?;
        text(version_text(version, row.attributes.foreign_id()))
    },
    "IsLatest" "is_latest" Flag: |(row, ..)| integer(row.version.is_none_or(|(_, is)| is)),
    "IsDeleteMarker" "is_delete_marker" Flag: |(row, ..)| integer(row.summary.is_none()),
};

/// In S3's order. S3 lacks the last three.
static OPTIONAL: [Column; 18] = columns! {
    "Size" "size" Number: |(row, ..)| integer(row.summary.as_ref()?.size),
    "LastModifiedDate" "last_modified_date" Time: |(row, ..)| integer(row.modified_ms),
    "ETag" "e_tag" Text: |(row, ..)| text(row.summary.as_ref()?.etag.to_string()),
    "StorageClass" "storage_class" Text StorageClass: |(row, ..)| text(row.attributes.storage_class()),
    "IsMultipartUploaded" "is_multipart_uploaded" Flag: |(row, ..)| {
        integer(row.summary.as_ref()?.etag.parts > 0)
    },
    "ReplicationStatus" "replication_status" Text ReplicationStatus: |(row, ..)| {
        match row.attributes.get(Kind::ReplicationStatus)? {
            Attribute::ReplicationStatus(status) => text(status_name(*status)),
            _ => None,
        }
    },
    "EncryptionStatus" "encryption_status" Text Encryption: |(row, ..)| {
        text(match row.attributes.encryption().map(|encryption| &encryption.scheme) {
            None => "NOT-SSE",
            Some(Scheme::Managed) => "SSE-S3",
            Some(Scheme::Named(_)) => "SSE-KMS",
            Some(Scheme::Customer) => "SSE-C",
        })
    },
    "ObjectLockRetainUntilDate" "object_lock_retain_until_date" Time Retention: |(row, ..)| {
        integer(row.retention()?.until_ms)
    },
    "ObjectLockMode" "object_lock_mode" Text Retention: |(row, ..)| text(mode_name(row.retention()?.mode)),
    "ObjectLockLegalHoldStatus" "object_lock_legal_hold_status" Text LegalHold: |(row, ..)| {
        text(hold_name(*row.attributes.get(Kind::LegalHold)? == Attribute::LegalHold(true)))
    },
    "IntelligentTieringAccessTier" "intelligent_tiering_access_tier" Text: |_| None,
    "BucketKeyStatus" "bucket_key_status" Text Encryption: |_| text("DISABLED"),
    "ChecksumAlgorithm" "checksum_algorithm" Text: |(row, ..)| {
        text(checksum::name(row.summary.as_ref()?.checksums.first()?.0))
    },
    "ObjectAccessControlList" "object_access_control_list" Text Acl: |(row, _, account)| {
        text(encoded_acl(&row.acl(account)))
    },
    "ObjectOwner" "object_owner" Text Acl: |(row, _, account)| text(row.acl(account).owner),
    "ContentType" "content_type" Text Description: |(row, ..)| {
        text(row.attributes.description()?.content_type())
    },
    "UserMetadata" "user_metadata" Text Description: |(row, ..)| {
        let metadata = row.attributes.description()?.metadata.iter();
        text(json!(metadata.map(|(name, value)| (name, value)).collect::<BTreeMap<_, _>>()).to_string())
    },
    "Tags" "tags" Text Tags: |(row, ..)| {
        text(row.attributes.tags().map_or_else(|| json!({}), |tags| json!(tags)).to_string())
    },
};

/// The columns of an inventory's reports, in order.
pub fn columns(inventory: &Inventory) -> Vec<&'static Column> {
    let of_versions = OF_VERSIONS.iter().filter(|_| inventory.has_versions);
    let optional = OPTIONAL.iter().filter(|it| inventory.fields.iter().any(|one| one == it.field));
    ALWAYS.iter().chain(of_versions).chain(optional).collect()
}

/// The attributes that a listing must return for these columns.
pub fn listed_kinds(columns: &[&Column]) -> Vec<Kind> {
    let mut kinds: Vec<_> = columns.iter().filter_map(|column| column.needs).collect();
    kinds.extend(kinds.contains(&Kind::Description).then_some(Kind::Acl));
    kinds.sort();
    kinds.dedup();
    kinds
}

/// The actions on objects with which the columns could be read otherwise.
pub(crate) fn required_actions(inventory: &Inventory) -> BTreeSet<&'static str> {
    let actions = columns(inventory).into_iter().filter_map(|column| match column.needs? {
        Kind::Description | Kind::Encryption | Kind::ReplicationStatus => {
            Some(["s3:GetObject", "s3:GetObjectVersion"])
        }
        Kind::Tags => Some(["s3:GetObjectTagging", "s3:GetObjectVersionTagging"]),
        Kind::Acl => Some(["s3:GetObjectAcl", "s3:GetObjectVersionAcl"]),
        Kind::Retention => Some(["s3:GetObjectRetention"; 2]),
        Kind::LegalHold => Some(["s3:GetObjectLegalHold"; 2]),
        _ => None,
    });
    actions.map(|actions| actions[usize::from(inventory.has_versions)]).collect()
}

pub(super) fn optional_fields() -> impl Iterator<Item = &'static str> {
    OPTIONAL.iter().map(|column| column.field)
}

/// JSON in Base64, as S3 writes it, but with account ids.
fn encoded_acl(acl: &Acl) -> String {
    let grants = acl.grants.iter().map(|(grantee, permission)| {
        let permission = match permission {
            Permission::Read => "READ",
            Permission::Write => "WRITE",
            Permission::ReadAcp => "READ_ACP",
            Permission::WriteAcp => "WRITE_ACP",
            Permission::FullControl => "FULL_CONTROL",
        };
        let group = match grantee {
            Grantee::Account(id) => {
                return json!({"type": "CanonicalUser", "canonicalId": id, "permission": permission});
            }
            Grantee::AllUsers => "global/AllUsers",
            Grantee::AuthenticatedUsers => "global/AuthenticatedUsers",
            Grantee::LogDelivery => "s3/LogDelivery",
        };
        let uri = format!("http://acs.amazonaws.com/groups/{group}");
        json!({"type": "Group", "uri": uri, "permission": permission})
    });
    let grants: Vec<_> = grants.collect();
    let document = json!({"version": "2022-11-10", "status": "AVAILABLE", "grants": grants});
    STANDARD.encode(document.to_string())
}

fn text(text: impl Into<String>) -> Option<Value> {
    Some(Value::Text(text.into()))
}

fn integer(value: impl Into<u64>) -> Option<Value> {
    Some(Value::Integer(value.into()))
}
