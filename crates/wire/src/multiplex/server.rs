//! The serving end of a multiplexed connection. Each request is a task, so a slow disk delays only its own requests.

use super::frame::{Frame, FrameReader, Message, write_frames};
use super::{AGE_MAX, PROTOCOL, REQUESTS_MAX};
use crate::shard::SHARD_PREFIX;
use ashlar_host::{Host, Place, TaskKind};
use axum::body::Body;
use axum::response::IntoResponse;
use http::header::{CONNECTION, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

/// How long running requests get before the connection closes. It is short because unread requests wait as long to be resent.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Accepts the upgrade, and passes the requests of the connection to `handle`. The connection keeps its `place` at the port.
pub(crate) fn upgrade<F>(
    host: Host,
    place: Place,
    request: Request<Body>,
    handle: impl Fn(Request<Body>) -> F + Send + 'static,
) -> Response<Body>
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    let (upgraded, tasks) = (hyper::upgrade::on(request), host.tasks.clone());
    let serving = async move {
        let Ok(stream) = upgraded.await else { return };
        let (reader, writer) = tokio::io::split(TokioIo::new(stream));
        let (responses, queue) = mpsc::channel(REQUESTS_MAX);
        let receiving = async {
            tokio::select! {
                biased;
                () = host.shutdown.requested() => {}
                () = place.wait(AGE_MAX * 2) => {}
                () = dispatch(&host, FrameReader::new(reader), responses, handle) => return,
            }
            host.clock.sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = receiving => {}
            _ = write_frames(writer, queue) => {}
        }
    };
    drop(tasks.spawn(TaskKind::Request("multiplexed connection"), Box::pin(serving)));
    (StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)])
        .into_response()
}

/// Starts requests until the connection ends. Each reserves its entry in `responses` first, which bounds their number.
async fn dispatch<F>(
    host: &Host,
    mut frames: FrameReader<impl AsyncRead + Unpin>,
    responses: mpsc::Sender<Frame>,
    handle: impl Fn(Request<Body>) -> F,
) where
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    while let Ok(Frame { id, message }) = frames.next().await {
        let Ok(entry) = responses.clone().reserve_owned().await else { return };
        let Some(request) = message.into_request() else { return };
        if !request.uri().path().starts_with(SHARD_PREFIX) {
            return;
        }
        let (response, responses) = (handle(request), responses.clone());
        let task = async move {
            let respond = async {
                let Ok(response) = response.await;
                let message = Message::from_response(response).await.unwrap_or_default();
                entry.send(Frame { id, message });
            };
            tokio::select! {
                biased;
                () = respond => {}
                () = responses.closed() => {}
            }
        };
        drop(host.tasks.spawn(TaskKind::Request("multiplexed request"), Box::pin(task)));
    }
}
