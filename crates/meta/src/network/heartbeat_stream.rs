//! Sends heartbeats over one long-lived stream per peer, because every round of linearizable reads needs some.
//!
//! A round costs one message in each direction. The stream opens after a `Raft.Heartbeats` call in which the peer has offered it, and
//! ends at the first error or timeout. Heartbeats then use that call again, which handles restarts, refusals and earlier releases.

use super::Sender;
use super::heartbeats::{CALL_TIMEOUT_FACTOR, Heard, Heartbeats, Waiting};
use crate::codec::{Envelope, Heartbeat, Message, message_bytes, read_heartbeat_answers};
use ashlar_host::{Clock, Monotonic, TaskKind};
use ashlar_types::NodeId;
use ashlar_wire::proto::heartbeat_stream_client::HeartbeatStreamClient;
use ashlar_wire::proto::{Frame, HeartbeatResults};
use ashlar_wire::{Class, Dialer};
use metrics::Counter;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tonic::Streaming;
use tonic::transport::Channel;

/// A response header of `Raft.Heartbeats`: the node serves `HeartbeatStream`.
pub(crate) const STREAM_OFFER: &str = "ashlar-heartbeat-stream";
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The stream to one peer.
pub(super) struct HeartbeatStream {
    peer: u64,
    address: String,
    envelope: Envelope,
    clock: Arc<dyn Clock>,
    append_timeout: Duration,
    frames: Counter,
    state: Mutex<State>,
    /// A heartbeat was queued, or the stream was closed.
    sendable: Notify,
    sent: Notify,
}

#[derive(Default)]
struct State {
    is_open: bool,
    unsent: Vec<Waiting>,
    next_number: u32,
    unanswered: BTreeMap<u32, oneshot::Sender<Heard>>,
    /// When each frame was sent whose receipt the peer has not confirmed.
    unconfirmed: VecDeque<Monotonic>,
}

impl Sender {
    /// Opens a stream in the background, unless there is one.
    pub(super) fn open_heartbeat_stream(&self, peer: u64) {
        let Some(address) = (self.addresses)(NodeId(peer)) else { return };
        let channel = self.dialer.channel(&address, Class::Heartbeats);
        let stream = Arc::new(HeartbeatStream {
            peer,
            address,
            envelope: self.envelope(peer),
            clock: self.host.clock.clone(),
            append_timeout: self.append_timeout,
            frames: super::heartbeats::sent_counter(peer),
            state: Mutex::default(),
            sendable: Notify::new(),
            sent: Notify::new(),
        });
        if self.heartbeats.add_stream(peer, &stream) {
            let task = Box::pin(stream.run(channel, self.heartbeats.clone(), self.dialer.clone()));
            drop(self.host.tasks.spawn(TaskKind::Background("heartbeat stream"), task));
        }
    }

    /// `None`: there is no usable stream, or it ended before the answer.
    pub(super) async fn stream_heartbeat(&self, peer: u64, beat: &Heartbeat) -> Option<Heard> {
        let stream = self.heartbeats.stream(peer)?;
        let is_current = self.boots.outdated().is_none()
            && stream.envelope == self.envelope(peer)
            && stream.address == (self.addresses)(NodeId(peer))?;
        if is_current { stream.enqueue(beat)?.await.ok() } else { None }
    }
}

impl HeartbeatStream {
    fn enqueue(&self, beat: &Heartbeat) -> Option<oneshot::Receiver<Heard>> {
        let mut state = self.state.lock();
        if !state.is_open {
            return None;
        }
        let (heard, answer) = oneshot::channel();
        state.unsent.push(Waiting { beat: beat.clone(), heard });
        if state.unsent.len() == 1 {
            drop(state);
            self.sendable.notify_one();
        }
        Some(answer)
    }

    async fn run(self: Arc<Self>, channel: Channel, heartbeats: Arc<Heartbeats>, dialer: Dialer) {
        let frames = futures::stream::unfold(self.clone(), |stream| async move {
            stream.next_frame().await.map(|frame| (frame, stream))
        });
        let mut client = HeartbeatStreamClient::new(channel);
        let opened = self.clock.timeout(self.call_timeout(), client.exchange(frames)).await;
        if let Ok(Ok(response)) = opened {
            self.state.lock().is_open = true;
            self.receive(response.into_inner(), &heartbeats).await;
        }
        if self.unconfirmed_for().is_some_and(|waited| waited >= self.call_timeout()) {
            dialer.heartbeat_timed_out(&self.address);
        }
        *self.state.lock() = State::default();
        self.sendable.notify_one();
        heartbeats.remove_stream(self.peer);
    }

    async fn next_frame(&self) -> Option<Frame> {
        self.sendable.notified().await;
        // Lets other ranges add their heartbeats.
        tokio::task::yield_now().await;
        let State { is_open, unsent, next_number, unanswered, unconfirmed } =
            &mut *self.state.lock();
        if !*is_open {
            return None;
        }
        let mut beats = Vec::with_capacity(unsent.len());
        for Waiting { beat, heard } in unsent.drain(..) {
            beats.push(beat);
            unanswered.insert(*next_number, heard);
            // A number is never reused, so no answer counts for a later heartbeat (R11).
            *next_number = next_number.checked_add(1)?;
        }
        unconfirmed.push_back(self.clock.now());
        self.sent.notify_one();
        self.frames.increment(1);
        let body = message_bytes(&self.envelope, &Message::Heartbeats(beats));
        Some(Frame { range: 0, body, last: false })
    }

    /// Delivers answers until the stream fails, times out or is idle.
    async fn receive(&self, mut inbound: Streaming<HeartbeatResults>, heartbeats: &Heartbeats) {
        let limit = self.append_timeout / 2;
        loop {
            let waited = self.unconfirmed_for();
            let left = waited.map_or(IDLE_TIMEOUT, |waited| limit.saturating_sub(waited));
            let message = tokio::select! {
                biased;
                message = inbound.message() => message,
                () = self.sent.notified(), if waited.is_none() => continue,
                () = self.clock.sleep(left) => {
                    if waited.is_none() {
                        return;
                    }
                    let _overdue = heartbeats.overdue(self.peer).subscribe();
                    let late = self.clock.timeout(self.call_timeout() - limit, inbound.message());
                    let Ok(message) = late.await else { return };
                    message
                }
            };
            let Ok(Some(results)) = message else { return };
            heartbeats.set_low_on_space(self.peer, results.low_on_space);
            if self.deliver(results).is_none() {
                return;
            }
        }
    }

    fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT_FACTOR * self.append_timeout
    }

    fn unconfirmed_for(&self) -> Option<Duration> {
        self.state.lock().unconfirmed.front().map(|&sent| self.clock.now() - sent)
    }

    /// `None`: the message is malformed.
    fn deliver(&self, results: HeartbeatResults) -> Option<()> {
        let mut state = self.state.lock();
        for _ in 0..results.frames_received {
            state.unconfirmed.pop_front()?;
        }
        for (number, result) in read_heartbeat_answers(results.answers).ok()? {
            drop(state.unanswered.remove(&number)?.send(Heard::Answer(result)));
        }
        for number in results.unanswered {
            let why = "the range is missing, stopped or stalled on the peer".to_owned();
            drop(state.unanswered.remove(&number)?.send(Heard::Nothing(why)));
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::heartbeat_answers_bytes;
    use crate::network::tests::{PATIENCE, sender};
    use crate::raft::{AppendEntriesRequest, BoxStream, Vote};
    use ashlar_types::RangeId;
    use ashlar_wire::Security;
    use ashlar_wire::proto::heartbeat_stream_server::{self, HeartbeatStreamServer};
    use futures::{FutureExt, StreamExt};
    use tonic::{Request, Response, Status};

    const PEER: u64 = 2;

    /// Answers each frame with the next of these messages, and then falls silent.
    struct Script(Vec<HeartbeatResults>);

    #[tonic::async_trait]
    impl heartbeat_stream_server::HeartbeatStream for Script {
        type ExchangeStream = BoxStream<'static, Result<HeartbeatResults, Status>>;

        async fn exchange(
            &self,
            request: Request<Streaming<Frame>>,
        ) -> Result<Response<Self::ExchangeStream>, Status> {
            let script = futures::stream::iter(self.0.clone()).chain(futures::stream::pending());
            let results = request.into_inner().zip(script).map(|(_, results)| Ok(results));
            Ok(Response::new(results.boxed()))
        }
    }

    fn answering(numbers: impl IntoIterator<Item = u32>) -> HeartbeatResults {
        let answers: Vec<_> = numbers.into_iter().map(|number| (number, Ok(None))).collect();
        let answers = heartbeat_answers_bytes(&answers);
        HeartbeatResults { frames_received: 1, answers, ..HeartbeatResults::default() }
    }

    async fn connect(script: Vec<HeartbeatResults>) -> Sender {
        let sender = sender(Arc::new(|_: NodeId| Some("peer".to_owned())));
        let host = &sender.host;
        let listener = host.network.listen("peer").await.unwrap();
        let routes = tonic::service::Routes::new(HeartbeatStreamServer::new(Script(script)));
        let port =
            ashlar_wire::serve(host.clone(), listener, Security::Plain, routes.into_axum_router());
        drop(host.tasks.spawn(TaskKind::Background("port"), Box::pin(port)));
        sender.open_heartbeat_stream(PEER);
        host.clock.sleep(Duration::from_millis(1)).await;
        sender
    }

    async fn is_answered(sender: &Sender) -> bool {
        let (vote, entries) = (Vote::new_committed(1, 1), Vec::new());
        let append = AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries };
        let beat = Heartbeat { range: RangeId(1), append };
        let heard = sender.host.clock.timeout(PATIENCE, sender.stream_heartbeat(PEER, &beat)).await;
        matches!(heard, Ok(Some(Heard::Answer(_))))
    }

    #[tokio::test(start_paused = true)]
    async fn simultaneous_heartbeats_share_a_frame_and_an_unused_stream_closes() {
        let sender =
            connect(vec![HeartbeatResults { low_on_space: true, ..answering(1..50) }]).await;
        let heard = futures::future::join_all((0..50).map(|_| is_answered(&sender))).await;
        assert_eq!(heard.into_iter().filter(|&heard| heard).count(), 49);
        assert!(sender.heartbeats.short_of_room().contains(&PEER));
        sender.host.clock.sleep(IDLE_TIMEOUT).await;
        assert!(sender.heartbeats.stream(PEER).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn r11_a_late_answer_does_not_count_for_a_later_heartbeat() {
        let sender = connect(vec![answering([]), answering([0]), answering([2])]).await;
        for expected in [false, false, true] {
            assert_eq!(is_answered(&sender).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn l1_a_missing_receipt_pauses_all_sending_but_a_missing_answer_does_not() {
        let sender = connect(vec![answering([])]).await;
        for is_paused in [false, true] {
            assert!(!is_answered(&sender).await);
            assert_eq!(
                sender.heartbeats.wait_for_overdue(PEER).now_or_never().is_none(),
                is_paused
            );
        }
        sender.heartbeats.wait_for_overdue(PEER).await;
        assert!(sender.heartbeats.stream(PEER).is_none());
    }
}
