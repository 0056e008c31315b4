//! The worker on the root leader. It gives each restore, and each bucket that needs maintenance, a task of its own.

use super::restore::{Context, Status, batch, run_restore};
use crate::batches::{BatchServer, LEASE};
use crate::task_set::{Limits, Task, TaskSet, rotate_randomly};
use anyhow::Result;
use ashlar_client::Client;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_control::worker::work::Work;
use ashlar_gateway::migration::Importer;
use ashlar_host::Host;
use ashlar_s3::history::compact_time;
use ashlar_types::history::{History, HistoryWork, Origin};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Bucket, BucketId, Cause, Job, WorkKind};
use futures::FutureExt as _;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RESTORE_LIMITS: Limits = Limits { total: 8, per_account: 2 };
const MAINTENANCE_LIMITS: Limits = Limits { total: 32, per_account: 8 };

/// Runs restores and snapshot schedules while this node leads the root range.
pub struct HistoryWorker {
    context: Context,
    work: Work,
    /// Whether the batches of the previous root leader have ended.
    has_taken_over: bool,
}

/// The tasks that have not ended.
#[derive(Default)]
pub struct Tasks {
    /// By bucket and restore id.
    restores: TaskSet<(BucketId, u64), Arc<Status>>,
    maintenance: TaskSet<BucketId, ()>,
}

impl Tasks {
    fn job(&self) -> Option<Job> {
        self.restores.progress().fold(None, |job: Option<Job>, status| {
            let mut job = job.unwrap_or_else(|| Job::new(Cause::of(WorkKind::Restore)));
            let progress = status.progress.lock();
            job.done += progress.done_keys();
            job.left += progress.total_keys.saturating_sub(progress.done_keys());
            if status.copies_data.load(Ordering::Relaxed) {
                job.done_bytes += progress.written_bytes;
                job.left_bytes += progress.total_bytes.saturating_sub(progress.written_bytes);
            }
            job.held_up = job.held_up.or_else(|| progress.error.clone());
            Some(job)
        })
    }
}

impl Worker for HistoryWorker {
    type State = Tasks;
    const NAME: &'static str = "restore buckets and take snapshots";
    const SCOPE: Scope = Scope::RootLeader;
    const KIND: Option<WorkKind> = Some(WorkKind::Restore);

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).with_backoff(RETRY_DELAY)
    }

    async fn step(&mut self, tasks: &mut Tasks, step: Step) -> Result<Next> {
        let client = &self.context.client;
        let mut work = client.history_work().await?;
        if !work.is_empty() && client.is_paused_after_restore().await? {
            work.clear();
        }
        if !self.has_taken_over && work.iter().any(|it| it.restore.is_some()) {
            // A restore must not end while such a batch still writes.
            self.work.show(Self::NAME, vec![Job::new(Cause::of(WorkKind::Restore))]);
            self.context.host.clock.sleep(LEASE).await;
            self.has_taken_over = true;
            return Ok(Next::After(Duration::ZERO));
        }
        self.has_taken_over = true;
        // The node's own copy can be a second old, in which a small restore would finish.
        let is_paused = step.is_paused
            || (work.iter().any(|it| it.restore.is_some())
                && client.pauses().await?.hold(WorkKind::Restore, None));
        let mut wanted = Vec::new();
        for HistoryWork { bucket, needs_maintenance, restore, is_cancelled, .. } in &work {
            if let Some(id) = restore.filter(|_| *is_cancelled) {
                // Its task stores the final counts, even while restores are paused or wait for their turn.
                let spawn = || self.spawn_restore(bucket, id);
                tasks.restores.start((bucket.row.bucket, id), spawn).stop();
            }
            wanted.extend(needs_maintenance.then_some((bucket, None)));
            wanted.extend(
                restore.filter(|_| !is_paused || *is_cancelled).map(|id| (bucket, Some(id))),
            );
        }
        let restores: BTreeSet<_> =
            wanted.iter().filter_map(|(bucket, id)| Some((bucket.row.bucket, (*id)?))).collect();
        tasks.restores.stop_except(|key| restores.contains(key));
        tasks.restores.remove_finished();
        tasks.maintenance.remove_finished();
        rotate_randomly(&self.context.host, &mut wanted);
        for (bucket, restore) in wanted {
            let (key, account) = (bucket.row.bucket, account_of_owner(&bucket.owner));
            if let Some(id) = restore {
                let spawn = || self.spawn_restore(bucket, id);
                tasks.restores.start_within(RESTORE_LIMITS, (key, id), account, spawn);
            } else {
                let spawn = || self.spawn_maintenance(bucket);
                tasks.maintenance.start_within(MAINTENANCE_LIMITS, key, account, spawn);
            }
        }
        self.work.show(Self::NAME, tasks.job().into_iter().collect());
        Ok(Next::Regular)
    }

    fn step_down(&mut self, _: Tasks) -> Next {
        self.has_taken_over = false;
        self.work.show(Self::NAME, Vec::new());
        Next::Regular
    }
}

impl HistoryWorker {
    /// The worker lists its job in `work`.
    pub fn new(host: &Host, client: Client, importer: Importer, work: Work) -> Self {
        Self {
            context: Context { host: host.clone(), client, importer },
            work,
            has_taken_over: false,
        }
    }

    /// Lets `server` work on the restores that another node coordinates.
    pub fn serve_batches(&self, server: &BatchServer) {
        batch::register(server, self.context.clone());
    }

    fn spawn_restore(&self, bucket: &Bucket, id: u64) -> Task<Arc<Status>> {
        let (context, status) = (self.context.clone(), Arc::<Status>::default());
        let (account, bucket) = (account_of_owner(&bucket.owner), bucket.clone());
        Task::spawn(&self.context.host, "history", account, status.clone(), |stop| {
            Box::pin(async move {
                let result = run_restore(&context, &bucket, id, (stop, status)).boxed().await;
                pause_on_error(&context.host, &bucket, true, result).await;
            })
        })
    }

    /// Maintenance is short, and is not interrupted.
    fn spawn_maintenance(&self, bucket: &Bucket) -> Task<()> {
        let context = self.context.clone();
        let (account, bucket) = (account_of_owner(&bucket.owner), bucket.clone());
        Task::spawn(&self.context.host, "history", account, (), |_| {
            Box::pin(async move {
                let result = maintain(&context.client, &bucket).boxed().await;
                pause_on_error(&context.host, &bucket, false, result).await;
            })
        })
    }
}

/// The task keeps its place during the pause, which delays the next attempt.
async fn pause_on_error(host: &Host, bucket: &Bucket, is_restore: bool, result: Result<()>) {
    if let Err(error) = result {
        metrics::counter!("ashlar_history_errors_total").increment(1);
        tracing::warn!(bucket = %bucket.name, is_restore, %error, "a task on the bucket's history failed");
        host.clock.sleep(RETRY_DELAY).await;
    }
}

/// Takes a snapshot that is due, removes obsolete ones, and finishes an interrupted change of the mode.
async fn maintain(client: &Client, bucket: &Bucket) -> Result<()> {
    let (now_ms, mut taken) = (client.write_time_ms(), Ok(()));
    if client.history(bucket).await?.is_snapshot_due(now_ms) {
        let name = format!("auto-{}", compact_time(now_ms));
        taken = client.create_snapshot(bucket, &name, Origin::Schedule).await.map(drop);
    }
    let cluster_ms = client.cluster_time().await?;
    let remove = |history: &mut History| {
        let obsolete = history.obsolete_snapshots(client.write_time_ms(), cluster_ms);
        history.remove_snapshots(|snapshot| obsolete.contains(&snapshot.number));
        Ok(())
    };
    let ((), history) = client.change_history(bucket, remove).await?;
    client.publish_history(bucket, history).await?;
    Ok(taken?)
}
