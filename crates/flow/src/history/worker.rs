//! The worker on the root leader. It gives each restore, and each bucket that needs maintenance, a task of its own.

use super::restore::{Context, Status, batch, run_restore};
use crate::batches::{BatchServer, LEASE};
use anyhow::Result;
use ashlar_client::Client;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_control::worker::work::Work;
use ashlar_gateway::migration::Importer;
use ashlar_host::{Host, Shutdown, TaskHandle, TaskKind};
use ashlar_s3::history::compact_time;
use ashlar_types::history::{History, HistoryWork, Origin};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Bucket, BucketId, Cause, Job, WorkKind};
use futures::FutureExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The most tasks at once, in the cluster and in one account.
const RESTORES_MAX: (usize, usize) = (8, 2);
const MAINTENANCE_MAX: (usize, usize) = (32, 8);

/// Runs restores and snapshot schedules while this node leads the root range.
pub struct HistoryWorker {
    context: Context,
    work: Work,
    /// Whether the batches of the previous root leader have ended.
    has_taken_over: bool,
}

/// A bucket, and the id of a restore or `None` for maintenance.
type TaskId = (BucketId, Option<u64>);

/// The tasks that have not ended.
#[derive(Default)]
pub struct Tasks(BTreeMap<TaskId, Task>);

/// Dropping it asks the task to stop.
struct Task {
    handle: TaskHandle,
    stop: Shutdown,
    account: String,
    status: Arc<Status>,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.stop.request();
    }
}

impl Tasks {
    /// Whether the limits allow this task to start.
    fn admits(&self, id: TaskId, account: &str) -> bool {
        let (all_max, own_max) = if id.1.is_some() { RESTORES_MAX } else { MAINTENANCE_MAX };
        let alike = || self.0.iter().filter(|(other, _)| other.1.is_some() == id.1.is_some());
        !self.0.contains_key(&id)
            && alike().count() < all_max
            && alike().filter(|(_, task)| task.account == account).count() < own_max
    }

    fn job(&self) -> Option<Job> {
        let restores = self.0.iter().filter(|(id, _)| id.1.is_some());
        restores.fold(None, |job: Option<Job>, (_, task)| {
            let mut job = job.unwrap_or_else(|| Job::new(Cause::of(WorkKind::Restore)));
            let progress = task.status.progress.lock();
            job.done += progress.done_keys();
            job.left += progress.total_keys.saturating_sub(progress.done_keys());
            if task.status.copies_data.load(Ordering::Relaxed) {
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
                let task = tasks.0.entry((bucket.row.bucket, Some(id)));
                task.or_insert_with(|| self.spawn(bucket.clone(), Some(id))).stop.request();
            }
            wanted.extend(needs_maintenance.then_some((bucket, None)));
            wanted.extend(
                restore.filter(|_| !is_paused || *is_cancelled).map(|id| (bucket, Some(id))),
            );
        }
        let ids: BTreeSet<TaskId> =
            wanted.iter().map(|(bucket, id)| (bucket.row.bucket, *id)).collect();
        tasks.0.retain(|id, task| {
            if id.1.is_some() && !ids.contains(id) {
                task.stop.request();
            }
            !task.handle.is_finished()
        });
        // Tasks that keep failing must not always get the free places.
        let first = self.context.host.random.next_u64().checked_rem(wanted.len() as u64);
        wanted.rotate_left(first.and_then(|first| first.try_into().ok()).unwrap_or(0));
        for (bucket, restore) in wanted {
            let id = (bucket.row.bucket, restore);
            if tasks.admits(id, account_of_owner(&bucket.owner)) {
                tasks.0.insert(id, self.spawn(bucket.clone(), restore));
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

    fn spawn(&self, bucket: Bucket, restore: Option<u64>) -> Task {
        let (stop, status) = (Shutdown::default(), Arc::<Status>::default());
        let (context, account) = (self.context.clone(), account_of_owner(&bucket.owner).to_owned());
        let shared = (stop.clone(), status.clone());
        let work = async move {
            let result = match restore {
                Some(id) => run_restore(&context, &bucket, id, shared).boxed().await,
                None => maintain(&context.client, &bucket).boxed().await,
            };
            if let Err(error) = result {
                metrics::counter!("ashlar_history_errors_total").increment(1);
                tracing::warn!(bucket = %bucket.name, is_restore = restore.is_some(), %error, "a task on the bucket's history failed");
                context.host.clock.sleep(RETRY_DELAY).await;
            }
        };
        let shutdown = self.context.host.shutdown.requested();
        let task = futures::future::select(shutdown.boxed(), work.boxed()).map(drop);
        let handle = self.context.host.tasks.spawn(TaskKind::Background("history"), task.boxed());
        Task { handle, stop, account, status }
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
