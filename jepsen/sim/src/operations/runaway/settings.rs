//! Requests that set and remove bucket settings.

use super::request::{BUCKET, Request};
use crate::options::Dice;
use ashlar_s3::DEFAULT_REGION;
use ashlar_types::identity::FIRST_ACCOUNT;
use serde_json::json;

/// The destination of access logs and inventories.
pub(super) const REPORTS: &str = "damaged-reports";
pub(super) const TARGET: &str = "idle";

/// The settings that every bucket accepts.
pub(super) const COMMON: [Setting; 11] = [
    Setting::Tags,
    Setting::Policy,
    Setting::PublicAccessBlock,
    Setting::Cors,
    Setting::Website,
    Setting::Encryption,
    Setting::Lifecycle,
    Setting::ChangeFeed,
    Setting::Notifications,
    Setting::Logging,
    Setting::Inventory,
];

#[derive(Debug, Clone, Copy)]
pub(super) enum Setting {
    Tags,
    Policy,
    PublicAccessBlock,
    Cors,
    Website,
    Encryption,
    Lifecycle,
    ChangeFeed,
    Notifications,
    Logging,
    Inventory,
    Acl,
    Ownership,
    Versioning,
    ObjectLock,
}

impl Setting {
    /// Sets a value that changes no object and stops no request of the workload.
    pub(super) fn harmless(self, dice: &Dice) -> Request {
        let number = dice.between(1, 24);
        let unused = format!("unused-{number}/");
        self.request("PUT").body(match self {
            Self::Acl => return self.request("PUT").header("x-amz-acl", "authenticated-read"),
            Self::Tags => tags(number),
            Self::Policy => policy("Deny", "s3:DeleteObject", &[&format!("/{unused}*")]),
            Self::PublicAccessBlock => block(dice.pick(&["IgnorePublicAcls", "BlockPublicPolicy"])),
            Self::Cors => cors(number),
            Self::Website => xml("WebsiteConfiguration/IndexDocument/Suffix", &format!("{number}.html")),
            Self::Encryption => xml(
                "ServerSideEncryptionConfiguration/Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm",
                dice.pick(&["AES256", "aws:kms"]),
            ),
            Self::Lifecycle => lifecycle(&unused, dice),
            Self::ChangeFeed => xml("ChangeFeedConfiguration/RetentionHours", &number.to_string()),
            Self::Notifications => notifications(&unused),
            Self::Logging => logging(&unused),
            Self::Inventory => inventory(&unused),
            Self::Ownership => ownership("ObjectWriter"),
            Self::Versioning => versioning("Enabled", dice.percent(30)),
            Self::ObjectLock => object_lock(Some("<Mode>GOVERNANCE</Mode><Days>1</Days>")),
        })
    }

    /// Sets a value that deletes, locks or exposes objects, if the setting has one.
    pub(super) fn harmful(self, dice: &Dice) -> Request {
        self.request("PUT").body(match self {
            Self::Acl => return self.request("PUT").header("x-amz-acl", "public-read-write"),
            Self::Policy => policy("Allow", "s3:GetObject", &["/*"]),
            Self::PublicAccessBlock => block("BlockPublicAcls"),
            Self::Lifecycle => lifecycle(dice.pick(&["", "a", "n"]), dice),
            Self::Ownership => {
                ownership(dice.pick(&["BucketOwnerEnforced", "BucketOwnerPreferred"]))
            }
            Self::ObjectLock => object_lock(Some("<Mode>COMPLIANCE</Mode><Years>99</Years>")),
            _ => return self.harmless(dice),
        })
    }

    /// Removes the setting. Versioning and object lock cannot be removed, so this suspends the
    /// former and enables the latter without a default retention.
    pub(super) fn cleared(self) -> Request {
        self.request("PUT").body(match self {
            Self::Acl => return self.request("PUT").header("x-amz-acl", "private"),
            Self::Notifications => xml("NotificationConfiguration", ""),
            Self::Logging => xml("BucketLoggingStatus", ""),
            Self::Versioning => versioning("Suspended", false),
            Self::ObjectLock => object_lock(None),
            _ => return self.request("DELETE"),
        })
    }

    fn request(self, method: &'static str) -> Request {
        let request = Request::new(method, "");
        let parameter = match self {
            Self::Inventory => return request.query("inventory", "").query("id", "report"),
            Self::Tags => "tagging",
            Self::Policy => "policy",
            Self::PublicAccessBlock => "publicAccessBlock",
            Self::Cors => "cors",
            Self::Website => "website",
            Self::Encryption => "encryption",
            Self::Lifecycle => "lifecycle",
            Self::ChangeFeed => "changeFeed",
            Self::Notifications => "notification",
            Self::Logging => "logging",
            Self::Acl => "acl",
            Self::Ownership => "ownershipControls",
            Self::Versioning => "versioning",
            Self::ObjectLock => "object-lock",
        };
        request.query(parameter, "")
    }
}

pub(super) fn deny_all() -> Request {
    Setting::Policy.request("PUT").body(policy("Deny", "s3:*", &["", "/*"]))
}

/// Wraps `content` in the elements of a path such as `Outer/Inner`.
pub(super) fn xml(path: &str, content: &str) -> String {
    path.rsplit('/').fold(content.to_owned(), |inner, name| format!("<{name}>{inner}</{name}>"))
}

pub(super) fn tags(number: u64) -> String {
    xml("Tagging/TagSet/Tag", &format!("<Key>number</Key><Value>{number}</Value>"))
}

fn policy(effect: &str, action: &str, paths: &[&str]) -> String {
    let resources = Vec::from_iter(paths.iter().map(|path| format!("arn:aws:s3:::{BUCKET}{path}")));
    let statement =
        json!({"Effect": effect, "Principal": "*", "Action": action, "Resource": resources});
    json!({"Version": "2012-10-17", "Statement": [statement]}).to_string()
}

fn block(flag: &str) -> String {
    xml("PublicAccessBlockConfiguration", &xml(flag, "true"))
}

fn cors(number: u64) -> String {
    let origin = xml("AllowedOrigin", &format!("https://{number}.example"));
    xml("CORSConfiguration/CORSRule", &format!("{origin}<AllowedMethod>GET</AllowedMethod>"))
}

/// A lifecycle day lasts one second in this simulation.
fn lifecycle(prefix: &str, dice: &Dice) -> String {
    let (age, class) = (xml("NoncurrentDays", "1"), xml("StorageClass", "GLACIER"));
    let current = match dice.percent(50) {
        true => xml("Expiration/Days", "1"),
        false => xml("Transition", &format!("<Days>0</Days>{class}")),
    };
    let noncurrent = match dice.percent(50) {
        true => xml("NoncurrentVersionExpiration", &age),
        false => xml("NoncurrentVersionTransition", &format!("{age}{class}")),
    };
    let filter = xml("Filter/Prefix", prefix);
    let rule = format!("<ID>rule</ID><Status>Enabled</Status>{filter}{current}{noncurrent}");
    xml("LifecycleConfiguration/Rule", &rule)
}

fn notifications(prefix: &str) -> String {
    let fields = [
        xml("Id", "rule"),
        xml("Queue", &format!("arn:aws:sqs:{DEFAULT_REGION}:{FIRST_ACCOUNT}:{TARGET}")),
        xml("Event", "s3:ObjectCreated:*"),
        xml("Filter/S3Key/FilterRule", &format!("<Name>prefix</Name><Value>{prefix}</Value>")),
    ];
    xml("NotificationConfiguration/QueueConfiguration", &fields.concat())
}

fn logging(prefix: &str) -> String {
    let fields = [xml("TargetBucket", REPORTS), xml("TargetPrefix", prefix)];
    xml("BucketLoggingStatus/LoggingEnabled", &fields.concat())
}

fn inventory(prefix: &str) -> String {
    let destination = format!("<Bucket>arn:aws:s3:::{REPORTS}</Bucket><Format>CSV</Format>");
    let fields = [
        xml("Id", "report"),
        xml("IsEnabled", "false"),
        xml("Destination/S3BucketDestination", &destination),
        xml("Filter/Prefix", prefix),
        xml("Schedule/Frequency", "Daily"),
        xml("IncludedObjectVersions", "All"),
    ];
    xml("InventoryConfiguration", &fields.concat())
}

fn ownership(value: &str) -> String {
    xml("OwnershipControls/Rule/ObjectOwnership", value)
}

fn versioning(status: &str, names_mfa: bool) -> String {
    let mfa = if names_mfa { "<MfaDelete>Disabled</MfaDelete>" } else { "" };
    xml("VersioningConfiguration", &format!("<Status>{status}</Status>{mfa}"))
}

fn object_lock(default: Option<&str>) -> String {
    let rule = default.map(|it| xml("Rule/DefaultRetention", it)).unwrap_or_default();
    xml("ObjectLockConfiguration", &format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"))
}
