//! The state that splits and merges share, and access to the ranges that this node leads.

use crate::worker::leading::Leading;
use ashlar_client::{Client, Failure};
use ashlar_host::{Host, Monotonic};
use ashlar_meta::Busy;
use ashlar_types::{
    Command, CommandReply, Epoch, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An empty range that could not end is asked again: what it deletes may be read for a while.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Splits ranges.
pub(crate) struct Splitter {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) leading: Leading,
    /// How far a range may grow before it is split.
    pub(crate) limits: RangeLimits,
    /// A range that has been empty for so long ends; zero: none does.
    pub(crate) empty_after: Duration,
    pub(crate) ends: Ends,
}

impl Splitter {
    /// Asks the range here, past the directory: that may not know yet what the range is now.
    pub(crate) async fn query(
        &self,
        range: RangeId,
        query: RangeQuery,
    ) -> Result<RangeAnswer, NotNow> {
        let epoch = self.epoch(range)?;
        let answer = self.leading.meta.query(range, epoch, query).await;
        answer.map_err(|not_done| NotNow(not_done.to_string()))
    }

    pub(crate) async fn execute(&self, range: RangeId, op: RangeOp) -> Result<Outcome, NotNow> {
        let epoch = self.epoch(range)?;
        let reply = self.leading.meta.execute(range, epoch, Command { caller: None, op }).await;
        let CommandReply { outcome, .. } =
            reply.map_err(|not_done| NotNow(not_done.to_string()))?;
        Ok(outcome)
    }

    pub(crate) fn epoch(&self, range: RangeId) -> Result<Epoch, NotNow> {
        let here = self.leading.meta.descriptor(range);
        here.map(|here| here.epoch)
            .ok_or_else(|| NotNow("the range has no replica on this node".to_owned()))
    }
}

/// How far a range may grow.
#[derive(Debug, Clone)]
pub struct RangeLimits {
    /// Objects; 0: any number.
    pub objects_max: u64,
    /// Bytes of the rows of its objects; 0: any number.
    pub bytes_max: u64,
    /// Commands and reads.
    pub busy: Busy,
}

/// Why a range does not get on now: another node leads it, or somebody does not answer.
pub(crate) struct NotNow(pub(crate) String);

impl From<Failure> for NotNow {
    fn from(failure: Failure) -> Self {
        Self(failure.to_string())
    }
}

/// When ranges that are empty are to end.
#[derive(Default)]
pub(crate) struct Ends(Mutex<BTreeMap<RangeId, Monotonic>>);

impl Ends {
    /// Whether a range is to end now, that is, or is not, empty.
    pub(crate) fn is_due(
        &self,
        range: RangeId,
        is_empty: bool,
        now: Monotonic,
        after: Duration,
    ) -> bool {
        let mut ends = self.0.lock();
        if !is_empty {
            ends.remove(&range);
            return false;
        }
        let when = ends.entry(range).or_insert(now + after);
        let is_due = *when <= now;
        if is_due {
            *when = now + AGAIN_AFTER;
        }
        is_due
    }

    /// Forgets the ranges that this node does not lead now: what they have and what is asked of them meanwhile it does not see.
    pub(crate) fn keep(&self, led: &BTreeSet<RangeId>) {
        let mut ends = self.0.lock();
        ends.retain(|range, _| led.contains(range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_when_it_was_empty_all_the_time_and_is_asked_again_later() {
        let (ends, after) = (Ends::default(), Duration::from_secs(60));
        let is_due = |is_empty, seconds| {
            ends.is_due(RangeId(7), is_empty, Monotonic(Duration::from_secs(seconds)), after)
        };
        assert!(!is_due(true, 0) && !is_due(true, 59));
        assert!(!is_due(false, 59) && !is_due(true, 60), "its time begins anew");
        assert!(!is_due(true, 119) && is_due(true, 120));
        assert!(!is_due(true, 129) && is_due(true, 130));
    }

    #[test]
    fn how_long_a_range_was_empty_counts_from_when_this_node_leads_it_again() {
        let (ends, after) = (Ends::default(), Duration::from_secs(60));
        let is_due =
            |seconds| ends.is_due(RangeId(7), true, Monotonic(Duration::from_secs(seconds)), after);
        assert!(!is_due(0));
        ends.keep(&BTreeSet::from([RangeId(7)]));
        assert!(!is_due(59) && is_due(60));
        ends.keep(&BTreeSet::from([RangeId(8)]));
        assert!(!is_due(200) && !is_due(259) && is_due(260));
    }
}
