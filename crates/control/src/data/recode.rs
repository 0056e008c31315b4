//! Stores old content as new content would be stored: re-encodes extents that have another profile, device class or
//! encoding, and moves inline content above the cluster's limit to the data disks.
//!
//! A range's leader scans only the buckets whose summary is missing or shows work. A first pass counts the work and narrows
//! the summary; a second one writes the copies. The range accepts a copy only if the original is unchanged.

mod outdated;

use crate::worker::leading::Leading;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::summary::{UNEXPECTED, count_scanned};
use crate::worker::work::Work;
use anyhow::{Result, bail};
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Meter, Monotonic};
use ashlar_types::devices::DeviceClass;
use ashlar_types::layout::Layout;
use ashlar_types::storage_policy::StoragePolicy;
use ashlar_types::summary::{ScanStep, StorageSummary, StoredItem, SummaryAnswer, SummaryQuery};
use ashlar_types::{
    BucketId, Cause, INLINE_BYTES_MAX, InventoryPosition, Job, Profile, RangeId, WorkKind,
};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use outdated::{Outdated, shows_work};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Gateways learn of a new profile within this time. What they write with the old one later needs another scan.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// After this many consecutive failures, a round skips the target device class, whose disks are probably full or unavailable.
const FAILURES_MAX: u32 = 3;
/// Extents that one node re-encodes concurrently. The move rate of each target disk limits them too.
const RECODES_AT_ONCE: usize = 4;
/// The same for inline content, whose moves share syncs.
const INLINE_MOVES_AT_ONCE: usize = 64;
const CHECKS_PER_CYCLE: u32 = 40;
/// How often unfinished work is retried in the next round, before [`retry_delay`] grows.
const IMMEDIATE_RETRIES: u32 = 2;
const NAME: &str = "recode";

/// Recodes in the ranges that this node leads.
pub(crate) struct Recoder {
    host: Host,
    client: Client,
    /// The rest between two scans of a range.
    every: Duration,
    work: Work,
    inputs: Inputs,
    /// Until then, a change of profiles counts as recent.
    urgent_until: Monotonic,
    /// The ranges that wait for a scan or have just had one.
    rests: Mutex<BTreeMap<RangeId, Rest>>,
    /// The ranges with unfinished work.
    jobs: BTreeMap<RangeId, Job>,
    /// Consecutive failures in this round, by target. It has no zeros.
    failures: BTreeMap<Option<DeviceClass>, u32>,
    meter: Meter,
}

/// The inputs, apart from a range's rows, that decide whether it has work.
#[derive(Default, PartialEq, Eq)]
struct Inputs {
    profiles: BTreeMap<BucketId, Profile>,
    policy: Arc<StoragePolicy>,
    /// The classes to which spilled data cannot return yet.
    nearly_full: Vec<DeviceClass>,
    /// For the shortest and the longest extents.
    defaults: [Option<Profile>; 2],
    /// Whether closed groups have less parity than the default profile.
    gains_parity: bool,
    /// A count, because the limit can rise, admit longer content and fall again between two rounds.
    inline_limit_changes: u64,
    is_paused: bool,
}

#[derive(Default)]
struct Rest {
    until: Monotonic,
    retries: u32,
}

impl RangeWorker for Recoder {
    /// The work and the buckets that have it; `None` while the range rests.
    type Backlog = Option<(Job, Vec<BucketId>)>;
    type Task = Vec<BucketId>;
    const NAME: &'static str = NAME;
    const SURVEYS_AT_ONCE: usize = 1;
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(Duration::ZERO)
    }

    async fn begin(&mut self, _: &Leading) {
        let seen = (&self.inputs.profiles, &self.inputs.policy);
        if self.client.layouts_change(seen, self.every / CHECKS_PER_CYCLE).await {
            self.host.clock.sleep(HEARD_WITHIN).await;
        }
    }

    fn inputs_changed(&mut self) -> bool {
        let map = self.client.map();
        let gains_parity = map.wide.is_some_and(|wide| {
            map.groups.values().any(|group| !group.open && group.profile.parity < wide.parity)
        });
        let policy = self.client.storage_policy();
        let spills = |class: &DeviceClass| {
            let mut rules = policy.rules.values();
            rules.any(|rule| rule.device == *class && rule.spill_to.is_some())
                && self.client.is_nearly_full(*class)
        };
        // The classes of the disks do not matter.
        if (&policy.rules, &policy.compression)
            == (&self.inputs.policy.rules, &self.inputs.policy.compression)
        {
            self.inputs.policy = policy.clone();
        }
        let inputs = Inputs {
            nearly_full: DeviceClass::ALL.iter().copied().filter(spills).collect(),
            policy,
            profiles: map.profiles.clone(),
            defaults: [1, u64::MAX].map(|length| self.client.wanted_profile(BucketId(0), length)),
            gains_parity,
            inline_limit_changes: self.client.cluster_inline_limit_changes(),
            is_paused: self.work.is_paused(WorkKind::Recode, None),
        };
        if inputs == self.inputs {
            return false;
        }
        if inputs.profiles != self.inputs.profiles || inputs.policy != self.inputs.policy {
            self.urgent_until = self.host.clock.now() + self.every;
        }
        self.inputs = inputs;
        self.rests.get_mut().values_mut().for_each(|rest| *rest = Rest::default());
        true
    }

    fn forget(&mut self, range: RangeId) {
        self.rests.get_mut().remove(&range);
        self.jobs.remove(&range);
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Self::Backlog> {
        let (candidates, is_confirmed) = self.candidates(range).await?;
        let (mut job, mut buckets) = (no_work(), Vec::new());
        if candidates.is_empty() {
            self.end_rest(range);
            return Ok(Some((job, buckets)));
        }
        if self.is_resting(range, is_confirmed) {
            return Ok(None);
        }
        for bucket in candidates {
            let found = self.count(range, bucket).await?;
            buckets.extend((found.left > 0).then_some(bucket));
            job.join(found);
        }
        self.rest(range, false);
        Ok(Some((job, buckets)))
    }

    async fn plan(&mut self, backlogs: PerRange<Self::Backlog>) -> Result<PerRange<Self::Task>> {
        let mut tasks = Vec::new();
        for (range, backlog) in backlogs {
            let Some((job, buckets)) = backlog else { continue };
            self.jobs.remove(&range.id);
            if job.left > 0 {
                self.jobs.insert(range.id, job);
                tasks.push((range, buckets));
            }
        }
        self.show();
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, buckets: Self::Task) -> Result<()> {
        let result = self.recode_buckets(range, buckets).await;
        let has_failed = result.is_err() || !self.failures.is_empty();
        self.rest(range, has_failed);
        if !has_failed {
            self.rests.get_mut().entry(range.descriptor.id).or_default().retries = 0;
        }
        // The pause may end before the next round sees it.
        self.inputs.is_paused |= self.work.is_paused(WorkKind::Recode, None);
        result
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        (self.failures, self.meter) = Default::default();
        self.jobs.retain(|_, job| job.left > 0);
        self.show();
        let waiting: u64 = self.jobs.values().map(|job| job.left).sum();
        metrics::gauge!("ashlar_recode_waiting_extents").set(waiting as f64);
        outcome.map(|()| Next::Regular)
    }
}

impl Recoder {
    pub(crate) fn new(host: Host, client: Client, work: Work, every: Duration) -> Self {
        let (inputs, urgent_until, rests, jobs, failures, meter) = Default::default();
        Self { host, client, every, work, inputs, urgent_until, rests, jobs, failures, meter }
    }

    /// The buckets that may have work, and whether an earlier scan has seen some of it.
    async fn candidates(&self, range: LedRange<'_>) -> Result<(Vec<BucketId>, bool)> {
        let SummaryAnswer::Storage(summaries) = range.summary(SummaryQuery::Storage).await? else {
            bail!(UNEXPECTED)
        };
        let (mut buckets, mut is_confirmed) = (Vec::new(), false);
        for (bucket, scanned, mut all) in summaries {
            if let Some(scanned) = &scanned {
                is_confirmed |= shows_work(&self.client, bucket, scanned);
                all.include(scanned);
            }
            if scanned.is_none() || shows_work(&self.client, bucket, &all) {
                buckets.push(bucket);
            }
        }
        Ok((buckets, is_confirmed))
    }

    /// Work that ordinary writes cause accumulates for a cycle, so that one scan finds all of it.
    fn is_resting(&self, range: LedRange<'_>, is_confirmed: bool) -> bool {
        let now = self.host.clock.now();
        let is_urgent = is_confirmed
            || now < self.urgent_until
            || self.inputs.gains_parity
            || self.client.cluster_inline_limit() < INLINE_BYTES_MAX as u64;
        let first = Rest { until: if is_urgent { now } else { now + self.every }, retries: 0 };
        let until = self.rests.lock().entry(range.descriptor.id).or_insert(first).until;
        if now < until {
            range.revisit_after(until - now);
        }
        now < until
    }

    /// A rest outlasts the work, so that single writes cannot cause one scan after another.
    fn end_rest(&self, range: LedRange<'_>) {
        let (mut rests, now) = (self.rests.lock(), self.host.clock.now());
        match rests.get(&range.descriptor.id) {
            Some(rest) if now < rest.until => range.revisit_after(rest.until - now),
            _ => drop(rests.remove(&range.descriptor.id)),
        }
    }

    fn rest(&self, range: LedRange<'_>, has_failed: bool) {
        let mut rests = self.rests.lock();
        let rest = rests.entry(range.descriptor.id).or_default();
        let delay = if has_failed { retry_delay(self.every, rest.retries) } else { self.every };
        rest.retries = rest.retries.saturating_add(u32::from(has_failed));
        rest.until = self.host.clock.now() + delay;
        range.revisit_after(delay);
    }

    /// Counts the work in a bucket, and narrows its summary.
    async fn count(&self, range: LedRange<'_>, bucket: BucketId) -> Result<Job> {
        let started = range.start_scan(&self.host, bucket, ScanStep::StartStorage).await;
        let (mut job, mut summary, mut after) = (no_work(), StorageSummary::default(), None);
        loop {
            let (items, next) = page(range, bucket, after).await?;
            items.iter().for_each(|item| summary.add(item.class, &item.extents, item.inline_bytes));
            Outdated::among(&self.client, &items)
                .iter()
                .for_each(|one| job.add_left(one.length, None));
            after = next;
            if after.is_none() {
                break;
            }
        }
        range.end_scan(&self.host, started, ScanStep::EndStorage(summary)).await;
        Ok(job)
    }

    async fn recode_buckets(&mut self, range: LedRange<'_>, buckets: Vec<BucketId>) -> Result<()> {
        for bucket in buckets {
            let mut after = None;
            while self.may_continue(range) {
                let (items, next) = page(range, bucket, after).await?;
                let outdated = Outdated::among(&self.client, &items).into_iter();
                let (extents, inline) = outdated.partition(|one| one.extent.is_some());
                self.recode_all(range, extents, RECODES_AT_ONCE).await;
                self.recode_all(range, inline, INLINE_MOVES_AT_ONCE).await;
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(range.check()?)
    }

    async fn recode_all(&mut self, range: LedRange<'_>, outdated: Vec<Outdated>, at_once: usize) {
        let client = self.client.clone();
        let has_space =
            outdated.iter().all(|one| one.extent.is_some()) || range.has_space_for_moves().await;
        let (mut waiting, mut running) = (outdated.into_iter(), FuturesUnordered::new());
        loop {
            if self.may_continue(range) {
                // The settings may have changed since the page was read.
                let wanted = waiting.by_ref().map(|one| (one.new_layout(&client), one));
                let possible = wanted.filter(|(layout, _)| {
                    layout.is_none_or(|layout| !self.is_skipped(layout.table.device))
                });
                running.extend(possible.take(at_once - running.len()).map(|(layout, one)| {
                    let device = layout.and_then(|layout| layout.table.device);
                    recode(&client, range, one, layout, has_space).map(move |end| (device, end))
                }));
            }
            let Some((device, result)) = running.next().await else { return };
            let job = self.jobs.entry(range.descriptor.id).or_insert_with(no_work);
            match result {
                Ok(bytes) => {
                    job.note_done(bytes);
                    self.meter.add(self.host.clock.now(), bytes);
                    self.failures.remove(&device);
                }
                Err(error) => {
                    metrics::counter!("ashlar_recode_failed_total").increment(1);
                    tracing::debug!(range = %range.descriptor.id, %error, "cannot re-encode content");
                    if !error.downcast_ref::<Failure>().is_some_and(is_extent_specific) {
                        *self.failures.entry(device).or_default() += 1;
                    }
                    job.held_up = Some(format!("the last attempt failed: {error}"));
                }
            }
            self.show();
        }
    }

    fn is_skipped(&self, device: Option<DeviceClass>) -> bool {
        self.failures.get(&device).is_some_and(|&failures| failures >= FAILURES_MAX)
    }

    fn may_continue(&self, range: LedRange<'_>) -> bool {
        let has_target = !self.is_skipped(None) || !self.inputs.policy.rules.is_empty();
        has_target && !self.work.is_paused(WorkKind::Recode, None) && range.check().is_ok()
    }

    fn show(&mut self) {
        let mut total = no_work();
        self.jobs.values().for_each(|job| total.join(job.clone()));
        total.bytes_per_second = self.meter.rate(self.host.clock.now());
        self.work.show(NAME, (total.left > 0).then_some(total).into_iter().collect());
    }
}

/// Doubles up to a `cycle`, so that work resumes soon after a short outage, and a long one causes few scans.
fn retry_delay(cycle: Duration, retries: u32) -> Duration {
    let Some(doublings) = retries.checked_sub(IMMEDIATE_RETRIES) else { return Duration::ZERO };
    (cycle / CHECKS_PER_CYCLE).saturating_mul(2_u32.saturating_pow(doublings)).min(cycle)
}

fn no_work() -> Job {
    Job::new(Cause::of(WorkKind::Recode))
}

async fn page(
    range: LedRange<'_>,
    bucket: BucketId,
    after: Option<InventoryPosition>,
) -> Result<(Vec<StoredItem>, Option<InventoryPosition>)> {
    range.check()?;
    let answer = range.summary(SummaryQuery::Contents(bucket, after)).await?;
    let SummaryAnswer::Contents(items, next) = answer else { bail!(UNEXPECTED) };
    count_scanned(NAME, items.len() as u64);
    Ok((items, next))
}

/// Returns the length of the content.
async fn recode(
    client: &Client,
    range: LedRange<'_>,
    outdated: Outdated,
    layout: Option<Layout>,
    has_space: bool,
) -> Result<u64> {
    let bytes = outdated.length;
    let Some(layout) = layout else { return Ok(bytes) };
    let spilled_from = outdated.wanted_device(client).filter(|&it| Some(it) != layout.table.device);
    let Outdated { owner, extent, .. } = outdated;
    if let Some(extent) = extent {
        let id = extent.id;
        if client.convert(owner, extent, layout).await? {
            metrics::counter!("ashlar_recode_extents_total").increment(1);
            metrics::counter!("ashlar_recode_bytes_total").increment(bytes);
            if let Some(class) = spilled_from {
                metrics::counter!("ashlar_spilled_bytes_total", "device" => class.name())
                    .increment(bytes);
            }
            tracing::info!(extent = %id, profile = %layout.table, "re-encoded an extent with the current profile");
        }
    } else if !has_space {
        bail!("a metadata disk is too full to move inline content: add space or delete objects");
    } else if let SummaryAnswer::Inline(Some(inline)) =
        range.summary(SummaryQuery::Inline(owner.clone())).await?
        && client.move_inline(owner, inline, layout.table).await?
    {
        metrics::counter!("ashlar_inline_moved_bytes_total").increment(bytes);
    }
    Ok(bytes)
}

/// Whether a failure is specific to one extent. A lost or corrupt extent fails in every scan and
/// says nothing about the others, so it does not count towards [`FAILURES_MAX`].
fn is_extent_specific(failure: &Failure) -> bool {
    matches!(failure, Failure::Lost { .. } | Failure::Corrupt { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Extent, ExtentId, Ownership, PgId, SessionId, SlotSet};

    #[test]
    fn retries_slow_down_to_one_per_cycle() {
        let delay = |retries| retry_delay(Duration::from_secs(600), retries).as_secs();
        assert_eq!([0, 1, 2, 3, 7, 8, u32::MAX].map(delay), [0, 0, 15, 30, 480, 600, 600]);
    }

    #[test]
    fn l1_what_is_lost_does_not_keep_the_rest_from_being_written_again() {
        let extent = Box::new(Extent {
            id: ExtentId { session: SessionId(1), counter: 2 },
            pg: PgId(3),
            profile: Profile::RS_2_1,
            cell_bytes: 64,
            length: 64,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 0,
        });
        assert!(is_extent_specific(&Failure::Lost { extent: extent.clone(), readable: 1 }));
        assert!(is_extent_specific(&Failure::Corrupt { extent }));
        // Later extents need the same disks.
        let reason = "no group has all of its homes now".to_owned();
        assert!(!is_extent_specific(&Failure::Unavailable { reason }));
    }
}
