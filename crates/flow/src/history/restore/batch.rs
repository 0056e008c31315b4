//! Counts or restores the keys of one range, on that range's leader. Only the coordinator stores the progress.

use super::{Context, Permanent, Run, SAVE_INTERVAL, is_permanent};
use crate::batches::{BatchServer, Execution, RemoteBatch};
use anyhow::{Context as _, Result, bail};
use ashlar_host::Shutdown;
use ashlar_types::history::{History, RestoreProgress};
use ashlar_types::{Bucket, KeyPoint, WorkKind};
use futures::FutureExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Serialize, Deserialize)]
struct Batch {
    bucket: Bucket,
    restore: u64,
    copies_data: bool,
    progress: RestoreProgress,
    end: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
enum Output {
    Advanced { is_finished: bool },
    Delayed(String),
    Failed(String),
}

impl Run<'_> {
    /// Returns whether the restore has visited every key.
    pub(super) async fn next_batch(&self, history: &History) -> Result<bool> {
        let Context { host, client, .. } = self.context;
        let progress = self.progress.lock().clone();
        let from = self.restore.selection.start().max(progress.next_key.as_slice());
        let range = client.locate_range(&KeyPoint::new(self.bucket.row.bucket, from)).await?;
        let batch = Batch {
            bucket: self.bucket.clone(),
            restore: self.restore.id,
            copies_data: self.copies_data,
            progress,
            end: range.end.clone(),
        };
        let offer = RemoteBatch::offer(host, client, range.leader, WorkKind::Restore, batch);
        let Some(mut remote) = offer.await else {
            return self.advance_to(history, range.end.as_deref()).boxed().await;
        };
        loop {
            let (progress, output) =
                remote.poll::<RestoreProgress, Output>(self.stop.is_requested(), 1).await?;
            *self.progress.lock() = progress;
            match output {
                None => {}
                Some(Output::Advanced { is_finished }) => return Ok(is_finished),
                Some(Output::Delayed(reason)) => bail!(reason),
                Some(Output::Failed(reason)) => bail!(Permanent(reason)),
            }
        }
    }

    /// Stops a batch whose coordinator has missed the end of the restore. Also follows the removal of snapshots, after
    /// which every read of the source would otherwise ask the root.
    async fn keep_checking(&self) -> Infallible {
        loop {
            self.context.host.clock.sleep(SAVE_INTERVAL).await;
            let Ok(history) = self.context.client.history(self.bucket).await else { continue };
            let stored = history.running_restore();
            if stored.is_some_and(|it| it.id == self.restore.id && !it.is_cancelled) {
                self.removals.fetch_max(history.removals, Ordering::Relaxed);
            } else {
                self.stop.request();
            }
        }
    }
}

impl Batch {
    async fn run(
        &self,
        context: &Context,
        stop: Shutdown,
        progress: &Mutex<RestoreProgress>,
    ) -> Result<bool> {
        let history = context.client.history(&self.bucket).await?;
        let restore = history.running_restore().filter(|restore| restore.id == self.restore);
        let run = Run {
            context,
            bucket: &self.bucket,
            restore: restore.context("the restore has ended")?,
            stop,
            progress,
            copies_data: self.copies_data,
            removals: history.removals.into(),
        };
        tokio::select! {
            biased;
            result = run.advance_to(&history, self.end.as_deref()).boxed() => result,
            never = run.keep_checking().boxed() => match never {},
        }
    }
}

/// Lets `server` run batches.
pub(in crate::history) fn register(server: &BatchServer, context: Context) {
    server.register(WorkKind::Restore, move |batch: Batch, stop: Shutdown| {
        let progress = Arc::new(Mutex::new(batch.progress.clone()));
        let (context, polled) = (context.clone(), Arc::clone(&progress));
        let work = async move {
            match batch.run(&context, stop, &progress).await {
                Ok(is_finished) => Output::Advanced { is_finished },
                Err(error) if is_permanent(&error) => Output::Failed(error.to_string()),
                Err(error) => Output::Delayed(error.to_string()),
            }
        };
        Execution::new(work.boxed(), move |_| polled.lock().clone())
    });
}
