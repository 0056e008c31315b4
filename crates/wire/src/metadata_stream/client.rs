//! The calling side: opens streams in the background, queues calls and delivers their results.
//!
//! A cancelled call closes its stream to new calls, because the stream may be stuck. The stream is reset when its last caller has
//! left, which cancels the remaining work on the server.

use super::{BODY_BYTES_MAX, CALLS_MAX};
use crate::proto::metadata_stream_client::MetadataStreamClient;
use crate::proto::streamed_result::Outcome;
use crate::proto::{MetadataReply, MetadataRequest, StreamedCall, StreamedResult};
use crate::{APPLY_VERSION_HEADER, Class, Dialer, METADATA_REPLY_BYTES_MAX};
use ashlar_host::{Clock, Host, TaskKind};
use ashlar_types::KNOWN_VERSIONS;
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure to open a stream, for example to an earlier release.
pub(super) const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// A stream closes after a whole period without a call.
pub(super) const IDLE_PERIOD: Duration = Duration::from_secs(2);

type Reply = Result<MetadataReply, Status>;

/// The streams from one client to all metadata nodes.
pub struct MetadataStreams {
    host: Host,
    dialer: Dialer,
    /// Streams per address. Asking the host reads several cgroup files.
    lanes: usize,
    /// The streams to an address are used in turn.
    peers: Mutex<BTreeMap<String, VecDeque<Arc<Stream>>>>,
}

impl std::fmt::Debug for MetadataStreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MetadataStreams")
    }
}

impl MetadataStreams {
    /// Opens no stream until the first call.
    pub fn new(host: Host, dialer: Dialer) -> Self {
        Self { lanes: host.network.lanes().get().into(), host, dialer, peers: Mutex::default() }
    }

    /// `Metadata.Execute`. `None`: the command has not been executed and never will be; make the unary call.
    /// After an error, its outcome is unknown (C7).
    pub async fn execute(&self, address: &str, request: &MetadataRequest) -> Option<Reply> {
        self.call(address, request, true).await
    }

    /// `Metadata.Query`. `None`: make the unary call.
    pub async fn query(&self, address: &str, request: &MetadataRequest) -> Option<Reply> {
        self.call(address, request, false).await
    }

    async fn call(
        &self,
        address: &str,
        request: &MetadataRequest,
        is_command: bool,
    ) -> Option<Reply> {
        if request.body.len() > BODY_BYTES_MAX {
            return None;
        }
        let stream = self.stream(address);
        let (id, result) = stream.enqueue(request, is_command)?;
        let _cancel = CancelOnDrop { stream, id };
        result.await.unwrap_or_else(|_| Some(Err(Status::unavailable("the connection was lost"))))
    }

    fn stream(&self, address: &str) -> Arc<Stream> {
        let mut peers = self.peers.lock();
        let streams = match peers.get_mut(address) {
            Some(streams) => streams,
            None => peers.entry(address.to_owned()).or_default(),
        };
        streams.retain(|stream| stream.state.lock().phase != Phase::Closed);
        streams.resize_with(self.lanes, || self.open(address));
        streams.rotate_left(1);
        streams[0].clone()
    }

    fn open(&self, address: &str) -> Arc<Stream> {
        let stream = Arc::<Stream>::default();
        let channel = self.dialer.channel(address, Class::Metadata);
        let task = Box::pin(Driver(stream.clone()).run(self.host.clock.clone(), channel));
        drop(self.host.tasks.spawn(TaskKind::Background("metadata stream"), task));
        stream
    }
}

#[derive(Default)]
struct Stream {
    state: Mutex<State>,
    /// A call was queued, or the stream was closed.
    sendable: Notify,
    /// The stream is closed, and its last caller has left.
    abandoned: Notify,
}

#[derive(Default)]
struct State {
    phase: Phase,
    last_id: u64,
    /// Calls that the transport has not taken yet.
    unsent: Vec<StreamedCall>,
    /// The callers of sent and unsent calls. Dropping a sender reports an unknown outcome.
    callers: BTreeMap<u64, oneshot::Sender<Option<Reply>>>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Opening,
    Open,
    /// Takes no calls, but still delivers results.
    Closed,
}

impl State {
    fn deliver(&mut self, id: u64, reply: Option<Reply>) {
        if let Some(caller) = self.callers.remove(&id) {
            drop(caller.send(reply));
        }
    }
}

impl Stream {
    fn enqueue(
        &self,
        request: &MetadataRequest,
        is_command: bool,
    ) -> Option<(u64, oneshot::Receiver<Option<Reply>>)> {
        let mut state = self.state.lock();
        if state.phase != Phase::Open || state.callers.len() >= CALLS_MAX {
            return None;
        }
        state.last_id += 1;
        let (id, (caller, result)) = (state.last_id, oneshot::channel());
        state.callers.insert(id, caller);
        state.unsent.push(StreamedCall { id, is_command, request: Some(request.clone()) });
        if state.unsent.len() == 1 {
            drop(state);
            self.sendable.notify_one();
        }
        Some((id, result))
    }

    async fn next_batch(&self) -> Option<Vec<StreamedCall>> {
        self.sendable.notified().await;
        // Lets the tasks that are already runnable add their calls.
        tokio::task::yield_now().await;
        let mut state = self.state.lock();
        (state.phase != Phase::Closed).then(|| std::mem::take(&mut state.unsent))
    }

    async fn receive(&self, mut results: Streaming<StreamedResult>) -> Result<(), Status> {
        while let Some(StreamedResult { id, outcome }) = results.message().await? {
            let reply = match outcome {
                Some(Outcome::Reply(reply)) => Some(Ok(reply)),
                Some(Outcome::Error(message)) => Some(Err(Status::unknown(message))),
                Some(Outcome::Declined(_)) => None,
                Some(Outcome::Closing(_)) => {
                    self.close();
                    continue;
                }
                None => Some(Err(Status::unknown("unknown response type"))),
            };
            let mut state = self.state.lock();
            state.deliver(id, reply);
            if state.phase == Phase::Closed && state.callers.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Returns when nobody needs the stream any more.
    async fn until_unused(&self, clock: &Arc<dyn Clock>) {
        let mut seen_id = 0;
        while clock.timeout(IDLE_PERIOD, self.abandoned.notified()).await.is_err() {
            let last_id = self.state.lock().last_id;
            if std::mem::replace(&mut seen_id, last_id) == last_id {
                self.close();
            }
        }
    }

    /// Ends the requests, and returns unsent calls to their callers.
    fn close(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Closed;
        for call in std::mem::take(&mut state.unsent) {
            state.deliver(call.id, None);
        }
        self.sendable.notify_one();
        if state.callers.is_empty() {
            self.abandoned.notify_one();
        }
    }
}

struct CancelOnDrop {
    stream: Arc<Stream>,
    id: u64,
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        if state.callers.remove(&self.id).is_some() {
            // Under the same lock: the server still counts this call against its limit.
            state.phase = Phase::Closed;
            drop(state);
            self.stream.close();
        }
    }
}

/// The task of a stream. However it ends, no caller is left waiting.
struct Driver(Arc<Stream>);

impl Driver {
    async fn run(self, clock: Arc<dyn Clock>, channel: Channel) {
        let batches = futures::stream::unfold(self.0.clone(), |stream| async move {
            let batch = stream.next_batch().await?;
            Some((futures::stream::iter(batch), stream))
        });
        let mut request = Request::new(batches.flatten());
        request.metadata_mut().insert(APPLY_VERSION_HEADER, KNOWN_VERSIONS.ranges.into());
        let mut client =
            MetadataStreamClient::new(channel).max_decoding_message_size(METADATA_REPLY_BYTES_MAX);
        let Ok(Ok(response)) = clock.timeout(OPEN_TIMEOUT, client.calls(request)).await else {
            return clock.sleep(REOPEN_DELAY).await;
        };
        self.0.state.lock().phase = Phase::Open;
        let ended = tokio::select! {
            biased;
            ended = self.0.receive(response.into_inner()) => ended,
            () = self.0.until_unused(&clock) => Ok(()),
        };
        if let Err(status) = ended {
            tracing::debug!(%status, "a metadata stream failed");
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.close();
        self.0.state.lock().callers.clear();
    }
}
