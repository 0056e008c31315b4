//! Reads an S3 store as a [`Source`]. It sends only GET and HEAD requests.

mod keys;
mod refusal;
mod seaweedfs;

use crate::migration::source::{Body, ListQuery, Listing, NULL_VERSION, Read, Source, SourceError};
use crate::s3_client::{Limits, S3Client, SendError, documents};
use ashlar_outbound::{Outbound, ResponseBody};
use ashlar_sign::Credentials;
use ashlar_types::Tags;
use ashlar_types::lock::Retention;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::header::{CONTENT_RANGE, IF_MATCH, RANGE};
use http::request::Builder;
use http::{HeaderMap, Method, Response};
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DOCUMENT_BYTES_MAX: usize = 32 << 20;
const ERROR_BYTES_MAX: usize = 64 << 10;
/// A listing can take this long on a store with hard disks.
const LIMITS: Limits =
    Limits { response_bytes_max: u64::MAX, stall_timeout: Duration::from_secs(60) };

/// An S3 endpoint and the credentials for it.
pub struct Remote {
    client: S3Client,
    /// Set once the store has answered that it does not implement ListObjectVersions.
    lacks_versions: AtomicBool,
}

impl Remote {
    /// Checks the endpoint's syntax. It sends no request.
    pub fn new(
        outbound: Arc<Outbound>,
        endpoint: &str,
        credentials: Credentials,
    ) -> Result<Self, SourceError> {
        let client = S3Client::new(outbound, endpoint, credentials)
            .ok_or_else(|| invalid("the endpoint must have the form http[s]://HOST[:PORT]"))?;
        Ok(Self::with_client(client))
    }

    pub(crate) fn with_client(client: S3Client) -> Self {
        Self { client, lacks_versions: AtomicBool::new(false) }
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.client.endpoint
    }

    pub(crate) fn access_key(&self) -> &str {
        &self.client.access_key
    }

    /// The names of all buckets.
    pub async fn buckets(&self) -> Result<Vec<String>, SourceError> {
        Ok(documents::buckets(&self.bucket_list().await?)?)
    }

    /// The response of ListBuckets.
    pub(crate) async fn bucket_list(&self) -> Result<Bytes, SourceError> {
        self.document(self.client.get("/", &[]).header(ashlar_s3::foreign::WITH_BUCKET_IDS, "true"))
            .await
    }

    /// A bucket's setting, such as `lifecycle`; `None` if it is not set or not implemented.
    pub async fn subresource(
        &self,
        bucket: &str,
        name: &str,
    ) -> Result<Option<Bytes>, SourceError> {
        let document = optional(self.document(self.on_bucket(bucket, &[(name, "")])).await)?;
        Ok(document.filter(|bytes| !bytes.is_empty() && !documents::is_object_listing(bytes)))
    }

    /// Whether this key has an open multipart upload.
    pub(crate) async fn has_upload(&self, bucket: &str, key: &str) -> Result<bool, SourceError> {
        match self.document(self.on_bucket(bucket, &[("prefix", key), ("uploads", "")])).await {
            Err(SourceError::InvalidName) => Ok(false),
            bytes => Ok(documents::uploads(&bytes?)?.iter().any(|open| open == key)),
        }
    }

    /// The keys of the first 1,000 open multipart uploads. MinIO includes those of other buckets.
    pub async fn open_uploads(&self, bucket: &str) -> Result<Vec<String>, SourceError> {
        let document = self.subresource(bucket, "uploads").await?;
        Ok(document.map_or(Ok(Vec::new()), |bytes| documents::uploads(&bytes))?)
    }

    /// Whether the store is MinIO. A proxy may replace the `Server` header, so MinIO's refusal of
    /// its reserved bucket name also counts.
    pub async fn is_minio(&self) -> Result<bool, SourceError> {
        let request = self.on_bucket("minio", &[("location", "")]);
        let (head, body) = self.exchange(request).await?.into_parts();
        match refusal::classify(head.status, &head.headers, &collect(body, ERROR_BYTES_MAX).await?)
        {
            error @ (SourceError::Unreachable(_) | SourceError::Throttled(_)) => Err(error),
            SourceError::Denied(cause)
                if cause.starts_with("AllAccessDisabled: All access to this resource") =>
            {
                Ok(true)
            }
            _ => Ok(keys::is_from_minio(&head.headers)),
        }
    }

    /// The quota of a MinIO bucket, in bytes.
    pub async fn quota(&self, bucket: &str) -> Result<Option<u64>, SourceError> {
        let request = self.client.get("/minio/admin/v3/get-bucket-quota", &[("bucket", bucket)]);
        let document = optional(self.document(request).await)?;
        Ok(document.map_or(Ok(None), |bytes| documents::quota(&bytes))?)
    }

    /// The id that a MinIO deployment has under all its addresses; `None` if it does not reveal it.
    pub(crate) async fn deployment_id(&self) -> Result<Option<String>, SourceError> {
        match self.document(self.client.get("/minio/admin/v3/info", &[])).await {
            Ok(bytes) => Ok(documents::deployment_id(&bytes)),
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// MinIO's archive of users, groups and policies. It contains secret keys.
    pub async fn export_iam(&self) -> Result<Bytes, SourceError> {
        self.document(self.client.get("/minio/admin/v3/export-iam", &[])).await
    }

    fn on_bucket(&self, bucket: &str, query: &[(&str, &str)]) -> Builder {
        self.client.request(Method::GET, &ashlar_sign::encode(bucket), "", query)
    }

    fn on_object(&self, read: Read<'_>, parameter: Option<(&str, &str)>) -> Builder {
        let lacks_versions = self.lacks_versions.load(Ordering::Relaxed);
        let version = read.version.filter(|id| !(lacks_versions && *id == NULL_VERSION));
        let query: Vec<_> =
            version.map(|id| ("versionId", id)).into_iter().chain(parameter).collect();
        self.client.request(Method::GET, &ashlar_sign::encode(read.bucket), read.key, &query)
    }

    async fn exchange(&self, request: Builder) -> Result<Response<ResponseBody>, SourceError> {
        let response = self.client.send(request, ashlar_outbound::Body::default(), LIMITS);
        Box::pin(response).await.map_err(|error| match error {
            SendError::Malformed(error) => invalid(error),
            SendError::Outbound(error) => SourceError::Unreachable(error.to_string()),
        })
    }

    async fn send(&self, request: Builder) -> Result<(HeaderMap, ResponseBody), SourceError> {
        let (head, body) = self.exchange(request).await?.into_parts();
        if head.status.is_success() {
            return Ok((head.headers, body));
        }
        Err(refusal::classify(head.status, &head.headers, &collect(body, ERROR_BYTES_MAX).await?))
    }

    async fn document(&self, request: Builder) -> Result<Bytes, SourceError> {
        collect(self.send(request).await?.1, DOCUMENT_BYTES_MAX).await
    }

    async fn attribute(&self, read: Read<'_>, name: &str) -> Result<Option<Bytes>, SourceError> {
        optional(self.document(self.on_object(read, Some((name, "")))).await)
    }

    async fn object(
        &self,
        method: Method,
        read: Read<'_>,
    ) -> Result<(HeaderMap, ResponseBody), SourceError> {
        let part = read.part.map(|number| number.to_string());
        let request = self.on_object(read, part.as_deref().map(|number| ("partNumber", number)));
        let mut request = request.method(method).header("x-amz-checksum-mode", "ENABLED");
        if let Some((first, last)) = read.range {
            request = request.header(RANGE, format!("bytes={first}-{last}"));
        }
        if let Some(etag) = read.if_match {
            request = request.header(IF_MATCH, format!("\"{etag}\"").into_bytes());
        }
        let (headers, body) = self.send(request).await.map_err(|error| match error {
            SourceError::Refused { status: 405, code, .. }
                if code == "MethodNotAllowed" && read.version.is_some() =>
            {
                SourceError::DeleteMarker
            }
            other => other,
        })?;
        keys::confirm(self, read, &headers).await?;
        Ok((headers, body))
    }

    /// Parameters in `position` are omitted if they are empty.
    async fn list(
        &self,
        list: ListQuery<'_>,
        kind: (&str, &str),
        position: &[(&str, &str)],
    ) -> Result<(HeaderMap, Bytes), SourceError> {
        let limit = list.limit.to_string();
        let mut query = vec![kind, ("encoding-type", "url"), ("max-keys", &limit)];
        let selection =
            [("prefix", list.prefix), ("delimiter", list.delimiter.unwrap_or_default())];
        query.extend(selection.iter().chain(position).filter(|(_, value)| !value.is_empty()));
        let (headers, body) = self.send(self.on_bucket(list.bucket, &query)).await?;
        Ok((headers, collect(body, DOCUMENT_BYTES_MAX).await?))
    }
}

#[async_trait]
impl Source for Remote {
    async fn list_versions(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        let key = list.resume.map_or(list.after, |marker| &marker.key);
        let version = list.resume.and_then(|marker| marker.version.as_deref());
        let position = [("key-marker", key), ("version-id-marker", version.unwrap_or_default())];
        match self.list(list, ("versions", ""), &position).await {
            Ok((headers, bytes)) => match documents::versions(&bytes, list.resume) {
                Err(_) if documents::is_object_listing(&bytes) => {}
                Err(error) => return Err(error.into()),
                Ok(mut page) => {
                    // A listing that is URL-encoded contains only ASCII.
                    if !bytes.is_ascii() {
                        keys::restore(self, list, &mut page).await?;
                    }
                    if seaweedfs::is_server(&headers) {
                        seaweedfs::correct(self, list, &mut page).await?;
                    }
                    return Ok(page);
                }
            },
            Err(SourceError::NotImplemented) => {}
            Err(error) => return Err(error),
        }
        // MinIO also answers 501 to a marker outside the prefix. Versions must not be lost that way.
        let versioning = self.subresource(list.bucket, "versioning").await?;
        if versioning.map_or(Ok(false), |bytes| documents::has_versions(&bytes))? {
            return Err(SourceError::NotImplemented);
        }
        let listing = self.list_objects(list).await?;
        self.lacks_versions.store(true, Ordering::Relaxed);
        Ok(listing)
    }

    async fn list_objects(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        let position = match list.resume {
            Some(marker) => ("continuation-token", marker.key.as_str()),
            None => ("start-after", list.after),
        };
        let (_, bytes) = self.list(list, ("list-type", "2"), &[position]).await?;
        Ok(documents::objects(&bytes, list.resume)?)
    }

    async fn head(&self, read: Read<'_>) -> Result<HeaderMap, SourceError> {
        match self.object(Method::HEAD, read).await {
            // Reading the empty body returns the connection to the pool.
            Ok((headers, body)) => collect(body, 0).await.map(|_| headers),
            // Without a body, a missing key looks like a missing bucket or a proxy's error.
            Err(SourceError::Refused { code, .. }) if code.is_empty() => {
                Ok(self.object(Method::GET, read).await?.0)
            }
            Err(error) => Err(error),
        }
    }

    async fn get(&self, read: Read<'_>) -> Result<(HeaderMap, Body), SourceError> {
        let (headers, body) = self.object(Method::GET, read).await?;
        if read.range.is_some_and(|(first, _)| first > 0) && !headers.contains_key(CONTENT_RANGE) {
            return Err(invalid("the Range header was ignored"));
        }
        Ok((headers, body.into_stream().map_err(|error| truncated(&error)).boxed()))
    }

    async fn tags(&self, read: Read<'_>) -> Result<Tags, SourceError> {
        let document = self.attribute(read, "tagging").await?;
        Ok(document.map_or(Ok(Tags::new()), |bytes| documents::tags(&bytes))?)
    }

    async fn retention(&self, read: Read<'_>) -> Result<Option<Retention>, SourceError> {
        let document = self.attribute(read, "retention").await?;
        Ok(document.map_or(Ok(None), |bytes| documents::retention(&bytes))?)
    }

    async fn legal_hold(&self, read: Read<'_>) -> Result<Option<bool>, SourceError> {
        let document = self.attribute(read, "legal-hold").await?;
        Ok(document.map_or(Ok(None), |bytes| documents::legal_hold(&bytes))?)
    }
}

fn optional(result: Result<Bytes, SourceError>) -> Result<Option<Bytes>, SourceError> {
    match result {
        Err(error) if refusal::is_unset(&error) => Ok(None),
        result => result.map(Some),
    }
}

async fn collect(body: ResponseBody, bytes_max: usize) -> Result<Bytes, SourceError> {
    let (mut chunks, mut bytes) = (body.into_stream(), Vec::new());
    while let Some(chunk) = chunks.try_next().await.map_err(|error| truncated(&error))? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(invalid(format!("the response exceeds {bytes_max} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes.into())
}

fn invalid(reason: impl Display) -> SourceError {
    SourceError::Invalid(reason.to_string())
}

fn truncated(error: &io::Error) -> SourceError {
    SourceError::Truncated(error.to_string())
}
