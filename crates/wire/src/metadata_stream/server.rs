//! The serving side: one task per stream runs its calls concurrently, through the handlers of the unary calls.

use super::{BODY_BYTES_MAX, CALLS_MAX};
use crate::proto::metadata_stream_server::{MetadataStream, MetadataStreamServer};
use crate::proto::streamed_result::Outcome;
use crate::proto::{StreamedCall, StreamedResult};
use crate::{APPLY_VERSION_HEADER, Admission, LocalMetadata};
use ashlar_host::TaskKind;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use prost::Message;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

pub(super) const EXECUTE_PATH: &str = "/ashlar.v1.Metadata/Execute";
const QUERY_PATH: &str = "/ashlar.v1.Metadata/Query";

/// Serves the commands and reads of `service` over streams. The routes must be served by a [`crate::Port`].
pub fn add_route(routes: Routes, service: Arc<dyn LocalMetadata>) -> Routes {
    let server = MetadataStreamServer::new(Service(service));
    routes.add_service(server.max_decoding_message_size(2 * BODY_BYTES_MAX))
}

struct Service(Arc<dyn LocalMetadata>);

#[tonic::async_trait]
impl MetadataStream for Service {
    type CallsStream = BoxStream<'static, Result<StreamedResult, Status>>;

    async fn calls(
        &self,
        request: Request<Streaming<StreamedCall>>,
    ) -> Result<Response<Self::CallsStream>, Status> {
        let admission = Admission::of(&request)?;
        let (mut headers, _, calls) = request.into_parts();
        let (tasks, version) = (admission.host.tasks.clone(), headers.remove(APPLY_VERSION_HEADER));
        let session = Session { service: self.0.clone(), admission, version };
        // One more for the notice of shutdown.
        let (results, mut unsent) = mpsc::channel(CALLS_MAX + 1);
        // A separate task, because the response is not polled while the peer does not read, and calls may hold locks.
        let task = Box::pin(session.serve(calls, results));
        drop(tasks.spawn(TaskKind::Request("metadata stream"), task));
        Ok(Response::new(futures::stream::poll_fn(move |cx| unsent.poll_recv(cx)).map(Ok).boxed()))
    }
}

struct Session {
    service: Arc<dyn LocalMetadata>,
    admission: Admission,
    version: Option<AsciiMetadataValue>,
}

impl Session {
    async fn serve(
        self,
        mut calls: Streaming<StreamedCall>,
        results: mpsc::Sender<StreamedResult>,
    ) {
        let mut running = FuturesUnordered::new();
        let mut stopping = pin!(self.admission.stopping().fuse());
        let mut reset = pin!(results.closed());
        let mut is_open = true;
        while is_open || !running.is_empty() {
            let result = tokio::select! {
                biased;
                () = &mut reset => return,
                Some(result) = running.next() => result,
                call = calls.message(), if is_open => {
                    match call {
                        Ok(Some(call)) if running.len() < CALLS_MAX => running.push(self.run(call)),
                        Ok(None) => is_open = false,
                        Ok(Some(_)) | Err(_) => return,
                    }
                    continue;
                }
                () = &mut stopping => StreamedResult { id: 0, outcome: Some(Outcome::Closing(true)) },
            };
            if results.try_send(result).is_err() {
                return;
            }
        }
    }

    async fn run(&self, call: StreamedCall) -> StreamedResult {
        StreamedResult { id: call.id, outcome: Some(self.outcome(call).await) }
    }

    async fn outcome(&self, call: StreamedCall) -> Outcome {
        let path = if call.is_command { EXECUTE_PATH } else { QUERY_PATH };
        if !self.admission.admits(path).await {
            return Outcome::Declined(true);
        }
        let Some(mut request) = call.request.map(Request::new) else {
            return Outcome::Declined(true);
        };
        let reply = if call.is_command {
            self.service.execute(request).await
        } else {
            if let Some(version) = &self.version {
                request.metadata_mut().insert(APPLY_VERSION_HEADER, version.clone());
            }
            self.service.query(request).await
        };
        match reply.map(Response::into_inner) {
            Ok(reply) if call.is_command || reply.encoded_len() <= BODY_BYTES_MAX => {
                Outcome::Reply(reply)
            }
            Ok(_) => Outcome::Declined(true),
            Err(status) => Outcome::Error(status.message().to_owned()),
        }
    }
}
