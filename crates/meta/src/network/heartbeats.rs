//! Batches the heartbeats of all groups to one peer into a single call.
//!
//! `node::beat` triggers all groups at once. The first heartbeat starts a call, and others join
//! until it is sent. There is no timer, because reads wait for heartbeats. Each heartbeat gets its
//! own response within its call, so a slow group delays no other, and no response counts for a
//! later heartbeat. Calls use their own connection, to avoid queueing behind entries. A peer on an
//! older release gets each heartbeat in an append stream. See `docs/adr/0033`.
//!
//! A peer sends a call's response headers without waiting for its log. While they are overdue, it
//! gets no further heartbeats or append streams. Otherwise a leader that can send but not receive
//! would keep its followers from electing another.
//!
//! While a peer is healthy, a stream replaces the calls (`heartbeat_stream`).

use crate::codec::{Heartbeat, Message, message_bytes, read_heartbeat_answers};
use crate::identity::boots::Boot;
use crate::network::Sender;
use crate::network::heartbeat_stream::{HeartbeatStream, STREAM_OFFER};
use crate::raft::{StreamAppendResult, Types};
use ashlar_host::TaskKind;
use ashlar_types::NodeId;
use ashlar_wire::Class;
use ashlar_wire::proto::Frame;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use tonic::{Code, Status};

/// A heartbeat response header: the node's free space is below its reserve.
pub(crate) const SHORT_OF_ROOM: &str = "ashlar-short-of-room";
/// The timeout of a call, in append timeouts. It is longer than a follower waits before it starts an election.
pub(super) const CALL_TIMEOUT_FACTOR: u32 = 5;

/// The result of a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Heard {
    /// The peer's answer.
    Answer(StreamAppendResult<Types>),
    /// The peer's release does not support batching. Send the heartbeat separately.
    Apart,
    /// There was no response, for this reason.
    Nothing(String),
}

/// The heartbeats that a node is about to send, by peer.
#[derive(Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<u64, Line>>);

/// The heartbeat state for one peer.
#[derive(Default)]
struct Line {
    /// The heartbeats for the call being started: one per group, plus any cancelled ones.
    waiting: Vec<Waiting>,
    /// A boot of the peer that lacks the batched call. Its next boot may be upgraded.
    apart: Option<Boot>,
    /// Whether the peer last reported free space below its reserve.
    is_low_on_space: bool,
    /// Each call holds a receiver while its response headers are overdue.
    overdue: watch::Sender<()>,
    stream: Option<Arc<HeartbeatStream>>,
}

pub(super) struct Waiting {
    pub(super) beat: Heartbeat,
    /// The receiver is dropped if the group stops waiting.
    pub(super) heard: oneshot::Sender<Heard>,
}

impl Heartbeats {
    fn lines(&self) -> MutexGuard<'_, BTreeMap<u64, Line>> {
        self.0.lock()
    }

    fn is_apart(&self, peer: u64, boot: Boot) -> bool {
        self.lines().get(&peer).is_some_and(|line| line.apart == Some(boot))
    }

    fn set_apart(&self, peer: u64, boot: Boot) {
        let mut lines = self.lines();
        let line = lines.entry(peer).or_default();
        // Without this call, the peer could never report that it has space again.
        (line.apart, line.is_low_on_space) = (Some(boot), false);
    }

    pub(super) fn set_low_on_space(&self, peer: u64, is_short: bool) {
        self.lines().entry(peer).or_default().is_low_on_space = is_short;
    }

    /// The peers that last reported free space below their reserve.
    pub(crate) fn short_of_room(&self) -> BTreeSet<u64> {
        let lines = self.lines();
        lines.iter().filter(|(_, line)| line.is_low_on_space).map(|(&peer, _)| peer).collect()
    }

    /// Waits until no call to the peer is overdue. Returns whether it had to wait.
    pub(crate) async fn wait_for_overdue(&self, peer: u64) -> bool {
        let overdue = self.overdue(peer);
        let must_wait = !overdue.is_closed();
        overdue.closed().await;
        must_wait
    }

    pub(super) fn overdue(&self, peer: u64) -> watch::Sender<()> {
        self.lines().entry(peer).or_default().overdue.clone()
    }

    /// The stream to a peer, unless a receipt is overdue.
    pub(super) fn stream(&self, peer: u64) -> Option<Arc<HeartbeatStream>> {
        self.lines().get(&peer).filter(|line| line.overdue.is_closed())?.stream.clone()
    }

    /// Returns `false` if the peer already has a stream.
    pub(super) fn add_stream(&self, peer: u64, stream: &Arc<HeartbeatStream>) -> bool {
        let mut lines = self.lines();
        let current = lines.entry(peer).or_default().stream.get_or_insert_with(|| stream.clone());
        Arc::ptr_eq(current, stream)
    }

    pub(super) fn remove_stream(&self, peer: u64) {
        self.lines().entry(peer).or_default().stream = None;
    }

    /// Queues a heartbeat. Returns `true` for the first, whose caller must start the call.
    fn add(&self, peer: u64, waiting: Waiting) -> bool {
        let mut lines = self.lines();
        let line = lines.entry(peer).or_default();
        line.waiting.push(waiting);
        line.waiting.len() == 1
    }

    fn take(&self, peer: u64) -> Vec<Waiting> {
        self.lines()
            .get_mut(&peer)
            .map(|line| std::mem::take(&mut line.waiting))
            .unwrap_or_default()
    }
}

impl Sender {
    /// Sends a heartbeat, with those of other groups that go to the same peer now.
    pub(crate) async fn heartbeat(&self, peer: u64, beat: Heartbeat) -> Heard {
        if let Some(heard) = self.stream_heartbeat(peer, &beat).await {
            return heard;
        }
        if self.heartbeats.is_apart(peer, self.boots.known(peer)) {
            return Heard::Apart;
        }
        let (heard, answered) = oneshot::channel();
        if self.heartbeats.add(peer, Waiting { beat, heard }) {
            // Use a separate task, so that cancelling one group's heartbeat does not cancel the
            // others.
            let calling = Box::pin(call(self.clone(), peer));
            let _calling = self.host.tasks.spawn(TaskKind::Background("heartbeats"), calling);
        }
        // The call answers every waiter unless the node is stopping.
        answered.await.unwrap_or_else(|_| Heard::Nothing("this node is stopping".to_owned()))
    }
}

/// One call, with all heartbeats that wait for it.
async fn call(sender: Sender, peer: u64) {
    // Lets other groups add their heartbeats.
    tokio::task::yield_now().await;
    let was_delayed = sender.heartbeats.wait_for_overdue(peer).await;
    let boot = sender.boots.known(peer);
    let is_wanted = |waiting: &Waiting| !was_delayed || !waiting.heard.is_closed();
    let waiting = sender.heartbeats.take(peer).into_iter().filter(is_wanted);
    let (beats, mut heard): (Vec<_>, Vec<_>) =
        waiting.map(|Waiting { beat, heard }| (beat, Some(heard))).unzip();
    if beats.is_empty() {
        return;
    }
    let exchanged = exchange(&sender, peer, beats, &mut heard);
    let rest = match sender
        .host
        .clock
        .timeout(CALL_TIMEOUT_FACTOR * sender.append_timeout, exchanged)
        .await
    {
        Ok(Ok(())) => Heard::Nothing("the range is missing or stopped on the peer".to_owned()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => {
            sender.heartbeats.set_apart(peer, boot);
            Heard::Apart
        }
        Ok(Err(status)) => Heard::Nothing(status.to_string()),
        Err(late) => {
            if let Some(address) = (sender.addresses)(NodeId(peer)) {
                sender.dialer.heartbeat_timed_out(&address);
            }
            Heard::Nothing(late.to_string())
        }
    };
    for unanswered in heard.into_iter().flatten() {
        drop(unanswered.send(rest.clone()));
    }
}

/// Makes the call, and delivers each response on arrival by its position in `beats`.
async fn exchange(
    sender: &Sender,
    peer: u64,
    beats: Vec<Heartbeat>,
    heard: &mut [Option<oneshot::Sender<Heard>>],
) -> Result<(), Status> {
    let client = sender.client(peer, Class::Heartbeats);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    sent_counter(peer).increment(1);
    let body = message_bytes(&sender.envelope(peer), &Message::Heartbeats(beats));
    let clock = &sender.host.clock;
    let mut sending = pin!(client.heartbeats(Frame { range: 0, body, last: true }));
    let response = match clock.timeout(sender.append_timeout / 2, &mut sending).await {
        Ok(response) => response,
        Err(_) => {
            let _overdue = sender.heartbeats.overdue(peer).subscribe();
            sending.await
        }
    };
    let mut frames = match response {
        Ok(response) => {
            let is_short = response.metadata().contains_key(SHORT_OF_ROOM);
            sender.heartbeats.set_low_on_space(peer, is_short);
            if response.metadata().contains_key(STREAM_OFFER) {
                sender.open_heartbeat_stream(peer);
            }
            response.into_inner()
        }
        Err(status) => {
            // Learn the peer's boot for the next heartbeats.
            sender.learn(peer, &status).await;
            return Err(status);
        }
    };
    // From here, so that a slow peer still processes the heartbeats before the call is cancelled.
    let deadline = clock.now() + sender.append_timeout;
    let late = |_| Status::deadline_exceeded("the heartbeat timed out");
    while let Some(frame) =
        clock.timeout(deadline - clock.now(), frames.message()).await.map_err(late)??
    {
        let answers = read_heartbeat_answers(frame.body);
        for (place, result) in answers.map_err(|error| Status::data_loss(error.to_string()))? {
            let asker = usize::try_from(place).ok().and_then(|place| heard.get_mut(place)?.take());
            if let Some(asker) = asker {
                drop(asker.send(Heard::Answer(result)));
            }
        }
    }
    Ok(())
}

/// Counts calls and stream frames.
pub(super) fn sent_counter(peer: u64) -> metrics::Counter {
    metrics::counter!("ashlar_rpc_sent_total", "peer" => peer.to_string(), "service" => "raft heartbeats")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::codec::{append_result_bytes, heartbeat_answers_bytes, read_message};
    use crate::network::Peers;
    use crate::network::tests::{PATIENCE, sender};
    use crate::raft::{
        AppendEntriesRequest, BoxStream, RPCOption, RaftNetworkFactory, RaftNetworkV2, Vote,
        log_id, peer_node,
    };
    use ashlar_types::RangeId;
    use ashlar_wire::Security;
    use ashlar_wire::proto::raft_server::{Raft, RaftServer};
    use futures::future::join_all;
    use futures::{FutureExt, StreamExt};
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use tonic::metadata::MetadataValue;
    use tonic::{Request, Response, Streaming};

    pub(crate) const PEER: u64 = 2;
    /// A range whose log sync never completes.
    const SLOW: RangeId = RangeId(77);
    /// A range that the peer does not have.
    const GONE: RangeId = RangeId(78);

    /// A peer that follows in every range.
    #[derive(Default)]
    pub(crate) struct Follower {
        pub(crate) is_of_earlier_release: AtomicBool,
        is_low_on_space: AtomicBool,
        calls: AtomicU64,
        streams: AtomicU64,
    }

    impl Follower {
        fn asked(&self) -> (u64, u64) {
            (self.calls.load(Ordering::Relaxed), self.streams.load(Ordering::Relaxed))
        }
    }

    struct Port(Arc<Follower>);

    type Frames = BoxStream<'static, Result<Frame, Status>>;

    fn not_asked() -> Status {
        Status::internal("nobody asks this here")
    }

    #[tonic::async_trait]
    impl Raft for Port {
        type AppendStream = Frames;
        type HeartbeatsStream = Frames;

        async fn append(
            &self,
            request: Request<Streaming<Frame>>,
        ) -> Result<Response<Frames>, Status> {
            self.0.streams.fetch_add(1, Ordering::Relaxed);
            let answer = |frame: Result<Frame, Status>| {
                frame.map(|frame| Frame { body: append_result_bytes(&Ok(None)), ..frame })
            };
            Ok(Response::new(Box::pin(request.into_inner().map(answer))))
        }

        async fn heartbeats(&self, request: Request<Frame>) -> Result<Response<Frames>, Status> {
            self.0.calls.fetch_add(1, Ordering::Relaxed);
            if self.0.is_of_earlier_release.load(Ordering::Relaxed) {
                // The generated service answers unknown calls this way.
                return Err(Status::unimplemented(""));
            }
            let (_, message) = read_message(request.into_inner().body).expect("well formed");
            let Message::Heartbeats(beats) = message else {
                return Err(Status::invalid_argument("heartbeats were expected"));
            };
            let is_slow = beats.iter().any(|beat| beat.range == SLOW);
            let places = (0..).zip(beats).filter(|(_, beat)| ![SLOW, GONE].contains(&beat.range));
            let answers: Vec<_> =
                places.map(|(place, beat)| (place, Ok(Some(log_id(1, beat.range.0))))).collect();
            let frame = Frame { range: 0, body: heartbeat_answers_bytes(&answers), last: false };
            let first = futures::stream::iter([Ok(frame)]);
            let frames: Frames = match is_slow {
                true => Box::pin(first.chain(futures::stream::pending())),
                false => Box::pin(first),
            };
            let mut response = Response::new(frames);
            if self.0.is_low_on_space.load(Ordering::Relaxed) {
                response.metadata_mut().insert(SHORT_OF_ROOM, MetadataValue::from_static("1"));
            }
            Ok(response)
        }

        async fn vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }

        async fn install_snapshot(
            &self,
            _: Request<Streaming<Frame>>,
        ) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }

        async fn snapshot_arrived(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }

        async fn transfer_leader(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }

        async fn refill(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }

        async fn hashes(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
            Err(not_asked())
        }
    }

    /// A follower, and its leader's sender.
    pub(crate) async fn pair() -> (Arc<Follower>, Sender) {
        let sender = sender(Arc::new(|_: NodeId| Some("follower".to_owned())));
        let follower = Arc::<Follower>::default();
        let host = &sender.host;
        let listener = host.network.listen("follower").await.expect("a port");
        let service = RaftServer::new(Port(follower.clone()));
        let router = tonic::service::Routes::new(service).into_axum_router();
        let serve = ashlar_wire::serve(host.clone(), listener, Security::Plain, router);
        let _serving = host.tasks.spawn(TaskKind::Background("port"), Box::pin(serve));
        (follower, sender)
    }

    fn append() -> AppendEntriesRequest<Types> {
        let vote = Vote::new_committed(4, 1);
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
    }

    fn of(range: RangeId) -> Heartbeat {
        Heartbeat { range, append: append() }
    }

    /// The follower's response, which is distinct for each range.
    fn answer_of(range: RangeId) -> Heard {
        Heard::Answer(Ok(Some(log_id(1, range.0))))
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_of_one_moment_go_in_one_call_and_each_gets_its_own_answer() {
        let (follower, sender) = pair().await;
        let ranges: Vec<RangeId> = (1..=50).map(RangeId).collect();
        for round in 1..=3 {
            let heard = join_all(ranges.iter().map(|&range| sender.heartbeat(PEER, of(range))));
            let expected: Vec<Heard> = ranges.iter().copied().map(answer_of).collect();
            assert_eq!(heard.await, expected);
            assert_eq!(follower.asked(), (round, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_says_whether_its_disk_is_short_of_room_whenever_it_is_heard() {
        let (follower, sender) = pair().await;
        for is_short in [false, true, false] {
            follower.is_low_on_space.store(is_short, Ordering::Relaxed);
            assert_eq!(sender.heartbeat(PEER, of(RangeId(1))).await, answer_of(RangeId(1)));
            assert_eq!(sender.heartbeats.short_of_room().contains(&PEER), is_short);
        }
    }

    /// Otherwise its leaders would reject writes for lack of space until it was upgraded again.
    #[tokio::test(start_paused = true)]
    async fn l1_a_peer_that_goes_back_to_an_earlier_release_is_not_short_of_room_for_good() {
        let (follower, sender) = pair().await;
        follower.is_low_on_space.store(true, Ordering::Relaxed);
        assert_eq!(sender.heartbeat(PEER, of(RangeId(1))).await, answer_of(RangeId(1)));
        assert!(sender.heartbeats.short_of_room().contains(&PEER));
        follower.is_of_earlier_release.store(true, Ordering::Relaxed);
        assert_eq!(sender.heartbeat(PEER, of(RangeId(1))).await, Heard::Apart);
        assert!(sender.heartbeats.short_of_room().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn l1_a_slow_range_and_one_that_is_gone_hold_up_no_other() {
        let (follower, sender) = pair().await;
        let clock = sender.host.clock.clone();
        let began = clock.now();
        let heard = async |range| (sender.heartbeat(PEER, of(range)).await, clock.now() - began);
        let (quick, slow, gone) = tokio::join!(heard(RangeId(1)), heard(SLOW), heard(GONE));
        assert_eq!(quick.0, answer_of(RangeId(1)));
        assert!(quick.1 < PATIENCE / 10, "{:?}", quick.1);
        for (heard, after) in [slow, gone] {
            assert!(matches!(heard, Heard::Nothing(_)), "{heard:?}");
            assert!(after >= PATIENCE, "{after:?}");
        }
        assert_eq!(follower.asked().0, 1);
        // With no slow range in the call, a missing one is reported at once.
        let began = clock.now();
        let gone = sender.heartbeat(PEER, of(GONE)).await;
        assert!(matches!(gone, Heard::Nothing(_)), "{gone:?}");
        assert!(clock.now() - began < PATIENCE / 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_that_gives_up_takes_the_heartbeat_of_no_other_with_it() {
        let (follower, sender) = pair().await;
        let mut first = Box::pin(sender.heartbeat(PEER, of(RangeId(1))));
        assert!(first.as_mut().now_or_never().is_none(), "it has begun the call");
        drop(first);
        assert_eq!(sender.heartbeat(PEER, of(RangeId(2))).await, answer_of(RangeId(2)));
        assert_eq!(follower.asked().0, 1);
    }

    #[tokio::test]
    async fn a_peer_of_an_earlier_release_gets_heartbeats_one_by_one_until_it_boots_again() {
        let (follower, sender) = pair().await;
        follower.is_of_earlier_release.store(true, Ordering::Relaxed);
        let mut peers = Peers::new(sender.clone(), RangeId(1));
        let mut client = peers.new_heartbeat_client(PEER, &peer_node()).await;
        let mut beat = async || {
            let once = futures::stream::iter([append()]);
            let answers = client.stream_append(once, RPCOption::new(PATIENCE)).await;
            let answers: Vec<_> = answers.expect("heard").collect().await;
            answers.into_iter().map(|answer| answer.expect("answered")).collect::<Vec<_>>()
        };
        for streams in 1..=3 {
            assert_eq!(beat().await, [Ok(None)]);
            assert_eq!(
                follower.asked(),
                (1, streams),
                "it is asked once whether it knows the call"
            );
        }
        follower.is_of_earlier_release.store(false, Ordering::Relaxed);
        let upgraded = Boot { incarnation: 2, nonce: 2 };
        sender.boots.accept(PEER, upgraded).await.expect("kept");
        assert_eq!(beat().await, [Ok(Some(log_id(1, 1)))]);
        assert_eq!(follower.asked(), (2, 3));
    }
}
