//! The JSON form of the change feed, which the S3 port and the admin API share.

use crate::event_names;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::time::iso_exact;
use ashlar_types::KEY_BYTES_MAX;
use ashlar_types::feed::{Event, EventVersion, FeedCursor, FeedStart, Source};
use ashlar_types::notification::EventType;
use serde::Serialize;
use std::borrow::Cow;

/// The policy action for reading a feed.
pub const LIST_CHANGES: &str = "s3:ListBucketChanges";
/// A feed shows what these show, so a `Deny` of either also denies reading it.
pub const LISTINGS: [&str; 2] = ["s3:ListBucket", "s3:ListBucketVersions"];

/// An event as clients see it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Change<'a> {
    pub(crate) event: &'static str,
    pub(crate) key: Cow<'a, str>,
    #[serde(flatten)]
    pub(crate) version: Version,
    pub(crate) time: String,
    pub(crate) sequencer: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) principal: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<String>,
    current: Option<Version>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Version {
    #[serde(skip_serializing_if = "Option::is_none")]
    version_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    e_tag: Option<String>,
}

impl<'a> Change<'a> {
    /// Only a member of the account that owns the bucket sees callers and their addresses.
    pub fn new(event: &'a Event, is_member: bool) -> Self {
        let (principal, requester) = match &event.source {
            Source::Request(requester) if requester.principal.is_empty() => ("ashlar", None),
            Source::Request(requester) => (requester.principal.as_str(), Some(requester)),
            Source::Lifecycle(_) => ("ashlar:lifecycle", None),
            Source::Import(_) => ("ashlar:migration", None),
        };
        Self {
            event: event_names::of_s3(EventType::of(event)),
            key: String::from_utf8_lossy(&event.key),
            version: Version::of(&event.version),
            time: iso_exact(event.source.time_ms()),
            sequencer: format!("{:016X}", event.sequencer.0),
            principal: is_member.then_some(principal),
            source_address: requester
                .and_then(|it| it.address)
                .filter(|_| is_member)
                .map(|address| address.to_string()),
            request_id: requester.map(|it| format!("{:016X}", it.request_id)),
            current: event.current_object().map(Version::of),
        }
    }
}

impl Version {
    fn of(version: &EventVersion) -> Self {
        let foreign_id = version.foreign_id.as_ref().map(|id| id.as_str().to_owned());
        Self {
            version_id: foreign_id.or_else(|| version.name.map(|name| name.to_string())),
            size: version.content.map(|(size, _)| size),
            e_tag: version.content.map(|(_, etag)| etag.to_string()),
        }
    }
}

/// Where a read starts. `start` is `latest`, which is the default, or `oldest`; a cursor takes precedence.
///
/// The cursor must be for `prefix`, because that is what the request is authorised for.
pub fn parse_start(prefix: &str, start: Option<&str>, cursor: Option<&str>) -> S3Result<FeedStart> {
    let invalid = |message: &str| S3Error::new(Code::InvalidArgument, message);
    if prefix.len() > KEY_BYTES_MAX {
        return Err(invalid("the prefix is longer than 1024 bytes"));
    }
    let first = match start {
        None | Some("latest") => FeedStart::Latest(prefix.into()),
        Some("oldest") => FeedStart::Oldest(prefix.into()),
        Some(_) => return Err(invalid("'start' must be latest or oldest")),
    };
    let Some(text) = cursor else { return Ok(first) };
    let cursor = text.trim().parse::<FeedCursor>().map_err(|error| invalid(&error.to_string()))?;
    if cursor.prefix() != prefix.as_bytes() {
        return Err(invalid("the cursor was issued for another prefix; use the same prefix"));
    }
    Ok(FeedStart::After(cursor))
}
