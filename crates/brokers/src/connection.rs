//! Runs each connection on a thread and runtime of its own.
//!
//! The libraries spawn tasks that cannot be stopped from outside. Those of rskafka and amqprs wait without limit for a stalled
//! peer, and those of amqprs panic if they continue after a call was cancelled. Dropping their runtime ends them without polling
//! them again, and closes their sockets.
#![expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]

use crate::{Message, Outcome};
use anyhow::{Context, Result};
use async_trait::async_trait;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};

/// Shorter than the caller's own limit, because a cancellation would discard the acknowledgements that have arrived.
const TIMEOUT: Duration = Duration::from_secs(25);

/// The validated settings of a broker.
#[async_trait(?Send)]
pub(crate) trait Connector: Send + Sync {
    async fn connect(&self) -> Result<Box<dyn Session>>;
}

/// An open connection of a client library. It is not used again after an error.
#[async_trait(?Send)]
pub(crate) trait Session {
    /// Settles each entry as soon as the broker has answered for it. An error applies to the entries that remain.
    async fn publish(&mut self, entries: &[Entry]) -> Result<()>;
}

/// A message and its outcome. Clones share the outcome, so it outlives a failed session.
#[derive(Clone)]
pub(crate) struct Entry(Arc<(Message, OnceLock<Outcome>)>);

impl Entry {
    pub(crate) fn new(message: Message) -> Self {
        Self(Arc::new((message, OnceLock::new())))
    }

    pub(crate) fn message(&self) -> &Message {
        &self.0.0
    }

    pub(crate) fn outcome(&self) -> Option<&Outcome> {
        self.0.1.get()
    }

    /// Only the first outcome counts.
    pub(crate) fn settle(&self, outcome: Outcome) {
        self.0.1.set(outcome).ok();
    }
}

/// The time limit of one call, across its connections.
#[derive(Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn start() -> Self {
        Self(Instant::now() + TIMEOUT)
    }

    pub(crate) fn has_passed(self) -> bool {
        Instant::now() >= self.0
    }

    async fn limit(self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let result = tokio::time::timeout_at(self.0.into(), work).await.ok();
        result.with_context(|| {
            format!("the broker did not acknowledge within {} s", TIMEOUT.as_secs())
        })?
    }
}

struct Request {
    entries: Vec<Entry>,
    deadline: Deadline,
    reply: oneshot::Sender<Result<()>>,
}

/// The thread of a session. It ends at the first error, or when this is dropped.
pub(crate) struct Connection {
    requests: mpsc::Sender<Request>,
    _stop: oneshot::Sender<()>,
}

impl Connection {
    /// The session opens with the first request.
    pub(crate) fn start(connector: Arc<dyn Connector>) -> Result<Self> {
        let (requests, receiver) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new()
            .name("broker".to_owned())
            .spawn(move || run(&*connector, receiver, stopped))
            .context("cannot start a thread")?;
        Ok(Self { requests, _stop: stop })
    }

    /// Sends the entries that have no outcome yet.
    pub(crate) async fn publish(&self, entries: &[Entry], deadline: Deadline) -> Result<()> {
        const ENDED: &str = "the thread of the connection has ended";
        let (reply, result) = oneshot::channel();
        let entries = entries.iter().filter(|entry| entry.outcome().is_none()).cloned().collect();
        self.requests.send(Request { entries, deadline, reply }).await.ok().context(ENDED)?;
        result.await.context(ENDED)?
    }
}

fn run(
    connector: &dyn Connector,
    mut requests: mpsc::Receiver<Request>,
    stopped: oneshot::Receiver<()>,
) {
    // The libraries would log each attempt. The caller gets the errors.
    let _silence = tracing::dispatcher::set_default(&tracing::Dispatch::none());
    match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = serve(connector, requests) => {}
            }
        }),
        Err(error) => {
            if let Some(request) = requests.blocking_recv() {
                request.reply.send(Err(error).context("cannot start a runtime")).ok();
            }
        }
    }
}

async fn serve(connector: &dyn Connector, mut requests: mpsc::Receiver<Request>) {
    let mut session = None;
    while let Some(request) = requests.recv().await {
        let result =
            request.deadline.limit(publish(connector, &mut session, &request.entries)).await;
        let has_failed = result.is_err();
        if request.reply.send(result).is_err() || has_failed {
            return;
        }
    }
}

async fn publish(
    connector: &dyn Connector,
    session: &mut Option<Box<dyn Session>>,
    entries: &[Entry],
) -> Result<()> {
    let session = match session {
        Some(session) => session,
        None => session.insert(connector.connect().await.context("cannot connect")?),
    };
    if entries.is_empty() { Ok(()) } else { session.publish(entries).await }
}

/// Runs a library's I/O loop until the session ends.
#[expect(clippy::disallowed_methods, reason = "the task ends with the runtime of the connection")]
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) {
    tokio::spawn(task);
}
