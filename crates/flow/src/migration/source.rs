//! The store from which a migration reads. The interface has no operation that modifies it.

pub use crate::s3_client::listing::{Entry, Listing, Marker, NULL_VERSION};

use crate::s3_client::documents::InvalidDocument;
use ashlar_types::Tags;
use ashlar_types::lock::Retention;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::HeaderMap;

/// Read access to an S3 store. Each call sends one request; the caller retries.
#[async_trait]
pub trait Source: Send + Sync + 'static {
    /// A page of versions and delete markers, in the order of the response.
    async fn list_versions(&self, list: ListQuery<'_>) -> Result<Listing, SourceError>;
    /// A page of current objects. Each entry is the latest version, with the id [`NULL_VERSION`].
    async fn list_objects(&self, list: ListQuery<'_>) -> Result<Listing, SourceError>;
    /// The response headers of HeadObject, including checksums.
    async fn head(&self, read: Read<'_>) -> Result<HeaderMap, SourceError>;
    /// The response headers, including checksums, and the body of GetObject.
    async fn get(&self, read: Read<'_>) -> Result<(HeaderMap, Body), SourceError>;
    /// The tags of a version.
    async fn tags(&self, read: Read<'_>) -> Result<Tags, SourceError>;
    /// The retention of a version; `None` if the source says that it has none.
    async fn retention(&self, read: Read<'_>) -> Result<Option<Retention>, SourceError>;
    /// The legal hold of a version; `None` if the source says that it was never set.
    async fn legal_hold(&self, read: Read<'_>) -> Result<Option<bool>, SourceError>;
}

/// The content of an object. A stalled or broken transfer ends with an error.
pub type Body = BoxStream<'static, Result<Bytes, SourceError>>;

/// Selects a page of a listing.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ListQuery<'a> {
    /// The bucket.
    pub bucket: &'a str,
    /// Selects the keys that start with it.
    pub prefix: &'a str,
    /// Groups keys into common prefixes.
    pub delimiter: Option<&'a str>,
    /// The key after which the listing starts; empty for the beginning.
    pub after: &'a str,
    /// [`Listing::next`] of the previous page. It takes precedence over `after`.
    pub resume: Option<&'a Marker>,
    /// The maximum number of entries.
    pub limit: u32,
}

/// Selects a version, or a part of one.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Read<'a> {
    /// The bucket.
    pub bucket: &'a str,
    /// The key.
    pub key: &'a str,
    /// `versionId`; `None` selects the current version.
    pub version: Option<&'a str>,
    /// `partNumber`.
    pub part: Option<u16>,
    /// `Range`: the first byte and the last byte, inclusive.
    pub range: Option<(u64, u64)>,
    /// `If-Match`, without quotes.
    pub if_match: Option<&'a str>,
}

/// Why the source did not return what was requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SourceError {
    /// `NoSuchKey` or `NoSuchVersion`, or a 404 to a HEAD request that names no other cause.
    #[error("the source has no such key or version")]
    NotFound,
    /// A 404 or 405 with `x-amz-delete-marker`, or a 405 to the read of a version.
    #[error("the version is a delete marker at the source")]
    DeleteMarker,
    /// The bucket does not exist. This says nothing about its keys.
    #[error("the source has no such bucket")]
    NoSuchBucket,
    /// The `If-Match` condition failed.
    #[error("the object changed at the source")]
    Changed,
    /// The source cannot store a key or prefix with this name.
    #[error("the source does not accept the name")]
    InvalidName,
    /// The credentials are wrong or lack a permission.
    #[error("the source denied access: {0}")]
    Denied(String),
    /// The source asked for fewer requests.
    #[error("the source is throttling requests: {0}")]
    Throttled(String),
    /// No response arrived, or it reported a server error.
    #[error("the source is unreachable: {0}")]
    Unreachable(String),
    /// A body ended early.
    #[error("the source sent a truncated body: {0}")]
    Truncated(String),
    /// The source does not implement the operation.
    #[error("the source does not implement the operation")]
    NotImplemented,
    /// A response, or the address of the source, cannot be parsed.
    #[error("invalid source or response: {0}")]
    Invalid(String),
    /// Any other error response.
    #[error("the source answered {status} {code}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The S3 error code; empty if there is none.
        code: String,
        /// The source's message.
        message: String,
    },
}

impl From<InvalidDocument> for SourceError {
    fn from(InvalidDocument(reason): InvalidDocument) -> Self {
        Self::Invalid(reason)
    }
}

impl SourceError {
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Throttled(_) | Self::Truncated(_) | Self::Unreachable(_))
    }
}
