//! Drives the splits and merges of the ranges that this node leads.
//!
//! A split begins when a range exceeds a limit (`growth`), advances in steps, and is finally
//! reported to the root. All progress is in the range's replicated state, so a new leader continues
//! it. A split is not completed while the root is unreachable, because gateways cannot find the new
//! range until the root's directory lists it.

use crate::ranges::growth::Outgrown;
use crate::ranges::splitter::{Deadlines, NotNow, Splitter};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::Failure;
use ashlar_meta::RangeChanges;
use ashlar_types::{
    Applied, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery, Refusal, SplitAt, SplitState, bug,
};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The interval between rounds.
const ROUND_EVERY: Duration = Duration::from_millis(500);

/// The two independent tasks of a range. A merge that waits for its neighbour must not block
/// splits, because a range joins no keys until its last split is finished. Apply rejects
/// conflicting entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RangeTask {
    Merge,
    Split,
}

/// The running tasks.
#[derive(Default)]
pub(crate) struct Underway(BTreeSet<(RangeId, RangeTask)>);

impl Underway {
    /// Registers and yields the tasks of a range that are not running yet.
    fn begin(&mut self, range: RangeId) -> impl Iterator<Item = RangeTask> {
        [RangeTask::Merge, RangeTask::Split]
            .into_iter()
            .filter(move |duty| self.0.insert((range, *duty)))
    }

    fn has(&self, range: RangeId) -> bool {
        self.0.contains(&(range, RangeTask::Merge)) || self.0.contains(&(range, RangeTask::Split))
    }

    fn end(&mut self, done: (RangeId, RangeTask)) {
        self.0.remove(&done);
    }
}

/// The worker's state between rounds.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Each also returns whether it succeeded.
    running: FuturesUnordered<BoxFuture<'static, (RangeId, RangeTask, bool)>>,
    underway: Underway,
    changes: Option<RangeChanges>,
    /// Ranges whose visit failed, or that changed during it.
    again: BTreeSet<RangeId>,
    /// When the next row of each range expires, in cluster time.
    expiries: Deadlines<u64>,
}

impl Worker for Arc<Splitter> {
    type State = Rounds;
    const NAME: &'static str = "split ranges";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(Duration::ZERO)
    }

    async fn step(&mut self, state: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        // Splits and merges outlive a step and run independently, so a slow one delays no other.
        let Rounds { running, underway, changes, again, expiries } = state;
        let mut pause = self.host.clock.tick(ROUND_EVERY);
        loop {
            tokio::select! {
                biased;
                () = &mut pause => break,
                Some((range, duty, is_done)) = running.next() => {
                    underway.end((range, duty));
                    if !is_done {
                        again.insert(range);
                    }
                }
            }
        }
        let meta = &self.leading.meta;
        let mut due = changes.get_or_insert_with(|| meta.changes()).take();
        due.append(again);
        due.extend(meta.take_read_ranges());
        due.extend(self.ends.take_visits(self.host.clock.now()));
        if self.may_begin_merge() {
            due.extend(self.ends.next_waiting());
        }
        due.extend(expiries.take_due(|_, range| meta.has_expired(range)));
        if meta.pending_merges() > 0 {
            due.extend(
                self.leading.data_ranges().into_iter().filter(|&id| meta.due_merge(id).is_some()),
            );
        }
        for range in due {
            if range == RangeId::ROOT || !meta.leads(range) {
                self.ends.forget(range);
                expiries.set(range, None);
                continue;
            }
            expiries.set(range, meta.next_expiry_ms(range));
            if underway.has(range) {
                again.insert(range);
            }
            for duty in underway.begin(range) {
                let splitter = self.clone();
                running.push(Box::pin(async move { splitter.run_task(range, duty).await }));
            }
        }
        Ok(Next::Regular)
    }
}

impl Splitter {
    async fn run_task(&self, range: RangeId, duty: RangeTask) -> (RangeId, RangeTask, bool) {
        let done = match duty {
            RangeTask::Merge => self.merge(range).await,
            RangeTask::Split => self.advance_split(range).await,
        };
        let is_done = done.is_ok();
        if let Err(NotNow(why)) = done {
            tracing::debug!(%range, ?duty, why, "split or merge deferred");
        }
        (range, duty, is_done)
    }

    async fn advance_split(&self, range: RangeId) -> Result<(), NotNow> {
        // Unless a split is under way, the local state will do: whatever begins below is checked by the log.
        let state = match self.leading.meta.peek(range, RangeQuery::SplitState).await {
            Ok(RangeAnswer::SplitState(state))
                if state.untold.is_empty() && !state.more_steps && state.prepared.is_none() =>
            {
                state
            }
            _ => self.state(range).await?,
        };
        // Report first: requests for the new range are misrouted until the root knows of it.
        if !state.untold.is_empty() && !bug!("split-reported-only-by-its-leader") {
            self.report_splits(range, &state).await?;
        }
        if state.more_steps {
            self.step(range).await?;
        }
        if let Some(split) = state.prepared {
            self.complete_split(range, split).await?;
            return self.report_splits(range, &self.state(range).await?).await;
        }
        self.let_expire(range).await?;
        // Requests are waiting for an ended neighbour's keys, so join them before splitting or
        // ending.
        if self.leading.meta.due_merge(range).is_some() {
            return Err(NotNow("a merge is in progress".to_owned()));
        }
        if state.untold.is_empty()
            && state.is_supported()
            && let Some(outgrown) = self.outgrown(range, state.objects).await?
        {
            return self.begin(range, outgrown).await;
        }
        self.end_if_small(range, &state).await
    }

    /// Proposes an entry if rows have expired. They are removed only when entries are applied, so
    /// an idle range would keep them and could never be merged.
    async fn let_expire(&self, range: RangeId) -> Result<(), NotNow> {
        if self.leading.meta.has_expired(range) {
            self.execute(range, RangeOp::ReportHash).await?;
        }
        Ok(())
    }

    /// Completes a prepared split if the root is reachable, so that the new range can be reported.
    /// The check is made here because the preparation may have taken long.
    async fn complete_split(&self, range: RangeId, split: SplitAt) -> Result<(), NotNow> {
        self.client.ranges_now().await?;
        match self.execute(range, RangeOp::Split(split.clone())).await? {
            Outcome::Applied(_) => {
                metrics::counter!("ashlar_range_splits_total").increment(1);
                tracing::info!(%range, child = %split.child, bucket = %split.at.bucket, "range split completed");
                Ok(())
            }
            Outcome::Refused(refusal) => Err(NotNow(refusal.to_string())),
        }
    }

    /// Proposes split steps until none is left.
    async fn step(&self, range: RangeId) -> Result<(), NotNow> {
        loop {
            match self.execute(range, RangeOp::StepSplit).await? {
                Outcome::Applied(Applied::Stepped { more: true }) => {}
                Outcome::Applied(_) => return Ok(()),
                Outcome::Refused(refusal) => return Err(NotNow(refusal.to_string())),
            }
        }
    }

    /// Reports completed splits to the root, which accepts them only in epoch order.
    async fn report_splits(&self, range: RangeId, state: &SplitState) -> Result<(), NotNow> {
        for done in &state.untold {
            let child = done.right.id;
            if !bug!("split-and-not-told") {
                self.client.tell_split(done.clone()).await?;
            }
            self.execute(range, RangeOp::SplitTold { child }).await?;
        }
        Ok(())
    }

    async fn begin(&self, range: RangeId, outgrown: Outgrown) -> Result<(), NotNow> {
        let Outgrown { by, at } = outgrown;
        match self.client.begin_split(&at).await {
            Ok(child) => {
                metrics::counter!("ashlar_range_splits_due_total", "reason" => by).increment(1);
                tracing::info!(%range, %child, by, limits = ?self.limits, "range exceeded a limit; splitting it");
                Ok(())
            }
            // A split has already begun.
            Err(Failure::Refused(Refusal::Splitting)) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn state(&self, range: RangeId) -> Result<SplitState, NotNow> {
        match self.query(range, RangeQuery::SplitState).await? {
            RangeAnswer::SplitState(state) => Ok(state),
            other => Err(NotNow(format!("unexpected response: {other:?}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_a_range_that_waits_for_the_keys_of_its_neighbour_goes_on_with_its_splits() {
        let (range, other) = (RangeId(1), RangeId(2));
        let mut underway = Underway::default();
        let mut begun = |range| underway.begin(range).collect::<Vec<_>>();
        assert_eq!(begun(range), [RangeTask::Merge, RangeTask::Split]);
        assert_eq!((begun(range), begun(other).len()), (vec![], 2));
        // The merge is still waiting for the neighbour's replicas to be removed.
        underway.end((range, RangeTask::Split));
        let again: Vec<_> = underway.begin(range).collect();
        assert_eq!(again, [RangeTask::Split]);
    }
}
