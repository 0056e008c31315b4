//! Who is to hold which range: what the root's directory says, as this node has last heard it.
//!
//! A wish, and no truth: who votes, each group's own log says. So what is old here delays a change of the members, or
//! makes one that is taken back; it never makes two majorities.

use ashlar_host::Monotonic;
use ashlar_types::{KeyPoint, NodeId, RangeDescriptor, RangeId, RangeReplicas};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Nobody is taken out of the members by a directory that was heard longer ago.
const FRESH: Duration = Duration::from_secs(5);

/// The directory.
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
    /// What the root says now. Returns the ranges whose record has changed.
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

    /// The root still says the same.
    pub(crate) fn confirm(&self, now: Monotonic) {
        if let Some(heard) = self.0.lock().as_mut() {
            heard.when = now;
        }
    }

    /// A range; `None`: it is not known, for instance because it was only just made.
    pub(crate) fn find(&self, range: RangeId) -> Option<RangeReplicas> {
        let heard = self.0.lock();
        heard.as_ref()?.ranges.get(&range).cloned()
    }

    /// Who is to vote.
    pub(crate) fn wanted(&self, range: RangeId) -> Option<Vec<NodeId>> {
        self.find(range).map(|one| one.wanted())
    }

    /// Who is to vote, where that was heard so lately that others may be taken out.
    pub(crate) fn wanted_now(&self, range: RangeId, now: Monotonic) -> Option<Vec<NodeId>> {
        let when = self.0.lock().as_ref()?.when;
        self.wanted(range).filter(|_| now - when <= FRESH)
    }

    /// Whether a node has a replica, or is to have one; `None`: the range is not known.
    pub(crate) fn names(&self, range: RangeId, node: NodeId) -> Option<bool> {
        self.find(range).map(|one| one.names(node))
    }

    /// Whether the root, which knows all that there ever were, does not know a range. It may be new.
    pub(crate) fn lacks(&self, range: RangeId) -> bool {
        let heard = self.0.lock();
        heard.as_ref().is_some_and(|heard| !heard.ranges.contains_key(&range))
    }

    /// Whether a range has ended: its replicas leave, and nobody need be asked.
    pub(crate) fn has_ended(&self, range: RangeId) -> bool {
        self.find(range).is_some_and(|one| one.has_ended())
    }

    /// The range that has ended, and whose keys lie behind those of `own`: nobody has taken them yet.
    pub(crate) fn ended_behind(&self, own: &RangeDescriptor) -> Option<RangeId> {
        let heard = self.0.lock();
        heard.as_ref()?.ended.get(own.interval.end.as_ref()?).copied()
    }

    pub(crate) fn pending_merges(&self) -> usize {
        self.0.lock().as_ref().map_or(0, |heard| heard.ended.len())
    }

    /// Who may lead a range.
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
