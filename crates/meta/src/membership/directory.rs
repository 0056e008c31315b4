//! This node's cached copy of the root's directory, which assigns ranges to nodes.
//!
//! The directory is only a target: each group's log determines its voters. A stale copy can delay a
//! membership change or cause one that is later undone, but never creates two majorities.

use ashlar_host::Monotonic;
use ashlar_types::{KeyPoint, NodeId, RangeDescriptor, RangeId, RangeReplicas};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// An older copy does not justify removing a member.
const FRESH: Duration = Duration::from_secs(5);

/// The cached directory. Empty until it is first received.
#[derive(Default)]
pub(crate) struct Directory(Mutex<Option<Heard>>);

struct Heard {
    ranges: BTreeMap<RangeId, RangeReplicas>,
    /// Ranges that have ended and still own keys, by their first key.
    ended: BTreeMap<KeyPoint, RangeId>,
    moving: Vec<RangeId>,
    when: Monotonic,
}

impl Directory {
    /// Replaces the copy, and returns the ranges whose record has changed.
    pub(crate) fn note(&self, ranges: &[RangeReplicas], now: Monotonic) -> Vec<RangeId> {
        let ended = ranges.iter().filter(|one| one.has_ended() && !one.range.interval.is_empty());
        let ended = ended.map(|one| (one.range.interval.start.clone(), one.range.id)).collect();
        let moving =
            ranges.iter().filter(|one| one.moving.is_some()).map(|one| one.range.id).collect();
        let by_id = ranges.iter().map(|one| (one.range.id, one.clone())).collect();
        let before = self.0.lock().replace(Heard { ranges: by_id, ended, moving, when: now });
        let before = before.map(|heard| heard.ranges).unwrap_or_default();
        let changed = ranges.iter().filter(|one| before.get(&one.range.id) != Some(*one));
        changed.map(|one| one.range.id).collect()
    }

    /// The ranges with a replica move in progress.
    pub(crate) fn moving(&self) -> Vec<RangeId> {
        self.0.lock().as_ref().map(|heard| heard.moving.clone()).unwrap_or_default()
    }

    /// Records that the copy is still current.
    pub(crate) fn confirm(&self, now: Monotonic) {
        if let Some(heard) = self.0.lock().as_mut() {
            heard.when = now;
        }
    }

    /// A range's record, or `None` if it is unknown, as a new range may be.
    pub(crate) fn find(&self, range: RangeId) -> Option<RangeReplicas> {
        let heard = self.0.lock();
        heard.as_ref()?.ranges.get(&range).cloned()
    }

    /// The target voters of a range.
    pub(crate) fn wanted(&self, range: RangeId) -> Option<Vec<NodeId>> {
        self.find(range).map(|one| one.wanted())
    }

    /// The target voters, if the copy is recent enough to justify removing members.
    pub(crate) fn wanted_now(&self, range: RangeId, now: Monotonic) -> Option<Vec<NodeId>> {
        let when = self.0.lock().as_ref()?.when;
        self.wanted(range).filter(|_| now - when <= FRESH)
    }

    /// Whether `node` has, or is to receive, a replica. `None` if the range is unknown.
    pub(crate) fn names(&self, range: RangeId, node: NodeId) -> Option<bool> {
        self.find(range).map(|one| one.names(node))
    }

    /// Whether the directory, which lists all past and present ranges, omits this one. It may be
    /// new.
    pub(crate) fn lacks(&self, range: RangeId) -> bool {
        let heard = self.0.lock();
        heard.as_ref().is_some_and(|heard| !heard.ranges.contains_key(&range))
    }

    /// Whether a range has ended for a merge. Its replicas then leave without consulting a leader.
    pub(crate) fn has_ended(&self, range: RangeId) -> bool {
        self.find(range).is_some_and(|one| one.has_ended())
    }

    /// The ended range that follows `own` in key order and has not been merged yet.
    pub(crate) fn ended_successor(&self, own: &RangeDescriptor) -> Option<RangeId> {
        let heard = self.0.lock();
        heard.as_ref()?.ended.get(own.interval.end.as_ref()?).copied()
    }

    pub(crate) fn pending_merges(&self) -> usize {
        self.0.lock().as_ref().map_or(0, |heard| heard.ended.len())
    }

    /// The nodes that may lead a range: its voters and the targets of a move.
    pub(crate) fn holders(&self, range: RangeId) -> Option<Vec<NodeId>> {
        let one = self.find(range)?;
        let to = one.moving.map_or_else(Vec::new, |step| step.to);
        Some(one.range.voters.into_iter().chain(to).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{RangeDescriptor, ReplicaMove};

    #[test]
    fn what_was_heard_long_ago_takes_nobody_out() {
        let at = |seconds| Monotonic(Duration::from_secs(seconds));
        let directory = Directory::default();
        assert_eq!(directory.wanted(RangeId::ROOT), None);
        let (range, voters) = (RangeId::ROOT, vec![NodeId(1), NodeId(2)]);
        let moving = Some(ReplicaMove { range, from: vec![NodeId(1)], to: vec![NodeId(3)] });
        let one = RangeReplicas { range: RangeDescriptor::root(voters), moving };
        directory.note(&[one], at(10));
        let wanted = Some(vec![NodeId(2), NodeId(3)]);
        assert_eq!(directory.wanted_now(range, at(15)), wanted);
        assert_eq!(directory.wanted_now(range, at(16)), None);
        assert_eq!(directory.wanted(range), wanted);
        let names = |node| directory.names(range, NodeId(node));
        assert_eq!([1, 2, 3, 4].map(names), [true, true, true, false].map(Some));
        assert_eq!(directory.names(RangeId(9), NodeId(1)), None, "not known: it may be a new one");
        assert_eq!(directory.holders(range), Some(vec![NodeId(1), NodeId(2), NodeId(3)]));
    }
}
