//! The documents and headers of bucket settings and object attributes.
//!
//! Each feature supplies its parsing and rendering, and is listed in the tables below. Routing, version
//! ids, body checks and backend calls are shared.

mod change_feed;
pub(crate) mod cors;
pub(crate) mod encryption;
pub(crate) mod inventory;
pub(crate) mod lifecycle;
mod logging;
pub(crate) mod notification;
pub(crate) mod object_lock;
pub(crate) mod permissions;
pub(crate) mod replication;
pub(crate) mod settings;
mod storage_class;
pub(crate) mod tagging;
pub(crate) mod website;

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::Request;
use crate::protocol::response::Answer;
use ashlar_types::{Attribute, AttributeKind, Attributes, BucketSetting, SettingKind};
use http::StatusCode;
use std::collections::BTreeSet;

pub(crate) static SETTINGS: &[SettingResource] = &[
    permissions::POLICY,
    permissions::OWNERSHIP,
    permissions::PUBLIC_ACCESS_BLOCK,
    tagging::BUCKET,
    cors::BUCKET,
    lifecycle::BUCKET,
    object_lock::BUCKET,
    website::BUCKET,
    encryption::BUCKET,
    change_feed::BUCKET,
    notification::BUCKET,
    replication::BUCKET,
    logging::BUCKET,
];
pub(crate) static ATTRIBUTES: &[AttributeResource] =
    &[tagging::OBJECT, object_lock::RETENTION, object_lock::LEGAL_HOLD];
static HEADERS: &[AttributeHeaders] = &[
    tagging::HEADERS,
    storage_class::HEADERS,
    object_lock::RETENTION_HEADERS,
    object_lock::LEGAL_HOLD_HEADERS,
    replication::HEADERS,
];

pub(crate) type SettingResource = Resource<SettingKind, BucketSetting>;
pub(crate) type AttributeResource = Resource<AttributeKind, Attribute>;

/// A subresource that gets, puts and deletes one stored value.
#[derive(Debug)]
pub(crate) struct Resource<K, V> {
    /// The query parameter. `subresource` lists its methods and operation names.
    pub(crate) parameter: &'static str,
    pub(crate) kind: K,
    /// Validates the body of a PUT. `None` removes the value.
    pub(crate) parse: fn(&[u8]) -> S3Result<Option<V>>,
    /// Answers a GET, also if the value is not set.
    pub(crate) render: fn(Option<&V>) -> S3Result<Answer>,
    pub(crate) put_status: StatusCode,
}

impl<K, V> PartialEq for Resource<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.parameter == other.parameter
    }
}

impl<K, V> Eq for Resource<K, V> {}

/// How an attribute appears in the headers of object requests and responses.
pub(crate) struct AttributeHeaders {
    pub(crate) kind: AttributeKind,
    /// Reads it from a request that creates an object.
    pub(crate) parse: fn(&Request) -> S3Result<Option<Attribute>>,
    /// Whether CopyObject takes it from the source instead.
    pub(crate) is_copied: fn(&Request) -> S3Result<bool>,
    /// Adds it to the response of GetObject or HeadObject.
    pub(crate) render: fn(&mut Answer, &Attribute),
}

/// The attributes that PutObject or CreateMultipartUpload asks for.
pub(crate) fn attributes_of(request: &Request) -> S3Result<Attributes> {
    HEADERS.iter().filter_map(|headers| (headers.parse)(request).transpose()).collect()
}

/// The attributes of a copy.
pub(crate) fn attributes_of_copy(request: &Request, source: &Attributes) -> S3Result<Attributes> {
    let one = |headers: &AttributeHeaders| {
        if (headers.is_copied)(request)? {
            Ok(source.get(headers.kind).cloned())
        } else {
            (headers.parse)(request)
        }
    };
    HEADERS.iter().filter_map(|headers| one(headers).transpose()).collect()
}

pub(crate) fn set_attribute_headers(answer: &mut Answer, attributes: &Attributes) {
    for headers in HEADERS {
        if let Some(attribute) = attributes.get(headers.kind) {
            (headers.render)(answer, attribute);
        }
    }
}

/// Gives each rule without an id the first free one of `rule-1`, `rule-2` and so on.
fn assign_ids(ids: Vec<&mut String>) -> S3Result<()> {
    let mut taken = BTreeSet::new();
    if let Some(id) = ids.iter().find(|id| !id.is_empty() && !taken.insert(String::clone(id))) {
        return Err(S3Error::new(Code::InvalidArgument, format!("two rules have the id {id:?}")));
    }
    let free = (1_u32..).map(|number| format!("rule-{number}")).filter(|id| !taken.contains(id));
    ids.into_iter().filter(|id| id.is_empty()).zip(free).for_each(|(id, free)| *id = free);
    Ok(())
}
