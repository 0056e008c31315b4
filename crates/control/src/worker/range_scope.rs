//! Runs a worker for each range that this node leads.
//!
//! A round surveys every range, plans once for the node, and then runs one task at a time. Priorities and concurrency limits
//! therefore hold per node, however many ranges it leads. A range that fails does not stop the others.
//!
//! After a loss of leadership no further task of the range starts, and a running one ends at its next [`LedRange::check`].
//! It is not cancelled, because that would abandon shards that are written but not yet committed.

use crate::worker::leading::{Leading, answered};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use anyhow::{Result, anyhow};
use ashlar_types::{Command, KeyPoint, Outcome, RangeAnswer, RangeDescriptor, RangeQuery};
use futures::future::join_all;

/// Values that each belong to a range.
pub(crate) type PerRange<T> = Vec<(RangeDescriptor, T)>;

/// Background work of range leaders. Two nodes may both believe that they lead, so tasks must be idempotent.
pub(crate) trait RangeWorker: Send + Sync + 'static {
    /// What a survey finds in one range.
    type Backlog: Send;
    /// A unit of work in one range.
    type Task: Send;

    /// The name in logs, metrics and the job list.
    const NAME: &'static str;
    /// The query for the head of the worker's queue, if it has one. Ranges with an empty queue are skipped.
    const QUEUE: Option<RangeQuery> = None;
    const SURVEYS_AT_ONCE: usize = usize::MAX;

    fn schedule(&self) -> Schedule;

    /// Runs before each round, and may delay it.
    fn begin(&mut self, _leading: &Leading) -> impl Future<Output = ()> + Send {
        async {}
    }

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
    type State = ();
    const NAME: &'static str = W::NAME;
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        self.1.schedule()
    }

    async fn step(&mut self, (): &mut (), _: Step) -> Result<Next> {
        let Self(leading, worker) = self;
        worker.begin(leading).await;
        let (backlogs, is_complete) = survey_all(leading, worker).await?;
        let mut failure = (!is_complete).then(|| anyhow!("some ranges did not answer"));
        for (descriptor, task) in worker.plan(backlogs).await? {
            let range = LedRange { leading, descriptor: &descriptor };
            let result = match range.check() {
                Ok(()) => worker.run(range, task).await,
                Err(deposed) => Err(deposed.into()),
            };
            if let Err(error) = result {
                tracing::debug!(worker = W::NAME, range = %descriptor.id, %error, "range task interrupted");
                failure = failure.filter(anyhow::Error::is::<Deposed>).or(Some(error));
            }
        }
        worker.finish(failure.map_or(Ok(()), Err))
    }
}

async fn survey_all<W: RangeWorker>(
    leading: &Leading,
    worker: &W,
) -> Result<(PerRange<W::Backlog>, bool)> {
    let ranges = leading.ranges(W::QUEUE).await?;
    let mut backlogs = Vec::with_capacity(ranges.len());
    for group in ranges.chunks(W::SURVEYS_AT_ONCE) {
        let surveys =
            group.iter().map(|descriptor| worker.survey(LedRange { leading, descriptor }));
        backlogs.extend(join_all(surveys).await);
    }
    Ok(answered(ranges, backlogs))
}
