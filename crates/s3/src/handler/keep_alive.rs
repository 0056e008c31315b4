//! Keeps the connection alive during a long copy or multipart completion.
//!
//! Like S3, we send `200 OK` and the XML declaration early, then spaces, and finally the result or
//! an `<Error>` document. That document means that nothing was written. If the outcome is unknown,
//! the connection is cut instead (C7).
//!
//! An early response cannot carry a later status or `x-amz-version-id`, which is assigned at commit.
//! Requests that depend on either wait for [`LONG_DELAY`] first.

use super::Handler;
use crate::access::RequestRecord;
use crate::protocol::condition;
use crate::protocol::request::BodyError;
use crate::protocol::response::{self, Answer, OUTCOME};
use crate::protocol::version::set_source_version;
use crate::protocol::xml::DECLARATION;
use crate::resources::encryption::headers::ResponseHeaders;
use crate::routing::Operation;
use ashlar_types::{VersionName, Versioning, WriteCondition};
use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, Either, select};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Returns a future that completes after the given time.
pub type Timer = Arc<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>;

/// The time before an early response, and between its spaces.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a metadata call takes to time out (10 s), and shorter than common client read
/// timeouts (30 to 60 s).
const LONG_DELAY: Duration = Duration::from_secs(20);

/// A request extension that lets the handler start the response before it has finished.
#[derive(Clone)]
pub(crate) struct KeepAlive {
    timer: Timer,
    start: mpsc::Sender<Head>,
}

impl std::fmt::Debug for KeepAlive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeepAlive")
    }
}

/// The facts that are known when an early response starts.
struct Head {
    record: RequestRecord,
    encryption: ResponseHeaders,
    source_version: Option<String>,
}

/// The two ways in which a response can start.
pub(crate) enum Started {
    /// The handler has finished.
    Finished(Answer),
    /// The handler continues as the body is read, and is cancelled if the body is dropped.
    Early(Box<RequestRecord>, Answer),
}

/// Runs a request until it finishes or its handler asks for an early response.
pub(crate) async fn run(
    timer: &Timer,
    respond: impl FnOnce(KeepAlive) -> BoxFuture<'static, Answer>,
) -> Started {
    let (start, mut started) = mpsc::channel(0);
    let work = respond(KeepAlive { timer: Arc::clone(timer), start });
    let (head, work) = match select(work, started.next()).await {
        Either::Left((answer, _)) => return Started::Finished(answer),
        Either::Right(pending) => pending,
    };
    let Some(head) = head else { return Started::Finished(work.await) };
    let rest = stream::unfold(Some((work, Arc::clone(timer))), |state| async {
        let (work, timer) = state?;
        let answer = match select(work, timer(INTERVAL)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(((), work)) => return Some((Ok(" ".into()), Some((work, timer)))),
        };
        Some((root_element(answer).await, None))
    });
    let frames = stream::iter([Ok(Bytes::from(DECLARATION))]).chain(rest).map_ok(Frame::data);
    let mut answer = Answer::new(StreamBody::new(frames).boxed_unsync());
    response::set(&mut answer, "content-type", "application/xml");
    // nginx would otherwise buffer the spaces.
    response::set(&mut answer, "x-accel-buffering", "no");
    set_source_version(&mut answer, head.source_version);
    head.encryption.add_to(&mut answer);
    Started::Early(Box::new(head.record), answer)
}

/// The final document without its declaration, which has already been sent.
async fn root_element(answer: Answer) -> Result<Bytes, BodyError> {
    if answer.headers().contains_key(OUTCOME) {
        return Err("the outcome of the write is unknown".into());
    }
    if answer.status() != StatusCode::OK {
        let request_id = answer.headers().get("x-amz-request-id").and_then(|id| id.to_str().ok());
        tracing::warn!(request_id, status = %answer.status(), "request failed after 200 OK was sent");
    }
    let document = answer.into_body().collect().await?.to_bytes();
    Ok(document.slice_ref(document.strip_prefix(DECLARATION.as_bytes()).unwrap_or(&document)))
}

impl Handler<'_> {
    /// Runs the slow part of a validated request, and starts the response if it takes long.
    pub(crate) async fn keeping_alive<T>(
        &self,
        source_version: Option<VersionName>,
        work: impl Future<Output = T>,
    ) -> T {
        let work = Box::pin(work);
        let Some(KeepAlive { timer, start }) = self.request.extensions.get() else {
            return work.await;
        };
        let short_delay = pin!(async {
            timer(INTERVAL).await;
            if self.needs_final_head().await {
                std::future::pending::<()>().await;
            }
        });
        match select(work, select(short_delay, timer(LONG_DELAY))).await {
            Either::Left((result, _)) => result,
            Either::Right((_, work)) => {
                // This fails only if an earlier attempt has already started the response.
                let _started = start.clone().try_send(Head {
                    record: self.record.clone(),
                    encryption: self.encryption_headers.clone(),
                    source_version: self.version_text(source_version),
                });
                work.await
            }
        }
    }

    /// Whether an early response is likely to hide a status or a version id from the client.
    async fn needs_final_head(&self) -> bool {
        if self.operation != Operation::CopyObject {
            // Completion moves no data, so it is slow only during a fault.
            return self.operation == Operation::CompleteMultipartUpload;
        }
        let (Ok(WriteCondition::Always), Ok(name)) =
            (condition::of_write(&self.request), self.bucket())
        else {
            return true;
        };
        !self
            .storage
            .bucket(name)
            .await
            .is_ok_and(|bucket| bucket.row.versioning == Versioning::Off)
    }
}
