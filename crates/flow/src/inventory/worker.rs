//! The worker on the root leader. It gives each report that is due a task of its own.

use super::report::{Progress, Reporter};
use anyhow::Result;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::{TaskHandle, TaskKind};
use ashlar_types::bucket_inventory::{Calendar, InventoryWork};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Cause, Job, WorkKind};
use futures::FutureExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// While reports run or wait.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The most reports at once. An account has one at a time.
const TASKS_MAX: usize = 4;

/// Writes inventory reports while this node leads the root range.
pub struct InventoryWorker {
    reporter: Reporter,
    day_ms: u64,
}

/// The running tasks by account.
#[derive(Default)]
pub struct Tasks(BTreeMap<String, Task>);

/// Dropping it cancels the task.
struct Task {
    handle: TaskHandle,
    progress: Arc<Progress>,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Worker for InventoryWorker {
    type State = Tasks;
    const NAME: &'static str = "write inventory reports";
    const SCOPE: Scope = Scope::RootLeader;
    const KIND: Option<WorkKind> = Some(WorkKind::Inventory);

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).with_backoff(RETRY_DELAY)
    }

    async fn step(&mut self, Tasks(tasks): &mut Tasks, step: Step) -> Result<Next> {
        tasks.retain(|_, task| !task.handle.is_finished());
        if !step.is_paused && tasks.len() < TASKS_MAX {
            let (mut due, calendar) = self.due().await?;
            // Every bucket gets its turn, even if another is always due.
            let first = self.reporter.host.random.next_u64().checked_rem(due.len() as u64);
            due.rotate_left(first.and_then(|first| first.try_into().ok()).unwrap_or(0));
            for work in due {
                let account = account_of_owner(&work.bucket.owner).to_owned();
                if tasks.len() < TASKS_MAX {
                    tasks.entry(account).or_insert_with(|| self.spawn(work, calendar));
                }
            }
        }
        let mut job = Job::new(Cause::of(WorkKind::Inventory));
        for Task { progress, .. } in tasks.values() {
            let done = progress.done.load(Ordering::Relaxed);
            job.done += done;
            job.left += progress.total.load(Ordering::Relaxed).saturating_sub(done);
        }
        self.reporter.work.show(Self::NAME, Vec::from_iter((!tasks.is_empty()).then_some(job)));
        Ok(if tasks.is_empty() { Next::Regular } else { Next::After(BUSY_INTERVAL) })
    }

    fn step_down(&mut self, _: Tasks) -> Next {
        self.reporter.work.show(Self::NAME, Vec::new());
        Next::Regular
    }
}

impl InventoryWorker {
    /// Schedules count days of `day_ms`.
    pub fn new(reporter: Reporter, day_ms: u64) -> Self {
        Self { reporter, day_ms }
    }

    /// Like lifecycle rules, schedules run only at the primary site.
    async fn due(&self) -> Result<(Vec<InventoryWork>, Option<Calendar>)> {
        let client = &self.reporter.client;
        let calendar = Calendar::new(client.write_time_ms(), self.day_ms);
        let due = client.inventory_work(Some(calendar)).await?;
        if due.is_empty() || client.is_paused_after_restore().await? {
            return Ok((Vec::new(), None));
        }
        match client.site().await?.is_none_or(|site| site.applies_lifecycle(calendar.now_ms)) {
            true => Ok((due, Some(calendar))),
            false => Ok((client.inventory_work(None).await?, None)),
        }
    }

    fn spawn(&self, work: InventoryWork, calendar: Option<Calendar>) -> Task {
        let (reporter, progress) = (self.reporter.clone(), Arc::<Progress>::default());
        let (shared, host) = (Arc::clone(&progress), &self.reporter.host);
        let running = async move {
            let result = reporter.run(&work.bucket, work.id.as_deref(), calendar, &shared).await;
            if let Err(error) = result {
                tracing::warn!(bucket = %work.bucket.name, %error, "cannot record an inventory run; retrying");
                reporter.host.clock.sleep(RETRY_DELAY).await;
            }
        };
        let task = futures::future::select(host.shutdown.requested().boxed(), running.boxed());
        let handle = host.tasks.spawn(TaskKind::Background("inventory"), task.map(drop).boxed());
        Task { handle, progress }
    }
}
