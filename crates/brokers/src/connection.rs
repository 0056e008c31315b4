//! Runs each connection on a thread and runtime of its own.
//!
//! The libraries spawn tasks that cannot be stopped from outside. Those of rskafka and amqprs wait without limit for a stalled
//! peer, and those of amqprs panic if they continue after a call was cancelled. Dropping their runtime ends them without polling
//! them again, and closes their sockets.

use crate::Message;
use anyhow::{Context, Result};
use async_trait::async_trait;
use std::sync::Arc;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};

/// The validated settings of a broker.
#[async_trait(?Send)]
pub(crate) trait Connector: Send + Sync {
    async fn connect(&self) -> Result<Box<dyn Session>>;
}

/// An open connection of a client library. It is not used again after an error.
#[async_trait(?Send)]
pub(crate) trait Session {
    /// Succeeds once the broker has acknowledged all messages.
    async fn publish(&mut self, messages: &[Message]) -> Result<()>;
}

struct Request {
    messages: Arc<[Message]>,
    reply: oneshot::Sender<Result<()>>,
}

/// The thread of a session. It ends at the first error, or when this is dropped.
pub(crate) struct Connection {
    requests: mpsc::Sender<Request>,
    _stop: oneshot::Sender<()>,
}

impl Connection {
    /// The session opens with the first request.
    #[expect(clippy::disallowed_types, reason = "the client libraries run outside `host`")]
    pub(crate) fn start(connector: Arc<dyn Connector>) -> Result<Self> {
        let (requests, receiver) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new()
            .name("broker".to_owned())
            .spawn(move || run(&*connector, receiver, stopped))
            .context("cannot start a thread")?;
        Ok(Self { requests, _stop: stop })
    }

    pub(crate) async fn publish(&self, messages: Arc<[Message]>) -> Result<()> {
        const ENDED: &str = "the thread of the connection has ended";
        let (reply, result) = oneshot::channel();
        self.requests.send(Request { messages, reply }).await.ok().context(ENDED)?;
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
        let result = publish(connector, &mut session, &request.messages).await;
        let has_failed = result.is_err();
        if request.reply.send(result).is_err() || has_failed {
            return;
        }
    }
}

async fn publish(
    connector: &dyn Connector,
    session: &mut Option<Box<dyn Session>>,
    messages: &[Message],
) -> Result<()> {
    let session = match session {
        Some(session) => session,
        None => session.insert(connector.connect().await.context("cannot connect")?),
    };
    if messages.is_empty() { Ok(()) } else { session.publish(messages).await }
}

/// Runs a library's I/O loop until the session ends.
#[expect(clippy::disallowed_methods, reason = "the task ends with the runtime of the connection")]
pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) {
    tokio::spawn(task);
}
