//! Mirrors current objects to another kind of S3 store, through its ordinary operations.

use super::store::{Store, StoreError};
use super::transfer::{Error, Gone, Outcome, PARTS_AT_ONCE, Route, collect, is_large, key_of};
use crate::multipart::{self, Recovery::Restart, Step};
use crate::s3_client::documents;
use ashlar_outbound::Body;
use ashlar_s3::replica::{mirror_headers, tagging_document};
use ashlar_types::encryption::Scheme;
use ashlar_types::replication::{ItemState, Lane, QueueEntry, ReplicaObject, ReplicaVersion};
use ashlar_types::{AttributeKind, Span, bug};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use http::header::{CONTENT_LENGTH, ETAG, LAST_MODIFIED};
use http::request::Builder;
use http::{HeaderMap, Method, StatusCode};
use jiff::fmt::rfc2822::DateTimeParser;
use md5::{Digest as _, Md5};
use std::sync::atomic::{AtomicBool, Ordering};

const REQUESTS_AT_ONCE: usize = 8;
/// These concern every request, whatever its key.
const LINK_ERRORS: [&str; 6] = [
    "AuthorizationHeaderMalformed",
    "InvalidAccessKeyId",
    "NoSuchBucket",
    "PermanentRedirect",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
];

pub(super) struct Mirror<'a> {
    pub(super) route: &'a Route,
    pub(super) store: &'a Store,
    pub(super) lane: Lane,
}

/// The current object of a key.
#[derive(Clone, Copy)]
struct Current<'a> {
    key: &'a str,
    version: &'a ReplicaVersion,
    object: &'a ReplicaObject,
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let text = error.to_string();
        let StoreError::Answered { status, code, .. } = &error else { return Self::Link(text) };
        match status.as_u16() {
            301 | 307 | 429 | 502..=504 => Self::Link(text),
            _ if LINK_ERRORS.contains(&code.as_str()) => Self::Link(text),
            408 | 409 | 500 => Self::Failed(text),
            _ => Self::Refused(text),
        }
    }
}

impl Mirror<'_> {
    pub(super) async fn send_small(&self, entries: &[QueueEntry]) -> Vec<Outcome> {
        let is_down = &AtomicBool::new(false);
        let send = |entry| async move {
            if is_down.load(Ordering::Relaxed) {
                return Err(Error::Skipped);
            }
            let outcome = Box::pin(self.send(entry)).await;
            is_down.fetch_or(matches!(outcome, Err(Error::Link(_))), Ordering::Relaxed);
            outcome
        };
        stream::iter(Vec::from_iter(entries.iter().map(send)))
            .buffered(REQUESTS_AT_ONCE)
            .collect()
            .await
    }

    pub(super) async fn send(&self, entry: &QueueEntry) -> Outcome {
        let key = &key_of(entry);
        if entry.state == ItemState::Unselected {
            return Ok(());
        }
        // Stores and proxies resolve such paths, and would overwrite or delete another key, perhaps in another bucket.
        if key.starts_with('/')
            || key.contains("//")
            || key.split(['/', '\\']).any(|it| matches!(it, "." | ".."))
        {
            return match entry.state {
                ItemState::Version(..) => Err(Error::Refused(
                    "a mirror cannot have a key with an empty, `.` or `..` segment".to_owned(),
                )),
                _ => Ok(()),
            };
        }
        if entry.state == ItemState::Hidden
            && !bug!("marker-deletes-at-mirror")
            && !self.keeps_versions().await?
        {
            return Ok(());
        }
        if entry.predates_restore
            && let Some(outcome) = self.keep_newer(key, entry).await?
        {
            return outcome;
        }
        let ItemState::Version(version, inline) = &entry.state else {
            return self.delete(key).await;
        };
        let Some(object) = &version.object else { return Ok(()) };
        if version.attributes.encryption().is_some_and(|it| it.scheme == Scheme::Customer) {
            return Err(Error::Refused(
                "an SSE-C object can be replicated only to an ashlar cluster".to_owned(),
            ));
        }
        let current = Current { key, version, object };
        let is_recheck = self.lane == Lane::Recheck;
        if (is_recheck || !entry.has_new_content)
            && let Some(copy) = self.copy_of(current).await?
        {
            let has_tags = version.attributes.get(AttributeKind::Tags).is_some()
                || copy.contains_key("x-amz-tagging-count");
            if is_recheck && !has_tags {
                return Ok(());
            }
            match self.put_tags(current).await {
                // A refused recheck would cause another one, so the object is sent with its tags instead.
                Err(Error::Refused(_)) if is_recheck => {}
                other => return other,
            }
        }
        match inline {
            _ if object.has_parts => self.put_parts(current).await,
            _ if is_large(entry) => self
                .stream(
                    current,
                    self.new_object(Method::PUT, current, &[]),
                    (Span::All, object.size),
                )
                .await
                .map(drop),
            Some(content) => self.put(current, content.clone()).await,
            None => match self.route.open(key, version, Span::All).await? {
                Some(found) => self.put(current, collect(found.content).await?).await,
                None => Ok(()),
            },
        }
    }

    /// The outcome of an entry from a backup, if the mirror has since got an object that may now be the only copy.
    async fn keep_newer(&self, key: &str, entry: &QueueEntry) -> Result<Option<Outcome>, Error> {
        let Some(headers) = self.head(key).await? else { return Ok(None) };
        let modified = headers
            .get(LAST_MODIFIED)
            .and_then(|it| DateTimeParser::new().parse_timestamp(it).ok());
        if modified.is_some_and(|time| time.as_second() < (entry.since_ms / 1000).cast_signed()) {
            return Ok(None);
        }
        let ItemState::Version(version, _) = &entry.state else {
            tracing::warn!(bucket = %self.route.name, key, "not repeating a delete from a backup, because the mirror has a newer object");
            return Ok(Some(Ok(())));
        };
        if version.object.as_ref().is_some_and(|object| has_content(&headers, object)) {
            return Ok(Some(Ok(())));
        }
        let text = "the mirror has an object that is newer than the restored one; copy it back, or overwrite it with `ashlar replication resync`";
        Ok(Some(Err(Error::Refused(text.to_owned()))))
    }

    fn request(&self, method: Method, key: &str, query: &[(&str, &str)]) -> Builder {
        self.store.client.request(method, &self.route.destination.bucket, key, query)
    }

    fn new_object(&self, method: Method, current: Current<'_>, query: &[(&str, &str)]) -> Builder {
        let mut headers = mirror_headers(&current.object.description, &current.version.attributes);
        let class = self.route.destination.storage_class.clone();
        headers.extend(class.map(|class| ("x-amz-storage-class".to_owned(), class)));
        if current.version.attributes.encryption().is_some() {
            headers.push(("x-amz-server-side-encryption".to_owned(), "AES256".to_owned()));
        }
        // A signature covers only ASCII headers, and S3 stores other text as an encoded word.
        let encoded = |text: String| {
            if text.is_ascii() { text } else { format!("=?UTF-8?B?{}?=", STANDARD.encode(text)) }
        };
        let request = self.request(method, current.key, query);
        headers
            .into_iter()
            .fold(request, |request, (name, value)| request.header(name, encoded(value)))
    }

    /// `None` if the key does not exist, or cannot be read.
    async fn head(&self, key: &str) -> Result<Option<HeaderMap>, Error> {
        match self.store.send(self.request(Method::HEAD, key, &[]), Body::default()).await {
            Ok((headers, _)) => Ok(Some(headers)),
            Err(StoreError::Answered {
                status: StatusCode::NOT_FOUND | StatusCode::FORBIDDEN,
                ..
            }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The headers of the key's object, if that has the same content.
    async fn copy_of(
        &self,
        Current { key, object, .. }: Current<'_>,
    ) -> Result<Option<HeaderMap>, Error> {
        Ok(self.head(key).await?.filter(|headers| has_content(headers, object)))
    }

    /// Whether a DeleteObject is known to only add a delete marker. Versioning can be suspended, so this is not cached.
    async fn keeps_versions(&self) -> Result<bool, Error> {
        let request = self.request(Method::GET, "", &[("versioning", "")]);
        match self.store.send(request, Body::default()).await.map_err(Error::from) {
            Ok((_, document)) => Ok(documents::is_fully_versioned(&document)),
            Err(Error::Refused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn delete(&self, key: &str) -> Outcome {
        // In a versioned bucket, each repeated delete would add a marker.
        if self.lane == Lane::Recheck && self.head(key).await?.is_none() {
            return Ok(());
        }
        match self.store.send(self.request(Method::DELETE, key, &[]), Body::default()).await {
            Err(error) if !error.has_code("NoSuchKey") => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn put(&self, current: Current<'_>, content: Bytes) -> Outcome {
        let _admitted = self.store.admit(content.len() as u64).await;
        self.send_bytes(self.new_object(Method::PUT, current, &[]), content).await.map(drop)
    }

    async fn put_tags(&self, current: Current<'_>) -> Outcome {
        let request = self.request(Method::PUT, current.key, &[("tagging", "")]);
        self.send_bytes(request, tagging_document(&current.version.attributes).into())
            .await
            .map(drop)
    }

    /// A bucket with object lock requires the digest.
    async fn send_bytes(&self, request: Builder, body: Bytes) -> Result<Bytes, Error> {
        let request = request.header("content-md5", STANDARD.encode(Md5::digest(&body)));
        Ok(self.store.send(request, body.into()).await?.1)
    }

    /// Streams a span of this size, and returns the store's ETag.
    ///
    /// A signature does not cover a streamed body, so the span is read once before, for its digest.
    async fn stream(
        &self,
        current: Current<'_>,
        request: Builder,
        (span, size): (Span, u64),
    ) -> Result<Step<String, Gone>, Error> {
        let Current { key, version, .. } = current;
        let _admitted = self.store.admit(size).await;
        let Some(found) = self.route.open(key, version, span).await? else {
            return Ok(Step::Abandoned(Gone));
        };
        let md5 = found
            .content
            .try_fold(Md5::new(), |md5, piece| async move { Ok(md5.chain_update(piece)) })
            .await?;
        let request = request.header("content-md5", STANDARD.encode(md5.finalize()));
        let Some(found) = self.route.open(key, version, span).await? else {
            return Ok(Step::Abandoned(Gone));
        };
        match self.store.send(request, self.store.paced(size, found.content)).await {
            Ok((headers, _)) => Ok(Step::Done(
                headers.get(ETAG).and_then(|it| it.to_str().ok()).unwrap_or_default().to_owned(),
            )),
            // The cause may be this object, which must not hold up the others.
            Err(error @ StoreError::Interrupted(_)) => Err(Error::Failed(error.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    async fn put_parts(&self, current: Current<'_>) -> Outcome {
        let Some(found) = self.route.open(current.key, current.version, Span::Nothing).await?
        else {
            return Ok(());
        };
        let parts = &found.record.parts;
        let (_, body) = self
            .store
            .send(self.new_object(Method::POST, current, &[("uploads", "")]), Body::default())
            .await?;
        let upload = documents::upload_id(&body)
            .ok_or_else(|| Error::Failed("the target returned no upload id".to_owned()))?;
        let (key, upload) = (current.key, upload.as_str());
        let send_part = move |index: usize| {
            let query = [("partNumber", &*(index + 1).to_string()), ("uploadId", upload)];
            let span = (Span::Part(parts[index].number), parts[index].size);
            self.stream(current, self.request(Method::PUT, key, &query), span)
        };
        let copy_part = |index| self.route.with_retries(move || send_part(index));
        let complete = |etags: Vec<String>| {
            let request = self.request(Method::POST, key, &[("uploadId", upload)]);
            self.send_bytes(request, documents::complete_upload(&etags).into()).map_ok(Step::Done)
        };
        let abort = || async move {
            let request = self.request(Method::DELETE, key, &[("uploadId", upload)]);
            if let Err(error) = self.store.send(request, Body::default()).await {
                tracing::debug!(%error, "an upload to a mirror was left open");
            }
            Ok(())
        };
        multipart::copy(Restart, parts.len(), PARTS_AT_ONCE, copy_part, complete, abort)
            .await
            .map(drop)
    }
}

fn has_content(headers: &HeaderMap, object: &ReplicaObject) -> bool {
    let has = |name, value: String| headers.get(name).is_some_and(|found| *found == value);
    has(ETAG, format!("\"{}\"", object.etag)) && has(CONTENT_LENGTH, object.size.to_string())
}
