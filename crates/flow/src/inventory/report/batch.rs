//! Writes one data file, on the leader of the range in which its rows start.

use super::{Attempt, FilePlan, Position, Progress, Reporter, Superseded, WrittenFile};
use crate::batches::{BatchServer, Execution, RemoteBatch};
use anyhow::{Result, bail};
use ashlar_host::Shutdown;
use ashlar_types::bucket_inventory::{Inventory, Run};
use ashlar_types::{Bucket, KeyPoint, WorkKind};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Serialize, Deserialize)]
struct Batch {
    bucket: Bucket,
    id: String,
    inventory: Inventory,
    run: Run,
    plan: FilePlan,
}

#[derive(Serialize, Deserialize)]
enum Output {
    Written(WrittenFile),
    Superseded,
    Failed(String),
}

impl Attempt<'_> {
    pub(super) async fn next_batch(
        &self,
        number: usize,
        after: Position,
        progress: &Progress,
    ) -> Result<WrittenFile> {
        let Reporter { host, client, .. } = self.reporter;
        let prefix = self.inventory.prefix.as_deref().unwrap_or_default().as_bytes();
        let at = KeyPoint::new(self.bucket.row.bucket, prefix.max(after.0.as_slice()));
        let range = self.retrying(|| async { anyhow::Ok(client.locate_range(&at).await?) }).await?;
        let plan = FilePlan { number, after, end: range.end };
        let batch = Batch {
            bucket: self.bucket.clone(),
            id: self.id.to_owned(),
            inventory: self.inventory.clone(),
            run: self.run.clone(),
            plan: plan.clone(),
        };
        let offer = RemoteBatch::offer(host, client, range.leader, WorkKind::Inventory, batch);
        let Some(mut remote) = offer.await else {
            return Box::pin(self.write_file(plan, progress)).await;
        };
        let before = progress.done.load(Ordering::Relaxed);
        loop {
            let (rows, output) = remote.poll::<u64, Output>(false, 1).await?;
            progress.done.store(before + rows, Ordering::Relaxed);
            match output {
                None => {}
                Some(Output::Written(file)) => return Ok(file),
                Some(Output::Superseded) => bail!(Superseded),
                Some(Output::Failed(reason)) => bail!(reason),
            }
        }
    }
}

impl Reporter {
    /// Lets `server` write data files for the reports that another node coordinates.
    pub fn serve_batches(&self, server: &BatchServer) {
        let reporter = self.clone();
        server.register(WorkKind::Inventory, move |batch: Batch, stop: Shutdown| {
            let progress = Arc::<Progress>::default();
            let (reporter, polled) = (reporter.clone(), Arc::clone(&progress));
            let work = async move {
                let Batch { bucket, id, inventory, run, plan } = batch;
                let attempt = Attempt::new(&reporter, &bucket, &id, &inventory, run);
                let result = tokio::select! {
                    biased;
                    () = stop.requested() => return Output::Superseded,
                    result = Box::pin(attempt.write_file(plan, &progress)) => result,
                };
                match result {
                    Ok(file) => Output::Written(file),
                    Err(error) if error.is::<Superseded>() => Output::Superseded,
                    Err(error) => Output::Failed(format!("{error:#}")),
                }
            };
            Execution::new(work.boxed(), move |_| polled.done.load(Ordering::Relaxed))
        });
    }
}
