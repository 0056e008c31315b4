//! Repairs degraded extents. A range's leader rebuilds their missing shards once the assigned disks
//! accept writes, starting with the lowest fault tolerance.
//!
//! Each extent is repaired separately: read, encode, write, then commit by compare-and-set. A crash
//! leaves the entry in the repair index, and the next leader starts again. Two concurrent repairs
//! write the same bytes, and the range accepts only one (D4). An extent that cannot be repaired yet
//! stays in the index and is tried once per round.

use crate::data::per_disk;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::work::Work;
use anyhow::Result;
use ashlar_client::Client;
use ashlar_host::{Host, Meter};
use ashlar_types::{
    Cause, DiskId, Extent, ExtentId, Job, Margin, MissingExtent, RangeQuery, WorkKind, bug,
};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval between rounds. It doubles up to [`ROUND_EVERY_MAX`] while there is no progress.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ROUND_EVERY_MAX: Duration = Duration::from_secs(16);
/// The page size for reading the repair index.
const PAGE_EXTENTS: u32 = 200;
/// The worker's name in the list of jobs.
const NAME: &str = "repair";

/// Repairs in the ranges that this node leads.
pub(crate) struct Repairer {
    host: Host,
    client: Client,
    work: Work,
    /// The progress of this round, and the rate over all rounds.
    progress: Mutex<(Job, Meter)>,
}

/// The outcome of an attempt to repair an extent.
enum Repair {
    /// All missing shards were rebuilt.
    Whole,
    /// The extent was deleted or changed meanwhile.
    Overtaken,
    /// Some shards were rebuilt. The others must wait, for this reason.
    InPart(String),
    /// The extent must wait, for this reason.
    Waits(String),
    /// Repair is paused, or another node leads the range now.
    Skipped,
}

impl RangeWorker for Repairer {
    /// The extents that wait, and their margins.
    type Backlog = (Job, BTreeSet<Margin>);
    type Task = Margin;
    const NAME: &'static str = NAME;
    const QUEUE: Option<RangeQuery> = Some(RangeQuery::Missing { after: None, limit: 1 });

    fn schedule(&self) -> Schedule {
        Schedule::every(ROUND_EVERY).with_backoff(ROUND_EVERY_MAX)
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Self::Backlog> {
        let (mut job, mut margins) = (Job::new(Cause::of(WorkKind::Repair)), BTreeSet::new());
        let (mut after, mut met) = (None, None);
        loop {
            range.check()?;
            let (entries, more) = self.client.missing(range.start(), after, PAGE_EXTENTS).await?;
            after = entries.last().map(|entry| entry.extent.id);
            let new = entries.iter().filter(|entry| is_new(&mut met, place(&entry.extent)));
            for MissingExtent { extent, .. } in new {
                job.add_left(extent.stored_length(), margin(extent));
                margins.insert(margin(extent));
            }
            if !more {
                return Ok((job, margins));
            }
        }
    }

    /// The smallest margin comes first, whichever range has it.
    async fn plan(&mut self, backlogs: PerRange<Self::Backlog>) -> Result<PerRange<Margin>> {
        let (mut job, mut tasks) = (Job::new(Cause::of(WorkKind::Repair)), Vec::new());
        for (range, (waiting, margins)) in backlogs {
            job.join(waiting);
            tasks.extend(margins.into_iter().map(|margin| (range.clone(), margin)));
        }
        tasks.sort_by_key(|(_, margin)| *margin);
        self.report(|shown, _| *shown = job);
        Ok(tasks)
    }

    async fn run(&mut self, range: LedRange<'_>, wanted: Margin) -> Result<()> {
        let (mut after, mut met) = (None::<ExtentId>, None);
        loop {
            range.check()?;
            let (entries, more) = self.client.missing(range.start(), after, PAGE_EXTENTS).await?;
            let more = more && entries.last().is_some_and(|last| margin(&last.extent) <= wanted);
            let listed: Vec<ExtentId> = entries.iter().map(|entry| entry.extent.id).collect();
            let is_due = |entry: &MissingExtent| {
                is_new(&mut met, place(&entry.extent)) && margin(&entry.extent) == wanted
            };
            let due: Vec<MissingExtent> = entries.into_iter().filter(is_due).collect();
            let repairs = due
                .into_iter()
                .map(|entry| (self.target(&entry.extent), Box::pin(self.repair(range, entry))));
            let mut repairs = Box::pin(per_disk::run(repairs.collect()));
            let mut gone = BTreeSet::new();
            while let Some((extent, bytes, repair)) = repairs.next().await {
                if matches!(repair, Repair::Whole | Repair::InPart(_)) {
                    gone.insert(extent);
                }
                self.report(|job, meter| match repair {
                    Repair::Whole | Repair::Overtaken => {
                        job.note_done(bytes);
                        meter.add(self.host.clock.now(), bytes);
                    }
                    Repair::InPart(why) | Repair::Waits(why) => job.held_up = Some(why),
                    Repair::Skipped => {}
                });
            }
            if !more {
                return Ok(());
            }
            after = next_after(&listed, &gone, after);
        }
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        let (job, _) = self.progress.get_mut();
        if outcome.is_ok() {
            let waiting = u32::try_from(job.left).unwrap_or(u32::MAX);
            metrics::gauge!("ashlar_repair_waiting_extents").set(f64::from(waiting));
        }
        let is_stuck = job.done == 0 && (job.left > 0 || outcome.is_err());
        Ok(if is_stuck { Next::Backoff } else { Next::Regular })
    }
}

impl Repairer {
    pub(crate) fn new(host: Host, client: Client, work: Work) -> Self {
        let progress = Mutex::new((Job::new(Cause::of(WorkKind::Repair)), Meter::default()));
        Self { host, client, work, progress }
    }

    /// Updates the progress and shows it in the job list.
    fn report(&self, update: impl FnOnce(&mut Job, &mut Meter)) {
        let (job, meter) = &mut *self.progress.lock();
        update(job, meter);
        job.bytes_per_second = meter.rate(self.host.clock.now());
        let is_work = job.left > 0 || job.bytes_per_second > 0;
        self.work.show(NAME, is_work.then(|| job.clone()).into_iter().collect());
    }

    /// The disk that receives the first missing shard.
    fn target(&self, extent: &Extent) -> Option<DiskId> {
        self.client.map().groups.get(&extent.pg)?.written(extent.missing.iter().next()?)
    }

    /// Returns the extent's id, its length and the outcome.
    async fn repair(&self, range: LedRange<'_>, missing: MissingExtent) -> (ExtentId, u64, Repair) {
        let (id, length) = (missing.extent.id, missing.extent.stored_length());
        (id, length, self.try_to_repair(range, missing).await)
    }

    async fn try_to_repair(&self, range: LedRange<'_>, missing: MissingExtent) -> Repair {
        if range.check().is_err() || self.work.is_paused(WorkKind::Repair, margin(&missing.extent))
        {
            return Repair::Skipped;
        }
        let (id, short) = (missing.extent.id, missing.extent.missing.count());
        let rebuilt = match self.client.rebuild(&missing).await {
            Ok(rebuilt) => rebuilt,
            Err(_) if bug!("failed-rebuild-counts") => missing.extent.missing,
            Err(failure) => {
                metrics::counter!("ashlar_repair_failed_total").increment(1);
                tracing::warn!(extent = %id, %failure, "cannot repair a degraded extent yet");
                return Repair::Waits(failure.to_string());
            }
        };
        let away = || "the disks assigned to the missing shards are not writable".to_owned();
        if rebuilt.is_empty() {
            return Repair::Waits(away());
        }
        if bug!("rebuilt-and-not-told") {
            return Repair::Overtaken;
        }
        let count = rebuilt.count();
        match self.client.repaired(missing, rebuilt).await {
            Ok(true) => {
                metrics::counter!("ashlar_repair_shards_total").increment(u64::from(count));
                tracing::info!(extent = %id, shards = count, "rebuilt missing shards");
                if count == short { Repair::Whole } else { Repair::InPart(away()) }
            }
            Ok(false) => Repair::Overtaken,
            Err(failure) => {
                tracing::debug!(extent = %id, %failure, "cannot commit repair");
                Repair::Waits(failure.to_string())
            }
        }
    }
}

/// The number of further shards that the extent can lose.
fn margin(extent: &Extent) -> Margin {
    let parity = u32::from(extent.profile.parity);
    u8::try_from(parity.saturating_sub(extent.missing.count())).ok()
}

/// An extent's sort key in the repair index.
type Place = (Margin, ExtentId);

fn place(extent: &Extent) -> Place {
    (margin(extent), extent.id)
}

/// Whether `place` is after `met`, the round's position, which it then advances. A range restarts
/// the listing if the extent at the cursor has left the index, and a round must not retry extents.
fn is_new(met: &mut Option<Place>, place: Place) -> bool {
    let is_new = met.is_none_or(|met| met < place);
    if is_new {
        *met = Some(place);
    }
    is_new
}

/// The cursor for the next page: the last listed extent that has not moved in the index. Any other
/// would restart the listing at the lost extents, which sort first and are the slowest to fail.
fn next_after(
    listed: &[ExtentId],
    gone: &BTreeSet<ExtentId>,
    before: Option<ExtentId>,
) -> Option<ExtentId> {
    listed.iter().rfind(|id| !gone.contains(id)).copied().or(before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::SessionId;
    use std::collections::BTreeMap;

    /// Counts a round's attempts per extent, for 100 extents of which every seventh is
    /// unrepairable. `meanwhile` changes the index before each page, given the cursor.
    fn tried(meanwhile: impl Fn(&mut Vec<ExtentId>, Option<ExtentId>)) -> BTreeMap<ExtentId, u32> {
        const PAGE: usize = 10;
        let extent = |counter| ExtentId { session: SessionId(1), counter };
        let waits = |id: &ExtentId| id.counter.is_multiple_of(7);
        let mut index: Vec<ExtentId> = (0..100).map(extent).collect();
        let mut tried = BTreeMap::<ExtentId, u32>::new();
        let (mut after, mut met) = (None::<ExtentId>, None);
        loop {
            // Paginate as a range does.
            let last = after.and_then(|after| index.iter().position(|id| *id == after));
            let from = last.map_or(0, |last| last + 1);
            let page: Vec<ExtentId> = index[from..].iter().take(PAGE).copied().collect();
            if page.is_empty() {
                return tried;
            }
            let due = page.iter().copied().filter(|id| is_new(&mut met, (Some(1), *id)));
            let due: Vec<ExtentId> = due.collect();
            due.iter().for_each(|id| *tried.entry(*id).or_default() += 1);
            let gone: BTreeSet<ExtentId> = due.into_iter().filter(|id| !waits(id)).collect();
            index.retain(|id| !gone.contains(id));
            after = next_after(&page, &gone, after);
            meanwhile(&mut index, after);
        }
    }

    #[test]
    fn l1_what_cannot_be_repaired_is_tried_once_a_round_however_much_is_made_whole_behind_it() {
        let tried = tried(|_, _| ());
        assert!(tried.len() == 100 && tried.values().all(|times| *times == 1), "{tried:?}");
    }

    #[test]
    fn l1_what_cannot_be_repaired_is_tried_once_a_round_also_when_others_are_deleted_meanwhile() {
        let tried = tried(|index, after| index.retain(|id| Some(*id) != after));
        assert!(tried.len() == 100 && tried.values().all(|times| *times == 1), "{tried:?}");
    }
}
