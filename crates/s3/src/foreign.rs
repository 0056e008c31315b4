//! Parses the bucket settings that another S3 store returns.
//!
//! Each function appends to `notes` what it had to leave out.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::time::parse_iso;
use crate::protocol::xml::{self, Element};
use crate::resources::encryption::headers::resolve;
use crate::resources::{SETTINGS, lifecycle};
use crate::storage::keys::KeyService;
use ashlar_types::encryption::{DefaultEncryption, Scheme};
use ashlar_types::{BucketSetting, SettingKind, Versioning};
use std::collections::BTreeMap;

/// The query parameter and kind of each setting that can be taken from another store. Replication rules cannot, because they
/// name that store's targets.
pub fn settings() -> impl Iterator<Item = (&'static str, SettingKind)> {
    let all = SETTINGS.iter().map(|resource| (resource.parameter, resource.kind));
    all.filter(|(_, kind)| *kind != SettingKind::Replication)
}

/// Parses a setting as a PUT would. The text of a policy is not checked.
pub fn parse_setting(
    kind: SettingKind,
    body: &[u8],
    notes: &mut Vec<String>,
) -> S3Result<Option<BucketSetting>> {
    parse_setting_with_tiers(kind, body, &BTreeMap::new(), notes)
}

/// Like [`parse_setting`], but keeps the lifecycle transitions to the `tiers` that are mapped to a storage class.
pub fn parse_setting_with_tiers(
    kind: SettingKind,
    body: &[u8],
    tiers: &BTreeMap<String, String>,
    notes: &mut Vec<String>,
) -> S3Result<Option<BucketSetting>> {
    if !is_configured(body) {
        return Ok(None);
    }
    if kind == SettingKind::Lifecycle {
        return Ok(lifecycle::foreign::parse(body, tiers, notes)?.map(BucketSetting::Lifecycle));
    }
    let resource = SETTINGS.iter().find(|resource| resource.kind == kind);
    (resource.ok_or(Code::NotImplemented)?.parse)(body)
}

/// Parses the response of GetBucketVersioning.
pub fn parse_versioning(body: &[u8], notes: &mut Vec<String>) -> S3Result<Versioning> {
    if !is_configured(body) {
        return Ok(Versioning::Off);
    }
    let root = xml::parse(body)?;
    if root.child("ExcludedPrefixes").is_some() || has(&root, "ExcludeFolders", "true") {
        notes.push("exclusions are not supported, so every key keeps versions".to_owned());
    }
    if has(&root, "MfaDelete", "Enabled") {
        notes.push("MFA delete is not supported".to_owned());
    }
    match root.text("Status").as_deref() {
        Some("Enabled") => Ok(Versioning::On),
        Some("Suspended") => Ok(Versioning::Suspended),
        Some("") | None => Ok(Versioning::Off),
        Some(_) => Err(S3Error::new(Code::MalformedXML, "unknown versioning status")),
    }
}

/// Whether a document differs from that of a new bucket.
pub fn is_configured(body: &[u8]) -> bool {
    let Ok(root) = xml::parse(body) else { return !body.trim_ascii().is_empty() };
    match root.name.as_str() {
        "AccessControlPolicy" => has_other_grantee(&root),
        _ => has_text(&root),
    }
}

/// With this header or query parameter, ashlar keeps the leading slashes of keys whatever its settings.
pub const EXACT_KEYS: &str = "x-ashlar-exact-keys";

/// A ListBuckets request with this header also receives the random id of each bucket, if the store is ashlar.
pub const WITH_BUCKET_IDS: &str = "x-ashlar-bucket-ids";
pub(crate) const BUCKET_ID: &str = "AshlarBucketId";

/// The bucket ids in a response of ListBuckets.
pub fn bucket_ids(body: &[u8]) -> S3Result<Vec<String>> {
    let root = xml::parse(body)?;
    let buckets = root.child("Buckets").into_iter().flat_map(|list| &list.children);
    Ok(buckets.filter_map(|one| one.text(BUCKET_ID)).collect())
}

/// The creation time of each bucket in a response of ListBuckets.
pub fn creation_times(body: &[u8]) -> S3Result<BTreeMap<String, u64>> {
    let root = xml::parse(body)?;
    let buckets = root.child("Buckets").into_iter().flat_map(|list| &list.children);
    Ok(buckets
        .filter_map(|one| one.text("Name").zip(parse_iso(&one.text("CreationDate")?)))
        .collect())
}

/// Fails if `account` cannot encrypt new objects with this default.
pub async fn check_encryption(
    keys: &dyn KeyService,
    default: &DefaultEncryption,
    account: &str,
) -> S3Result<()> {
    match resolve(default, account)? {
        Scheme::Named(key) if key.account != account => Err(Code::AccessDenied.into()),
        Scheme::Named(key) => keys.generate_keys(Some(&key)).await.map(drop),
        _ => Ok(()),
    }
}

fn has(element: &Element, child: &str, text: &str) -> bool {
    element.text(child).as_deref() == Some(text)
}

fn has_text(element: &Element) -> bool {
    match element.children.as_slice() {
        [] => !element.is_empty(),
        children => children.iter().any(has_text),
    }
}

fn has_other_grantee(acl: &Element) -> bool {
    let id = |element: &Element| element.text("ID").unwrap_or_default();
    let owner = acl.child("Owner").map(id).unwrap_or_default();
    let grants = acl.child("AccessControlList").into_iter().flat_map(|list| &list.children);
    grants
        .filter_map(|grant| grant.child("Grantee"))
        .any(|grantee| grantee.child("URI").is_some_and(has_text) || id(grantee) != owner)
}
