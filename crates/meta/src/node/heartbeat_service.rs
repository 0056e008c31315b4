//! Answers a stream of heartbeats. The sending side is `network::heartbeat_stream`.

use super::inner::Inner;
use super::service::{RaftService, answer_beat};
use crate::codec::{Heartbeat, HeartbeatAnswer, Message, heartbeat_answers_bytes, read_message};
use crate::raft::{BoxFuture, BoxStream};
use ashlar_wire::Admission;
use ashlar_wire::proto::heartbeat_stream_server::HeartbeatStream;
use ashlar_wire::proto::{Frame, HeartbeatResults};
use futures::future::{Fuse, FusedFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

/// A receipt waits for an answer to carry it, but at most this fraction of the append timeout: answers wait for the log.
const RECEIPT_DELAY_DIVISOR: u32 = 16;

/// The answer to a heartbeat, or its number if it gets none.
type Outcome = Result<HeartbeatAnswer, u32>;

#[tonic::async_trait]
impl HeartbeatStream for RaftService {
    type ExchangeStream = BoxStream<'static, Result<HeartbeatResults, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let admission = Admission::of(&request)?;
        let session = Session {
            service: Self(self.0.clone()),
            admission: admission.clone(),
            frames: request.into_inner(),
            next_number: 0,
            running: FuturesUnordered::new(),
        };
        let results = futures::stream::unfold(session, |mut session| async move {
            session.next().await.map(|results| (Ok(results), session))
        });
        let stopping = async move { admission.stopping().await };
        Ok(Response::new(
            results.take_until(self.0.closed.requested()).take_until(stopping).boxed(),
        ))
    }
}

struct Session {
    service: RaftService,
    admission: Admission,
    frames: Streaming<Frame>,
    next_number: u32,
    running: FuturesUnordered<BoxFuture<'static, Outcome>>,
}

impl Session {
    /// `None` ends the stream. The sender learns the reason from its next `Raft.Heartbeats` call.
    async fn next(&mut self) -> Option<HeartbeatResults> {
        let mut results = HeartbeatResults::default();
        let mut receipt_due = Fuse::<BoxFuture<'static, ()>>::terminated();
        let first = loop {
            let frame = tokio::select! {
                biased;
                Some(outcome) = self.running.next() => break Some(outcome),
                () = &mut receipt_due => break None,
                frame = self.frames.message() => frame.ok()??,
            };
            self.start(frame).await?;
            results.frames_received += 1;
            if receipt_due.is_terminated() {
                let sender = &self.service.0.sender;
                receipt_due =
                    sender.host.clock.sleep(sender.append_timeout / RECEIPT_DELAY_DIVISOR).fuse();
            }
        };
        if !self.running.is_empty() {
            // Lets the other ranges answer in the same message.
            tokio::task::yield_now().await;
        }
        let mut answers = Vec::new();
        let ready = std::iter::from_fn(|| self.running.next().now_or_never()?);
        for outcome in first.into_iter().chain(ready) {
            match outcome {
                Ok(answer) => answers.push(answer),
                Err(number) => results.unanswered.push(number),
            }
        }
        results.answers = heartbeat_answers_bytes(&answers);
        results.low_on_space = self.service.0.room.is_short();
        Some(results)
    }

    async fn start(&mut self, frame: Frame) -> Option<()> {
        if !self.admission.admits("/ashlar.v1.Raft/Heartbeats").await {
            return None;
        }
        let (envelope, Message::Heartbeats(beats)) = read_message(frame.body).ok()? else {
            return None;
        };
        self.service.check(&envelope).await.ok()?;
        for beat in beats {
            self.running.push(Box::pin(answer(self.service.0.clone(), self.next_number, beat)));
            self.next_number = self.next_number.checked_add(1)?;
        }
        Some(())
    }
}

async fn answer(node: Arc<Inner>, number: u32, beat: Heartbeat) -> Outcome {
    let group = node.group(beat.range).ok_or(number)?;
    let answer = answer_beat(node.clone(), group, number, beat.append);
    node.host.clock.timeout(node.sender.append_timeout, answer).await.ok().flatten().ok_or(number)
}
