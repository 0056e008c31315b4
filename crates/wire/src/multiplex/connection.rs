//! The calling end of one multiplexed connection.
//!
//! A cancelled request *retires* the connection, because the connection may be why it timed out. A retired connection takes no
//! new requests and closes when nobody waits on it, which cancels the remaining work at the peer.

use super::frame::{Frame, FrameReader, Message, write_frames};
use super::{AGE_MAX, REQUESTS_MAX};
use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc, oneshot};

/// New requests avoid a connection that has owed a response for this long: TCP may be waiting to retransmit.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(100);
/// A connection is retired after one to two such intervals without a response. A peer that loses power does not close it.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Connection {
    clock: Arc<dyn Clock>,
    requests: mpsc::Sender<Frame>,
    state: Mutex<State>,
    finished: Notify,
}

#[derive(Default)]
struct State {
    waiting: BTreeMap<u64, oneshot::Sender<Message>>,
    last_id: u64,
    /// The time of the last response, or of a later request that found none outstanding.
    progressed: Monotonic,
    is_retired: bool,
}

impl Connection {
    /// The connection, and the queue to pass to [`Self::run`].
    pub(super) fn new(clock: Arc<dyn Clock>) -> (Arc<Self>, mpsc::Receiver<Frame>) {
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let state = Mutex::new(State { progressed: clock.now(), ..State::default() });
        (Arc::new(Self { clock, requests, state, finished: Notify::new() }), queue)
    }

    pub(super) fn is_retired(&self) -> bool {
        self.state.lock().is_retired
    }

    /// The response. `None` if the connection cannot take the request now, or ends before the response.
    pub(super) async fn call(&self, message: Message) -> Option<Message> {
        let (sender, response) = oneshot::channel();
        let call = self.register(sender)?;
        self.requests.try_send(Frame { id: call.id, message }).ok()?;
        response.await.ok()
    }

    fn register(&self, sender: oneshot::Sender<Message>) -> Option<Call<'_>> {
        let (now, mut state) = (self.clock.now(), self.state.lock());
        if state.waiting.is_empty() {
            state.progressed = now;
        }
        let is_silent = now - state.progressed >= SILENCE_MAX;
        if state.is_retired || is_silent || state.waiting.len() >= REQUESTS_MAX {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.waiting.insert(id, sender);
        Some(Call { connection: self, id })
    }

    /// Transfers frames until the connection breaks or is no longer needed.
    pub(super) async fn run(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        queue: mpsc::Receiver<Frame>,
    ) {
        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            biased;
            () = self.finished.notified() => {}
            () = self.expire() => {}
            _ = write_frames(writer, queue) => {}
            () = self.receive(FrameReader::new(reader)) => {}
        }
        let mut state = self.state.lock();
        state.is_retired = true;
        state.waiting.clear();
    }

    async fn receive(&self, mut frames: FrameReader<impl AsyncRead + Unpin>) {
        while let Ok(Frame { id, message }) = frames.next().await {
            let mut state = self.state.lock();
            state.progressed = self.clock.now();
            let caller = state.waiting.remove(&id);
            drop(state);
            if let Some(caller) = caller {
                drop(caller.send(message));
            }
        }
    }

    async fn expire(&self) {
        let opened = self.clock.now();
        loop {
            self.clock.sleep(IDLE_TIMEOUT).await;
            let (now, mut state) = (self.clock.now(), self.state.lock());
            if now - state.progressed >= IDLE_TIMEOUT || now - opened >= AGE_MAX {
                state.is_retired = true;
            }
            if state.is_retired && state.waiting.is_empty() {
                return;
            }
        }
    }
}

/// A request whose caller is waiting.
struct Call<'a> {
    connection: &'a Connection,
    id: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut state = self.connection.state.lock();
        if state.waiting.remove(&self.id).is_some() {
            state.is_retired = true;
        }
        if state.is_retired && state.waiting.is_empty() {
            self.connection.finished.notify_one();
        }
    }
}
