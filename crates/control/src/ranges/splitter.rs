//! The state that splits and merges share, and access to the ranges that this node leads.

use crate::worker::leading::Leading;
use ashlar_client::{Client, Failure};
use ashlar_host::{Backoff, Host, Monotonic};
use ashlar_meta::Busy;
use ashlar_types::{
    Command, CommandReply, Epoch, Outcome, RangeAnswer, RangeId, RangeOp, RangeQuery,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The pause between attempts to merge a range doubles within these bounds.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(24 * 3600));

/// Splits and merges the ranges that this node leads.
pub(crate) struct Splitter {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) leading: Leading,
    /// How far a range may grow before it is split.
    pub(crate) limits: RangeLimits,
    /// A range that has been small and idle for this long is merged. Zero disables merges.
    pub(crate) empty_after: Duration,
    pub(crate) ends: Ends,
}

impl Splitter {
    /// Queries the local leader directly, bypassing the directory, which may be stale.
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

/// The limits above which a range is split.
#[derive(Debug, Clone)]
pub struct RangeLimits {
    /// The number of objects, or 0 for no limit.
    pub objects_max: u64,
    /// The size of the objects' rows, or 0 for no limit.
    pub bytes_max: u64,
    /// The rates of commands and reads.
    pub busy: Busy,
}

/// The reason why a step is deferred, such as a change of leader or an unreachable node.
pub(crate) struct NotNow(pub(crate) String);

impl From<Failure> for NotNow {
    fn from(failure: Failure) -> Self {
        Self(failure.to_string())
    }
}

/// At most one time for each range, in order.
pub(crate) struct Deadlines<T> {
    by_range: BTreeMap<RangeId, T>,
    by_time: BTreeSet<(T, RangeId)>,
}

impl<T> Default for Deadlines<T> {
    fn default() -> Self {
        Self { by_range: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<T: Copy + Ord> Deadlines<T> {
    pub(crate) fn set(&mut self, range: RangeId, time: Option<T>) {
        if let Some(old) = self.by_range.remove(&range) {
            self.by_time.remove(&(old, range));
        }
        if let Some(time) = time {
            self.by_range.insert(range, time);
            self.by_time.insert((time, range));
        }
    }

    /// Removes and returns the ranges before the first that is not due.
    pub(crate) fn take_due(&mut self, is_due: impl Fn(T, RangeId) -> bool) -> Vec<RangeId> {
        let mut due = Vec::new();
        while let Some((time, range)) = self.by_time.first().copied()
            && is_due(time, range)
        {
            self.set(range, None);
            due.push(range);
        }
        due
    }
}

/// Schedules the attempts to merge small, idle ranges.
#[derive(Default)]
pub(crate) struct Ends {
    /// The time of the next attempt, and the pause after it.
    attempts: Mutex<BTreeMap<RangeId, (Monotonic, Backoff)>>,
    visits: Mutex<Deadlines<Monotonic>>,
    /// Ranges that are due, but have found another attempt running. One is visited per round.
    waiting: Mutex<BTreeSet<RangeId>>,
    /// Held during an attempt.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl Ends {
    /// Whether a range that is small and idle now has been so for `after`. Schedules a visit for that time.
    pub(crate) fn is_due(&self, range: RangeId, now: Monotonic, after: Duration) -> bool {
        let (due, _) = *self.attempts.lock().entry(range).or_insert((now + after, BACKOFF));
        self.revisit(range, Some(due));
        due <= now
    }

    /// Schedules the next attempt.
    pub(crate) fn back_off(&self, range: RangeId, now: Monotonic) {
        if let Some((due, backoff)) = self.attempts.lock().get_mut(&range) {
            *due = now + backoff.fail();
            self.revisit(range, Some(*due));
        }
    }

    /// Restarts the wait of a range that is in use, or that another node leads.
    pub(crate) fn forget(&self, range: RangeId) {
        self.attempts.lock().remove(&range);
        self.waiting.lock().remove(&range);
        self.revisit(range, None);
    }

    pub(crate) fn wait_for_turn(&self, range: RangeId) {
        self.waiting.lock().insert(range);
        self.revisit(range, None);
    }

    pub(crate) fn next_waiting(&self) -> Option<RangeId> {
        self.waiting.lock().pop_first()
    }

    /// Sets when the range is visited even if it has not changed.
    pub(crate) fn revisit(&self, range: RangeId, time: Option<Monotonic>) {
        self.visits.lock().set(range, time);
    }

    pub(crate) fn take_visits(&self, now: Monotonic) -> Vec<RangeId> {
        self.visits.lock().take_due(|time, _| time <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: RangeId = RangeId(7);
    const AFTER: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> Monotonic {
        Monotonic(Duration::from_secs(seconds))
    }

    #[test]
    fn a_range_must_be_idle_throughout_the_wait() {
        let ends = Ends::default();
        let is_due = |seconds| ends.is_due(RANGE, at(seconds), AFTER);
        assert!(!is_due(0) && !is_due(59));
        ends.forget(RANGE);
        assert!(ends.take_visits(at(60)).is_empty());
        assert!(!is_due(60) && !is_due(119) && is_due(120));
    }

    #[test]
    fn ranges_that_wait_for_their_turn_are_visited_one_at_a_time() {
        let ends = Ends::default();
        for range in [1, 2, 3].map(RangeId) {
            assert!(ends.is_due(range, at(0), Duration::ZERO));
            ends.wait_for_turn(range);
        }
        ends.forget(RangeId(2));
        assert!(ends.take_visits(at(1000)).is_empty());
        let turns = [(); 3].map(|()| ends.next_waiting());
        assert_eq!(turns, [Some(RangeId(1)), Some(RangeId(3)), None]);
    }

    #[test]
    fn an_unchanged_range_is_visited_only_for_attempts_that_back_off() {
        let (ends, mut visits) = (Ends::default(), Vec::new());
        assert!(!ends.is_due(RANGE, at(0), AFTER));
        for second in 0..300 {
            for range in ends.take_visits(at(second)) {
                assert!(ends.is_due(range, at(second), AFTER));
                ends.back_off(range, at(second));
                visits.push(second);
            }
        }
        assert_eq!(visits, [60, 70, 90, 130, 210]);
    }
}
