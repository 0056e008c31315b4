//! The ranges that a worker must visit again although they have not changed.

use ashlar_host::Monotonic;
use ashlar_types::RangeId;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Agenda {
    by_range: BTreeMap<RangeId, Monotonic>,
    by_time: BTreeSet<(Monotonic, RangeId)>,
}

impl Agenda {
    /// Schedules a visit, unless an earlier one is scheduled.
    pub(super) fn add(&mut self, range: RangeId, at: Monotonic) {
        let due = self.by_range.entry(range).or_insert(at);
        self.by_time.remove(&(*due, range));
        *due = at.min(*due);
        self.by_time.insert((*due, range));
    }

    /// Removes and returns a range whose visit is due.
    pub(super) fn pop_due(&mut self, now: Monotonic) -> Option<RangeId> {
        let &(_, range) = self.by_time.first().filter(|(due, _)| *due <= now)?;
        self.by_time.pop_first();
        self.by_range.remove(&range);
        Some(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_range_is_due_once_at_its_earliest_time() {
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let mut agenda = Agenda::default();
        for (range, seconds) in [(1, 9), (1, 3), (1, 7), (2, 5)] {
            agenda.add(RangeId(range), at(seconds));
        }
        let due = [2, 3, 3, 10, 10].map(|seconds| agenda.pop_due(at(seconds)));
        assert_eq!(due, [None, Some(RangeId(1)), None, Some(RangeId(2)), None]);
    }
}
