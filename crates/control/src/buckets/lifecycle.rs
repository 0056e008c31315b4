//! Applies lifecycle rules in the ranges that this node leads.
//!
//! A bucket is scanned only once its summary shows that an action may be due, and at most 24 times a day.

mod plan;
mod rules;
mod scan;

pub use plan::Planned;
pub use scan::Scan;

use crate::worker::cluster_time::millis;
use crate::worker::cursor::Cursor;
use crate::worker::expiry::{ExpiryClock, ExpiryTime, current_date_ms};
use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::summary::{UNEXPECTED, count_scanned};
use crate::worker::work::Work;
use anyhow::{Result, bail, ensure};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic};
use ashlar_types::cursor::CursorId;
use ashlar_types::lifecycle::{Action, LifecycleBatch};
use ashlar_types::summary::{ScanStep, SummaryAnswer, SummaryQuery};
use ashlar_types::{BucketId, Cause, Interval, Job, KeyPoint, RangeId, Versioned, WorkKind};
use rules::{BucketRules, RuleCache};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// New rules take effect within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const SCANS_PER_DAY: u32 = 24;
/// Keeps a log entry under 2 MiB with the longest keys and tags.
const BATCH_ACTIONS: usize = 125;

pub(crate) struct LifecycleJob {
    host: Host,
    client: Client,
    work: Work,
    day: Duration,
    cache: RuleCache,
    /// For each recent complete scan: the digest of its rules, and when it may be repeated.
    scans: BTreeMap<(RangeId, BucketId), (u128, Monotonic)>,
    clock: ExpiryClock,
    next_reading: Monotonic,
    /// A reading of `clock`, from which the time is estimated.
    reading: (Monotonic, u64),
    inputs_changed: bool,
    /// The job is paused, or another site applies the rules.
    is_suspended: bool,
}

/// The scan of one bucket in one range.
pub(crate) struct Task {
    rules: Arc<BucketRules>,
    /// The range's cursor, if it is in this bucket.
    cursor: Option<KeyPoint>,
    planned: Monotonic,
}

/// The scan continues at the newest version of this key.
#[derive(Serialize, Deserialize)]
struct Position(KeyPoint);

impl Versioned for Position {
    const NAME: &'static str = "lifecycle cursor";
    const VERSION: u8 = 1;
}

impl Cursor for Position {
    const ID: CursorId = CursorId::LIFECYCLE;
}

impl RangeWorker for LifecycleJob {
    type Backlog = Vec<Task>;
    type Task = Task;
    const NAME: &'static str = "lifecycle";
    const SURVEYS_AT_ONCE: usize = 1;
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(self.check_interval())
    }

    async fn begin(&mut self, _: &Leading) {
        let now = self.host.clock.now();
        // Ages also count while this node has nothing to scan.
        if now >= self.next_reading
            && let Ok(time) = self.clock.read(&self.client, &*self.host.clock).await
        {
            self.next_reading = now + self.day / SCANS_PER_DAY;
            self.correct_estimate(time.latest_ms());
        }
        self.scans.retain(|_, (_, next)| now < *next);
        match self.cache.refresh(&self.client).await {
            Ok(has_changed) => self.inputs_changed |= has_changed,
            Err(failure) => tracing::debug!(%failure, "cannot check for new lifecycle rules"),
        }
        let is_suspended = !self.cache.is_empty()
            && (self.work.is_paused(WorkKind::Lifecycle, None)
                || self.is_responsible().await.is_ok_and(|is_responsible| !is_responsible));
        self.inputs_changed |= self.is_suspended && !is_suspended;
        self.is_suspended = is_suspended;
    }

    fn inputs_changed(&mut self) -> bool {
        std::mem::take(&mut self.inputs_changed)
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Vec<Task>> {
        let (mut tasks, planned) = (Vec::new(), self.host.clock.now());
        let buckets = self.cache.buckets_in(&range.descriptor.interval);
        if buckets.is_empty() || self.is_suspended {
            return Ok(tasks);
        }
        let cursor = range.cursor().await.map(|Position(key)| key);
        for bucket in buckets {
            let rules = match self.cache.get(&self.client, bucket).await {
                Ok(Some(rules)) => rules,
                Ok(None) => continue,
                // The bucket is being deleted, which may still be rolled back.
                Err(Failure::Root(_)) => {
                    range.revisit_after(Duration::ZERO);
                    continue;
                }
                Err(failure) => return Err(failure.into()),
            };
            let cursor = cursor.clone().filter(|key| key.bucket == bucket.row.bucket);
            let delay =
                if cursor.is_some() { Duration::ZERO } else { self.delay(range, &rules).await? };
            range.revisit_after(delay);
            if delay.is_zero() {
                tasks.push(Task { rules, cursor, planned });
            }
        }
        Ok(tasks)
    }

    async fn plan(&mut self, ranges: PerRange<Vec<Task>>) -> Result<PerRange<Task>> {
        let mut tasks: PerRange<Task> = Vec::new();
        if self.work.is_paused(WorkKind::Lifecycle, None) {
            return Ok(tasks);
        }
        for (range, due) in ranges {
            tasks.extend(due.into_iter().map(|task| (range.clone(), task)));
        }
        if !tasks.is_empty() && !self.is_responsible().await? {
            return Ok(Vec::new());
        }
        // Interrupted scans come first, because a range has one cursor for all buckets.
        tasks.sort_by_key(|(_, task)| task.cursor.is_none());
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, task: Task) -> Result<()> {
        let (whole, id) = (&range.descriptor.interval, task.rules.bucket.row.bucket);
        let start = task.cursor.as_ref().filter(|key| whole.contains(key)).unwrap_or(&whole.start);
        let keys = Interval { start: start.clone(), end: whole.end.clone() };
        let result = self.apply(range, &keys, &task.rules).await;
        self.work.hide(Self::NAME);
        result?;
        if range.cursor().await.is_some_and(|Position(key)| key.bucket == id) {
            range.save_cursor(&self.host, None::<Position>).await;
        }
        // After a resumed scan, the next round covers the earlier keys.
        if keys == *whole {
            let rest = Duration::from_millis(task.rules.rules.day_ms) / SCANS_PER_DAY;
            self.scans.insert((range.descriptor.id, id), (task.rules.digest, task.planned + rest));
        }
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl LifecycleJob {
    pub(crate) fn new(host: Host, client: Client, work: Work, day: Duration) -> Self {
        let (cache, scans, clock, next_reading, reading) = Default::default();
        Self {
            host,
            client,
            work,
            day,
            cache,
            scans,
            clock,
            next_reading,
            reading,
            inputs_changed: false,
            is_suspended: false,
        }
    }

    fn check_interval(&self) -> Duration {
        (self.day / SCANS_PER_DAY).clamp(Duration::from_secs(1), CHECK_INTERVAL)
    }

    /// It only schedules scans. A scan reads the clocks before it acts.
    fn estimated_ms(&self) -> u64 {
        self.reading.1.saturating_add(millis(self.host.clock.now() - self.reading.0))
    }

    /// If the estimate was behind, the visits that it has scheduled would be late.
    fn correct_estimate(&mut self, time_ms: u64) {
        let estimated_ms = self.estimated_ms();
        let is_behind = time_ms.saturating_sub(estimated_ms) > millis(self.check_interval());
        if is_behind || time_ms < estimated_ms {
            self.reading = (self.host.clock.now(), time_ms);
        }
        self.inputs_changed |= is_behind;
    }

    /// The time until a bucket needs a scan.
    async fn delay(&self, range: LedRange<'_>, rules: &BucketRules) -> Result<Duration> {
        let id = rules.bucket.row.bucket;
        let answer = range.summary(SummaryQuery::Lifecycle(id, rules.digest)).await?;
        let SummaryAnswer::Lifecycle(due_ms) = answer else { bail!(UNEXPECTED) };
        let now = self.host.clock.now();
        let rest = match self.scans.get(&(range.descriptor.id, id)) {
            Some(&(digest, next)) if digest == rules.digest && now < next => next - now,
            _ => Duration::ZERO,
        };
        Ok(Duration::from_millis(due_ms.saturating_sub(self.estimated_ms())).max(rest))
    }

    /// Counts the due actions. If there are none, the summary records when the first will be due.
    /// Otherwise it stays due until a later scan, because the range may skip any action.
    async fn count(
        &self,
        range: LedRange<'_>,
        keys: &Interval,
        rules: &BucketRules,
        time: ExpiryTime,
    ) -> Result<Job> {
        let step = rules.start_step(keys.clone());
        let started = range.start_scan(&self.host, rules.bucket.row.bucket, step).await;
        let mut job = Job::new(Cause::of(WorkKind::Lifecycle));
        let mut scan = Scan::in_range(&self.client, &rules.bucket, keys, &rules.rules, time);
        while let Some(page) = scan.next_page(true).await? {
            range.check()?;
            page.iter().for_each(|planned| job.add_left(planned.size, None));
        }
        count_scanned(Self::NAME, scan.visited);
        if job.left == 0 {
            range.end_scan(&self.host, started, ScanStep::EndLifecycle(scan.next_due_ms())).await;
        }
        Ok(job)
    }

    /// Of two paired sites, only one applies the rules.
    async fn is_responsible(&self) -> Result<bool> {
        let site = self.client.site().await?;
        Ok(site.is_none_or(|site| site.applies_lifecycle(self.host.clock.wall_ms())))
    }

    /// Counts the due actions, so that progress can be shown, and then applies them.
    async fn apply(
        &mut self,
        range: LedRange<'_>,
        keys: &Interval,
        rules: &BucketRules,
    ) -> Result<()> {
        ensure!(!self.client.is_paused_after_restore().await?, "paused after a restore");
        let time = self.clock.read(&self.client, &*self.host.clock).await?;
        let mut job = Box::pin(self.count(range, keys, rules, time)).await?;
        let BucketRules { bucket, rules, .. } = rules;
        let mut scan = Scan::in_range(&self.client, bucket, keys, rules, time);
        while job.left > 0
            && let Some(page) = scan.next_page(false).await?
        {
            range.check()?;
            self.work.show(Self::NAME, vec![job.clone()]);
            // The node's own copy can be a second old, which is enough to delete several pages.
            ensure!(!self.client.pauses().await?.hold(WorkKind::Lifecycle, None), "paused");
            ensure!(self.is_responsible().await?, "this site may no longer be the primary");
            // A change must not be backdated: it would alter past states, and a marker starts the noncurrent age of a version.
            let now_ms = match page.is_empty() {
                true => time.passed_ms,
                false => current_date_ms(&self.client).await?.max(time.passed_ms),
            };
            // An abort can free many parts.
            let has_uploads = page.iter().any(|one| matches!(one.action, Action::AbortUpload(_)));
            for chunk in page.chunks(if has_uploads { 1 } else { BATCH_ACTIONS }) {
                let actions =
                    chunk.iter().map(|one| (one.key.clone(), one.action.clone())).collect();
                let batch = LifecycleBatch { bucket: bucket.row.bucket, now_ms, actions };
                ensure!(
                    self.client.apply_lifecycle_rules(bucket, rules, batch).await?,
                    "the rules have changed"
                );
                chunk.iter().for_each(|planned| job.note_done(planned.size));
                metrics::counter!("ashlar_lifecycle_actions_total").increment(chunk.len() as u64);
            }
            if !page.is_empty()
                && let Some(key) = scan.position()
            {
                range.check_key(&key)?;
                range.save_cursor(&self.host, Some(Position(key))).await;
            }
        }
        count_scanned(Self::NAME, scan.visited);
        if job.done > 0 {
            tracing::info!(bucket = %bucket.name, actions = job.done, bytes = job.done_bytes, "applied lifecycle rules");
        }
        Ok(())
    }
}
