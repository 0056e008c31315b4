//! The sending side of Raft. Each group has a client per peer; they share one HTTP/2 connection per
//! peer, plus one for snapshots.
//!
//! Appends are pipelined on a bidirectional stream. Every exchange has a deadline, and an append
//! stream has one per response. The heartbeats of all groups are batched (see `heartbeats`).

mod call_limits;
mod commit_notices;
pub(crate) mod heartbeat_stream;
pub(crate) mod heartbeats;
mod node_heartbeat;
mod read_quorum;

use crate::codec::{
    Astray, Envelope, Heartbeat, Message, ResyncAnswer, Witness, message_bytes, read_append_result,
    read_arrived, read_astray, read_resync_answer, read_vote, read_vote_response, read_witness,
};
use crate::identity::boots::Boots;
use crate::identity::restore_generation::RestoreGeneration;
use crate::raft::{
    AppendEntriesRequest, AppendResult, BoxFuture, BoxStream, NetworkError, OptionalSend, RPCError,
    RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, ReplicationClosed, Snapshot,
    SnapshotResponse, StreamingError, Timeout, TransferLeaderRequest, TransferLeaderResponse,
    Types, Unreachable, Vote, VoteRequest, VoteResponse,
};
use crate::storage::snapshot::{Carried, SnapshotFile};
use ashlar_host::{Clock, Host, Monotonic};
use ashlar_types::{NodeId, RangeId};
use ashlar_wire::proto::Frame;
use ashlar_wire::proto::raft_client::RaftClient;
use ashlar_wire::{Class, Dialer};
use bytes::{BufMut, Bytes, BytesMut};
use call_limits::{Call, CallLimits};
use futures::{Stream, StreamExt};
use heartbeats::{Heard, Heartbeats};
use metrics::Counter;
use parking_lot::Mutex;
use read_quorum::ReadQuorum;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The largest frame: an append has a little more than 4 MiB at most (see `log`).
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;
/// Bytes of a snapshot in one frame.
const SNAPSHOT_FRAME_BYTES: usize = 256 * 1024;

/// An append stream closes after this long without traffic, to free its buffers at both ends.
/// Reopening it costs no extra round trip.
const STREAM_IDLE: Duration = Duration::from_secs(2);

/// Resolves a node id to its address.
pub type Addresses = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

/// The sending context shared by all groups on a node.
#[derive(Clone)]
pub(crate) struct Sender {
    pub(crate) host: Host,
    pub(crate) dialer: Dialer,
    pub(crate) addresses: Addresses,
    pub(crate) life: Arc<RestoreGeneration>,
    pub(crate) node: NodeId,
    pub(crate) boots: Arc<Boots>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) call_limits: Arc<CallLimits>,
    /// The timeout for an append's response.
    pub(crate) append_timeout: Duration,
}

impl Sender {
    pub(crate) fn client(
        &self,
        peer: u64,
        class: Class,
    ) -> Result<RaftClient<Channel>, Unreachable<Types>> {
        if let Some(why) = self.boots.outdated() {
            return Err(unreachable(&why));
        }
        let address = (self.addresses)(NodeId(peer));
        let address =
            address.ok_or_else(|| unreachable(&format!("node-{peer} has no known address")))?;
        Ok(RaftClient::new(self.dialer.channel(&address, class))
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX))
    }

    pub(crate) fn envelope(&self, to: u64) -> Envelope {
        let Self { node, life, boots, .. } = self;
        let (cluster, boot, to_boot) = (life.name(), boots.own(), boots.known(to));
        Envelope { cluster, from: node.0, boot, to, to_boot }
    }

    /// Learns a boot or restore generation from a refusal. Returns whether to resend: the peer has
    /// restarted, or this node has just adopted its generation.
    pub(crate) async fn learn(&self, peer: u64, status: &Status) -> bool {
        let details = Bytes::copy_from_slice(status.details());
        match read_astray(details) {
            Ok(Astray::Sender(known)) => {
                self.boots.told_of_self(peer, known);
                false
            }
            Ok(Astray::Addressee(boot)) => {
                let accepted = self.boots.accept(peer, boot).await;
                if let Err(refused) = &accepted {
                    tracing::error!(peer, %refused, "cannot accept the peer's incarnation");
                }
                accepted.is_ok()
            }
            Ok(Astray::RestoreGeneration(cluster, number)) => {
                self.life.told_of_other(peer, cluster, number, self.host.clock.now()).await
            }
            Err(_) => false,
        }
    }
}

/// Makes the clients of one group.
pub(crate) struct Peers {
    pub(crate) sender: Sender,
    pub(crate) range: RangeId,
    pub(crate) read_quorum: Arc<ReadQuorum>,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &crate::raft::PeerNode) -> Peer {
        self.peer(target)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &crate::raft::PeerNode) -> Peer {
        Peer { beats: true, ..self.peer(target) }
    }
}

impl Peers {
    pub(crate) fn new(sender: Sender, range: RangeId) -> Self {
        Self { sender, range, read_quorum: Arc::default() }
    }

    /// The client of one peer.
    pub(crate) fn peer(&self, target: u64) -> Peer {
        let count = |service: &'static str| metrics::counter!("ashlar_rpc_sent_total", "peer" => target.to_string(), "service" => service);
        Peer {
            sender: self.sender.clone(),
            range: self.range,
            target,
            beats: false,
            repeats: Arc::default(),
            read_quorum: self.read_quorum.clone(),
            appends: count("raft append"),
            votes: count("raft vote"),
            snapshots: count("raft snapshot"),
        }
    }
}

/// One group's client for one peer.
pub(crate) struct Peer {
    sender: Sender,
    range: RangeId,
    target: u64,
    /// Whether this client sends only heartbeats.
    beats: bool,
    repeats: Arc<commit_notices::Repeats>,
    read_quorum: Arc<ReadQuorum>,
    appends: Counter,
    votes: Counter,
    snapshots: Counter,
}

fn unreachable(error: &impl std::fmt::Display) -> Unreachable<Types> {
    Unreachable::from_string(error.to_string())
}

impl Peer {
    fn clock(&self) -> &(dyn Clock + 'static) {
        &*self.sender.host.clock
    }

    fn client(&self) -> Result<RaftClient<Channel>, Unreachable<Types>> {
        self.sender.client(self.target, Class::Raft)
    }

    fn snapshot_client(&self) -> Result<RaftClient<Channel>, Unreachable<Types>> {
        self.sender.client(self.target, Class::Snapshots)
    }

    fn envelope(&self) -> Envelope {
        self.sender.envelope(self.target)
    }

    fn frame(&self, message: &Message) -> Frame {
        Frame { range: self.range.0, body: message_bytes(&self.envelope(), message), last: false }
    }

    fn late(&self, action: RPCTypes, timeout: Duration) -> Timeout<Types> {
        Timeout { action, id: self.sender.node.0, target: self.target, timeout }
    }

    fn refused(&self, status: &Status, action: RPCTypes, timeout: Duration) -> RPCError<Types> {
        match status.code() {
            Code::DeadlineExceeded => self.late(action, timeout).into(),
            _ => unreachable(status).into(),
        }
    }

    async fn learn(&self, status: &Status) -> bool {
        self.sender.learn(self.target, status).await
    }

    /// Sends a message and awaits its response within `span`. Resends once after learning the
    /// peer's boot or generation.
    async fn ask(
        &self,
        message: &Message,
        action: RPCTypes,
        span: Duration,
    ) -> Result<Bytes, RPCError<Types>> {
        let asked = async {
            let _permit = self.admit(message, span).await?;
            self.votes.increment(1);
            match self.send(message).await? {
                Err(status) if self.learn(&status).await => self.send(message).await,
                answered => Ok(answered),
            }
        };
        match self.clock().timeout(span, asked).await {
            Ok(Ok(Ok(body))) => Ok(body),
            Ok(Ok(Err(status))) => Err(self.refused(&status, action, span)),
            Ok(Err(unreachable)) => Err(unreachable.into()),
            Err(_) => Err(self.late(action, span).into()),
        }
    }

    /// Votes are not limited: each follows a successful pre-vote.
    async fn admit(
        &self,
        message: &Message,
        timeout: Duration,
    ) -> Result<Option<OwnedSemaphorePermit>, Unreachable<Types>> {
        let call = match message {
            Message::Vote { pre: true, .. } => Call::PreVote,
            Message::Resync { .. } => Call::Membership,
            _ => return Ok(None),
        };
        let admitted = self.sender.call_limits.admit(self.clock(), (self.target, call), timeout);
        admitted.await.map(Some).ok_or_else(|| unreachable(&"too many calls are in progress"))
    }

    async fn send(&self, message: &Message) -> Result<Result<Bytes, Status>, Unreachable<Types>> {
        let (mut client, frame) = (self.client()?, self.frame(message));
        let answered = match message {
            Message::Transfer(_) => client.transfer_leader(frame).await,
            Message::Resync { .. } => client.refill(frame).await,
            Message::Hashes(_) => client.hashes(frame).await,
            Message::Vote { .. }
            | Message::Append(_)
            | Message::Snapshot { .. }
            | Message::Heartbeats(_)
            | Message::Incarnation(_) => client.vote(frame).await,
        };
        Ok(answered.map(|response| response.into_inner().body))
    }

    /// Requests the state hashes at `indices`. The peer returns those that it remembers.
    pub(crate) async fn ask_hashes(
        &self,
        indices: Vec<u64>,
        timeout: Duration,
    ) -> Result<Witness, String> {
        // The RPC type only labels errors, as in `ask_resync`.
        let asked = self.ask(&Message::Hashes(indices), RPCTypes::TransferLeader, timeout).await;
        read_witness(asked.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }

    /// Asks the leader to remove this node from the group, or to add it if `emptied`.
    pub(crate) async fn ask_resync(
        &self,
        emptied: bool,
        timeout: Duration,
    ) -> Result<ResyncAnswer, String> {
        let message = Message::Resync { emptied };
        // openraft has no RPC type for this call. The type only labels errors.
        let body = self.ask(&message, RPCTypes::TransferLeader, timeout).await;
        let body = body.map_err(|error| error.to_string())?;
        read_resync_answer(body).map_err(|error| error.to_string())
    }

    async fn ask_vote(
        &self,
        pre: bool,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let is_transfer = request.leadership_transfer_from.is_some();
        let message = Message::Vote { pre, is_transfer, request };
        let body = self.ask(&message, RPCTypes::Vote, option.soft_ttl()).await?;
        read_vote_response(body).map_err(|error| NetworkError::new(&error).into())
    }

    /// Sends a heartbeat in a batch with other groups', or separately to an older release.
    async fn beat(&self, append: AppendEntriesRequest<Types>) -> AppendAnswer {
        let beat = Heartbeat { range: self.range, append: append.clone() };
        match self.sender.heartbeat(self.target, beat).await {
            Heard::Answer(result) => Ok(result.map_err(Into::into)),
            Heard::Apart => Box::pin(self.append_once(append)).await,
            Heard::Nothing(why) => Err(unreachable(&why).into()),
        }
    }

    async fn append_once(&self, request: AppendEntriesRequest<Types>) -> AppendAnswer {
        let answer = self.open_append(futures::stream::iter([request])).await?.next().await;
        answer.ok_or_else(|| unreachable(&"the stream ended without a response"))?
    }

    async fn open_append<S>(&self, mut input: S) -> Result<AppendAnswers, RPCError<Types>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        // openraft's backoff sleeps inside the request stream. Connecting before the first request
        // would retry a dead peer without a pause.
        let mut first = input.next().await;
        if first.as_ref().is_some_and(|first| self.repeats.take(first)) {
            first = input.next().await;
        }
        let Some(first) = first else { return Ok(AppendAnswers::none(self)) };
        let repeats = self.repeats.clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let waiting = Arc::new(Waiting::new(self.sender.host.clock.clone()));
        let (asked, envelope, range, sent) =
            (waiting.clone(), self.envelope(), self.range.0, self.appends.clone());
        let (clock, read_quorum) = (self.sender.host.clock.clone(), self.read_quorum.clone());
        let appends = futures::stream::iter([first]).chain(input);
        let frames =
            commit_notices::coalesce(appends, clock).take_until(stopped).map(move |request| {
                read_quorum.use_all(asked.clock.now());
                asked.asked();
                repeats.note_sent(&request);
                sent.increment(1);
                Frame {
                    range,
                    body: message_bytes(&envelope, &Message::Append(request)),
                    last: false,
                }
            });
        let mut client = self.client()?;
        let span = self.sender.append_timeout;
        let opening = async {
            self.sender.heartbeats.wait_for_overdue(self.target).await;
            client.append(frames).await
        };
        match self.clock().timeout(span, opening).await {
            Ok(Ok(response)) => Ok(AppendAnswers {
                inbound: Some(response.into_inner()),
                _stop: stop,
                repeats: self.repeats.clone(),
                waiting,
                append_timeout: span,
                late: self.late(RPCTypes::AppendEntries, span),
            }),
            Ok(Err(status)) => {
                // openraft reopens the stream.
                self.learn(&status).await;
                Err(self.refused(&status, RPCTypes::AppendEntries, span))
            }
            Err(_) => Err(self.late(RPCTypes::AppendEntries, span).into()),
        }
    }

    /// How many bytes of this snapshot the peer kept from an earlier attempt. Older releases keep
    /// none.
    async fn arrived(&self, header: &Message) -> Result<u64, Unreachable<Types>> {
        match self.snapshot_client()?.snapshot_arrived(self.frame(header)).await {
            Ok(answer) => read_arrived(answer.into_inner().body).map_err(|bad| unreachable(&bad)),
            Err(status) if status.code() == Code::Unimplemented => Ok(0),
            Err(status) => {
                self.learn(&status).await;
                Err(unreachable(&status))
            }
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<Carried>,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let Snapshot { meta, snapshot: file } = snapshot;
        let file = file.ok_or_else(|| unreachable(&"the range has no snapshot yet"))?;
        let message = Message::Snapshot {
            vote,
            last: meta.last_log_id,
            membership: meta.last_membership,
            length: file.length,
        };
        let from = self.arrived(&message).await?.min(file.length);
        let header = futures::stream::once(futures::future::ready(self.frame(&message)));
        let (broken, broke) = oneshot::channel();
        let frames = header.chain(snapshot_frames(self, file, from, broken));
        let mut client = self.snapshot_client()?;
        let answered = client.install_snapshot(frames).await;
        if let Ok(error) = {
            let mut broke = broke;
            broke.try_recv()
        } {
            return Err(NetworkError::new(&error).into());
        }
        let body = match answered {
            Ok(answer) => answer.into_inner().body,
            Err(status) => {
                self.learn(&status).await;
                return Err(unreachable(&status).into());
            }
        };
        let vote = read_vote(body).map_err(|error| NetworkError::new(&error))?;
        Ok(SnapshotResponse::new(vote))
    }
}

/// Streams a snapshot from offset `from`. A read error ends the stream early and is sent to
/// `broken`.
fn snapshot_frames(
    peer: &Peer,
    file: Arc<SnapshotFile>,
    from: u64,
    broken: oneshot::Sender<std::io::Error>,
) -> impl Stream<Item = Frame> + Send + 'static + use<> {
    let (tasks, range, sent) =
        (peer.sender.host.tasks.clone(), peer.range.0, peer.snapshots.clone());
    futures::stream::unfold(Some((file, from, broken)), move |state| {
        let (tasks, sent) = (tasks.clone(), sent.clone());
        async move {
            let (file, at, broken) = state?;
            let reading = file.clone();
            match tasks.run_blocking(move || snapshot_chunk(&reading, at)).await {
                Ok((body, next)) => {
                    sent.increment(1);
                    let last = next == file.length;
                    let frame = Frame { range, body, last };
                    Some((frame, (!last).then_some((file, next, broken))))
                }
                Err(error) => {
                    // The transfer may already have been cancelled.
                    drop(broken.send(error));
                    None
                }
            }
        }
    })
}

/// One frame: offset, checksum, bytes.
fn snapshot_chunk(file: &SnapshotFile, at: u64) -> std::io::Result<(Bytes, u64)> {
    let rest = usize::try_from(file.length - at).unwrap_or(usize::MAX);
    let mut bytes = vec![0; rest.min(SNAPSHOT_FRAME_BYTES)];
    file.file.read_exact_at(&mut bytes, at)?;
    let mut body = BytesMut::with_capacity(12 + bytes.len());
    body.put_u64_le(at);
    body.put_u32_le(crc32c::crc32c(&bytes));
    body.put_slice(&bytes);
    Ok((body.freeze(), at + bytes.len() as u64))
}

/// The number of unanswered appends on a stream, and the time of its last progress.
struct Waiting {
    clock: Arc<dyn Clock>,
    state: Mutex<(u64, Monotonic)>,
}

impl Waiting {
    fn new(clock: Arc<dyn Clock>) -> Self {
        let now = clock.now();
        Self { clock, state: Mutex::new((0, now)) }
    }

    fn asked(&self) {
        let mut state = self.state.lock();
        if state.0 == 0 {
            state.1 = self.clock.now();
        }
        state.0 += 1;
    }

    fn answered(&self) {
        let mut state = self.state.lock();
        *state = (state.0.saturating_sub(1), self.clock.now());
    }

    /// Whether an append is pending and the stream has made no progress within the timeout.
    fn is_late(&self, append_timeout: Duration) -> bool {
        let (count, since) = *self.state.lock();
        count > 0 && self.clock.now() - since >= append_timeout
    }

    /// Whether no append has been pending for `span`.
    fn is_idle(&self, span: Duration) -> bool {
        let (count, since) = *self.state.lock();
        count == 0 && self.clock.now() - since >= span
    }
}

/// The answers of an append stream, in order. Dropping it ends the requests.
struct AppendAnswers {
    inbound: Option<tonic::Streaming<Frame>>,
    _stop: oneshot::Sender<()>,
    repeats: Arc<commit_notices::Repeats>,
    waiting: Arc<Waiting>,
    append_timeout: Duration,
    late: Timeout<Types>,
}

type AppendAnswer = Result<AppendResult<Types>, RPCError<Types>>;

impl AppendAnswers {
    fn none(peer: &Peer) -> Self {
        let span = peer.sender.append_timeout;
        Self {
            inbound: None,
            _stop: oneshot::channel().0,
            repeats: peer.repeats.clone(),
            waiting: Arc::new(Waiting::new(peer.sender.host.clock.clone())),
            append_timeout: span,
            late: peer.late(RPCTypes::AppendEntries, span),
        }
    }

    async fn next(&mut self) -> Option<AppendAnswer> {
        let inbound = self.inbound.as_mut()?;
        let answer = loop {
            let timer = self.waiting.clock.sleep(self.append_timeout);
            tokio::select! {
                biased;
                answer = inbound.message() => break answer,
                () = timer => {
                    if self.waiting.is_late(self.append_timeout) {
                        self.inbound = None;
                        return Some(Err(self.late.clone().into()));
                    }
                    // An entry that races with this gets no response, and openraft resends it.
                    if self.waiting.is_idle(STREAM_IDLE) {
                        self.repeats.note_idle();
                        self.inbound = None;
                        return None;
                    }
                }
            }
        };
        self.waiting.answered();
        let result = match answer.transpose()? {
            Ok(frame) => read_append_result(frame.body)
                .map(|result| result.map_err(Into::into))
                .map_err(|error| NetworkError::new(&error).into()),
            Err(status) => Err(unreachable(&status).into()),
        };
        if !matches!(result, Ok(Ok(_))) {
            // A refusal ends the stream, and openraft opens another.
            self.inbound = None;
        }
        Some(result)
    }

    fn into_stream(self) -> BoxStream<'static, AppendAnswer> {
        Box::pin(futures::stream::unfold(self, |mut answers| async move {
            answers.next().await.map(|answer| (answer, answers))
        }))
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Carried;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.append_once(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendAnswer>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.beats
                && let Some(append) = input.next().await
            {
                // The library sends no further heartbeat until this one ends, and does not cancel it.
                let span = option.hard_ttl();
                let clock = &self.sender.host.clock;
                let beat = std::pin::pin!(async {
                    let answer = clock.timeout(span, self.beat(append)).await;
                    answer.map_err(|_| self.late(RPCTypes::AppendEntries, span))?
                });
                let answer = self.read_quorum.pace(clock, self.target, beat).await?;
                return Ok(futures::stream::iter([Ok(answer)]).boxed());
            }
            let answers = self.open_append(input).await?;
            Ok(answers.into_stream() as BoxStream<'s, AppendAnswer>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(false, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(true, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Carried>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let span = option.soft_ttl();
        let sending = self.clock().timeout(span, self.send_snapshot(vote, snapshot));
        tokio::select! {
            biased;
            sent = sending => match sent {
                Ok(sent) => Ok(sent?),
                Err(_) => Err(RPCError::from(self.late(RPCTypes::InstallSnapshot, span)).into()),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = Message::Transfer(request);
        self.ask(&message, RPCTypes::TransferLeader, option.soft_ttl()).await.map(|_| Ok(()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::identity::boots::Boot;
    use crate::raft::StoredMembership;
    use ashlar_host::{MemoryNetwork, SimDisk};
    use ashlar_types::ClusterId;
    use ashlar_wal::{Wal, WalConfig};
    use ashlar_wire::Security;
    use std::sync::atomic::{AtomicU64, Ordering};

    pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

    /// The sender of a cluster's first node, on an in-memory network.
    pub(crate) fn sender(addresses: Addresses) -> Sender {
        let host = Host::real().with_disk(Arc::new(SimDisk::new()));
        let host = host.with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let config = WalConfig { file_bytes: 1 << 20, ..WalConfig::new("/wal".into()) };
        let wal = Wal::open(&host, config).expect("opens");
        Sender {
            dialer: Dialer::new(host.clone(), &Security::Plain),
            addresses,
            life: Arc::new(RestoreGeneration::load(wal.clone(), ClusterId(7))),
            node: NodeId(1),
            boots: Arc::new(Boots::load(wal, 1, Boot { incarnation: 1, nonce: 1 })),
            heartbeats: Arc::default(),
            call_limits: Arc::default(),
            append_timeout: PATIENCE,
            host,
        }
    }

    /// An unreachable peer that counts its address lookups.
    fn nobody(looked_for: &Arc<AtomicU64>) -> Peer {
        let count = looked_for.clone();
        let sender = sender(Arc::new(move |_: NodeId| {
            count.fetch_add(1, Ordering::Relaxed);
            Some("nobody".to_owned())
        }));
        Peers::new(sender, RangeId(1)).peer(2)
    }

    /// openraft's backoff sleeps inside the request stream, so dialling earlier would bypass it.
    #[tokio::test(start_paused = true)]
    async fn a_peer_is_not_dialled_before_there_is_something_to_send() {
        let looked_for = Arc::default();
        let peer = nobody(&looked_for);
        let opened = peer.clock().timeout(PATIENCE, peer.open_append(futures::stream::pending()));
        assert!(opened.await.is_err(), "it waits");
        assert_eq!(looked_for.load(Ordering::Relaxed), 0);
        let (vote, entries) = (Vote::new_committed(4, 1), Vec::new());
        let request =
            AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries };
        let opened = peer.open_append(futures::stream::iter([request])).await;
        assert!(opened.is_err(), "nobody is there");
        assert_eq!(looked_for.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn l1_an_unanswered_heartbeat_ends_in_time_for_the_next() {
        let sender = sender(Arc::new(|_: NodeId| Some("peer".to_owned())));
        let clock = sender.host.clock.clone();
        let _silent = sender.host.network.listen("peer").await.expect("a port");
        let mut peer = Peer { beats: true, ..Peers::new(sender, RangeId(1)).peer(2) };
        let (vote, entries) = (Vote::new_committed(4, 1), Vec::new());
        let beat = AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries };
        let (interval, began) = (Duration::from_millis(20), clock.now());
        let sent = peer.stream_append(futures::stream::iter([beat]), RPCOption::new(interval));
        assert!(matches!(sent.await, Err(RPCError::Timeout(_))));
        assert!(clock.now() - began < 2 * interval);
    }

    /// Unwritten data fills the connection's flow-control window, so four snapshots would block the
    /// entries of all groups.
    #[tokio::test(start_paused = true)]
    async fn l1_a_snapshot_has_another_connection_than_entries() {
        let sender = sender(Arc::new(|_: NodeId| Some("peer".to_owned())));
        let (clock, network) = (sender.host.clock.clone(), sender.host.network.clone());
        let listener = network.listen("peer").await.expect("a port");
        let peer = Peers::new(sender, RangeId(1)).peer(2);
        peer.ask_hashes(Vec::new(), PATIENCE).await.expect_err("it answers nothing");
        let _first = listener.accept().await.expect("it was dialled");
        let (vote, membership) = (Vote::new_committed(4, 1), StoredMembership::default());
        let header = Message::Snapshot { vote, last: None, membership, length: 1 };
        let _asked = clock.timeout(PATIENCE, peer.arrived(&header)).await;
        let second = clock.timeout(PATIENCE, listener.accept()).await;
        assert!(second.is_ok(), "it goes over the connection of the entries");
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_is_late_when_nothing_was_answered_since_and_a_silent_stream_is_not() {
        let waiting = Waiting::new(Host::real().clock);
        let late_after = async |span: Duration| {
            tokio::time::advance(span).await;
            waiting.is_late(PATIENCE)
        };
        assert!(!late_after(5 * PATIENCE).await, "nothing was asked");
        waiting.asked();
        assert!(!late_after(PATIENCE / 2).await);
        waiting.asked();
        assert!(late_after(PATIENCE / 2).await, "the first one waits for as long");
        waiting.answered();
        assert!(!late_after(PATIENCE / 2).await);
        assert!(late_after(PATIENCE / 2).await, "so does the second by now");
        assert!(!waiting.is_idle(Duration::ZERO));
        waiting.answered();
        assert!(!waiting.is_idle(PATIENCE));
        assert!(!late_after(5 * PATIENCE).await);
        assert!(waiting.is_idle(PATIENCE));
    }
}
