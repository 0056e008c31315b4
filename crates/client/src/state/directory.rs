//! The cached range directory: which range holds a key, and which node leads it.
//!
//! Epochs detect stale entries. A range that has changed replies with its epoch, and the client
//! then reloads the directory from the root. Leaders are only hints.

use ashlar_host::Monotonic;
use ashlar_types::{BucketId, KeyPoint, NodeId, RangeDescriptor, RangeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a node without a root replica is skipped. This is enough to try all other nodes. It is
/// short because the root may move to that node, and because a node that is restarting gives the
/// same reply.
const NO_ROOT_VALID_FOR: Duration = Duration::from_secs(2);

/// The ranges by start key, and routing hints.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    ranges: Mutex<BTreeMap<KeyPoint, Arc<RangeDescriptor>>>,
    leaders: Mutex<BTreeMap<RangeId, NodeId>>,
    /// The address of the follower that last relayed a call to each range's leader.
    relays: Mutex<BTreeMap<RangeId, String>>,
    /// Addresses, learnt from redirects, of leaders that may be missing from the cluster map.
    addresses: Mutex<BTreeMap<NodeId, String>>,
    /// When each address last reported that it has no root replica.
    without_root: Mutex<BTreeMap<String, Monotonic>>,
    /// The highest log index seen in a reply of each range. It becomes the next command's
    /// `base_index`.
    indexes: Mutex<BTreeMap<RangeId, u64>>,
}

impl Directory {
    /// Replaces all cached ranges.
    pub(crate) fn install(&self, ranges: Vec<RangeDescriptor>) {
        let by_start =
            ranges.into_iter().map(|range| (range.interval.start.clone(), Arc::new(range)));
        let fresh: BTreeMap<_, _> = by_start.collect();
        *self.ranges.lock() = fresh;
    }

    /// The range that holds `point`, if it is known.
    pub(crate) fn find(&self, point: &KeyPoint) -> Option<Arc<RangeDescriptor>> {
        let ranges = self.ranges.lock();
        let (_, range) = ranges.range(..=point).next_back()?;
        range.interval.contains(point).then(|| range.clone())
    }

    /// The number of known ranges that hold keys of the bucket, and at least one.
    pub(crate) fn count(&self, bucket: BucketId) -> usize {
        let (ranges, second_key) = (self.ranges.lock(), KeyPoint::new(bucket, [0_u8]));
        1 + ranges.range(second_key..).take_while(|(start, _)| start.bucket == bucket).count()
    }

    pub(crate) fn leader(&self, range: RangeId) -> Option<NodeId> {
        self.leaders.lock().get(&range).copied()
    }

    pub(crate) fn set_leader(&self, range: RangeId, leader: Option<NodeId>) {
        let mut leaders = self.leaders.lock();
        match leader {
            Some(node) => leaders.insert(range, node),
            None => leaders.remove(&range),
        };
    }

    pub(crate) fn relay(&self, range: RangeId) -> Option<String> {
        self.relays.lock().get(&range).cloned()
    }

    /// Records the result of a try that asked `address` to relay if necessary.
    pub(crate) fn note_relay(&self, range: RangeId, address: &str, has_relayed: bool) {
        let mut relays = self.relays.lock();
        if has_relayed {
            relays.insert(range, address.to_owned());
        } else if relays.get(&range).is_some_and(|relay| relay == address) {
            relays.remove(&range);
        }
    }

    /// The address of a leader, as learnt from a redirect.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.lock().get(&node).cloned()
    }

    pub(crate) fn set_address(&self, node: NodeId, address: String) {
        self.addresses.lock().insert(node, address);
    }

    /// Records that a node has no root replica. Returns `true` if that was not already known.
    pub(crate) fn note_no_root(&self, address: &str, now: Monotonic) -> bool {
        let mut without_root = self.without_root.lock();
        let before = without_root.insert(address.to_owned(), now);
        before.is_none_or(|before| now - before >= NO_ROOT_VALID_FOR)
    }

    /// Filters out the addresses that recently had no root replica, unless that would leave none.
    pub(crate) fn root_candidates(
        &self,
        addresses: BTreeSet<String>,
        now: Monotonic,
    ) -> BTreeSet<String> {
        let without_root = self.without_root.lock();
        let may_hold = |address: &&String| {
            without_root.get(*address).is_none_or(|said| now - *said >= NO_ROOT_VALID_FOR)
        };
        let left: BTreeSet<String> = addresses.iter().filter(may_hold).cloned().collect();
        if left.is_empty() { addresses } else { left }
    }

    pub(crate) fn index(&self, range: RangeId) -> u64 {
        let indexes = self.indexes.lock();
        indexes.get(&range).copied().unwrap_or(0)
    }

    pub(crate) fn saw_index(&self, range: RangeId, index: u64) {
        let mut indexes = self.indexes.lock();
        let known = indexes.entry(range).or_default();
        *known = index.max(*known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, Interval};

    fn range(id: u64, start: u64, end: Option<u64>) -> RangeDescriptor {
        let point = |bucket| KeyPoint::new(BucketId(bucket), []);
        let interval = Interval { start: point(start), end: end.map(point) };
        RangeDescriptor { id: RangeId(id), epoch: Epoch(1), interval, voters: vec![] }
    }

    #[test]
    fn finds_the_range_that_contains_a_point_and_none_in_a_gap() {
        let directory = Directory::default();
        directory.install(vec![range(1, 0, Some(10)), range(2, 20, None)]);
        let find = |bucket| directory.find(&KeyPoint::new(BucketId(bucket), *b"k")).map(|r| r.id.0);
        assert_eq!(
            [find(0), find(9), find(15), find(20), find(u64::MAX)],
            [Some(1), Some(1), None, Some(2), Some(2)]
        );
    }

    #[test]
    fn counts_only_the_ranges_of_the_bucket() {
        let (directory, mut split) = (Directory::default(), range(3, 10, None));
        split.interval.start = KeyPoint::new(BucketId(10), *b"k");
        directory.install(vec![range(1, 0, Some(10)), range(2, 10, None), split]);
        assert_eq!([9, 10, 11].map(|bucket| directory.count(BucketId(bucket))), [1, 2, 1]);
    }

    #[test]
    fn the_index_of_a_range_never_goes_back() {
        let directory = Directory::default();
        directory.saw_index(RangeId(1), 7);
        directory.saw_index(RangeId(1), 5);
        assert_eq!((directory.index(RangeId(1)), directory.index(RangeId(2))), (7, 0));
    }
}
