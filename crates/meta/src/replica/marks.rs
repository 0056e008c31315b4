//! The state hashes that a replica remembers and reports, so that replicas can be compared (R4).

use crate::codec::Mark;
use std::collections::{BTreeMap, VecDeque};

/// The newest entries whose hashes are kept.
const RECENT: usize = 64;
/// The hash of every entry at this interval is kept for longer.
const SPARSE_EVERY: u64 = 1024;
/// The number of those sparse hashes that are kept.
const SPARSE: usize = 16;
/// The maximum number of hashes in one request.
pub(crate) const ASKED_MAX: usize = 8;

/// A replica's history of state hashes.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    recent: VecDeque<Mark>,
    sparse: VecDeque<Mark>,
}

impl Marks {
    /// Restarts the history at `mark`, after the state was replaced.
    pub(crate) fn begin(&mut self, mark: Option<Mark>) {
        *self = Self::default();
        self.recent.extend(mark);
    }

    pub(crate) fn note(&mut self, mark: Mark) {
        keep(&mut self.recent, RECENT, mark);
        if mark.0.is_multiple_of(SPARSE_EVERY) {
            keep(&mut self.sparse, SPARSE, mark);
        }
    }

    pub(crate) fn last(&self) -> Option<Mark> {
        self.recent.back().copied()
    }

    pub(crate) fn at(&self, index: u64) -> Option<u128> {
        let mut all = self.recent.iter().rev().chain(&self.sparse);
        all.find(|mark| mark.0 == index).map(|mark| mark.1)
    }

    /// The entries to compare at: the newest, and progressively older ones for lagging replicas.
    pub(crate) fn samples(&self) -> Vec<Mark> {
        let newest = self.recent.len().saturating_sub(1);
        let recent = [0, newest / 2, newest].map(|at| self.recent.get(at));
        let sparse = self.sparse.iter().rev().take(3).map(Some);
        let found: BTreeMap<u64, u128> =
            recent.into_iter().chain(sparse).flatten().copied().collect();
        found.into_iter().collect()
    }
}

fn keep(marks: &mut VecDeque<Mark>, count: usize, mark: Mark) {
    if marks.len() == count {
        marks.pop_front();
    }
    marks.push_back(mark);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_replicas_have_an_entry_in_common_also_when_one_lags_far_behind() {
        let mut ahead = Marks::default();
        (1..=9_000).for_each(|index| ahead.note((index, u128::from(index))));
        let mut behind = Marks::default();
        behind.begin(Some((4_000, 4_000)));
        (4_001..=8_300).for_each(|index| behind.note((index, u128::from(index))));
        let common = |one: &Marks, other: &Marks| {
            let samples = one.samples();
            assert!(samples.len() <= ASKED_MAX);
            samples.iter().any(|mark| other.at(mark.0) == Some(mark.1))
        };
        assert!(common(&ahead, &behind) && common(&behind, &ahead));
        assert_eq!(ahead.last(), Some((9_000, 9_000)));
        assert_eq!(ahead.at(8_900), None, "that is not kept");
        behind.begin(None);
        assert_eq!((behind.last(), behind.samples()), (None, Vec::new()));
    }
}
