//! The condition keys of an S3 request, computed when a policy asks for them.
//!
//! A header or parameter becomes a key only in operations that obey it. Otherwise a client could
//! satisfy a condition with an option that has no effect.

use super::actions::Subject;
use super::authorizer::{Authorizer, Check};
use super::decision::EXISTING_TAG;
use super::origin::TlsVersion;
use crate::protocol::request::{Query, Request};
use crate::protocol::time::iso_exact;
use crate::resources::object_lock::{hold_name, mode_name};
use crate::resources::tagging::OBJECT_TAGS_MAX;
use crate::routing::Operation as Op;
use ashlar_policy::{Context, Options};
use ashlar_types::encryption::Scheme;
use ashlar_types::{Attribute, AttributeKind, Attributes, Tags};
use http::HeaderMap;
use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Condition keys that come from a request body. Names are in lower case, except for tag names.
pub(crate) type BodyKeys = BTreeMap<String, Vec<String>>;

const REQUEST_TAG: &str = "s3:requestobjecttag/";
const REQUEST_TAG_KEYS: &str = "s3:requestobjecttagkeys";
const REMAINING_DAYS: &str = "s3:object-lock-remaining-retention-days";
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The option that names a KMS key.
pub(super) const KEY_ID: &str = "server-side-encryption-aws-kms-key-id";

/// The headers of a new object that policies can test, after `x-amz-`.
const OPTIONS: &[&str] = &[
    "acl",
    "grant-full-control",
    "grant-read",
    "grant-read-acp",
    "grant-write",
    "grant-write-acp",
    "object-lock-legal-hold",
    "object-lock-mode",
    "object-lock-retain-until-date",
    "server-side-encryption",
    KEY_ID,
    "server-side-encryption-customer-algorithm",
    "storage-class",
    "tagging",
    "website-redirect-location",
];

pub(super) struct RequestKeys<'a> {
    authorizer: &'a Authorizer,
    check: &'a Check<'a>,
    tags: OnceCell<Query>,
    /// Set if a policy asked about an object, a body or an upload that has not been read yet.
    pub(super) is_incomplete: Cell<bool>,
}

impl Context for RequestKeys<'_> {
    fn values(&self, key: &str) -> Vec<Cow<'_, str>> {
        let of_body = self.check.body.map(|body| Context::values(body, key)).unwrap_or_default();
        if !of_body.is_empty() {
            return of_body;
        }
        if key == REQUEST_TAG_KEYS {
            return self.tags().map(|(name, _)| name.into()).collect();
        }
        if let Some(name) = key.strip_prefix(REQUEST_TAG) {
            let found = self.tags().filter(|tag| tag.0.eq_ignore_ascii_case(name));
            return found.map(|(_, value)| value.into()).collect();
        }
        self.value(key).into_iter().collect()
    }

    fn options(&self) -> Options<'_> {
        let mut options = Options::default();
        options.budget = Some(&self.authorizer.budget);
        if self.check.is_preliminary {
            let subject = self.authorizer.subject;
            options.is_resource_prefix = subject == Subject::EachKey;
            options.pending_keys = match subject {
                Subject::EachKey => &["s3:versionid"],
                Subject::Account | Subject::Control => {
                    &["aws:requesttag/", "aws:tagkeys", "s3:locationconstraint"]
                }
                Subject::Object | Subject::Path | Subject::Upload => {
                    &[EXISTING_TAG, REQUEST_TAG, REQUEST_TAG_KEYS, "s3:object-lock-"]
                }
            };
        }
        options
    }
}

impl<'a> RequestKeys<'a> {
    pub(super) fn new(authorizer: &'a Authorizer, check: &'a Check<'a>) -> Self {
        Self { authorizer, check, tags: OnceCell::new(), is_incomplete: Cell::new(false) }
    }

    fn value(&self, key: &str) -> Option<Cow<'_, str>> {
        let Authorizer { request, operation, signer, origin, .. } = self.authorizer;
        let header = |name| header(request, name).map(Cow::from);
        let lists = matches!(
            operation,
            Op::ListObjects | Op::ListObjectsV2 | Op::ListObjectVersions | Op::ListMultipartUploads
        );
        let commits =
            matches!(operation, Op::PutObject | Op::CopyObject | Op::CompleteMultipartUpload);
        match key {
            "aws:referer" | "aws:useragent" => claimed(&request.headers, key),
            "s3:tlsversion" => {
                // The connection of a proxy says nothing about that of its client.
                let peer = request.extensions.get::<SocketAddr>()?.ip().to_canonical();
                let version = match request.extensions.get::<TlsVersion>()? {
                    TlsVersion::V1_2 => "1.2",
                    TlsVersion::V1_3 => "1.3",
                };
                (origin.source == Some(peer)).then(|| version.into())
            }
            "s3:x-amz-server-side-encryption-aws-kms-key-id"
                if matches!(
                    operation,
                    Op::PutObject | Op::CopyObject | Op::CreateMultipartUpload
                ) =>
            {
                self.authorizer.new_key_arn().map(Cow::from)
            }
            "aws:requestedregion" => Some(self.authorizer.region.as_ref().into()),
            "s3:authtype" => Some(signer.signing?.auth_type.into()),
            "s3:signatureversion" => Some(signer.signing?.version.into()),
            "s3:signatureage" => {
                Some(origin.now_ms.saturating_sub(signer.signing?.signed_ms).to_string().into())
            }
            "s3:x-amz-content-sha256" => {
                header(&key[3..]).or(Some(Cow::Borrowed("UNSIGNED-PAYLOAD")))
            }
            "s3:versionid" => Some(self.authorizer.foreign_ids.text(self.check.version?).into()),
            // A listing also decides actions on the objects that it shows.
            "s3:prefix" | "s3:delimiter" | "s3:max-keys" if self.check.key.is_some() => None,
            "s3:prefix" if operation.reads_feed() => request.query.get("prefix").map(Cow::from),
            "s3:prefix" | "s3:max-keys" if *operation == Op::SearchObjects => {
                request.query.get(&key[3..]).map(Cow::from)
            }
            "s3:transform" if *operation == Op::GetTransformedObject => {
                request.query.get("transform").map(Cow::from)
            }
            "s3:prefix" | "s3:delimiter" | "s3:max-keys" if lists => {
                request.query.get(&key[3..]).map(Cow::from)
            }
            // Policies require this key to forbid overwrites, which a list of ETags would permit.
            "s3:if-none-match" if commits => header(&key[3..]).filter(|value| value == "*"),
            "s3:if-match" if commits || *operation == Op::DeleteObject => header(&key[3..]),
            "s3:objectcreationoperation" => Some(commits.to_string().into()),
            "s3:x-amz-object-ownership" if *operation == Op::CreateBucket => header(&key[3..]),
            "s3:x-amz-metadata-directive" if *operation == Op::CopyObject => header(&key[3..]),
            "s3:x-amz-copy-source" => {
                let place = &self.authorizer.source.as_ref()?.place;
                Some(format!("{}/{}", place.bucket, place.key.as_str()).into())
            }
            REMAINING_DAYS => {
                let until = self.option("object-lock-retain-until-date")?;
                let until_ms = until.parse::<jiff::Timestamp>().ok()?.as_millisecond();
                Some(remaining_days(until_ms.try_into().ok()?, origin.now_ms).into())
            }
            _ if key.starts_with(EXISTING_TAG) => self.unknown_if(self.check.object.is_none()),
            _ => {
                let name = key.strip_prefix("s3:")?;
                self.option(name.strip_prefix("x-amz-").unwrap_or(name)).map(Cow::from)
            }
        }
    }

    /// One of [`OPTIONS`], if it applies to the operation.
    fn option(&self, name: &str) -> Option<&str> {
        let Authorizer { request, operation, subject, initiator, .. } = self.authorizer;
        if !OPTIONS.contains(&name) {
            return None;
        }
        let applies = match operation {
            _ if *subject == Subject::Upload => {
                let Some(initiator) = initiator.get() else { return self.unknown_if(true) };
                return initiator.as_ref()?.headers.get(name).map(String::as_str);
            }
            Op::StoredAttribute(..) => return self.unknown_if(self.check.object.is_none()),
            Op::CopyObject if name == "tagging" => {
                header(request, "x-amz-tagging-directive") == Some("REPLACE")
            }
            Op::PutObject | Op::CopyObject | Op::CreateMultipartUpload => true,
            Op::CreateBucket | Op::PutBucketAcl | Op::PutObjectAcl => {
                name == "acl" || name.starts_with("grant-")
            }
            _ => false,
        };
        option(request, name).filter(|_| applies)
    }

    /// The handler rejects a request that has more tags than these.
    fn tags(&self) -> impl Iterator<Item = &(String, String)> {
        let parse =
            || self.option("tagging").and_then(|text| Query::parse(text).ok()).unwrap_or_default();
        self.tags.get_or_init(parse).0.iter().take(OBJECT_TAGS_MAX)
    }

    fn unknown_if<T>(&self, is_unknown: bool) -> Option<T> {
        self.is_incomplete.set(self.is_incomplete.get() || is_unknown);
        None
    }
}

/// The value of `aws:referer` or `aws:useragent`. Invalid UTF-8 does not hide it.
pub(super) fn claimed<'a>(headers: &'a HeaderMap, key: &str) -> Option<Cow<'a, str>> {
    let value = headers.get(if key == "aws:referer" { "referer" } else { "user-agent" })?;
    Some(String::from_utf8_lossy(value.as_bytes().trim_ascii())).filter(|text| !text.is_empty())
}

/// The keys of a request that stores this attribute.
pub(crate) fn of_attribute(attribute: Option<&Attribute>, now_ms: u64) -> BodyKeys {
    match attribute {
        Some(Attribute::Tags(tags)) => of_tags(tags, REQUEST_TAG, REQUEST_TAG_KEYS),
        Some(Attribute::Retention(retention)) => [
            ("s3:object-lock-mode", mode_name(retention.mode).to_owned()),
            ("s3:object-lock-retain-until-date", iso_exact(retention.until_ms)),
            (REMAINING_DAYS, remaining_days(retention.until_ms, now_ms)),
        ]
        .map(|(key, value)| (key.to_owned(), vec![value]))
        .into(),
        Some(Attribute::LegalHold(is_on)) => {
            [("s3:object-lock-legal-hold".to_owned(), vec![hold_name(*is_on).to_owned()])].into()
        }
        _ => BodyKeys::new(),
    }
}

/// The keys of a request that would write a replica's attributes into the request's bucket.
pub(crate) fn of_replica(authorizer: &Authorizer, attributes: &Attributes) -> BodyKeys {
    let kinds = [AttributeKind::Tags, AttributeKind::Retention, AttributeKind::LegalHold];
    let of_kind = |kind| of_attribute(attributes.get(kind), authorizer.origin.now_ms);
    let mut keys: BodyKeys = kinds.into_iter().flat_map(of_kind).collect();
    let mut set = |option: &str, value: &str| {
        keys.insert(format!("s3:x-amz-{option}"), vec![value.to_owned()])
    };
    if let Some(Attribute::StorageClass(class)) = attributes.get(AttributeKind::StorageClass) {
        set("storage-class", class);
    }
    match attributes.encryption().map(|encryption| &encryption.scheme) {
        Some(Scheme::Managed) => set("server-side-encryption", "AES256"),
        Some(Scheme::Customer) => set("server-side-encryption-customer-algorithm", "AES256"),
        Some(Scheme::Named(key)) => {
            let mut own = key.clone();
            own.account.clone_from(&authorizer.caller().account.id);
            set(KEY_ID, &authorizer.key_arn(&own));
            set("server-side-encryption", "aws:kms")
        }
        None => None,
    };
    keys
}

/// One key per tag, and the key `names` that lists them.
pub(crate) fn of_tags(tags: &Tags, prefix: &str, names: &str) -> BodyKeys {
    let each = tags.iter().map(|(name, value)| (format!("{prefix}{name}"), vec![value.clone()]));
    each.chain([(names.to_owned(), tags.keys().cloned().collect())]).collect()
}

/// The options that are kept with an upload.
pub(crate) fn options(request: &Request) -> BTreeMap<String, String> {
    OPTIONS.iter().filter_map(|&name| Some((name.into(), option(request, name)?.into()))).collect()
}

fn remaining_days(until_ms: u64, now_ms: u64) -> String {
    until_ms.saturating_sub(now_ms).div_ceil(DAY_MS).to_string()
}

fn option<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    header(request, &format!("x-amz-{name}"))
}

/// The first value. Handlers reject an option that is repeated.
fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    let text = std::str::from_utf8(request.headers.get(name)?.as_bytes()).ok()?;
    Some(text.trim()).filter(|text| !text.is_empty())
}
