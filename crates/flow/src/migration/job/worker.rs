//! The worker on the root leader. It runs the buckets' tasks and advances the phase.

mod identities;

use super::batch::{self, Dispatcher};
use super::bucket::{BucketTask, Run};
use super::context::Migrations;
use super::record::{self, BucketJob, Job, Superseded};
use crate::batches::BatchServer;
use crate::migration::engine::{Engine, Limiter};
use anyhow::{Context, Result, ensure};
use ashlar_api::migration::Phase;
use ashlar_auth::Directory;
use ashlar_control::worker::leading::Leading;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_control::worker::work::Work;
use ashlar_types::{Cause, WorkKind};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, TryStreamExt};
use std::time::Duration;
use tokio::sync::Semaphore;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
const BUCKETS_AT_ONCE: usize = 4;

/// Runs the migration while this node leads the root range.
pub struct MigrationWorker {
    context: Migrations,
    engine: Engine,
    leading: Leading,
    work: Work,
}

impl Worker for MigrationWorker {
    /// The revision of the record if it needs no work.
    type State = Option<u64>;
    const NAME: &'static str = "migrate";
    const SCOPE: Scope = Scope::RootLeader;
    const KIND: Option<WorkKind> = Some(WorkKind::Migration);

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).with_backoff(Duration::from_secs(5))
    }

    async fn step(&mut self, idle: &mut Option<u64>, step: Step) -> Result<Next> {
        let directory = self.context.auth.last_known();
        let revision = Some(Job::revision(&directory));
        if *idle == revision || directory.is_paused() {
            return Ok(Next::Regular);
        }
        if !Job::load(&directory)?.phase.is_active() {
            *idle = revision;
            self.publish(None, 0);
            return Ok(Next::Regular);
        }
        drop(directory);
        Box::pin(self.run_epoch(step.is_paused)).await?;
        Ok(Next::Regular)
    }

    fn step_down(&mut self, _: Self::State) -> Next {
        set_gauges(false, false, 0);
        Next::Regular
    }
}

impl MigrationWorker {
    /// The worker lists its job in `work`.
    pub fn new(context: Migrations, engine: Engine, leading: Leading, work: Work) -> Self {
        Self { context, engine, leading, work }
    }

    /// Lets `server` copy pages for a migration that another node coordinates.
    pub fn serve_batches(&self, server: &BatchServer) {
        batch::register(server, self.context.clone(), self.engine.clone());
    }

    async fn run_epoch(&self, is_paused: bool) -> Result<()> {
        let Self { context, engine, .. } = self;
        // The cached directory may lack the previous leader's last changes, or the pause after a restore.
        let read = context.auth.update(|directory, _| {
            ensure!(!directory.is_paused(), Superseded);
            Job::load(directory)
        });
        let job = &read.await?;
        if !job.phase.is_active() {
            return Ok(());
        }
        let batches = Dispatcher::new(context, engine, job);
        let turns = Semaphore::new(BUCKETS_AT_ONCE);
        let run = Run { context, engine, job, batches, turns, is_paused };
        let result = tokio::select! {
            biased;
            result = self.until_outdated(&run) => result,
            result = self.report(&run.batches.limiter) => result,
            result = self.run_phase(&run).boxed() => result,
        };
        if let Err(error) = &result
            && !error.is::<Superseded>()
        {
            self.set_error(job, Some(error)).await?;
        }
        result
    }

    async fn until_outdated(&self, run: &Run<'_>) -> Result<()> {
        while self.leading.root()
            && self.work.is_paused(WorkKind::Migration, None) == run.is_paused
            && Job::load(&self.context.auth.last_known())?.epoch == run.job.epoch
        {
            self.context.host.clock.sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn run_phase(&self, run: &Run<'_>) -> Result<()> {
        let (job, mut names) = (run.job, run.job.buckets.clone());
        Box::pin(self.import_identities(job)).await.context("cannot import identities")?;
        Box::pin(self.compare_identities(job)).await.context("cannot compare identities")?;
        if matches!(job.phase, Phase::Switching | Phase::Verifying) {
            names.extend(self.discover(job).await?);
        }
        self.set_error(job, None).await?;
        // Each task yields the buckets that it has discovered.
        let task =
            |name| async move { BucketTask::run(run, name).await.map(|()| Vec::new()) }.boxed();
        let mut tasks: FuturesUnordered<_> = names.into_iter().map(task).collect();
        if job.phase == Phase::Copying && job.takes_all && !run.is_paused {
            tasks.push(self.until_discovered(job).boxed());
        }
        while let Some(new) = tasks.try_next().await? {
            if !new.is_empty() {
                tasks.extend(new.into_iter().map(task));
                tasks.push(self.until_discovered(job).boxed());
            }
        }
        if matches!(job.phase, Phase::Copying | Phase::Switched) {
            // Only a command ends these phases.
            return std::future::pending().await;
        }
        self.change(job, |job, directory| {
            job.enter(next_phase(job, directory)?);
            Ok(())
        })
        .await
    }

    /// Adds the source's new buckets to the job, and returns them.
    async fn discover(&self, job: &Job) -> Result<Vec<String>> {
        if !job.takes_all {
            return Ok(Vec::new());
        }
        let names = self.context.sources.current().await?.buckets().await?;
        self.change(job, |job, _| {
            job.error = None;
            Ok(names.iter().filter(|&name| job.buckets.insert(name.clone())).cloned().collect())
        })
        .await
    }

    async fn until_discovered(&self, job: &Job) -> Result<Vec<String>> {
        loop {
            self.context.host.clock.sleep(DISCOVERY_INTERVAL).await;
            match self.discover(job).await {
                Ok(new) if new.is_empty() => {}
                Err(error) if error.is::<crate::migration::source::SourceError>() => {
                    self.set_error(job, Some(&error)).await?;
                }
                other => return other,
            }
        }
    }

    async fn set_error(&self, job: &Job, error: Option<&anyhow::Error>) -> Result<()> {
        let cause = error.map(record::cause);
        if let Some(cause) = &cause {
            metrics::counter!("ashlar_migration_errors_total").increment(1);
            tracing::warn!(?cause, "migration is paused");
        }
        self.change(job, |job, _| {
            job.error.clone_from(&cause);
            Ok(())
        })
        .await
    }

    /// Changes the job's record if it is still in the epoch of `seen`.
    async fn change<T>(
        &self,
        seen: &Job,
        change: impl Fn(&mut Job, &Directory) -> Result<T>,
    ) -> Result<T> {
        let fenced = self.context.change(|job, directory, _| {
            ensure!(job.epoch == seen.epoch, Superseded);
            change(job, directory)
        });
        fenced.await
    }

    /// Keeps the job list and the metrics current.
    async fn report(&self, limiter: &Limiter) -> Result<()> {
        let mut transferred = 0;
        loop {
            let status = super::status::recorded(&self.context.auth.last_known())?;
            let mut job = ashlar_types::Job::new(Cause::of(WorkKind::Migration));
            for bucket in &status.buckets {
                job.done += bucket.scanned;
                job.left += bucket.source_objects.unwrap_or(0).saturating_sub(bucket.scanned);
            }
            if status.caught_up {
                job.done += std::mem::take(&mut job.left);
            }
            let before = std::mem::replace(&mut transferred, limiter.bytes());
            job.bytes_per_second = (transferred - before) / REPORT_INTERVAL.as_secs();
            job.held_up = status.paused.map(|cause| cause.replace(char::is_control, " "));
            self.publish(Some(job), status.buckets.iter().map(|bucket| bucket.unresolved).sum());
            self.context.host.clock.sleep(REPORT_INTERVAL).await;
        }
    }

    fn publish(&self, job: Option<ashlar_types::Job>, unresolved: u64) {
        set_gauges(
            job.is_some(),
            job.as_ref().is_some_and(|job| job.held_up.is_some()),
            unresolved,
        );
        self.work.show(Self::NAME, job.into_iter().collect());
    }
}

/// The phase that follows when every bucket has done its part.
fn next_phase(job: &Job, directory: &Directory) -> Result<Phase> {
    Ok(match job.phase {
        Phase::Switching => Phase::Switched,
        Phase::Verifying => {
            for name in &job.buckets {
                if BucketJob::load(directory, name)?.blocks_finish() && !job.accepts_findings {
                    return Ok(Phase::Switched);
                }
            }
            Phase::Finishing
        }
        Phase::Finishing => Phase::Finished,
        Phase::Cancelling => Phase::Cancelled,
        other => other,
    })
}

fn set_gauges(is_active: bool, is_stalled: bool, unresolved: u64) {
    metrics::gauge!("ashlar_migration_active").set(u8::from(is_active));
    metrics::gauge!("ashlar_migration_stalled").set(u8::from(is_stalled));
    metrics::gauge!("ashlar_migration_unresolved_keys").set(unresolved as f64);
}
