//! Runs batches for as long as their coordinator polls them. The coordinator limits their number.

use super::protocol::{LEASE, POLL_INTERVAL, Request, Status, pack, unpack};
use anyhow::{Context as _, Result};
use ashlar_host::{Host, Monotonic, Shutdown, TaskKind};
use ashlar_types::WorkKind;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

type Executor = Arc<dyn Fn(&[u8], Shutdown) -> Result<Execution> + Send + Sync>;
type OnPoll = Box<dyn Fn(u64) -> Vec<u8> + Send + Sync>;

/// The batches that this node runs for others. Cheap to clone.
#[derive(Clone)]
pub struct BatchServer {
    host: Host,
    executors: Arc<Mutex<BTreeMap<WorkKind, Executor>>>,
    batches: Arc<Mutex<BTreeMap<u128, Arc<Batch>>>>,
}

/// A batch that is ready to start.
pub(crate) struct Execution {
    work: BoxFuture<'static, Vec<u8>>,
    on_poll: OnPoll,
}

struct Batch {
    on_poll: OnPoll,
    expires: Mutex<Monotonic>,
    started: Shutdown,
    stop: Shutdown,
    ended: Shutdown,
    output: OnceLock<Vec<u8>>,
}

impl Batch {
    fn renew(&self, acknowledged: Duration) {
        let mut expires = self.expires.lock();
        *expires = Monotonic(acknowledged.saturating_add(LEASE)).max(*expires);
    }
}

impl Execution {
    /// `work` may be dropped at any time. `on_poll` gets the number of nodes that share the rate limits, and returns the progress.
    pub(crate) fn new<P, O>(
        work: BoxFuture<'static, O>,
        on_poll: impl Fn(u64) -> P + Send + Sync + 'static,
    ) -> Self
    where
        P: Serialize + DeserializeOwned + 'static,
        O: Serialize + DeserializeOwned + 'static,
    {
        Self { work: work.map(pack).boxed(), on_poll: Box::new(move |nodes| pack(on_poll(nodes))) }
    }
}

impl BatchServer {
    /// A server that declines each kind of batch until its worker has registered.
    pub fn new(host: &Host) -> Self {
        Self { host: host.clone(), executors: Arc::default(), batches: Arc::default() }
    }

    /// `prepare` gets a batch, and the signal that asks it to stop.
    pub(crate) fn register<B: Serialize + DeserializeOwned + 'static>(
        &self,
        kind: WorkKind,
        prepare: impl Fn(B, Shutdown) -> Execution + Send + Sync + 'static,
    ) {
        let executor = move |batch: &[u8], stop: Shutdown| -> Result<Execution> {
            Ok(prepare(unpack::<B>(batch)?, stop))
        };
        self.executors.lock().insert(kind, Arc::new(executor));
    }

    /// Answers a message of the `Batches` service.
    pub async fn serve(&self, request: &[u8]) -> Result<Vec<u8>> {
        match unpack::<Request>(request)? {
            Request::Offer { id, kind, batch } => self.accept(id, kind, &batch).map(pack),
            Request::Poll { id, stop, nodes, acknowledged } => {
                Ok(pack(self.poll(id, stop, nodes, acknowledged).await))
            }
        }
    }

    fn accept(&self, id: u128, kind: WorkKind, batch: &[u8]) -> Result<Duration> {
        let executor = self.executors.lock().get(&kind).cloned();
        let executor = executor.context("the node does not run such batches")?;
        let (stop, ended) = (Shutdown::default(), Shutdown::default());
        let Execution { work, on_poll } = executor(batch, stop.clone())?;
        let (now, started) = (self.host.clock.now(), Shutdown::default());
        let (expires, output) = (Mutex::new(now + LEASE), OnceLock::new());
        let batch = Arc::new(Batch { on_poll, expires, started, stop, ended, output });
        self.batches.lock().insert(id, Arc::clone(&batch));
        let server = self.clone();
        let task = async move {
            tokio::select! {
                biased;
                () = server.host.shutdown.requested() => {}
                () = server.run(&batch, work) => {}
            }
            server.batches.lock().remove(&id);
        };
        self.host.tasks.spawn(TaskKind::Background("batch"), task.boxed());
        Ok(now.0)
    }

    /// Returns when the lease expires. The output stays until then, because a reply can be lost.
    async fn run(&self, batch: &Batch, work: BoxFuture<'static, Vec<u8>>) {
        let leased = async {
            while let Some(left) = self.lease_left(batch) {
                self.host.clock.sleep(left).await;
            }
        };
        // After a pause of the process, the work can be woken before the timer fires.
        let expired = std::future::poll_fn(|_| match self.lease_left(batch) {
            Some(_) => Poll::Pending,
            None => Poll::Ready(()),
        });
        let working = async {
            batch.started.requested().await;
            batch.output.set(work.await).ok();
            batch.ended.request();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = leased => {}
            () = expired => {}
            () = working => {}
        }
    }

    fn lease_left(&self, batch: &Batch) -> Option<Duration> {
        let left = *batch.expires.lock() - self.host.clock.now();
        (!left.is_zero()).then_some(left)
    }

    async fn poll(
        &self,
        id: u128,
        stop: bool,
        nodes: u64,
        acknowledged: Duration,
    ) -> Option<Status> {
        let batch = self.batches.lock().get(&id).cloned()?;
        self.lease_left(&batch)?;
        batch.renew(acknowledged);
        if stop {
            batch.stop.request();
        }
        // The rate limits apply from the start.
        (batch.on_poll)(nodes);
        batch.started.request();
        self.host.clock.timeout(POLL_INTERVAL, batch.ended.requested()).await.ok();
        let output = batch.output.get().cloned();
        Some(Status { sent_at: self.host.clock.now().0, progress: (batch.on_poll)(nodes), output })
    }
}
