//! The bucket settings that S3 keeps as XML documents, and their keys in a set-up file.
//!
//! S3's own parser validates a declared setting. Two settings are equal if they export the same TOML value.

use super::Checked;
use super::mapping::Shape::{
    Date, Flag, Marker, Named, Number, Pairs, Prefixed, Size, Switch, Table, Tables, Text, Texts,
};
use super::mapping::{Field, Xml};
use super::syntax::{Node, Value};
use ashlar_s3::documents::{kms_key, parse, render};
use ashlar_types::encryption::DefaultEncryption;
use ashlar_types::lifecycle::FilterForm;
use ashlar_types::notification::RuleElement;
use ashlar_types::{BucketName, BucketSetting, SettingKind};

/// An ARN without region and account names a target of the bucket's account.
const TARGET_ARN: &str = "arn:aws:sqs:::";

pub(super) struct Document {
    pub(super) kind: SettingKind,
    /// The query parameter of its S3 operations.
    pub(super) parameter: &'static str,
    root: &'static str,
    field: Field,
}

const fn document(
    kind: SettingKind,
    parameter: &'static str,
    root: &'static str,
    field: Field,
) -> Document {
    Document { kind, parameter, root, field }
}

/// The settings that a bucket has at most one of, in the order in which they are applied.
pub(super) static DOCUMENTS: [&Document; 10] = [
    &OBJECT_LOCK,
    &document(
        SettingKind::Encryption,
        "encryption",
        "ServerSideEncryptionConfiguration",
        Field("encryption", "Rule", Table(ENCRYPTION)),
    ),
    &document(
        SettingKind::Ownership,
        "ownershipControls",
        "OwnershipControls",
        Field("object_ownership", "Rule/ObjectOwnership", Text),
    ),
    &document(
        SettingKind::PublicAccessBlock,
        "publicAccessBlock",
        "PublicAccessBlockConfiguration",
        Field("public_access_block", "", Table(PUBLIC_ACCESS_BLOCK)),
    ),
    &document(SettingKind::Tags, "tagging", "Tagging", Field("tags", "TagSet/Tag", Pairs)),
    &document(
        SettingKind::Cors,
        "cors",
        "CORSConfiguration",
        Field("cors", "CORSRule", Tables(CORS)),
    ),
    &document(
        SettingKind::Website,
        "website",
        "WebsiteConfiguration",
        Field("website", "", Table(WEBSITE)),
    ),
    &document(
        SettingKind::Notifications,
        "notification",
        "NotificationConfiguration",
        Field("notifications", "QueueConfiguration", Tables(NOTIFICATION)),
    ),
    &document(
        SettingKind::Logging,
        "logging",
        "BucketLoggingStatus",
        Field("access_log", "LoggingEnabled", Table(ACCESS_LOG)),
    ),
    &document(
        SettingKind::Lifecycle,
        "lifecycle",
        "LifecycleConfiguration",
        Field("lifecycle", "Rule", Tables(LIFECYCLE)),
    ),
];

static OBJECT_LOCK: Document = document(
    SettingKind::ObjectLock,
    "object-lock",
    "ObjectLockConfiguration",
    Field("object_lock", "", Table(RETENTION)),
);

/// One item of `inventories`.
pub(super) static INVENTORY: Document = document(
    SettingKind::Inventory,
    "inventory",
    "InventoryConfiguration",
    Field("inventories", "", Table(INVENTORY_FIELDS)),
);

const LOCK_ENABLED: Field = Field("", "ObjectLockEnabled", Text);
const RETENTION: &[Field] = &[
    Field("mode", "Rule/DefaultRetention/Mode", Text),
    Field("days", "Rule/DefaultRetention/Days", Number),
    Field("years", "Rule/DefaultRetention/Years", Number),
];
const ENCRYPTION: &[Field] = &[
    Field("algorithm", "ApplyServerSideEncryptionByDefault/SSEAlgorithm", Text),
    Field("kms_key", "ApplyServerSideEncryptionByDefault/KMSMasterKeyID", Text),
    Field("bucket_key", "BucketKeyEnabled", Flag),
    Field("blocked", "BlockedEncryptionTypes/EncryptionType", Text),
];
const PUBLIC_ACCESS_BLOCK: &[Field] = &[
    Field("block_public_acls", "BlockPublicAcls", Flag),
    Field("ignore_public_acls", "IgnorePublicAcls", Flag),
    Field("block_public_policy", "BlockPublicPolicy", Flag),
    Field("restrict_public_buckets", "RestrictPublicBuckets", Flag),
];
const CORS: &[Field] = &[
    Field("id", "ID", Text),
    Field("origins", "AllowedOrigin", Texts),
    Field("methods", "AllowedMethod", Texts),
    Field("headers", "AllowedHeader", Texts),
    Field("expose_headers", "ExposeHeader", Texts),
    Field("max_age_seconds", "MaxAgeSeconds", Number),
];
const WEBSITE: &[Field] = &[
    Field("index", "IndexDocument/Suffix", Text),
    Field("error", "ErrorDocument/Key", Text),
    Field("redirect_host", "RedirectAllRequestsTo/HostName", Text),
    Field("redirect_protocol", "RedirectAllRequestsTo/Protocol", Text),
    Field("redirects", "RoutingRules/RoutingRule", Tables(REDIRECT)),
];
const REDIRECT: &[Field] = &[
    Field("if_prefix", "Condition/KeyPrefixEquals", Text),
    Field("if_status", "Condition/HttpErrorCodeReturnedEquals", Number),
    Field("host", "Redirect/HostName", Text),
    Field("protocol", "Redirect/Protocol", Text),
    Field("key", "Redirect/ReplaceKeyWith", Text),
    Field("prefix", "Redirect/ReplaceKeyPrefixWith", Text),
    Field("status", "Redirect/HttpRedirectCode", Number),
];
const NOTIFICATION: &[Field] = &[
    Field("id", "Id", Text),
    Field("target", "Queue", Prefixed(TARGET_ARN)),
    Field("arn", "Queue", Text),
    Field("events", "Event", Texts),
    Field("prefix", "Filter/S3Key/FilterRule", Named("prefix")),
    Field("suffix", "Filter/S3Key/FilterRule", Named("suffix")),
];
const ACCESS_LOG: &[Field] = &[
    Field("bucket", "TargetBucket", Text),
    Field("prefix", "TargetPrefix", Text),
    Field("partition_by", "TargetObjectKeyFormat/PartitionedPrefix/PartitionDateSource", Text),
    Field("simple_prefix", "TargetObjectKeyFormat/SimplePrefix", Marker),
];
const LIFECYCLE: &[Field] = &[
    Field("id", "ID", Text),
    Field("prefix", "Filter/And/Prefix", Text),
    Field("tags", "Filter/And/Tag", Pairs),
    Field("larger_than", "Filter/And/ObjectSizeGreaterThan", Size),
    Field("smaller_than", "Filter/And/ObjectSizeLessThan", Size),
    Field("enabled", "Status", Switch(["Disabled", "Enabled"])),
    Field("expire_days", "Expiration/Days", Number),
    Field("expire_date", "Expiration/Date", Date),
    Field("expire_delete_markers", "Expiration/ExpiredObjectDeleteMarker", Flag),
    Field("noncurrent_expire_days", "NoncurrentVersionExpiration/NoncurrentDays", Number),
    Field("noncurrent_keep", "NoncurrentVersionExpiration/NewerNoncurrentVersions", Number),
    Field("abort_uploads_days", "AbortIncompleteMultipartUpload/DaysAfterInitiation", Number),
    Field("transitions", "Transition", Tables(TRANSITION)),
    Field("noncurrent_transitions", "NoncurrentVersionTransition", Tables(NONCURRENT_TRANSITION)),
];
const TRANSITION: &[Field] = &[
    Field("days", "Days", Number),
    Field("date", "Date", Date),
    Field("storage_class", "StorageClass", Text),
];
const NONCURRENT_TRANSITION: &[Field] = &[
    Field("days", "NoncurrentDays", Number),
    Field("keep", "NewerNoncurrentVersions", Number),
    Field("storage_class", "StorageClass", Text),
];
const INVENTORY_FIELDS: &[Field] = &[
    Field("id", "Id", Text),
    Field("enabled", "IsEnabled", Switch(["false", "true"])),
    Field("prefix", "Filter/Prefix", Text),
    Field("frequency", "Schedule/Frequency", Text),
    Field("versions", "IncludedObjectVersions", Text),
    Field("fields", "OptionalFields/Field", Texts),
    Field("format", "Destination/S3BucketDestination/Format", Text),
    Field("bucket", "Destination/S3BucketDestination/Bucket", Prefixed("arn:aws:s3:::")),
    Field("bucket_prefix", "Destination/S3BucketDestination/Prefix", Text),
    Field("sse_s3", "Destination/S3BucketDestination/Encryption/SSE-S3", Marker),
    Field("kms_key", "Destination/S3BucketDestination/Encryption/SSE-KMS/KeyId", Text),
];

/// A setting that a file declares.
#[derive(Clone)]
pub(super) struct Declared {
    pub(super) document: &'static Document,
    pub(super) line: usize,
    /// `None` removes the setting.
    pub(super) setting: Option<BucketSetting>,
    /// The body of the PUT. `None` if it takes a DELETE.
    pub(super) xml: Option<String>,
    /// An existing setting is left as it is: `object_lock = true` keeps the default retention.
    pub(super) is_only_enabled: bool,
}

impl Declared {
    /// The bucket to which the setting makes the server write.
    pub(super) fn destination(&self) -> Option<&BucketName> {
        match self.setting.as_ref()? {
            BucketSetting::Logging(logging) => Some(&logging.bucket),
            BucketSetting::Inventory(all) => all.values().next().map(|it| &it.destination),
            _ => None,
        }
    }

    /// The encryption that the setting makes the server apply.
    pub(super) fn encryption(&self) -> Option<&DefaultEncryption> {
        match self.setting.as_ref()? {
            BucketSetting::Encryption(encryption) => encryption.default.as_ref(),
            BucketSetting::Inventory(all) => all.values().next()?.encryption.as_ref(),
            _ => None,
        }
    }
}

impl Document {
    pub(super) fn key(&self) -> &'static str {
        self.field.0
    }

    pub(super) fn declare(&'static self, node: &Node) -> Checked<Declared> {
        let is_lock = self.kind == SettingKind::ObjectLock;
        let is_only_enabled = is_lock && matches!(node.value, Value::Flag(true));
        let is_removed = match &node.value {
            Value::Flag(false) => true,
            Value::Array(items) | Value::Table(items) => items.is_empty() && !is_lock,
            _ => false,
        };
        let (line, mut xml) = (node.line, Xml::new(self.root));
        if is_removed && ![SettingKind::Ownership, SettingKind::Inventory].contains(&self.kind) {
            let has_delete =
                ![SettingKind::Notifications, SettingKind::Logging].contains(&self.kind);
            let xml = (!has_delete).then(|| xml.to_string());
            return Ok(Declared { document: self, line, setting: None, xml, is_only_enabled });
        }
        if is_lock {
            xml.add(LOCK_ENABLED.1, "Enabled".to_owned());
        }
        self.check_rules(node)?;
        if !is_only_enabled {
            xml.write(self.field, node)?;
        }
        let setting = self.parse(&xml, node)?;
        Ok(Declared { document: self, line, setting, xml: Some(xml.to_string()), is_only_enabled })
    }

    /// Checks each rule alone, so that a mistake is reported on its own line.
    fn check_rules(&self, node: &Node) -> Checked<()> {
        let Field(_, path, Tables(fields)) = self.field else { return Ok(()) };
        for rule in node.items()? {
            let mut xml = Xml::new(self.root);
            xml.append(path).write_table(fields, rule)?;
            self.parse(&xml, rule)?;
        }
        Ok(())
    }

    fn parse(&self, xml: &Xml, node: &Node) -> Checked<Option<BucketSetting>> {
        parse(self.kind, xml.to_string().as_bytes()).map_err(|error| {
            node.problem(format_args!("invalid {}: {}", self.key(), error.message))
        })
    }

    /// The value for a setting of a bucket of `account`. `None` if a file cannot express it.
    pub(super) fn export(&self, setting: &BucketSetting, account: &str) -> Option<toml::Value> {
        let mut xml = Xml::of(&render(&portable(setting.clone(), account)).ok()?);
        xml.read(LOCK_ENABLED);
        xml.read(self.field).filter(|_| xml.is_consumed())
    }
}

/// Chooses one of the equivalent spellings of a setting, which names neither region nor account.
fn portable(mut setting: BucketSetting, account: &str) -> BucketSetting {
    let shorten = |encryption: &mut Option<DefaultEncryption>| {
        if let Some(DefaultEncryption::Named(Some(id))) = encryption
            && let Some(key) = kms_key(id, account).ok().filter(|key| key.account == account)
        {
            *id = key.name;
        }
    };
    match &mut setting {
        BucketSetting::Lifecycle(lifecycle) => {
            lifecycle.rules.iter_mut().for_each(|rule| rule.filter.form = FilterForm::And);
        }
        BucketSetting::Notifications(notifications) => {
            for rule in &mut notifications.rules {
                rule.element = RuleElement::Queue;
                // MinIO's ARNs select other events, and allow wildcards.
                if !rule.is_minio() {
                    rule.arn = format!("{TARGET_ARN}{}", rule.target);
                }
            }
        }
        BucketSetting::Encryption(encryption) => shorten(&mut encryption.default),
        BucketSetting::Inventory(all) => {
            for inventory in all.values_mut() {
                inventory.destination_account = None;
                shorten(&mut inventory.encryption);
            }
        }
        _ => {}
    }
    setting
}
