//! Runs a worker for each range that this node leads.
//!
//! A round surveys the ranges that may have work, plans once for the node, and then runs one task at a time. Priorities and
//! concurrency limits therefore hold per node, however many ranges it leads. A range that fails does not stop the others.
//!
//! After a loss of leadership no further task of the range starts, and a running one ends at its next [`LedRange::check`].
//! It is not cancelled, because that would abandon shards that are written but not yet committed.

use crate::worker::agenda::Agenda;
use crate::worker::leading::{Leading, answered};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use anyhow::{Result, anyhow};
use ashlar_meta::RangeChanges;
use ashlar_types::{Command, KeyPoint, Outcome, RangeAnswer, RangeDescriptor, RangeId, RangeQuery};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// Keeps deadlines from overflowing.
const REVISIT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// Values that each belong to a range.
pub(crate) type PerRange<T> = Vec<(RangeDescriptor, T)>;

/// Background work of range leaders. Two nodes may both believe that they lead, so tasks must be idempotent.
pub(crate) trait RangeWorker: Send + Sync + 'static {
    /// The result of a survey of one range.
    type Backlog: Send;
    /// A unit of work in one range.
    type Task: Send;

    /// The name in logs, metrics and the job list.
    const NAME: &'static str;
    /// The query for the head of the worker's queue, if it has one. Ranges with an empty queue are skipped until they change.
    const QUEUE: Option<RangeQuery> = None;
    const SURVEYS_AT_ONCE: usize = usize::MAX;
    /// Surveys a range only after it has changed, after a failure, and as [`LedRange::revisit_after`] requests.
    const ON_CHANGE: bool = false;

    fn schedule(&self) -> Schedule;

    /// Runs before each round, and may delay it.
    fn begin(&mut self, _leading: &Leading) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Whether something outside the ranges has changed, so that all need a survey. Called after [`Self::begin`].
    fn inputs_changed(&mut self) -> bool {
        false
    }

    /// Drops the state kept for a range whose queue is empty, or that this node does not lead.
    fn forget(&mut self, _range: RangeId) {}

    fn survey(&self, range: LedRange<'_>) -> impl Future<Output = Result<Self::Backlog>> + Send;

    /// Turns the successful surveys into tasks, in the order in which they run. An error ends the round.
    fn plan(
        &mut self,
        backlogs: PerRange<Self::Backlog>,
    ) -> impl Future<Output = Result<PerRange<Self::Task>>> + Send;

    fn run(
        &mut self,
        range: LedRange<'_>,
        task: Self::Task,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Ends a round. `outcome` is an error if any survey or task failed, and [`Deposed`] if any task lost its range.
    fn finish(&mut self, outcome: Result<()>) -> Result<Next>;
}

/// A range that this node led when the round began.
#[derive(Clone, Copy)]
pub(crate) struct LedRange<'a> {
    pub(super) leading: &'a Leading,
    pub(crate) descriptor: &'a RangeDescriptor,
    agenda: &'a Mutex<Agenda>,
}

#[derive(Debug, thiserror::Error)]
#[error("this node no longer leads these keys")]
pub(crate) struct Deposed;

impl<'a> LedRange<'a> {
    /// The first key, which still addresses the range after a split.
    pub(crate) fn start(self) -> &'a KeyPoint {
        &self.descriptor.interval.start
    }

    /// Fails once another node leads the range, or a merge has ended it.
    pub(crate) fn check(self) -> Result<(), Deposed> {
        self.check_key(self.start())
    }

    /// Has the range surveyed in the first round after `delay`, even if it does not change. Only the earliest request is kept.
    pub(crate) fn revisit_after(self, delay: Duration) {
        let at = self.leading.client.monotonic_now() + delay.min(REVISIT_MAX);
        self.agenda.lock().add(self.descriptor.id, at);
    }

    /// Reads the local replica, which may be behind.
    pub(crate) async fn peek(self, query: RangeQuery) -> Result<RangeAnswer> {
        Ok(self.leading.meta.peek(self.descriptor.id, query).await?)
    }

    /// Proposes a command to the range as it is now. The caller bounds the time.
    pub(crate) async fn execute(self, command: Command) -> Result<Outcome> {
        let (meta, id) = (&self.leading.meta, self.descriptor.id);
        let epoch = meta.descriptor(id).ok_or(Deposed)?.epoch;
        Ok(meta.execute(id, epoch, command).await?.outcome)
    }

    /// Also fails once a split has given `key` to another range.
    pub(crate) fn check_key(self, key: &KeyPoint) -> Result<(), Deposed> {
        let (meta, id) = (&self.leading.meta, self.descriptor.id);
        let has_key = meta.descriptor(id).is_some_and(|now| now.interval.contains(key));
        if has_key && meta.leads(id) { Ok(()) } else { Err(Deposed) }
    }
}

/// The [`Worker`] whose steps are the rounds of a [`RangeWorker`].
pub(crate) struct RangeScope<W>(pub(crate) Leading, pub(crate) W);

impl<W: RangeWorker> Worker for RangeScope<W> {
    type State = Visits;
    const NAME: &'static str = W::NAME;
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        self.1.schedule()
    }

    async fn step(&mut self, visits: &mut Visits, _: Step) -> Result<Next> {
        let Self(leading, worker) = self;
        worker.begin(leading).await;
        visits.select(leading, worker).await;
        let Visits { pending, agenda, .. } = visits;
        let ranges = leading.described(pending).await?;
        let (backlogs, is_complete) = survey_all(leading, worker, ranges, agenda).await;
        // The root learns of a split or merge later than the range does.
        let surveyed = backlogs.iter().map(|(range, _)| range);
        let mut done: BTreeSet<RangeId> = surveyed
            .filter(|range| {
                leading.meta.descriptor(range.id).is_some_and(|own| own.interval == range.interval)
            })
            .map(|range| range.id)
            .collect();
        let mut failure = (!is_complete).then(|| anyhow!("some ranges did not answer"));
        for (descriptor, task) in worker.plan(backlogs).await? {
            let range = LedRange { leading, descriptor: &descriptor, agenda };
            let result = match range.check() {
                Ok(()) => worker.run(range, task).await,
                Err(deposed) => Err(deposed.into()),
            };
            if let Err(error) = result {
                tracing::debug!(worker = W::NAME, range = %descriptor.id, %error, "range task interrupted");
                done.remove(&descriptor.id);
                failure = failure.filter(anyhow::Error::is::<Deposed>).or(Some(error));
            }
        }
        if W::ON_CHANGE {
            pending.retain(|range| !done.contains(range));
        }
        worker.finish(failure.map_or(Ok(()), Err))
    }
}

/// Tracks which ranges a worker has to survey.
#[derive(Default)]
pub(crate) struct Visits {
    changes: Option<RangeChanges>,
    /// A range stays here until a round has dealt with it, so an error loses nothing.
    pending: BTreeSet<RangeId>,
    agenda: Mutex<Agenda>,
}

impl Visits {
    /// Leaves the ranges of this round in `pending`.
    async fn select<W: RangeWorker>(&mut self, leading: &Leading, worker: &mut W) {
        let now = leading.client.monotonic_now();
        self.pending.extend(self.changes.get_or_insert_with(|| leading.meta.changes()).take());
        while let Some(range) = self.agenda.get_mut().pop_due(now) {
            self.pending.insert(range);
        }
        if worker.inputs_changed() {
            self.pending.extend(leading.data_ranges());
        }
        for range in self.pending.clone() {
            let mut is_wanted = range != RangeId::ROOT && leading.meta.leads(range);
            if is_wanted {
                metrics::counter!("ashlar_worker_range_visits_total", "worker" => W::NAME)
                    .increment(1);
                if let Some(head) = W::QUEUE {
                    is_wanted = !leading.is_queue_empty(range, head).await;
                }
            }
            if !is_wanted {
                self.pending.remove(&range);
                worker.forget(range);
            }
        }
    }
}

async fn survey_all<W: RangeWorker>(
    leading: &Leading,
    worker: &W,
    ranges: Vec<RangeDescriptor>,
    agenda: &Mutex<Agenda>,
) -> (PerRange<W::Backlog>, bool) {
    let mut backlogs = Vec::with_capacity(ranges.len());
    for group in ranges.chunks(W::SURVEYS_AT_ONCE) {
        let surveys =
            group.iter().map(|descriptor| worker.survey(LedRange { leading, descriptor, agenda }));
        backlogs.extend(join_all(surveys).await);
    }
    answered(ranges, backlogs)
}
