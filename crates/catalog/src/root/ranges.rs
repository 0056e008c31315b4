//! The range directory and the splits recorded in it.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::{
    Interval, KeyPoint, RangeDescriptor, RangeId, ReplicaMove, RootRefusal, SplitDone,
};
use std::collections::BTreeSet;

impl Root {
    /// Compare-and-set on the parent's epoch, so that splits are recorded in order, however often
    /// they are reported.
    pub(super) fn split(&mut self, txn: &mut Txn<'_>, done: &SplitDone) -> Judged {
        let SplitDone { left, right } = done;
        let known = self.ranges.get(&left.id).ok_or(RootRefusal::NoSuchRange)?;
        if known.epoch >= left.epoch {
            return Ok(self::done());
        }
        let whole =
            Interval { start: left.interval.start.clone(), end: right.interval.end.clone() };
        let is_next = known.epoch.next() == left.epoch
            && right.epoch == left.epoch
            && known.interval == whole
            && left.interval.end.as_ref() == Some(&right.interval.start)
            && whole.start < right.interval.start
            && whole.contains(&right.interval.start);
        if !is_next || right.id == RangeId::ROOT || self.ranges.contains_key(&right.id) {
            return Err(RootRefusal::NoSuchRange);
        }
        // The directory's voters are authoritative: the range's descriptor does not reflect replica
        // moves.
        let voters = known.voters.clone();
        for side in [left, right] {
            self.put_range(txn, RangeDescriptor { voters: voters.clone(), ..side.clone() });
        }
        // The child inherits the move. Its leader finds out whether its members predate the move.
        if let Some(step) = self.moves.get(&left.id).cloned() {
            self.put_move(txn, ReplicaMove { range: right.id, ..step });
        }
        Ok(self::done())
    }

    pub(super) fn put_range(&mut self, txn: &mut Txn<'_>, range: RangeDescriptor) {
        txn.put(row_key(field::RANGE, &range.id.0.to_be_bytes()), &range);
        self.ranges.insert(range.id, range);
    }
}

/// Whether the ranges are disjoint and leave no gap.
pub(super) fn cover_all(ranges: &[RangeDescriptor]) -> bool {
    let mut sorted: Vec<_> = ranges.iter().collect();
    sorted.sort_by(|left, right| left.interval.start.cmp(&right.interval.start));
    let ids: BTreeSet<_> = ranges.iter().map(|range| range.id).collect();
    let mut next = Some(KeyPoint::least());
    for range in sorted {
        let grows = range.interval.end.as_ref().is_none_or(|end| *end > range.interval.start);
        if next.as_ref() != Some(&range.interval.start) || !grows {
            return false;
        }
        next.clone_from(&range.interval.end);
    }
    next.is_none() && ids.len() == ranges.len() && !ids.contains(&RangeId::ROOT)
}
