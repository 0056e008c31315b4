//! MinIO's ListenBucketNotification, which `mc watch` uses: an endless response with one JSON document per line.
//!
//! It reads a temporary change feed. The client has no cursor, so the response ends with an error wherever it could miss events.

mod filter;

use super::Handler;
use super::keep_alive::Timer;
use crate::access::{Authorizer, Check};
use crate::config::WallClock;
use crate::feed::{Change, parse_start};
use crate::notification::record::Records;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{self, Answer};
use crate::storage::failure::done;
use crate::storage::response_memory::reserve;
use crate::storage::{Failure, GetRequest, Place, Share, Storage};
use ashlar_types::encryption::Scheme;
use ashlar_types::feed::{Current, Event, FeedPage, FeedRequest, FeedStart, WAIT_MAX};
use ashlar_types::{BucketName, Description, ObjectKey, Span};
use bytes::Bytes;
use filter::Filter;
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;
use std::time::Duration;

/// A line without records, which clients ignore. It keeps the connection open.
const PING: &str = "{\"Records\":null}\n";
const PING_SECONDS: u64 = 10;
/// Each ping follows a scan of all ranges.
const PING_SECONDS_MIN: u64 = 5;
/// Also the most objects whose metadata is read at once.
const PAGE_EVENTS: u32 = 64;
const RETRY_AFTER: Duration = Duration::from_secs(1);

struct Listener {
    storage: Box<dyn Storage>,
    authorizer: Arc<Authorizer>,
    clock: WallClock,
    timer: Option<Timer>,
    request: FeedRequest,
    filter: Filter,
    bucket: BucketName,
    account: String,
    region: String,
    /// The memory of the lines that are being sent.
    shares: Vec<Share>,
}

impl Handler<'_> {
    pub(crate) async fn listen(&self) -> S3Result<Answer> {
        let filter = Filter::of(&self.request.query)?;
        let ping = Duration::from_secs(
            self.request.number("ping")?.unwrap_or(PING_SECONDS).max(PING_SECONDS_MIN),
        );
        let prefix = self.request.query.get("prefix").unwrap_or_default();
        let mut request = FeedRequest::new(parse_start(prefix, None, None)?);
        (request.limit, request.is_temporary) = (PAGE_EVENTS, true);
        // Every change that starts after the client has the response's head is reported.
        let first = done(self.storage.read_feed(self.bucket()?, &request).await)?;
        request.wait = ping.min(WAIT_MAX);
        let mut listener = Listener {
            storage: self.authorizer.restricted_storage()?,
            authorizer: Arc::clone(&self.authorizer),
            clock: Arc::clone(self.clock),
            timer: self.timer.cloned(),
            request,
            filter,
            bucket: self.bucket()?.clone(),
            account: self.state()?.account().to_owned(),
            region: self.config.region.clone(),
            shares: Vec::new(),
        };
        let first = done(listener.deliver(first).await)?;
        let rest = stream::unfold(Some(listener), |listener| async {
            let mut listener = listener?;
            Some(match listener.next().await {
                Ok(lines) => (lines, Some(listener)),
                Err(error) => (last_line(&error), None),
            })
        });
        let frames =
            stream::iter([first]).chain(rest).map(|text| Ok(Frame::data(Bytes::from(text))));
        let mut answer = Answer::new(StreamBody::new(frames).boxed_unsync());
        response::set(&mut answer, "content-type", "text/event-stream");
        response::set(&mut answer, "cache-control", "no-cache");
        response::set(&mut answer, "x-accel-buffering", "no");
        Ok(answer)
    }
}

impl Listener {
    /// The next lines. An outage only delays them, because the cursor stays where it was.
    async fn next(&mut self) -> S3Result<String> {
        self.shares.clear();
        let lines = match self.storage.read_feed(&self.bucket, &self.request).await {
            Ok(page) => self.deliver(page).await,
            Err(failure) => Err(failure),
        };
        match (lines, self.timer.clone()) {
            (
                Err(Failure::Unavailable(_) | Failure::Overloaded | Failure::BucketBusy),
                Some(timer),
            ) => {
                timer(RETRY_AFTER).await;
                Ok(PING.to_owned())
            }
            (lines, _) => done(lines),
        }
    }

    /// The lines of a page. The cursor advances only if this succeeds.
    async fn deliver(&mut self, page: FeedPage) -> Result<String, Failure> {
        let authorizer = self.authorizer.check_again((self.clock)()).await.map_err(|error| {
            match error.code {
                Code::ServiceUnavailable | Code::SlowDown => Failure::Unavailable(error.message),
                _ => error.into(),
            }
        })?;
        let mut reads = Vec::new();
        for event in &page.events {
            reads.push(self.line(event, &authorizer));
        }
        let lines = try_join_all(reads).await?.concat();
        self.shares =
            reserve(&*self.storage, lines.len()).await.map_err(|_| Failure::Overloaded)?;
        self.request.start = FeedStart::After(page.cursor);
        Ok(if lines.is_empty() { PING.to_owned() } else { lines })
    }

    /// Empty if the listener does not want the event.
    async fn line(&self, event: &Event, authorizer: &Authorizer) -> Result<String, Failure> {
        let change = Change::new(event, authorizer.is_member());
        let Some(name) = self.filter.name_of(event) else { return Ok(String::new()) };
        let description = self.description(event, &change.key, authorizer).await?;
        let records =
            Records { bucket: self.bucket.as_str(), account: &self.account, region: &self.region };
        let record = records.record(name, event, change, description.as_ref());
        Ok(format!("{}\n", serde_json::json!({ "Records": [record] })))
    }

    /// The metadata of the event's object, if that is still current and the caller could read it with HEAD.
    /// `mc mirror` gives a server-side copy only the metadata in the record.
    async fn description(
        &self,
        event: &Event,
        key: &str,
        authorizer: &Authorizer,
    ) -> Result<Option<Description>, Failure> {
        let (Current::Same, Ok(key)) = (&event.current, ObjectKey::parse(key)) else {
            return Ok(None);
        };
        let place = Place { bucket: self.bucket.clone(), key };
        let (found, attributes) =
            match self.storage.get(GetRequest::new(&place, None, Span::Nothing)).await {
                Err(Failure::NoSuchKey | Failure::DeleteMarker { .. }) => return Ok(None),
                found => found?,
            };
        let (key, object) = (Some(&place.key), Some(&attributes));
        let is_shown = event.version.content == Some((found.record.size, found.record.etag))
            && attributes
                .encryption()
                .is_none_or(|encryption| encryption.scheme != Scheme::Customer)
            && authorizer.allows(&Check {
                action: "s3:GetObject",
                key,
                object,
                ..authorizer.on_target()
            });
        Ok(is_shown.then_some(found.record.description))
    }
}

/// MinIO's clients reconnect silently when the response just ends, but report a line with this field.
fn last_line(error: &S3Error) -> String {
    format!(
        "{}\n",
        serde_json::json!({ "Err": format!("{}: {}", error.code.as_str(), error.message) })
    )
}
