//! The worker on the root leader. It gives each report that is due a task of its own.

use super::report::{Progress, Reporter};
use crate::task_set::{Limits, Task, TaskSet, rotate_randomly};
use anyhow::Result;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_types::bucket_inventory::{Calendar, InventoryWork};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{Cause, Job, WorkKind};
use futures::FutureExt as _;
use futures::future::select;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// While reports run or wait.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const LIMITS: Limits = Limits { total: 4, per_account: 1 };

/// Writes inventory reports while this node leads the root range.
pub struct InventoryWorker {
    reporter: Reporter,
    day_ms: u64,
}

/// The running tasks by account.
#[derive(Default)]
pub struct Tasks(TaskSet<String, Arc<Progress>>);

impl Worker for InventoryWorker {
    type State = Tasks;
    const NAME: &'static str = "write inventory reports";
    const SCOPE: Scope = Scope::RootLeader;
    const KIND: Option<WorkKind> = Some(WorkKind::Inventory);

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).with_backoff(RETRY_DELAY)
    }

    async fn step(&mut self, Tasks(tasks): &mut Tasks, step: Step) -> Result<Next> {
        tasks.remove_finished();
        if !step.is_paused && tasks.progress().len() < LIMITS.total {
            let (mut due, calendar) = self.due().await?;
            rotate_randomly(&self.reporter.host, &mut due);
            for work in due {
                let account = account_of_owner(&work.bucket.owner).to_owned();
                let spawn = || self.spawn(&account, work, calendar);
                tasks.start_within(LIMITS, account.clone(), &account, spawn);
            }
        }
        let mut job = Job::new(Cause::of(WorkKind::Inventory));
        let is_idle = tasks.progress().next().is_none();
        for progress in tasks.progress() {
            let done = progress.done.load(Ordering::Relaxed);
            job.done += done;
            job.left += progress.total.load(Ordering::Relaxed).saturating_sub(done);
        }
        self.reporter.work.show(Self::NAME, Vec::from_iter((!is_idle).then_some(job)));
        Ok(if is_idle { Next::Regular } else { Next::After(BUSY_INTERVAL) })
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

    fn spawn(
        &self,
        account: &str,
        work: InventoryWork,
        calendar: Option<Calendar>,
    ) -> Task<Arc<Progress>> {
        let (reporter, progress) = (self.reporter.clone(), Arc::<Progress>::default());
        let (shared, host) = (Arc::clone(&progress), &self.reporter.host);
        let running = async move {
            let result = reporter.run(&work.bucket, work.id.as_deref(), calendar, &shared).await;
            if let Err(error) = result {
                tracing::warn!(bucket = %work.bucket.name, %error, "cannot record an inventory run; retrying");
                reporter.host.clock.sleep(RETRY_DELAY).await;
            }
        };
        Task::spawn(host, "inventory", account, progress, |stop| {
            select(stop.requested().boxed(), running.boxed()).map(drop).boxed()
        })
    }
}
