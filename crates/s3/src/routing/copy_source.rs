//! The `x-amz-copy-source` header.

use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::{Query, Request, parse_bucket, parse_key};
use crate::protocol::version::parse_version;
use crate::storage::Place;
use ashlar_types::{ForeignId, VersionName};
use percent_encoding::percent_decode_str;

/// Where a copy comes from: a version of a key, or its newest one.
pub(crate) struct Source {
    pub(crate) place: Place,
    pub(crate) version: Option<VersionName>,
    pub(crate) foreign_id: Option<ForeignId>,
}

impl Source {
    pub(crate) fn of(request: &Request) -> S3Result<Self> {
        let bad =
            |what: &str| S3Error::new(Code::InvalidArgument, format!("x-amz-copy-source {what}"));
        let text = request.header("x-amz-copy-source")?.ok_or_else(|| bad("is missing"))?;
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let path = percent_decode_str(path).decode_utf8().map_err(|_| bad("is not UTF-8"))?;
        let path = path.strip_prefix('/').unwrap_or(&path);
        if path.starts_with("arn:") {
            return Err(S3Error::not_implemented("copying from an access point"));
        }
        let (bucket, key) = path
            .split_once('/')
            .filter(|(_, key)| !key.is_empty())
            .ok_or_else(|| bad("must have the form bucket/key"))?;
        let (version, foreign_id) = match Query::parse(query)?.0.as_slice() {
            [] => (None, None),
            [(name, id)] if name == "versionId" => (Some(parse_version(id)?), ForeignId::new(id)),
            _ => return Err(bad("accepts only ?versionId; URL-encode the key")),
        };
        let place =
            Place { bucket: parse_bucket(bucket)?, key: parse_key(request.stored_key(key))? };
        Ok(Self { place, version, foreign_id })
    }
}
