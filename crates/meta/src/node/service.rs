//! The gRPC services of the metadata role.
//!
//! [`RaftService`] receives Raft messages for all groups. It first checks the cluster, restore
//! generation and both boots in each envelope (R10). [`MetadataService`] serves commands, reads and
//! administrative calls.

use super::inner::Inner;
use super::move_space::NO_SPACE_FOR_MOVES;
use super::partition::Call;
use crate::backup::capture::BackupService;
use crate::backup::cut;
use crate::codec::{
    Astray, BadBytes, Envelope, Heartbeat, HeartbeatAnswer, Message, Witness, append_result_bytes,
    arrived_bytes, astray_bytes, batch_of, heartbeat_answers_bytes, read_message,
    resync_answer_bytes, vote_bytes, vote_response_bytes, witness_bytes,
};
use crate::group::submission::Submission;
use crate::group::{Group, NotDone};
use crate::identity::boots::{Boot, BootRefused};
use crate::membership::members;
use crate::membership::successors::SLOW_STORE;
use crate::network::FRAME_BYTES_MAX;
use crate::network::heartbeat_stream::STREAM_OFFER;
use crate::network::heartbeats::SHORT_OF_ROOM;
use crate::raft::{
    AppendEntriesRequest, BoxStream, Entry, EntryPayload, Snapshot, SnapshotMeta,
    StreamAppendError, StreamAppendResult, Types, Vote, WatchReceiver,
};
use crate::replica::machine::NotTaken;
use crate::replica::marks::ASKED_MAX;
use crate::replica::range_state::joined_by;
use crate::storage::log::has_had;
use crate::storage::snapshot::{Arriving, Sent, SnapshotError, SnapshotFile};
use ashlar_host::{Clock, Monotonic, TaskKind};
use ashlar_types::journal::JournalQuery;
use ashlar_types::{
    Epoch, NodeId, RangeAnswer, RangeDescriptor, RangeId, RootAnswer, RootQuery, Versioned, bug,
    decode, encode,
};
use ashlar_wire::metadata_stream;
use ashlar_wire::proto::heartbeat_stream_server::HeartbeatStreamServer;
use ashlar_wire::proto::metadata_reply::Result as ReplyResult;
use ashlar_wire::proto::node_heartbeat_server::NodeHeartbeatServer;
use ashlar_wire::proto::{
    Busy, CutPart, CutStep, Frame, HandOverReply, HandOverRequest, LeadersReply, LeadersRequest,
    MetadataReply, MetadataRequest, VerifyReply, VerifyRequest, VersionsReply, VersionsRequest,
    metadata_server, raft_server,
};
use bytes::{Buf, Bytes};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status, Streaming};

/// Ranges are split long before this size, so a greater length is corrupt.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// How long the next frame of a snapshot may take.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

fn malformed(error: &BadBytes) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Receives the Raft messages of all groups on a node.
pub(crate) struct RaftService(pub(crate) Arc<Inner>);

impl RaftService {
    /// Decodes a frame, validates its envelope and finds its group.
    async fn open(&self, frame: Frame) -> Result<(Arc<Group>, Envelope, Message), Status> {
        let (envelope, message) = read_message(frame.body).map_err(|error| malformed(&error))?;
        self.check(&envelope).await?;
        let group = self.0.group(RangeId(frame.range));
        let group = group.ok_or_else(|| {
            Status::not_found(format!("range-{} is not on this node", frame.range))
        })?;
        Ok((group, envelope, message))
    }

    pub(super) async fn check(&self, envelope: &Envelope) -> Result<(), Status> {
        let here = &self.0;
        let life = &here.sender.life;
        if envelope.cluster != life.name() {
            life.warn_of_foreign_sender(envelope.from, here.host.clock.now());
            let told = format!(
                "cluster id or restore generation mismatch: this node belongs to cluster {}",
                here.cluster
            );
            let details = astray_bytes(Astray::RestoreGeneration(here.cluster, life.number()));
            return Err(Status::with_details(Code::FailedPrecondition, told, details));
        }
        if envelope.to != here.node.0 {
            return Err(Status::failed_precondition(format!(
                "this is {}, not node-{}",
                here.node, envelope.to
            )));
        }
        if envelope.from == here.node.0 {
            here.boots.told_of_self(envelope.from, envelope.boot);
            return Err(Status::failed_precondition(format!(
                "duplicate node id: this is {}, and the sender also claims to be {}",
                here.node, here.node
            )));
        }
        let accepted = here.boots.accept(envelope.from, envelope.boot).await;
        accepted.map_err(|refused| boot_refused(&refused))?;
        let own = here.boots.own();
        if envelope.to_boot != own {
            // If the sender knows a newer boot of this node, this one is a stale image.
            here.boots.told_of_self(envelope.from, envelope.to_boot);
            return Err(other_boot(here.node, envelope.to_boot, own));
        }
        match here.boots.outdated() {
            Some(why) => Err(Status::unavailable(why)),
            None => Ok(()),
        }
    }
}

fn boot_refused(refused: &BootRefused) -> Status {
    let told = refused.to_string();
    match refused {
        BootRefused::Outdated { known, .. } => {
            tracing::error!(told, "refused a message from an outdated node");
            let details = astray_bytes(Astray::Sender(*known));
            Status::with_details(Code::FailedPrecondition, told, details)
        }
        BootRefused::NotKept(_) => Status::unavailable(told),
    }
}

fn other_boot(node: NodeId, meant: Boot, own: Boot) -> Status {
    let told = format!("the message is addressed to {meant} of {node}, but this process is {own}");
    let details = astray_bytes(Astray::Addressee(own));
    Status::with_details(Code::FailedPrecondition, told, details)
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    type AppendStream = BoxStream<'static, Result<Frame, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let mut frames = request.into_inner();
        let Some(first) = frames.message().await? else {
            return Ok(Response::new(Box::pin(futures::stream::empty())));
        };
        let range = first.range;
        let (group, _, message) = self.open(first).await?;
        let commits = Arc::new(Mutex::new(VecDeque::new()));
        let inbound = Inbound {
            service: Self(self.0.clone()),
            group: group.clone(),
            range,
            first: Some(message),
            frames,
            commits: commits.clone(),
            is_over: false,
        };
        let appends = futures::stream::unfold(inbound, |mut inbound| async move {
            inbound.next().await.map(|append| (append, inbound))
        });
        let (watched, closed) = (group.clone(), group.closed.requested());
        let answers = group.raft.stream_append(appends).map(move |answer| {
            let result = answer.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
            let result = result.map_err(Into::into);
            let commit = commits.lock().pop_front().flatten();
            note_answer(&watched, &result, commit);
            // The replica may have lost acknowledged entries, which a heartbeat will reveal.
            // openraft considers such a conflict impossible, so report none until a heartbeat or
            // entry has been accepted.
            if is_conflict(&result) && !watched.follows(Duration::MAX) {
                return Err(Status::unavailable(
                    "the replica has not accepted a leader's heartbeat yet",
                ));
            }
            Ok(Frame { range, body: append_result_bytes(&result), last: false })
        });
        // An idle stream must not delay the shutdown of the node or the group.
        let answers = answers.take_until(self.0.closed.requested()).take_until(closed);
        Ok(Response::new(Box::pin(answers)))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let range = frame.range;
        let (group, _, message) = self.open(frame).await?;
        let Message::Vote { pre, is_transfer, mut request } = message else {
            return Err(Status::invalid_argument("a vote was expected"));
        };
        if !group.may_vote() {
            return Err(Status::unavailable(
                "the replica does not vote until it has caught up with a leader",
            ));
        }
        if is_transfer {
            request.leadership_transfer_from = authorizing_leader(&group, &request.vote).await;
        }
        if request.leadership_transfer_from.is_some() {
            group.wake_for_transfer();
        } else if group.has_sleeping_leader(self.0.opening.config.timing.election_max) {
            return Err(Status::unavailable("the range has a leader"));
        }
        let voted =
            if pre { group.raft.pre_vote(request).await } else { group.raft.vote(request).await };
        let response = voted.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(Frame { range, body: vote_response_bytes(&response), last: false }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Frame>, Status> {
        let mut frames = request.into_inner();
        let first = frames
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let range = first.range;
        let (group, envelope, message) = self.open(first).await?;
        let Message::Snapshot { vote, last, membership, length } = message else {
            return Err(Status::invalid_argument("a snapshot was expected"));
        };
        if length > SNAPSHOT_BYTES_MAX {
            return Err(Status::invalid_argument("the snapshot exceeds the size limit"));
        }
        let sent = Sent { from: envelope.from, boot: envelope.boot, last, length };
        let mut receiving = group.receiving.try_lock().map_err(|_| is_receiving())?;
        let (file, _turn) = receive(&group, &mut receiving, sent, frames).await?;
        self.0.check_snapshot_keys(&file).map_err(Status::unavailable)?;
        if (file.contents.last, &file.contents.membership) != (last, &membership) {
            return Err(Status::data_loss("the snapshot does not match its header"));
        }
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
        let snapshot = Snapshot { meta, snapshot: Some(Arc::new(file)) };
        let vote = install_durably(&group, vote, snapshot).await?;
        Ok(Response::new(Frame { range, body: vote_bytes(&vote), last: true }))
    }

    async fn snapshot_arrived(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let range = frame.range;
        let (group, envelope, message) = self.open(frame).await?;
        let Message::Snapshot { last, length, .. } = message else {
            return Err(Status::invalid_argument("the header of a snapshot was expected"));
        };
        let sent = Sent { from: envelope.from, boot: envelope.boot, last, length };
        let receiving = group.receiving.try_lock().map_err(|_| is_receiving())?;
        let begun = receiving.as_ref().filter(|begun| begun.sent == sent);
        let body = arrived_bytes(begun.map_or(0, |begun| begun.at));
        Ok(Response::new(Frame { range, body, last: true }))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let range = frame.range;
        let (group, _, message) = self.open(frame).await?;
        let Message::Transfer(order) = message else {
            return Err(Status::invalid_argument("a transfer was expected"));
        };
        group.handle_transfer(order).await.map_err(Status::failed_precondition)?;
        Ok(Response::new(Frame { range, body: Bytes::new(), last: true }))
    }

    async fn refill(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let range = frame.range;
        let (group, envelope, message) = self.open(frame).await?;
        let Message::Resync { emptied } = message else {
            return Err(Status::invalid_argument("a resync request was expected"));
        };
        let answer = members::answer(
            &self.0.sender,
            &self.0.directory,
            &group,
            NodeId(envelope.from),
            emptied,
        )
        .await;
        Ok(Response::new(Frame { range, body: resync_answer_bytes(&answer), last: true }))
    }

    async fn hashes(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let range = frame.range;
        let (group, _, message) = self.open(frame).await?;
        let Message::Hashes(indices) = message else {
            return Err(Status::invalid_argument("a state hash request was expected"));
        };
        if indices.len() > ASKED_MAX {
            return Err(Status::invalid_argument("too many state hashes in one request"));
        }
        let (marks, is_copy) = (group.state.hashes_at(&indices), group.state.is_copy());
        let body = witness_bytes(&Witness { marks, is_copy });
        Ok(Response::new(Frame { range, body, last: true }))
    }

    type HeartbeatsStream = BoxStream<'static, Result<Frame, Status>>;

    async fn heartbeats(
        &self,
        request: Request<Frame>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        let read = read_message(request.into_inner().body);
        let (envelope, message) = read.map_err(|error| malformed(&error))?;
        self.check(&envelope).await?;
        if let Message::Incarnation(reached) = message {
            let kept = self.0.boots.keep_reached(envelope.from, envelope.boot, reached).await;
            kept.map_err(|refused| boot_refused(&refused))?;
            return Ok(Response::new(Box::pin(futures::stream::empty())));
        }
        let Message::Heartbeats(beats) = message else {
            return Err(Status::invalid_argument("heartbeats were expected"));
        };
        let mut heard = FuturesUnordered::new();
        for (place, Heartbeat { range, append }) in (0..).zip(beats) {
            let node = self.0.clone();
            heard.extend(self.0.group(range).map(|group| answer_beat(node, group, place, append)));
        }
        let answers = futures::stream::unfold(heard, |mut heard| async move {
            let answers: Vec<_> = ready_together(&mut heard).await?.into_iter().flatten().collect();
            let body = heartbeat_answers_bytes(&answers);
            Some((Ok(Frame { range: 0, body, last: heard.is_empty() }), heard))
        });
        let answers: BoxStream<'static, Result<Frame, Status>> =
            Box::pin(answers.take_until(self.0.closed.requested()));
        let mut response = Response::new(answers);
        response.metadata_mut().insert(STREAM_OFFER, MetadataValue::from_static("1"));
        if self.0.room.is_short() {
            response.metadata_mut().insert(SHORT_OF_ROOM, MetadataValue::from_static("1"));
        }
        Ok(response)
    }
}

/// The leader that ordered a transfer to `candidate`, if this replica follows it. Its lease then does not block the vote.
///
/// The message does not name it, but the target of a transfer campaigns in the next term, and a term has one leader (R1).
async fn authorizing_leader(group: &Group, candidate: &Vote) -> Option<Vote> {
    let own = group.raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
    (own.committed && own.leader_id.term + 1 == candidate.leader_id.term).then_some(own)
}

/// Answers a leader's heartbeat, which names the last entry that this replica acknowledged in the
/// term. A conflict means that the replica has lost that entry, and perhaps votes too, so it is
/// withdrawn and resynced (R5). The leader gets no reply, because openraft never resends
/// acknowledged entries.
pub(super) async fn answer_beat(
    node: Arc<Inner>,
    group: Arc<Group>,
    place: u32,
    append: AppendEntriesRequest<Types>,
) -> Option<HeartbeatAnswer> {
    let (place, result) = hear(group.clone(), place, append).await?;
    let is_of_deposed = result.is_err() && !is_conflict(&result);
    if has_lost(&group, &result) || (is_of_deposed && bug!("refused-heartbeat-is-a-loss")) {
        node.note_lost_entries(&group);
    }
    (!is_conflict(&result)).then_some((place, result))
}

/// Whether a heartbeat's result shows the loss of an acknowledged entry. A reinitialised replica is
/// exempt for late heartbeats addressed to its predecessor.
fn has_lost(group: &Group, answer: &StreamAppendResult<Types>) -> bool {
    let Err(StreamAppendError::Conflict(missing)) = answer else { return false };
    !group.predates_reinitialisation(missing.index)
}

fn is_conflict(result: &StreamAppendResult<Types>) -> bool {
    matches!(result, Err(StreamAppendError::Conflict(_)))
}

/// Passes a heartbeat to openraft. Returns `None` if the replica has stopped.
async fn hear(
    group: Arc<Group>,
    place: u32,
    append: AppendEntriesRequest<Types>,
) -> Option<HeartbeatAnswer> {
    group.note_append();
    let commit = own_commit(&append);
    let heard = group.raft.append_entries(append).await.ok()?;
    let result = heard.map_err(Into::into);
    note_answer(&group, &result, commit);
    Some((place, result))
}

/// Waits for one item, yields once, and returns all that are ready. It does not wait for the rest,
/// because a group replies only after its pending log syncs.
async fn ready_together<S: Stream + Unpin>(waiting: &mut S) -> Option<Vec<S::Item>> {
    let mut ready = vec![waiting.next().await?];
    tokio::task::yield_now().await;
    while let Some(Some(next)) = waiting.next().now_or_never() {
        ready.push(next);
    }
    Some(ready)
}

/// The requests of an append stream.
struct Inbound {
    service: RaftService,
    group: Arc<Group>,
    range: u64,
    first: Option<Message>,
    frames: Streaming<Frame>,
    /// The result of `own_commit` for each unanswered request.
    commits: Arc<Mutex<VecDeque<Option<u64>>>>,
    /// Set when entries could not be accepted, which rules out all later ones in this stream.
    is_over: bool,
}

impl Inbound {
    /// The next append. An error or an unexpected message ends the stream, and the sender opens
    /// another.
    async fn next(&mut self) -> Option<AppendEntriesRequest<Types>> {
        if self.is_over {
            return None;
        }
        let message = match self.first.take() {
            Some(message) => message,
            None => {
                let frame = self.frames.message().await.ok()??;
                if frame.range != self.range {
                    return None;
                }
                self.service.open(frame).await.ok()?.2
            }
        };
        let Message::Append(mut append) = message else { return None };
        if append.prev_log_id.is_none()
            && !append.entries.is_empty()
            && self.group.begins_with_snapshot()
        {
            tracing::debug!(range = %self.group.range, "the empty replica is waiting for a snapshot");
            return None;
        }
        if !release_merged_keys(&self.service.0, &self.group, &append.entries).await {
            // If the log ends before these entries, still report the conflict, so that the leader
            // learns to send a snapshot (L1). Otherwise end the stream, because after a reply
            // openraft would resend them without a pause.
            let last = self.group.raft.metrics().borrow_watched().last_log_index;
            if append.prev_log_id.map(|before| before.index) <= last {
                return None;
            }
            append.entries.clear();
            self.is_over = true;
        }
        self.group.note_append();
        let commit = own_commit(&append);
        self.commits.lock().push_back(commit);
        Some(append)
    }
}

/// Whether the keys that these entries merge are unclaimed on this node. See `merging`.
async fn release_merged_keys(inner: &Inner, group: &Group, entries: &[Entry]) -> bool {
    for entry in entries {
        let Some(ended) = joined_by_entry(entry) else { continue };
        // A leader may resend an entry that is already in the log. It was checked on first arrival,
        // and a child split off since could block it forever (L1).
        if has_had(&group.state.wal, group.range, entry.log_id) {
            continue;
        }
        if let Err(why) = inner.release_keys(group.range, &ended).await {
            tracing::debug!(range = %group.range, ended = %ended.id, why, "cannot accept the merge yet");
            return false;
        }
    }
    true
}

fn joined_by_entry(entry: &Entry) -> Option<RangeDescriptor> {
    match &entry.payload {
        EntryPayload::Normal(operation) => joined_by(&batch_of(operation)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// The leader's commit index, once it has committed an entry of its own term. Until then, the index
/// may understate what is committed.
fn own_commit(append: &AppendEntriesRequest<Types>) -> Option<u64> {
    let committed = append.leader_commit.as_ref()?;
    (committed.leader_id.term == append.vote.leader_id.term).then_some(committed.index)
}

/// Records an accepted append, and restores voting once the replica has reached the leader's commit
/// index. A torn tail may have held an entry that was committed with this node's acknowledgement
/// (R5).
fn note_answer(group: &Group, result: &StreamAppendResult<Types>, leader_commit: Option<u64>) {
    if result.is_ok() {
        group.note_followed();
    }
    if group.may_vote() {
        return;
    }
    let has = result.as_ref().ok().and_then(|matching| matching.map(|id| id.index));
    if has.zip(leader_commit).is_some_and(|(has, committed)| has >= committed) {
        group.allow_votes();
    }
}

/// Installs a snapshot and returns this replica's vote once everything that the snapshot covers is durable here (R5).
async fn install_durably(
    group: &Group,
    vote: Vote,
    snapshot: Snapshot<Option<Arc<SnapshotFile>>>,
) -> Result<Vote, Status> {
    let installed = group.raft.install_full_snapshot(vote, snapshot).await;
    let response = installed.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
    Ok(response.vote)
}

fn is_receiving() -> Status {
    Status::unavailable("another snapshot of this range is being received")
}

/// Waits for an installation permit. Each installation occupies a blocking thread for long, and
/// apply needs those threads too.
async fn turn_to_install(group: &Group) -> Result<OwnedSemaphorePermit, Status> {
    tokio::select! {
        biased;
        () = group.closed.requested() => Err(Status::cancelled("the replica is closed")),
        turn = group.state.snapshots.turn_to_install() => Ok(turn),
    }
}

/// Receives a snapshot's frames in order, resuming an interrupted transfer, and verifies the file.
/// Also returns the permit to install it.
async fn receive(
    group: &Group,
    receiving: &mut Option<Arriving>,
    sent: Sent,
    mut frames: Streaming<Frame>,
) -> Result<(SnapshotFile, OwnedSemaphorePermit), Status> {
    let disk = |error: SnapshotError| Status::internal(error.to_string());
    let (tasks, clock) = (group.state.host.tasks.clone(), group.state.host.clock.clone());
    let begun = match goes_on(receiving.take(), sent, clock.now()) {
        Some(begun) => begun,
        None => {
            let incoming = group.state.snapshots.incoming().map_err(disk)?;
            Arriving { sent, incoming, at: 0, heard: clock.now() }
        }
    };
    // Stored in `receiving`, so that the progress survives cancellation.
    let arriving = receiving.insert(begun);
    while arriving.at < sent.length {
        let frame = next_frame(&clock, group.closed.requested(), frames.message()).await?;
        let frame = frame.ok_or_else(|| Status::cancelled("the snapshot stream ended early"))?;
        let (offset, bytes) = snapshot_bytes(frame.body, arriving.at)?;
        let (to, end) = (arriving.incoming.file.clone(), offset + bytes.len() as u64);
        let state = group.state.clone();
        let writing = move || {
            state.snapshots.check_free_space(offset).and_then(|()| to.write_at(&bytes, offset))
        };
        if let Err(error) = tasks.run_blocking(writing).await {
            return Err(give_up(receiving, &error));
        }
        (arriving.at, arriving.heard) = (end, clock.now());
    }
    // Leave the file in `receiving` while waiting, so that a sender that times out need not resend
    // it.
    let turn = turn_to_install(group).await?;
    let Arriving { incoming, .. } = receiving.take().expect("it was put there above");
    let state = group.state.clone();
    let taken = tasks.run_blocking(move || state.accept_snapshot(incoming)).await;
    let file = taken.map_err(|why| match why {
        NotTaken::Disk(error) => disk(error),
        NotTaken::Damaged(why) => Status::data_loss(why),
        NotTaken::Stale(why) => Status::failed_precondition(why),
    })?;
    Ok((file, turn))
}

/// Resumes an earlier transfer of the same snapshot. Resets its expiry, because the wait for a
/// permit may exceed it.
fn goes_on(before: Option<Arriving>, sent: Sent, now: Monotonic) -> Option<Arriving> {
    let begun = before.filter(|begun| begun.sent == sent)?;
    Some(Arriving { heard: now, ..begun })
}

/// Discards the partial file after a write error. Keeping it could leave the disk full for minutes,
/// without space for the log or the store.
fn give_up(receiving: &mut Option<Arriving>, error: &io::Error) -> Status {
    *receiving = None;
    Status::internal(error.to_string())
}

/// The next frame. Times out in case the sender has lost power, and fails as soon as the group
/// closes.
async fn next_frame(
    clock: &Arc<dyn Clock>,
    ended: impl Future<Output = ()>,
    next: impl Future<Output = Result<Option<Frame>, Status>>,
) -> Result<Option<Frame>, Status> {
    tokio::select! {
        biased;
        () = ended => Err(Status::cancelled("the replica is closed")),
        frame = clock.timeout(FRAME_TIMEOUT, next) => {
            frame.map_err(|_| Status::cancelled("the snapshot transfer timed out"))?
        }
    }
}

/// Validates a frame and returns its offset and bytes. The offset must be `at`, or 0 from an older
/// release that cannot resume.
fn snapshot_bytes(mut body: Bytes, at: u64) -> Result<(u64, Bytes), Status> {
    if body.len() <= 12 {
        return Err(Status::invalid_argument("a snapshot frame is empty"));
    }
    let (offset, sum) = (body.get_u64_le(), body.get_u32_le());
    if ![0, at].contains(&offset) || crc32c::crc32c(&body) != sum {
        return Err(Status::data_loss("a snapshot frame is damaged or out of order"));
    }
    Ok((offset, body))
}

/// Serves commands, reads and administrative calls.
pub(crate) struct MetadataService(pub(crate) Arc<Inner>);

impl MetadataService {
    fn reply(&self, result: Result<Bytes, NotDone>) -> MetadataReply {
        let mut leader_address = String::new();
        let result = match result {
            Ok(body) => ReplyResult::Body(body),
            Err(NotDone::Leader(node)) => {
                let address = node.and_then(|node| (self.0.sender.addresses)(node));
                leader_address = address.unwrap_or_default();
                ReplyResult::Leader(node.map_or(0, |node| node.0))
            }
            Err(NotDone::Epoch(epoch)) => ReplyResult::Epoch(epoch.map_or(0, |epoch| epoch.0)),
            Err(NotDone::Busy { retry_after_ms, reason }) => {
                ReplyResult::Busy(Busy { retry_after_ms, reason, no_room: false })
            }
            // A caller on an older release ignores `no_room` and retries until its timeout.
            Err(error @ NotDone::NoRoom) => ReplyResult::Busy(Busy {
                retry_after_ms: 1000,
                reason: error.to_string(),
                no_room: true,
            }),
            Err(NotDone::Unknown(why)) => ReplyResult::Unknown(why),
        };
        MetadataReply { result: Some(result), leader_address }
    }
}

fn read_body<T: Versioned>(body: &[u8]) -> Result<T, Status> {
    decode(body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn write_body<T: Versioned>(value: &T) -> Bytes {
    Bytes::from(encode(value))
}

fn write_root_answer(answer: &RootAnswer) -> Bytes {
    let body = write_body(answer);
    metrics::counter!("ashlar_root_reads_total").increment(1);
    metrics::counter!("ashlar_root_read_bytes_total").increment(body.len() as u64);
    body
}

/// Refuses to send an object to a caller that does not support its attributes. Leaving them out would
/// let an old gateway serve or copy the object as if it had none.
fn write_answer(answer: &RangeAnswer, supported: Option<u32>) -> Result<Bytes, NotDone> {
    if answer.apply_version() > supported {
        let reason = "the object has attributes that this gateway's release does not support: \
                      upgrade the gateway";
        return Err(NotDone::Busy { retry_after_ms: 1000, reason: reason.to_owned() });
    }
    Ok(write_body(answer))
}

/// A caller that attaches the state of its copy gets only what has changed. Other callers would not understand that answer.
fn with_known(query: RootQuery, known: Option<&[u8]>) -> RootQuery {
    let state = known.map(|known| known.try_into().ok().map(u128::from_be_bytes));
    match (query, state) {
        (RootQuery::Replicas, Some(state)) => RootQuery::ReplicasUnless(state),
        (RootQuery::Map { newer_than: Some(ashlar_types::topology::WITH_POLICY) }, Some(state)) => {
            RootQuery::TopologyAndPolicy(state)
        }
        (RootQuery::Map { .. }, Some(state)) => RootQuery::Topology(state),
        (query, _) => query,
    }
}

#[tonic::async_trait]
impl metadata_server::Metadata for MetadataService {
    async fn execute(
        &self,
        request: Request<MetadataRequest>,
    ) -> Result<Response<MetadataReply>, Status> {
        let MetadataRequest { range, epoch, body, .. } = request.get_ref();
        let (node, range, call) = (&self.0, RangeId(*range), Call::Execute);
        let submission = &Submission::default();
        let result = if range == RangeId::ROOT {
            let work = pin!(node.root_execute(read_body(body)?, body.len(), submission));
            node.unless_cut_off(range, Some(submission), work)
                .await
                .map(|outcome| write_body(&outcome))
        } else {
            let work =
                pin!(node.execute(range, Epoch(*epoch), read_body(body)?, body.len(), submission));
            node.unless_cut_off(range, Some(submission), work)
                .await
                .map(|outcome| write_body(&outcome))
        };
        Ok(node.relay_if_requested(call, request, self.reply(result)).await)
    }

    async fn query(
        &self,
        request: Request<MetadataRequest>,
    ) -> Result<Response<MetadataReply>, Status> {
        let header = request.metadata().get(ashlar_wire::APPLY_VERSION_HEADER);
        let supported = header.and_then(|value| value.to_str().ok()?.parse().ok());
        let MetadataRequest { range, epoch, body, known_replicas } = request.get_ref();
        let (node, range, call) = (&self.0, RangeId(*range), Call::Query);
        let result = if range == RangeId::ROOT {
            let query = with_known(read_body(body)?, known_replicas.as_deref());
            let is_poll = matches!(query, RootQuery::Journal(JournalQuery::Poll(_)));
            let work = pin!(node.root_query(query));
            let answer = if is_poll {
                node.poll_unless_cut_off(work).await
            } else {
                node.unless_cut_off(range, None, work).await
            };
            answer.map(|answer| write_root_answer(&answer))
        } else {
            let work = pin!(node.query(range, Epoch(*epoch), read_body(body)?));
            let answer = node.unless_cut_off(range, None, work).await;
            answer.and_then(|answer| write_answer(&answer, supported))
        };
        Ok(node.relay_if_requested(call, request, self.reply(result)).await)
    }

    async fn versions(
        &self,
        _: Request<VersionsRequest>,
    ) -> Result<Response<VersionsReply>, Status> {
        Ok(Response::new(VersionsReply {
            body: write_body(&self.0.versions()),
            clock_ms: self.0.host.clock.wall_ms(),
        }))
    }

    async fn verify(
        &self,
        request: Request<VerifyRequest>,
    ) -> Result<Response<VerifyReply>, Status> {
        let range = RangeId(request.into_inner().range);
        let report = self.0.verify(range).await;
        let report = report.map_err(|why| Status::unavailable(why.to_string()))?;
        Ok(Response::new(VerifyReply { body: write_body(&report) }))
    }

    type CutStream = BoxStream<'static, Result<CutPart, Status>>;

    async fn cut(
        &self,
        request: Request<Streaming<CutStep>>,
    ) -> Result<Response<Self::CutStream>, Status> {
        let (parts, made) = mpsc::channel(cut::PARTS_AHEAD);
        let (replicas, closed) = (self.0.replicas.clone(), self.0.closed.clone());
        let serving = Box::pin(cut::serve(replicas, closed, request.into_inner(), parts));
        let _serving = self.0.host.tasks.spawn(TaskKind::Background("cut"), serving);
        let made = futures::stream::unfold(made, |mut made| async move {
            made.recv().await.map(|part| (part, made))
        });
        Ok(Response::new(Box::pin(made)))
    }

    async fn leaders(
        &self,
        request: Request<LeadersRequest>,
    ) -> Result<Response<LeadersReply>, Status> {
        let ids = |ranges: Vec<RangeId>| ranges.into_iter().map(|range| range.0).collect();
        let (leads, (paces, writes)) = self.0.leads().into_iter().unzip();
        let (leads, may_lead) = (ids(leads), ids(self.0.may_lead()));
        let (node, holds) = (self.0.node.0, ids(self.0.holds()));
        let short_of_room = self.0.room.is_short();
        let reply = LeadersReply { node, leads, may_lead, holds, short_of_room, paces, writes };
        let mut response = Response::new(reply);
        if !self.0.room.allows_moves() {
            response.metadata_mut().insert(NO_SPACE_FOR_MOVES, MetadataValue::from_static("1"));
        }
        if self.0.is_store_slow() {
            response.metadata_mut().insert(SLOW_STORE, MetadataValue::from_static("1"));
        } else if ashlar_wire::settled::is_requested(request.metadata()) {
            let unsettled = self.0.unsettled(&response.get_ref().leads).await;
            ashlar_wire::settled::write_unsettled(response.metadata_mut(), &unsettled);
        }
        Ok(response)
    }

    async fn hand_over(
        &self,
        request: Request<HandOverRequest>,
    ) -> Result<Response<HandOverReply>, Status> {
        let HandOverRequest { range, to } = request.into_inner();
        let handed = self.0.transfer_leadership(RangeId(range), NodeId(to)).await;
        handed.map_err(Status::failed_precondition)?;
        Ok(Response::new(HandOverReply {}))
    }
}

/// Adds the services, with their message size limits.
pub(crate) fn add_routes(
    inner: &Arc<Inner>,
    routes: tonic::service::Routes,
) -> tonic::service::Routes {
    let raft = raft_server::RaftServer::new(RaftService(inner.clone()))
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let metadata = metadata_server::MetadataServer::new(MetadataService(inner.clone()));
    let backup = BackupService::server(&inner.host, &inner.replicas, &inner.closed);
    let heartbeats = HeartbeatStreamServer::new(RaftService(inner.clone()));
    let routes = routes.add_service(NodeHeartbeatServer::new(RaftService(inner.clone())));
    let routes = metadata_stream::add_route(routes, Arc::new(MetadataService(inner.clone())));
    routes.add_service(raft).add_service(heartbeats).add_service(metadata).add_service(backup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::tests::only_voter;
    use crate::raft::{RaftEntry, VoteRequest, log_id};
    use crate::storage::snapshot::{INSTALLED_AT_ONCE, Snapshots};
    use ashlar_host::{Disk, Host, SimDisk};
    use ashlar_wal::{GroupHealth, Record};
    use std::path::Path;

    #[test]
    fn r5_a_fresh_leader_does_not_say_how_much_a_torn_tail_has_lost() {
        let heard = |leader_commit| {
            let (vote, entries) = (Vote::new_committed(4, 1), Vec::new());
            own_commit(&AppendEntriesRequest { vote, prev_log_id: None, leader_commit, entries })
        };
        assert_eq!(heard(None), None);
        assert_eq!(heard(Some(log_id(3, 7))), None, "more may be committed of that term");
        assert_eq!(heard(Some(log_id(4, 9))), Some(9));
    }

    #[test]
    fn l1_a_snapshot_that_finds_no_room_gives_back_what_it_has_taken() {
        let (disk, directory) = (SimDisk::new(), Path::new("/snapshots"));
        disk.create_dir_all(directory).expect("made");
        let snapshots = Snapshots::new(Arc::new(disk.clone()), directory.to_owned(), 3);
        let incoming = snapshots.incoming().expect("created");
        incoming.file.write_at(b"half", 0).expect("written");
        disk.set_capacity(Some(4));
        let error = incoming.file.write_at(b"half", 4).expect_err("the disk is full");
        let sent = Sent { from: 1, boot: Boot::default(), last: None, length: 8 };
        let heard = Monotonic(Duration::ZERO);
        let mut receiving = Some(Arriving { sent, incoming, at: 4, heard });
        assert_eq!(give_up(&mut receiving, &error).code(), Code::Internal);
        assert!(receiving.is_none(), "it begins again");
        assert_eq!(disk.usage(directory).expect("known").free_bytes, 4);
    }

    #[test]
    fn l1_a_snapshot_that_has_come_is_kept_as_long_as_its_sender_comes_again() {
        let (disk, directory) = (SimDisk::new(), Path::new("/snapshots"));
        disk.create_dir_all(directory).expect("made");
        let snapshots = Snapshots::new(Arc::new(disk), directory.to_owned(), 3);
        let sent = Sent { from: 1, boot: Boot::default(), last: None, length: 8 };
        let [came, now] = [1, 500].map(|seconds| Monotonic(Duration::from_secs(seconds)));
        let incoming = snapshots.incoming().expect("created");
        let whole = Arriving { sent, incoming, at: 8, heard: came };
        let again = goes_on(Some(whole), sent, now).expect("it is the same one");
        assert_eq!((again.at, again.heard), (8, now));
        let newer = Sent { last: Some(log_id(1, 9)), ..sent };
        assert!(goes_on(Some(again), newer, now).is_none(), "it begins anew");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r5_a_skipped_snapshot_is_acknowledged_only_after_the_log_is_flushed() {
        let group = only_voter(GroupHealth::TornTail, None).await;
        let clock = group.state.host.clock.clone();
        let (vote, last) = (Vote::new_committed(4, 2), log_id(4, 1));
        let append = |entries, leader_commit| {
            let prev_log_id = Some(log_id(0, 0));
            group.raft.append_entries(AppendEntriesRequest {
                vote,
                prev_log_id,
                entries,
                leader_commit,
            })
        };
        append(Vec::new(), None).await.unwrap().expect("the vote is saved");

        // Callbacks run on the WAL's writer thread, so nothing is flushed while this one blocks.
        let (resume, resumed) = std::sync::mpsc::sync_channel(1);
        let (block, blocked) = tokio::sync::oneshot::channel();
        let suspend = Box::new(move |_| {
            block.send(()).unwrap();
            resumed.recv().unwrap_or_default();
        });
        group.state.wal.submit(group.range, Record::CaughtUp, suspend).unwrap();
        blocked.await.unwrap();
        let timeout = group.raft.wait(Some(Duration::from_secs(60)));
        tokio::select! {
            _ = append(vec![Entry::new(last, EntryPayload::Blank)], Some(last)) => panic!("the entry was flushed"),
            seen = timeout.metrics(|now| now.local_committed == Some(last), "committed") => drop(seen.unwrap()),
        }

        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        let snapshot = || Snapshot { meta: meta.clone(), snapshot: None };
        let mut reply = Box::pin(install_durably(&group, vote, snapshot()));
        let early = clock.timeout(Duration::from_millis(200), &mut reply).await;
        assert!(early.is_err(), "acknowledged before the flush");
        resume.send(()).unwrap();
        assert_eq!(reply.await.unwrap(), vote);

        let deposed = install_durably(&group, Vote::new_committed(3, 3), snapshot()).await;
        assert_eq!(deposed.unwrap(), vote, "an old leader learns the current vote");
        assert!(group.raft.shutdown().await.is_ok());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn r11_a_transfer_overrides_only_the_lease_of_the_leader_that_ordered_it() {
        let group = only_voter(GroupHealth::TornTail, None).await;
        let vote = Vote::new_committed(4, 2);
        let beat =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        hear(group.clone(), 0, beat).await.expect("it runs").1.expect("it follows");
        for (term, expected) in [(4, None), (6, None), (5, Some(vote))] {
            assert_eq!(authorizing_leader(&group, &Vote::new(term, 3)).await, expected);
        }
        let mut request = VoteRequest::new(Vote::new(5, 3), Some(log_id(4, 1)));
        request.leadership_transfer_from = Some(vote);
        assert!(group.raft.vote(request).await.unwrap().vote_granted);
        assert_eq!(authorizing_leader(&group, &Vote::new(6, 2)).await, None, "no leader in term 5");
        assert!(group.raft.shutdown().await.is_ok());
    }

    /// A node that was offline may receive a snapshot for every range.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_a_few_snapshots_are_installed_at_once_however_many_have_come() {
        let group = only_voter(GroupHealth::Sound, None).await;
        let (clock, others) = (group.state.host.clock.clone(), group.state.snapshots.of(9));
        let mut turns = Vec::new();
        for _ in 0..INSTALLED_AT_ONCE {
            turns.push(others.turn_to_install().await);
        }
        let waiting = clock.timeout(Duration::from_millis(20), turn_to_install(&group));
        assert!(waiting.await.is_err(), "it waits for one of the others");
        turns.pop();
        assert!(turn_to_install(&group).await.is_ok());
        group.closed.request();
        assert!(turn_to_install(&group).await.is_err(), "nobody waits in a replica that is ended");
        assert!(group.raft.shutdown().await.is_ok());
    }

    /// A deposed leader that cannot receive keeps sending heartbeats. Counting them would prevent
    /// an election.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_a_replica_follows_whose_heartbeat_it_takes_and_nobody_whom_it_refuses() {
        let group = only_voter(GroupHealth::TornTail, None).await;
        let clock = group.state.host.clock.clone();
        let beat = |term| {
            let vote = Vote::new_committed(term, 2);
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None }
        };
        assert!(!group.follows(Duration::from_secs(60)), "nobody has led yet");
        assert!(hear(group.clone(), 0, beat(4)).await.is_some_and(|(_, taken)| taken.is_ok()));
        assert!(group.follows(Duration::from_secs(60)));
        clock.sleep(Duration::from_millis(20)).await;
        assert!(hear(group.clone(), 0, beat(3)).await.is_some_and(|(_, taken)| taken.is_err()));
        assert!(!group.follows(Duration::from_millis(10)));
        assert!(group.raft.shutdown().await.is_ok());
    }

    /// Such a heartbeat may name an entry that the reinitialised replica's snapshot lacks.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn l1_a_late_heartbeat_to_its_former_life_does_not_end_a_replica_that_has_begun_anew() {
        let group = only_voter(GroupHealth::Sound, Some(7)).await;
        let clock = group.state.host.clock.clone();
        let beat = async |before| {
            let (vote, leader_commit) = (Vote::new_committed(4, 2), Some(log_id(0, 0)));
            let (prev_log_id, entries) = (Some(before), Vec::new());
            let append = AppendEntriesRequest { vote, prev_log_id, leader_commit, entries };
            hear(group.clone(), 0, append).await.expect("it runs").1
        };
        assert!(beat(log_id(0, 0)).await.is_ok());
        let begun = async {
            while group.begins_with_snapshot() {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        clock.timeout(Duration::from_secs(10), begun).await.expect("it has applied something");
        let (former, own) = (beat(log_id(4, 7)).await, beat(log_id(4, 8)).await);
        assert!(is_conflict(&former) && !has_lost(&group, &former));
        assert!(has_lost(&group, &own));
        assert!(group.raft.shutdown().await.is_ok());
    }

    /// A stalled transfer must block neither the next snapshot nor the group's shutdown.
    #[tokio::test(start_paused = true)]
    async fn l1_a_snapshot_that_does_not_go_on_is_waited_for_no_longer_than_its_patience() {
        let clock = Host::real().clock;
        let never = || std::future::pending::<Result<Option<Frame>, Status>>();
        let silent = next_frame(&clock, std::future::pending(), never()).await;
        assert_eq!(silent.map_err(|status| status.code()), Err(Code::Cancelled));
        let began = clock.now();
        let ended = next_frame(&clock, std::future::ready(()), never()).await;
        assert!(ended.is_err_and(|status| status.message().contains("is closed")));
        assert_eq!(clock.now(), began, "at once");
        let goes_on = std::future::ready(Ok(Some(Frame::default())));
        assert!(next_frame(&clock, std::future::pending(), goes_on).await.is_ok());
    }
}
