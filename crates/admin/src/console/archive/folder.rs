//! Lists and reads the objects of a folder through the S3 service.

use crate::registry::malformed;
use ashlar_api::ApiError;
use ashlar_host::Clock;
use ashlar_types::BucketName;
use axum::BoxError;
use axum::response::Response;
use futures::future::BoxFuture;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use quick_xml::events::Event;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Together these bound a download's memory at about 25 MiB.
const OBJECTS_MAX: usize = 20_000;
const PATH_BYTES_MAX: usize = 4 << 20;
const PAGE_BYTES_MAX: usize = 4 << 20;
/// An account's rate limit slows a download instead of ending it.
const THROTTLED_RETRIES: usize = 20;
const THROTTLED_PAUSE: Duration = Duration::from_millis(500);

/// Signs and sends a GET request for a path and query.
pub(crate) type Get =
    Box<dyn Fn(&str) -> Result<BoxFuture<'static, Response>, ApiError> + Send + Sync>;

pub(crate) struct Folder {
    bucket: BucketName,
    prefix: String,
    get: Get,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
pub(super) struct Entry {
    /// The key without the folder's prefix.
    pub(super) path: String,
    pub(super) size: u64,
    pub(super) modified: jiff::Timestamp,
}

#[derive(Deserialize)]
struct Query {
    bucket: String,
    #[serde(default)]
    prefix: String,
}

impl Folder {
    pub(crate) fn new(query: &str, get: Get, clock: Arc<dyn Clock>) -> Result<Self, ApiError> {
        let Query { bucket, prefix } = serde_urlencoded::from_str(query).map_err(malformed)?;
        if !prefix.is_empty() && !prefix.ends_with('/') {
            return Err(ApiError::invalid("the prefix of a folder must end with a slash"));
        }
        let bucket = BucketName::parse(&bucket).map_err(ApiError::invalid)?;
        Ok(Self { bucket, prefix, get, clock })
    }

    pub(super) fn name(&self) -> &str {
        self.prefix.rsplit('/').nth(1).unwrap_or_else(|| self.bucket.as_str())
    }

    pub(super) async fn list(&self) -> Result<Vec<Entry>, ApiError> {
        let (mut entries, mut token) = (Vec::<Entry>::new(), None::<String>);
        loop {
            let mut query =
                vec![("list-type", "2"), ("encoding-type", "url"), ("prefix", &self.prefix)];
            query.extend(token.as_deref().map(|token| ("continuation-token", token)));
            let uri = format!("/{}?{}", self.bucket.as_str(), ashlar_sign::query(&query));
            let page = axum::body::to_bytes(self.fetch(&uri).await?.into_body(), PAGE_BYTES_MAX);
            let page = page.await.map_err(ApiError::unavailable)?;
            token = self.parse(&page, &mut entries).map_err(ApiError::unavailable)?;
            let path_bytes: usize = entries.iter().map(|entry| entry.path.len()).sum();
            if entries.len() > OBJECTS_MAX || path_bytes > PATH_BYTES_MAX {
                return Err(ApiError::invalid(format!(
                    "An archive is limited to {OBJECTS_MAX} objects and {} MiB of names. Download a subfolder, or use an S3 client.",
                    PATH_BYTES_MAX >> 20
                )));
            }
            if token.is_none() {
                // The folder's own marker has no name in the archive.
                entries.retain(|entry| !entry.path.is_empty() || entry.size > 0);
                return Ok(entries);
            }
        }
    }

    pub(super) async fn read(&self, path: &str) -> Result<Response, ApiError> {
        let key = format!("{}{path}", self.prefix);
        self.fetch(&ashlar_sign::path(self.bucket.as_str(), &key)).await
    }

    async fn fetch(&self, uri: &str) -> Result<Response, ApiError> {
        for _ in 0..THROTTLED_RETRIES {
            let response = (self.get)(uri)?.await;
            match response.status() {
                StatusCode::OK => return Ok(response),
                StatusCode::SERVICE_UNAVAILABLE => drop(response),
                status => {
                    let message = format!("Cannot read the folder: {status}.");
                    return Err(ApiError::new(status.as_u16(), "FolderUnreadable", message));
                }
            }
            self.clock.sleep(THROTTLED_PAUSE).await;
        }
        Err(ApiError::unavailable("Cannot read the folder: the service is busy. Retry later."))
    }

    /// Appends the entries of a page and returns its continuation token. The values used contain no XML entities.
    fn parse(&self, page: &[u8], entries: &mut Vec<Entry>) -> Result<Option<String>, BoxError> {
        let mut reader = quick_xml::Reader::from_str(str::from_utf8(page)?);
        let (mut entry, mut text, mut token) = (Entry::default(), String::new(), None);
        loop {
            match reader.read_event()? {
                Event::Text(content) => text = content.xml10_content().into_owned(),
                Event::End(element) => match element.local_name().as_ref() {
                    "Key" => {
                        let encoded = text.replace('+', " ");
                        let key = percent_decode_str(&encoded).decode_utf8()?;
                        let path = key.strip_prefix(&self.prefix);
                        entry.path = path.ok_or("a listed key is outside the folder")?.to_owned();
                    }
                    "Size" => entry.size = text.parse()?,
                    "LastModified" => entry.modified = text.parse()?,
                    "Contents" => entries.push(std::mem::take(&mut entry)),
                    "NextContinuationToken" => token = Some(text.clone()),
                    "ListBucketResult" => return Ok(token),
                    _ => {}
                },
                Event::Eof => return Err("the listing is incomplete".into()),
                _ => {}
            }
        }
    }
}
