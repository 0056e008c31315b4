//! Merges small, idle ranges that this node leads into their left neighbours (`docs/adr/0025`).
//!
//! A merge has four steps: the range ends, its leader reports that to the root, the left neighbour
//! takes over its keys, and the neighbour's leader reports that too. As with splits, all progress
//! is in the replicated state of the ranges and the root, so a new leader continues the merge.

use crate::ranges::splitter::{NotNow, Splitter};
use ashlar_meta::DueMerge;
use ashlar_types::{
    Join, MERGE_VERSIONS, MergeState, NodeId, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery,
    RootOp, SCALE_VERSIONS, SplitState, Transfer, TransferState, bug,
};
use std::time::Duration;

/// A range with objects is idle up to this many reads per second. A write counts as seven.
const IDLE_PACE_MAX: u32 = 7;
/// How often a small range is checked while its pace is falling.
const PACE_CHECK_EVERY: Duration = Duration::from_secs(10);
/// Limits the transfers that the root holds.
const PENDING_MERGES_MAX: usize = 8;

impl Splitter {
    /// Performs the next step of a merge that involves this range, if one is due.
    pub(crate) async fn merge(&self, range: RangeId) -> Result<(), NotNow> {
        match self.leading.meta.due_merge(range) {
            Some(DueMerge::TellEnd) => {
                let op = match self.merge_state(range).await?.ended {
                    Some(estate) => RootOp::EndRange(estate),
                    None => match transfer_state(self.query(range, RangeQuery::Transfer).await?)? {
                        TransferState::Ended(transfer) => RootOp::EndRangeWithRows(transfer),
                        _ => return Ok(()),
                    },
                };
                self.client.root(op).await?;
                Ok(())
            }
            Some(DueMerge::TellJoin) if bug!("merge-reported-only-by-its-leader") => Ok(()),
            Some(DueMerge::TellJoin) => self.report_merge(range).await,
            Some(DueMerge::Join(ended)) => self.join(range, ended).await,
            None => Ok(()),
        }
    }

    /// Takes over the keys of `ended`, once its replicas are gone from a majority of this range's
    /// voters. A voter that still has one would not accept the entry, which would block all later
    /// entries.
    async fn join(&self, range: RangeId, ended: RangeId) -> Result<(), NotNow> {
        // Read the epoch before the merge state. Otherwise another leader could join the keys and
        // split them off again in between, and this entry would join them twice.
        let base = self.epoch(range)?;
        let status = self.leading.meta.status();
        let voters = status.into_iter().find(|group| group.range == range);
        let voters = voters.map(|group| group.voters).unwrap_or_default();
        let nodes = self.client.leaders_now().await;
        let has_left =
            |node: &&NodeId| nodes.get(node).is_some_and(|node| !node.holds.contains(&ended));
        if voters.iter().filter(has_left).count() * 2 <= voters.len() {
            return Err(NotNow(format!("the replicas of {ended} have not been removed yet")));
        }
        let op = if let Some(estate) = self.client.estate_of(ended).await? {
            RangeOp::Join(Box::new(Join { base, estate: *estate }))
        } else if let Some(transfer) = self.client.transfer_of(ended).await? {
            RangeOp::JoinWithRows(base, transfer)
        } else {
            return Ok(());
        };
        match self.execute(range, op).await? {
            Outcome::Applied(_) => {
                metrics::counter!("ashlar_range_merges_total").increment(1);
                tracing::info!(%range, %ended, "merged a range into its neighbour");
                self.report_merge(range).await
            }
            Outcome::Refused(refusal) => Err(NotNow(refusal.to_string())),
        }
    }

    async fn report_merge(&self, range: RangeId) -> Result<(), NotNow> {
        let Some(done) = self.merge_state(range).await?.untold else { return Ok(()) };
        let gone = done.gone;
        if !bug!("merged-and-not-told") {
            self.client.root(RootOp::Merge(done)).await?;
        }
        self.execute(range, RangeOp::JoinTold { gone }).await?;
        Ok(())
    }

    /// Ends a range that a split has made, once it has been small and idle for long. The initial ranges stay, to spread the load.
    pub(crate) async fn end_if_small(
        &self,
        range: RangeId,
        state: &SplitState,
    ) -> Result<(), NotNow> {
        let (meta, now) = (&self.leading.meta, self.host.clock.now());
        let is_small = !self.empty_after.is_zero()
            && meta.descriptor(range).is_some_and(|own| !own.interval.start.key.is_empty())
            && self.has_few_objects(state);
        let is_idle = !self.is_too_busy_to_merge(range)
            && (state.objects == 0 || meta.pace(range) <= IDLE_PACE_MAX);
        if !(is_small && is_idle) {
            self.ends.forget(range);
            self.ends.revisit(range, is_small.then(|| now + PACE_CHECK_EVERY));
            return Ok(());
        }
        if !self.ends.is_due(range, now, self.empty_after) {
            return Ok(());
        }
        // Neighbours that end together are joined one after the other, while their requests wait.
        let turn = self.ends.turn.try_lock().ok();
        let Some(_turn) = turn.filter(|_| self.may_begin_merge()) else {
            self.ends.wait_for_turn(range);
            return Ok(());
        };
        self.ends.back_off(range, now);
        if !self.can_move_rows(range, state).await? {
            // Only a change of the range can help.
            self.ends.revisit(range, None);
        } else if self.neighbour_can_absorb(range, state.objects).await?
            && (state.objects == 0 || self.all_nodes_have_space().await)
        {
            Box::pin(self.client.begin_merge_with_rows(range)).await?;
            tracing::info!(%range, objects = state.objects, "started merging a small range");
        }
        Ok(())
    }

    pub(crate) fn may_begin_merge(&self) -> bool {
        self.leading.meta.pending_merges() < PENDING_MERGES_MAX
    }

    /// A merge writes the rows to the root and to the neighbour, which must not use up their reserves.
    async fn all_nodes_have_space(&self) -> bool {
        self.client.leaders_now().await.values().all(|node| !node.is_short_of_room)
    }

    /// A split leaves about half the limit on each side, so a quarter does not undo it.
    fn has_few_objects(&self, state: &SplitState) -> bool {
        if state.apply_version < SCALE_VERSIONS.ranges {
            return state.objects == 0 && state.apply_version >= MERGE_VERSIONS.ranges;
        }
        let limit = self.limits.objects_max;
        state.objects <= Transfer::ROWS_MAX as u64 && (limit == 0 || state.objects <= limit / 4)
    }

    /// Asks only the local replica, so that a range that cannot be merged stays asleep.
    async fn can_move_rows(&self, range: RangeId, state: &SplitState) -> Result<bool, NotNow> {
        let has_transfers = state.apply_version >= SCALE_VERSIONS.ranges;
        let query = if has_transfers { RangeQuery::Transfer } else { RangeQuery::MergeState };
        let answer = self.leading.meta.peek(range, query).await;
        let answer = answer.map_err(|not_done| NotNow(not_done.to_string()))?;
        if let RangeAnswer::MergeState(merge) = &answer {
            return Ok(merge.in_use.is_none());
        }
        let TransferState::Possible { bytes } = transfer_state(answer)? else { return Ok(false) };
        // A split by size leaves at least a sixteenth of the limit on the right.
        let limit = self.limits.bytes_max;
        Ok(state.objects == 0 || limit == 0 || bytes <= limit / 32)
    }

    /// Whether the merged range would stay well below the limit on objects.
    async fn neighbour_can_absorb(&self, range: RangeId, objects: u64) -> Result<bool, NotNow> {
        let limit = self.limits.objects_max;
        if objects == 0 || limit == 0 {
            return Ok(true);
        }
        let ranges = self.client.ranges_now().await?;
        let start = ranges.iter().find(|it| it.id == range).map(|own| &own.interval.start);
        let left = ranges.iter().find(|it| start.is_some() && it.interval.end.as_ref() == start);
        let Some(left) = left else { return Ok(false) };
        let answer = self.client.query(&left.interval.start, RangeQuery::SplitState).await?;
        Ok(matches!(answer, RangeAnswer::SplitState(it) if it.objects + objects <= limit / 4 * 3))
    }

    async fn merge_state(&self, range: RangeId) -> Result<MergeState, NotNow> {
        match self.query(range, RangeQuery::MergeState).await? {
            RangeAnswer::MergeState(state) => Ok(*state),
            other => Err(NotNow(format!("unexpected response: {other:?}"))),
        }
    }
}

fn transfer_state(answer: RangeAnswer) -> Result<TransferState, NotNow> {
    match answer {
        RangeAnswer::Transfer(state) => Ok(*state),
        other => Err(NotNow(format!("unexpected response: {other:?}"))),
    }
}
