//! MinIO's ListenBucketNotification, which `mc watch` uses: an endless response with one JSON document per line.
//!
//! It reads a temporary change feed. The client has no cursor, so the response ends with an error wherever it could miss events.

mod record;

use super::Handler;
use super::keep_alive::Timer;
use crate::access::Authorizer;
use crate::config::WallClock;
use crate::feed::parse_start;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::response::{self, Answer};
use crate::storage::failure::{done, refusal};
use crate::storage::{Failure, Storage};
use ashlar_types::feed::{Event, FeedPage, FeedRequest, FeedStart, WAIT_MAX};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use record::{Filter, Records};
use std::sync::Arc;
use std::time::Duration;

/// A line without records, which clients ignore. It keeps the connection open.
const PING: &str = "{\"Records\":null}\n";
const PING_SECONDS: u64 = 10;
/// Each ping follows a scan of all ranges.
const PING_SECONDS_MIN: u64 = 5;
/// Pages are not charged to the memory budget. With this and the limit on an account's readers, they stay small.
const PAGE_EVENTS: u32 = 64;
const RETRY_AFTER: Duration = Duration::from_secs(1);

struct Listener {
    storage: Box<dyn Storage>,
    authorizer: Arc<Authorizer>,
    clock: WallClock,
    timer: Option<Timer>,
    request: FeedRequest,
    filter: Filter,
    records: Records,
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
            records: Records::new(self.state()?, &self.config.region, self.authorizer.is_member()),
        };
        let first = listener.advance(first);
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
        let outage = match self.storage.read_feed(&self.records.bucket, &self.request).await {
            Ok(page) => match self.authorizer.check_again((self.clock)()).await {
                Ok(()) => return Ok(self.advance(page)),
                Err(error) if matches!(error.code, Code::ServiceUnavailable | Code::SlowDown) => {
                    error
                }
                Err(denial) => return Err(denial),
            },
            Err(failure @ (Failure::Unavailable(_) | Failure::BucketBusy)) => refusal(&failure),
            Err(failure) => return Err(refusal(&failure)),
        };
        let pause = self.timer.as_ref().ok_or(outage)?(RETRY_AFTER);
        pause.await;
        Ok(PING.to_owned())
    }

    fn advance(&mut self, page: FeedPage) -> String {
        self.request.start = FeedStart::After(page.cursor);
        let line = |event: &Event| self.records.line(event, &self.filter);
        let lines: String = page.events.iter().filter_map(line).collect();
        if lines.is_empty() { PING.to_owned() } else { lines }
    }
}

/// MinIO's clients reconnect silently when the response just ends, but report a line with this field.
fn last_line(error: &S3Error) -> String {
    format!(
        "{}\n",
        serde_json::json!({ "Err": format!("{}: {}", error.code.as_str(), error.message) })
    )
}
