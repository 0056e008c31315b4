//! Applies lifecycle rules in the ranges that this node leads.

mod plan;
mod scan;

pub use plan::Planned;
pub use scan::Scan;

use crate::worker::cursor::Cursor;
use crate::worker::expiry::{ExpiryClock, current_date_ms};
use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::work::Work;
use anyhow::{Result, ensure};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic};
use ashlar_types::cursor::CursorId;
use ashlar_types::lifecycle::{Action, Lifecycle, LifecycleBatch};
use ashlar_types::{
    Bucket, BucketId, Cause, Interval, Job, KeyPoint, RangeId, Versioned, WorkKind,
};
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
    /// The rules and the time of each complete scan.
    scans: BTreeMap<(RangeId, BucketId), (Arc<Lifecycle>, Monotonic)>,
    clock: ExpiryClock,
    next_reading: Monotonic,
}

/// The scan of one bucket in one range.
pub(crate) struct Task {
    bucket: Bucket,
    rules: Arc<Lifecycle>,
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
    /// The range's cursor.
    type Backlog = Option<KeyPoint>;
    type Task = Task;
    const NAME: &'static str = "lifecycle";

    fn schedule(&self) -> Schedule {
        Schedule::every((self.day / SCANS_PER_DAY).clamp(Duration::from_secs(1), CHECK_INTERVAL))
    }

    async fn begin(&mut self, _: &Leading) {
        let now = self.host.clock.now();
        // Ages also count while this node has nothing to scan.
        if now >= self.next_reading
            && self.clock.read(&self.client, &*self.host.clock).await.is_ok()
        {
            self.next_reading = now + self.day / SCANS_PER_DAY;
        }
        self.scans.retain(|_, (rules, time)| {
            now - *time < Duration::from_millis(rules.day_ms) / SCANS_PER_DAY
        });
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Option<KeyPoint>> {
        Ok(range.cursor().await.map(|Position(key)| key))
    }

    async fn plan(&mut self, ranges: PerRange<Option<KeyPoint>>) -> Result<PerRange<Task>> {
        let (mut tasks, planned) = (Vec::new(), self.host.clock.now());
        if ranges.is_empty() || self.work.is_paused(WorkKind::Lifecycle, None) {
            return Ok(tasks);
        }
        for bucket in self.client.buckets().await? {
            let id = bucket.row.bucket;
            let led: Vec<_> =
                ranges.iter().filter(|(range, _)| range.interval.overlaps_bucket(id)).collect();
            if led.is_empty() || !bucket.is_open() {
                continue;
            }
            let rules = match self.client.lifecycle(&bucket).await {
                Ok(Some(rules)) => Arc::new(rules),
                // The root refuses if the bucket was deleted after the listing.
                Ok(None) | Err(Failure::Root(_)) => continue,
                Err(failure) => return Err(failure.into()),
            };
            for (range, cursor) in led {
                let cursor = cursor.clone().filter(|key| key.bucket == id);
                let is_scanned =
                    self.scans.get(&(range.id, id)).is_some_and(|(scanned, _)| *scanned == rules);
                if cursor.is_some() || !is_scanned {
                    let (bucket, rules) = (bucket.clone(), Arc::clone(&rules));
                    tasks.push((range.clone(), Task { bucket, rules, cursor, planned }));
                }
            }
        }
        if !tasks.is_empty() && !self.is_responsible().await? {
            return Ok(Vec::new());
        }
        // Interrupted scans come first, because a range has one cursor for all buckets.
        tasks.sort_by_key(|(_, task)| task.cursor.is_none());
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, task: Task) -> Result<()> {
        let (whole, id) = (&range.descriptor.interval, task.bucket.row.bucket);
        let start = task.cursor.as_ref().filter(|key| whole.contains(key)).unwrap_or(&whole.start);
        let keys = Interval { start: start.clone(), end: whole.end.clone() };
        let result = self.apply(range, &task.bucket, &keys, &task.rules).await;
        self.work.hide(Self::NAME);
        result?;
        if range.cursor().await.is_some_and(|Position(key)| key.bucket == id) {
            range.save_cursor(&self.host, None::<Position>).await;
        }
        // After a resumed scan, the next round covers the earlier keys and the uploads.
        if keys == *whole {
            self.scans.insert((range.descriptor.id, id), (task.rules, task.planned));
        }
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl LifecycleJob {
    pub(crate) fn new(host: Host, client: Client, work: Work, day: Duration) -> Self {
        let (scans, clock, next_reading) = Default::default();
        Self { host, client, work, day, scans, clock, next_reading }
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
        bucket: &Bucket,
        keys: &Interval,
        rules: &Lifecycle,
    ) -> Result<()> {
        ensure!(!self.client.is_paused_after_restore().await?, "paused after a restore");
        let time = self.clock.read(&self.client, &*self.host.clock).await?;
        let mut job = Job::new(Cause::of(WorkKind::Lifecycle));
        let mut scan = Scan::at(&self.client, bucket, keys, rules, time);
        while let Some(page) = scan.next_page(true).await? {
            range.check()?;
            page.iter().for_each(|planned| job.add_left(planned.size, None));
        }
        let mut scan = Scan::at(&self.client, bucket, keys, rules, time);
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
            // Uploads can be in any range.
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
        if job.done > 0 {
            tracing::info!(bucket = %bucket.name, actions = job.done, bytes = job.done_bytes, "applied lifecycle rules");
        }
        Ok(())
    }
}
