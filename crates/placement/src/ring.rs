//! The hash ring: `consistent_hash` over fixed bytes, hashed with XXH3.
//!
//! Keys are byte arrays because the standard `Hash` of other types may vary between compilers and
//! machines. The ring only gives an order of preference. The caller skips full members (bounded
//! loads).

use consistent_hash::{Node, RingHash, StaticHashRing};
use std::hash::{Hash, Hasher};
use xxhash_rust::xxh3::Xxh3;

/// Ring points per member. Sixteen give an even enough order, because callers bound the loads
/// anyway.
const POINTS: usize = 16;

/// A key that hashes as exactly its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fixed(pub(crate) [u8; 16]);

impl Hash for Fixed {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0);
    }
}

struct FixedHash;

impl RingHash for FixedHash {
    fn hash_item<T: Hash>(&self, item: &T) -> u64 {
        let mut hasher = Xxh3::new();
        item.hash(&mut hasher);
        hasher.finish()
    }

    fn hash_vnode<K: Hash>(&self, node_key: &K, vnode_seq: usize) -> u64 {
        let mut hasher = Xxh3::new();
        node_key.hash(&mut hasher);
        hasher.write(&u64::try_from(vnode_seq).unwrap_or(u64::MAX).to_le_bytes());
        hasher.finish()
    }
}

/// A ring of members, each with a value.
pub(crate) struct Ring<V: 'static>(StaticHashRing<'static, Fixed, V, FixedHash>);

impl<V> Ring<V> {
    pub(crate) fn new(members: impl Iterator<Item = (Fixed, V)>) -> Self {
        let node = |(key, value)| Node::new(key).value(value).quantity(POINTS);
        Self(StaticHashRing::new(FixedHash, members.map(node)))
    }

    /// Each member once, in the item's order of preference.
    pub(crate) fn preference(&self, item: Fixed) -> impl Iterator<Item = &V> {
        self.0.calc_candidates(&item).map(|node| &node.value)
    }
}

/// The same order as a [`Ring`], for callers that need the rank of every member. The library finds duplicates with a splay
/// tree, which makes a full walk slow.
pub(crate) struct Ranking {
    /// Hash and member, sorted.
    points: Vec<(u64, usize)>,
}

impl Ranking {
    pub(crate) fn new(members: impl Iterator<Item = Fixed>) -> Self {
        let points_of = |(member, key): (usize, Fixed)| {
            (0..POINTS).map(move |point| (FixedHash.hash_vnode(&key, point), member))
        };
        let mut points: Vec<_> = members.enumerate().flat_map(points_of).collect();
        points.sort_unstable();
        Self { points }
    }

    /// Each member's position in the item's order of preference.
    pub(crate) fn ranks(&self, item: Fixed) -> Vec<usize> {
        let hash = FixedHash.hash_item(&item);
        let (before, after) =
            self.points.split_at(self.points.partition_point(|point| point.0 < hash));
        let (mut ranks, mut next) = (vec![usize::MAX; self.points.len() / POINTS], 0);
        for &(_, member) in after.iter().chain(before) {
            if ranks[member] == usize::MAX {
                ranks[member] = next;
                next += 1;
                if next == ranks.len() {
                    break;
                }
            }
        }
        ranks
    }
}

/// A hash of an item and a member that is stable across machines and releases.
pub(crate) fn score(item: Fixed, member: Fixed) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.write(&item.0);
    hasher.write(&member.0);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ranking_agrees_with_the_ring() {
        let keys = |count: u128| (0..count).map(|key| Fixed(key.to_be_bytes()));
        let (ring, ranking) = (Ring::new(keys(20).zip(0_usize..)), Ranking::new(keys(20)));
        for item in keys(500) {
            let ranks = ranking.ranks(item);
            assert!(ring.preference(item).map(|&member| ranks[member]).eq(0..20));
        }
    }
}
