//! Decides whether a bucket can be migrated into this cluster.

use ashlar_client::{Client, Failure};
use ashlar_types::history::Mode;
use ashlar_types::identity::{FIRST_ACCOUNT, account_of_owner};
use ashlar_types::{BucketName, SettingKind, Versioning};

/// Settings that would expose, delete or lock the copied objects.
const LEFTOVERS: [(SettingKind, &str); 6] = [
    (SettingKind::Policy, "a policy"),
    (SettingKind::Acl, "an ACL"),
    (SettingKind::Lifecycle, "lifecycle rules"),
    (SettingKind::ObjectLock, "object lock"),
    (SettingKind::Cors, "CORS rules"),
    (SettingKind::Website, "a website configuration"),
];

/// The reason why `name` cannot be a destination, if there is one.
pub(super) async fn objection(client: &Client, name: &str) -> Result<Option<String>, Failure> {
    let name = match BucketName::parse(name) {
        Ok(name) => name,
        Err(error) => return Ok(Some(format!("the name is not valid here: {error}"))),
    };
    let Some(bucket) = client.bucket_now(&name).await? else { return Ok(None) };
    let has = |what: &str| Ok(Some(format!("the destination bucket exists and has {what}")));
    if account_of_owner(&bucket.owner) != FIRST_ACCOUNT {
        return has("another owner");
    }
    let usage = client.usage(bucket.row.bucket).await?;
    if usage.objects > 0 || usage.uploading > 0 {
        return has("objects or open uploads");
    }
    for (kind, what) in LEFTOVERS {
        if client.bucket_setting(&bucket, kind).await?.is_some() {
            return has(what);
        }
    }
    if client.history(&bucket).await?.mode() != Mode::Off {
        return has("a history or snapshots");
    }
    if bucket.row.versioning == Versioning::Off { Ok(None) } else { has("versioning") }
}
