//! Parses response bodies and writes request bodies. An unexpected document never counts as an empty list.

use super::listing::{Entry, Listing, Marker, NULL_VERSION};
use ashlar_s3::xml::{self, Element};
use ashlar_types::Tags;
use ashlar_types::lock::{LockMode, Retention};
use percent_encoding::percent_decode_str;
use std::fmt::Display;
use std::str::FromStr;

type Parsed<T> = Result<T, InvalidDocument>;

/// Why a response body cannot be used.
#[derive(Debug)]
pub(crate) struct InvalidDocument(pub(crate) String);

/// The root element, if the body is an S3 error document.
pub(crate) fn error(bytes: &[u8]) -> Option<Element> {
    root(bytes, &["Error"]).ok()
}

pub(crate) fn buckets(bytes: &[u8]) -> Parsed<Vec<String>> {
    let root = root(bytes, &["ListAllMyBucketsResult"])?;
    if nonempty(&root, "ContinuationToken").is_some() {
        return Err(invalid("the list of buckets is incomplete"));
    }
    let buckets = children(&root, "Buckets").flat_map(|list| children(list, "Bucket"));
    buckets.map(|bucket| field(bucket, "Name")).collect()
}

pub(crate) fn uploads(bytes: &[u8]) -> Parsed<Vec<String>> {
    let root = root(bytes, &["ListMultipartUploadsResult"])?;
    children(&root, "Upload").map(|upload| key(upload, "Key", is_encoded(&root))).collect()
}

/// The id in the response to CreateMultipartUpload.
pub(crate) fn upload_id(bytes: &[u8]) -> Option<String> {
    xml::parse(bytes).ok()?.raw_text("UploadId").map(str::to_owned)
}

/// The body of CompleteMultipartUpload, for parts that are numbered from 1.
pub(crate) fn complete_upload(etags: &[String]) -> String {
    let mut parts = String::new();
    for (number, etag) in (1..).zip(etags) {
        let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

/// Some stores ignore a query parameter that they do not know, and list the bucket.
pub(crate) fn is_object_listing(bytes: &[u8]) -> bool {
    root(bytes, &["ListBucketResult"]).is_ok()
}

pub(crate) fn has_versions(bytes: &[u8]) -> Parsed<bool> {
    Ok(nonempty(&root(bytes, &["VersioningConfiguration"])?, "Status").is_some())
}

/// MinIO can exclude keys from versioning.
pub(crate) fn is_fully_versioned(document: &[u8]) -> bool {
    xml::parse(document).is_ok_and(|root| {
        root.raw_text("Status") == Some("Enabled")
            && root.raw_text("ExcludeFolders") != Some("true")
            && root.children.iter().all(|child| child.name != "ExcludedPrefixes")
    })
}

pub(crate) fn versions(bytes: &[u8], previous: Option<&Marker>) -> Parsed<Listing> {
    let root = root(bytes, &["ListVersionsResult"])?;
    listing(&root, previous, || {
        let key = key(&root, "NextKeyMarker", is_encoded(&root))?;
        Ok(Marker { key, version: nonempty(&root, "NextVersionIdMarker") })
    })
}

pub(crate) fn objects(bytes: &[u8], previous: Option<&Marker>) -> Parsed<Listing> {
    let root = root(bytes, &["ListBucketResult"])?;
    listing(&root, previous, || {
        Ok(Marker { key: field(&root, "NextContinuationToken")?, version: None })
    })
}

fn listing(
    root: &Element,
    previous: Option<&Marker>,
    next: impl FnOnce() -> Parsed<Marker>,
) -> Parsed<Listing> {
    let next = field::<bool>(root, "IsTruncated")?.then(next).transpose()?;
    if next.as_ref().is_some_and(|next| next.key.is_empty() || Some(next) == previous) {
        return Err(invalid("the listing does not advance"));
    }
    let (mut listing, is_encoded) = (Listing { next, ..Listing::default() }, is_encoded(root));
    for child in &root.children {
        match child.name.as_str() {
            "Version" | "DeleteMarker" | "Contents" => {
                listing.entries.push(entry(child, is_encoded)?);
            }
            "CommonPrefixes" => listing.prefixes.push(key(child, "Prefix", is_encoded)?),
            _ => {}
        }
    }
    Ok(listing)
}

fn entry(element: &Element, is_encoded: bool) -> Parsed<Entry> {
    let is_marker = element.name == "DeleteMarker";
    let etag = element.raw_text("ETag").filter(|_| !is_marker).unwrap_or_default();
    Ok(Entry {
        key: key(element, "Key", is_encoded)?,
        version: nonempty(element, "VersionId").unwrap_or_else(|| NULL_VERSION.to_owned()),
        is_latest: element.name == "Contents" || field(element, "IsLatest")?,
        is_marker,
        modified_ms: time_ms(element, "LastModified")?,
        etag: etag.trim_matches('"').to_owned(),
        size: if is_marker { 0 } else { field(element, "Size")? },
    })
}

pub(crate) fn tags(bytes: &[u8]) -> Parsed<Tags> {
    let root = root(bytes, &["Tagging"])?;
    let tags = children(&root, "TagSet").flat_map(|set| children(set, "Tag"));
    tags.map(|tag| Ok((field(tag, "Key")?, nonempty(tag, "Value").unwrap_or_default()))).collect()
}

pub(crate) fn retention(bytes: &[u8]) -> Parsed<Option<Retention>> {
    let root = root(bytes, &["Retention", "ObjectLockRetention"])?;
    let mode = match nonempty(&root, "Mode").as_deref() {
        None => return Ok(None),
        Some("GOVERNANCE") => LockMode::Governance,
        Some("COMPLIANCE") => LockMode::Compliance,
        Some(_) => return Err(invalid("unknown retention mode")),
    };
    Ok(Some(Retention { mode, until_ms: time_ms(&root, "RetainUntilDate")? }))
}

pub(crate) fn legal_hold(bytes: &[u8]) -> Parsed<Option<bool>> {
    match nonempty(&root(bytes, &["LegalHold", "ObjectLockLegalHold"])?, "Status").as_deref() {
        None => Ok(None),
        Some(status @ ("ON" | "OFF")) => Ok(Some(status == "ON")),
        Some(_) => Err(invalid("unknown legal hold status")),
    }
}

/// `size` replaced `quota` in 2023. Zero means that there is no limit.
pub(crate) fn quota(bytes: &[u8]) -> Parsed<Option<u64>> {
    let json: serde_json::Value = serde_json::from_slice(bytes).map_err(invalid)?;
    match ["size", "quota"].map(|name| json[name].as_u64()) {
        [None, None] => Err(invalid("the quota has no size")),
        sizes => Ok(sizes.into_iter().flatten().find(|&size| size > 0)),
    }
}

pub(crate) fn deployment_id(bytes: &[u8]) -> Option<String> {
    let json: serde_json::Value = serde_json::from_slice(bytes).ok()?;
    json["deploymentID"].as_str().filter(|id| (1..=64).contains(&id.len())).map(str::to_owned)
}

fn invalid(reason: impl Display) -> InvalidDocument {
    InvalidDocument(reason.to_string())
}

fn root(bytes: &[u8], names: &[&str]) -> Parsed<Element> {
    let root = xml::parse(bytes).ok().filter(|root| names.contains(&root.name.as_str()));
    root.ok_or_else(|| {
        invalid(format!("expected a complete {} document from an S3 endpoint", names[0]))
    })
}

fn children<'a>(parent: &'a Element, name: &'a str) -> impl Iterator<Item = &'a Element> {
    parent.children.iter().filter(move |child| child.name == name)
}

fn nonempty(parent: &Element, name: &str) -> Option<String> {
    parent.raw_text(name).filter(|text| !text.is_empty()).map(str::to_owned)
}

fn field<T: FromStr>(parent: &Element, name: &str) -> Parsed<T> {
    let value = parent.raw_text(name).and_then(|text| text.parse().ok());
    value.ok_or_else(|| invalid(format!("{} has no valid {name}", parent.name)))
}

fn time_ms(parent: &Element, name: &str) -> Parsed<u64> {
    Ok(field::<jiff::Timestamp>(parent, name)?.as_millisecond().try_into().unwrap_or_default())
}

/// A store that ignores `encoding-type` does not repeat it.
fn is_encoded(root: &Element) -> bool {
    root.raw_text("EncodingType") == Some("url")
}

fn key(parent: &Element, name: &str, is_encoded: bool) -> Parsed<String> {
    let text: String = field(parent, name)?;
    if !is_encoded {
        return Ok(text);
    }
    Ok(percent_decode_str(&text.replace('+', " ")).decode_utf8().map_err(invalid)?.into_owned())
}
