//! Runs one page of a pass on the leader of the range in which it starts.
//!
//! A batch holds no credentials. Each node opens the source from its own copy of the job's record.

use super::context::Migrations;
use super::record::{self, Job, Superseded};
use crate::batches::{BatchServer, Execution, RemoteBatch};
use crate::migration::engine::{Engine, Limiter, Pass, Progress};
use anyhow::{Result, ensure};
use ashlar_host::{Host, Shutdown};
use ashlar_types::{BucketId, BucketName, KeyPoint, WorkKind};
use futures::FutureExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The keys of a batch.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Keys {
    /// The page of the source's listing after this key.
    After(String),
    Named(Vec<String>),
}

/// What the batches of one dispatcher have in common.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Terms {
    /// Random.
    dispatcher: u64,
    epoch: u64,
    bytes_per_second: Option<u64>,
    objects_per_second: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Batch {
    terms: Terms,
    bucket: BucketName,
    pass: Pass,
    keys: Keys,
}

type Output = Result<Progress, String>;

/// Places batches, and divides the rate limits equally among the nodes that run any.
pub(super) struct Dispatcher<'a> {
    context: &'a Migrations,
    engine: &'a Engine,
    terms: Terms,
    /// Limits this node, and counts the bytes of all.
    pub(super) limiter: Limiter,
    /// The address at which each batch runs; `None` for this node.
    running: Mutex<Vec<Option<String>>>,
}

/// An entry of `Dispatcher::running`.
struct Share<'a> {
    dispatcher: &'a Dispatcher<'a>,
    node: Option<String>,
}

impl<'a> Dispatcher<'a> {
    pub(super) fn new(context: &'a Migrations, engine: &'a Engine, job: &Job) -> Self {
        let Job { epoch, bytes_per_second, objects_per_second, .. } = *job;
        let dispatcher = context.host.random.next_u64();
        let terms = Terms { dispatcher, epoch, bytes_per_second, objects_per_second };
        let limiter = terms.limiter(&context.host);
        Self { context, engine, terms, limiter, running: Mutex::default() }
    }

    /// A batch that fails on another node is repeated here, because that node may be unable to reach the source.
    pub(super) async fn run(
        &self,
        id: BucketId,
        bucket: &BucketName,
        pass: Pass,
        keys: Keys,
    ) -> Result<Progress> {
        let at = match &keys {
            Keys::After(key) => KeyPoint::new(id, format!("{key}\0")),
            Keys::Named(keys) => KeyPoint::new(id, keys.first().map_or("", String::as_str)),
        };
        let Migrations { host, client, .. } = self.context;
        let leader = client.locate_range(&at).await?.leader;
        let batch = Batch { terms: self.terms, bucket: bucket.clone(), pass, keys };
        let offer =
            RemoteBatch::offer(host, client, leader.clone(), WorkKind::Migration, batch.clone());
        if let Some(remote) = offer.await {
            let _share = self.share(leader);
            match self.follow(remote).await {
                Ok(progress) => return Ok(progress),
                Err(error) => {
                    let cause = record::cause(&error);
                    tracing::info!(%bucket, ?cause, "a migration batch failed on another node; repeating it here");
                }
            }
        }
        let _share = self.share(None);
        batch.run(self.engine, &self.limiter).boxed().await
    }

    async fn follow(&self, mut remote: RemoteBatch) -> Result<Progress> {
        let mut counted = 0;
        loop {
            let (bytes, output) = remote.poll::<u64, Output>(false, self.nodes()).await?;
            self.limiter.add_bytes(bytes.saturating_sub(counted));
            counted = bytes;
            if let Some(output) = output {
                return output.map_err(anyhow::Error::msg);
            }
        }
    }

    fn share(&self, node: Option<String>) -> Share<'_> {
        self.running.lock().push(node.clone());
        self.limiter.share_among(self.nodes());
        Share { dispatcher: self, node }
    }

    fn nodes(&self) -> u64 {
        self.running.lock().iter().collect::<BTreeSet<_>>().len() as u64
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut running = self.dispatcher.running.lock();
        if let Some(index) = running.iter().position(|node| *node == self.node) {
            running.swap_remove(index);
        }
        drop(running);
        self.dispatcher.limiter.share_among(self.dispatcher.nodes());
    }
}

impl Terms {
    fn limiter(self, host: &Host) -> Limiter {
        Limiter::new(host, self.bytes_per_second, self.objects_per_second)
    }
}

impl Batch {
    async fn run(&self, engine: &Engine, limiter: &Limiter) -> Result<Progress> {
        Ok(match &self.keys {
            Keys::After(key) => engine.run_page(&self.bucket, self.pass, key, limiter).await?,
            Keys::Named(keys) => engine.run_keys(&self.bucket, self.pass, keys, limiter).await?,
        })
    }

    async fn run_for_coordinator(
        &self,
        context: &Migrations,
        engine: &Engine,
        limiter: &Limiter,
    ) -> Result<Progress> {
        // Both reads refresh this node's caches. The coordinator may just have changed the source, versioning or a setting.
        let job = context.auth.update(|directory, _| Job::load(directory)).await?;
        ensure!(job.epoch == self.terms.epoch, Superseded);
        context.client.bucket_now(&self.bucket).await?;
        let progress = self.run(engine, limiter).boxed().await?;
        if progress.copied_versions > 0 {
            // The next batch may run on another node, which does not know this one's time slots.
            limiter.await_slots().await;
        }
        Ok(progress)
    }
}

/// Lets `server` run batches. Those of one dispatcher share their limits.
pub(super) fn register(server: &BatchServer, context: Migrations, engine: Engine) {
    let latest = Mutex::new(None::<(Terms, Limiter)>);
    server.register(WorkKind::Migration, move |batch: Batch, stop: Shutdown| {
        let (mut latest, terms) = (latest.lock(), batch.terms);
        latest.take_if(|(earlier, _)| *earlier != terms);
        let (_, shared) = latest.get_or_insert_with(|| (terms, terms.limiter(&context.host)));
        let limiter = shared.with_own_count();
        let (context, engine, polled) = (context.clone(), engine.clone(), limiter.clone());
        let work = async move {
            let result = tokio::select! {
                biased;
                () = stop.requested() => Err(anyhow::Error::new(Superseded)),
                result = batch.run_for_coordinator(&context, &engine, &limiter).boxed() => result,
            };
            result.map_err(|error| record::cause(&error))
        };
        Execution::new::<u64, Output>(work.boxed(), move |nodes| {
            polled.share_among(nodes);
            polled.bytes()
        })
    });
}
