//! Merges of the ranges that this node leads (`docs/adr/0025`): a range that has been empty for long ends, its end is told
//! to the root, its left neighbour takes its keys, and that is told, too.
//!
//! As with splits, all that a merge is at lies in the states of the ranges and of the root: whoever leads next goes on.

use crate::ranges::splitter::{NotNow, Splitter};
use ashlar_client::Failure;
use ashlar_meta::DueMerge;
use ashlar_types::{
    Join, MERGE_VERSIONS, MergeState, NodeId, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery,
    RootOp, SplitState, bug,
};

impl Splitter {
    /// What is due of the merges that have begun.
    pub(crate) async fn merge(&self, range: RangeId) -> Result<(), NotNow> {
        match self.leading.meta.due_merge(range) {
            Some(DueMerge::TellEnd) => {
                let Some(estate) = self.merge_state(range).await?.ended else { return Ok(()) };
                self.client.root(RootOp::EndRange(estate)).await?;
                Ok(())
            }
            Some(DueMerge::TellJoin) if bug!("merge-reported-only-by-its-leader") => Ok(()),
            Some(DueMerge::TellJoin) => self.tell_merge(range).await,
            Some(DueMerge::Join(ended)) => self.join(range, ended).await,
            None => Ok(()),
        }
    }

    /// Not before the replicas of the other have left a majority of the nodes: until then those would not take the entry,
    /// and all that comes behind it would wait.
    async fn join(&self, range: RangeId, ended: RangeId) -> Result<(), NotNow> {
        // before the estate: were it read behind it, another leader could have taken the keys meanwhile, and split them off
        // again, and this entry would name the epoch behind that, and take them once more
        let base = self.epoch(range)?;
        let Some(estate) = self.client.estate_of(ended).await? else { return Ok(()) };
        let status = self.leading.meta.status();
        let voters = status.into_iter().find(|group| group.range == range);
        let voters = voters.map(|group| group.voters).unwrap_or_default();
        let nodes = self.client.leaders_now().await;
        let has_left =
            |node: &&NodeId| nodes.get(node).is_some_and(|node| !node.holds.contains(&ended));
        if voters.iter().filter(has_left).count() * 2 <= voters.len() {
            return Err(NotNow(format!("the replicas of {ended} have not been removed yet")));
        }
        let join = Join { base, estate: *estate };
        match self.execute(range, RangeOp::Join(Box::new(join))).await? {
            Outcome::Applied(_) => {
                metrics::counter!("ashlar_range_merges_total").increment(1);
                tracing::info!(%range, %ended, "merged an empty range into its neighbour");
                self.tell_merge(range).await
            }
            Outcome::Refused(refusal) => Err(NotNow(refusal.to_string())),
        }
    }

    async fn tell_merge(&self, range: RangeId) -> Result<(), NotNow> {
        let Some(done) = self.merge_state(range).await?.untold else { return Ok(()) };
        let gone = done.gone;
        if !bug!("merged-and-not-told") {
            self.client.root(RootOp::Merge(done)).await?;
        }
        self.execute(range, RangeOp::JoinTold { gone }).await?;
        Ok(())
    }

    /// Ends a range that a split has made, if it has been empty for long. Those of the first hour stay: there are several from
    /// the beginning, so that load is spread.
    pub(crate) async fn end_if_empty(
        &self,
        range: RangeId,
        state: &SplitState,
    ) -> Result<(), NotNow> {
        let own = self.leading.meta.descriptor(range);
        let is_made_by_split = own.is_some_and(|own| !own.interval.start.key.is_empty());
        let is_supported = state.apply_version >= MERGE_VERSIONS.ranges;
        let is_empty = state.objects == 0 && is_made_by_split && is_supported;
        let is_idle = is_empty && !self.is_asked_much(range);
        let now = self.host.clock.now();
        if self.empty_after.is_zero() || !self.ends.is_due(range, is_idle, now, self.empty_after) {
            return Ok(());
        }
        // an entry for each question would cost more than the range does
        if let Some(why) = self.merge_state(range).await?.in_use {
            tracing::debug!(%range, why, "cannot merge an empty range yet");
            return Ok(());
        }
        match self.client.begin_merge(range).await {
            Ok(()) => tracing::info!(%range, "started merging an empty range"),
            Err(Failure::Refused(why)) => {
                tracing::debug!(%range, %why, "cannot merge an empty range yet");
            }
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    async fn merge_state(&self, range: RangeId) -> Result<MergeState, NotNow> {
        match self.query(range, RangeQuery::MergeState).await? {
            RangeAnswer::MergeState(state) => Ok(*state),
            other => Err(NotNow(format!("unexpected response: {other:?}"))),
        }
    }
}
