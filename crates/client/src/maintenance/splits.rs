//! Starts a range split, and reports its completion to the root. The range's leader performs the
//! steps in between (`docs/adr/0020`).

use crate::{Client, Failure};
use ashlar_types::{
    KeyPoint, RangeAnswer, RangeId, RangeOp, RangeQuery, RootOp, RootOutcome, SplitAt, SplitDone,
    SplitState,
};

impl Client {
    /// The median key of the range that holds `at`. `None` if it has fewer than two objects.
    pub async fn middle_of_range(&self, at: &KeyPoint) -> Result<Option<KeyPoint>, Failure> {
        match self.query(at, RangeQuery::Middle).await? {
            RangeAnswer::Middle(middle) => Ok(middle),
            _ => Err(Failure::other_answer("the split point of a range")),
        }
    }

    /// The split progress of the range that holds `at`, and whether it supports splits.
    pub async fn split_state(&self, at: &KeyPoint) -> Result<SplitState, Failure> {
        match self.query(at, RangeQuery::SplitState).await? {
            RangeAnswer::SplitState(state) => Ok(state),
            _ => Err(Failure::other_answer("the splits of a range")),
        }
    }

    /// Starts to split the range that holds `at` at that key. Returns the id of the new range,
    /// which gets the keys from `at` on.
    pub async fn begin_split(&self, at: &KeyPoint) -> Result<RangeId, Failure> {
        let RootOutcome::Range(child) = self.root(RootOp::ReserveRange).await? else {
            return Err(Failure::other_answer("the reservation of a range's id"));
        };
        let split = SplitAt { child, at: at.clone() };
        self.0.execute_idempotent(at, RangeOp::PrepareSplit(split)).await?;
        Ok(child)
    }

    /// Records a completed split. Both ranges are in the root's directory when this returns.
    pub async fn tell_split(&self, done: SplitDone) -> Result<(), Failure> {
        self.root(RootOp::Split(done)).await.map(|_| ())
    }
}
