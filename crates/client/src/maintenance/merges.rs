//! Starts a merge by ending a small range, so that its left neighbour takes over its keys
//! (`docs/adr/0025`). The leaders of the two ranges perform the remaining steps.

use crate::{Client, Failure};
use ashlar_types::{
    Applied, Estate, KeyPoint, MERGE_VERSIONS, MergeState, RangeAnswer, RangeDescriptor, RangeId,
    RangeOp, RangeQuery, Refusal, RootAnswer, RootOp, RootQuery, RootRefusal, SCALE_VERSIONS,
    Transfer,
};

impl Client {
    /// The merge progress of the range that holds `at`, and whether it could be merged away.
    pub async fn merge_state(&self, at: &KeyPoint) -> Result<MergeState, Failure> {
        match self.query(at, RangeQuery::MergeState).await? {
            RangeAnswer::MergeState(state) => Ok(*state),
            _ => Err(Failure::other_answer("the merges of a range")),
        }
    }

    /// The state that an ended range has left for its neighbour. `None` once the merge is complete.
    pub async fn estate_of(&self, range: RangeId) -> Result<Option<Box<Estate>>, Failure> {
        match self.root_query(RootQuery::Estate(range)).await? {
            RootAnswer::Estate(estate) => Ok(estate),
            _ => Err(Failure::other_answer("the merge state of a range")),
        }
    }

    /// Ends an empty range. Requests for its keys then wait until the left neighbour has taken them
    /// over, so this first checks that the neighbour can.
    pub async fn begin_merge(&self, id: RangeId) -> Result<(), Failure> {
        self.end_range(id, false).await
    }

    /// Like [`Self::begin_merge`], but the range may have as many rows as fit into a [`Transfer`].
    pub async fn begin_merge_with_rows(&self, id: RangeId) -> Result<(), Failure> {
        self.end_range(id, true).await
    }

    /// The rows of an ended range; `None` if it had none, or the merge is complete.
    pub async fn transfer_of(&self, range: RangeId) -> Result<Option<Box<Transfer>>, Failure> {
        match self.root_query(RootQuery::Transfer(range)).await? {
            RootAnswer::Transfer(transfer) => Ok(transfer),
            _ => Err(Failure::other_answer("the rows of an ended range")),
        }
    }

    async fn end_range(&self, id: RangeId, with_rows: bool) -> Result<(), Failure> {
        let ranges = self.ranges_now().await?;
        let is_held = |range: &&RangeDescriptor| !range.voters.is_empty();
        let own = ranges.iter().find(|range| range.id == id);
        let own = own.ok_or(Failure::Root(RootRefusal::NoSuchRange))?;
        // A repeated call: the range has already ended.
        if !is_held(&own) {
            return Ok(());
        }
        let end = Some(&own.interval.start);
        let left = ranges.iter().filter(is_held).find(|left| left.interval.end.as_ref() == end);
        let left = left.ok_or(Failure::Refused(Refusal::NotNeighbours))?;
        let neighbour = self.merge_state(&left.interval.start).await?;
        if neighbour.apply_version < MERGE_VERSIONS.ranges {
            return Err(Failure::Refused(Refusal::Unsupported));
        }
        if !neighbour.can_join {
            return Err(Failure::Refused(Refusal::Splitting));
        }
        let mut op = RangeOp::End(id);
        if with_rows && neighbour.apply_version >= SCALE_VERSIONS.ranges {
            let state = self.merge_state(&own.interval.start).await?;
            if state.in_use.is_some() && state.apply_version >= SCALE_VERSIONS.ranges {
                op = RangeOp::EndWithRows(id);
            }
        }
        let (applied, _) = self.0.execute_idempotent(&own.interval.start, op).await?;
        // The range has ended even if this command fails (C7). Its leader also reports the end
        // until the root has recorded it.
        if let Applied::Ended(estate) = applied
            && let Err(failure) = self.root(RootOp::EndRange(estate)).await
        {
            tracing::debug!(range = %id, %failure, "the root range has not recorded the merge yet");
        }
        Ok(())
    }
}
