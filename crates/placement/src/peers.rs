//! Tracks which nodes share a data range. Each such pair exchanges heartbeats even while its ranges sleep, so large clusters limit
//! the number of peers per node.

use crate::replicas::ReplicaNode;
use ashlar_types::{NodeId, RangeId, RangeReplicas};
use std::collections::{BTreeMap, BTreeSet};

/// Clusters of up to this many nodes need no limit.
const SMALL_CLUSTER: usize = 10;

/// The peers of each node once the running moves have ended. Lost and drained nodes are left out. Empty in a small cluster.
#[derive(Default)]
pub(crate) struct Peers(BTreeMap<NodeId, NodePeers>);

struct NodePeers {
    peers: BTreeSet<NodeId>,
    limit: usize,
}

impl Peers {
    pub(crate) fn of(nodes: &BTreeMap<NodeId, ReplicaNode>, ranges: &[RangeReplicas]) -> Self {
        let members = || nodes.iter().filter(|(_, node)| !node.state.is_left());
        let mut all = Self::default();
        if members().count() <= SMALL_CLUSTER {
            return all;
        }
        let mut zones = BTreeMap::<&str, usize>::new();
        for (_, node) in members() {
            *zones.entry(node.zone.as_str()).or_default() += 1;
        }
        let largest_zone = zones.values().copied().max().unwrap_or(0);
        let data = ranges.iter().filter(|one| one.range.id != RangeId::ROOT);
        let sets: BTreeSet<Vec<NodeId>> = data.map(RangeReplicas::wanted).collect();
        let voters = sets.iter().map(Vec::len).max().unwrap_or(0);
        for (&id, node) in members() {
            // The nodes of a small zone may have to share ranges with all nodes of a large one.
            let limit = (2 * voters + 2) * largest_zone / zones[node.zone.as_str()];
            all.0.insert(id, NodePeers { peers: BTreeSet::new(), limit });
        }
        for set in &sets {
            all.connect(set);
        }
        all
    }

    pub(crate) fn are_limited(&self) -> bool {
        !self.0.is_empty()
    }

    /// Records that these nodes share a range.
    pub(crate) fn connect(&mut self, set: &[NodeId]) {
        for &node in set {
            let added: Vec<NodeId> = self.added(node, set).collect();
            if let Some(known) = self.0.get_mut(&node) {
                known.peers.extend(added);
            }
        }
    }

    /// Whether all these nodes are already peers of each other.
    pub(crate) fn are_connected(&self, set: &[NodeId]) -> bool {
        set.iter().all(|&node| self.added(node, set).next().is_none())
    }

    /// Whether `node` would be within its limit with `more` peers.
    pub(crate) fn can_add_peers(&self, node: NodeId, more: usize) -> bool {
        self.0.get(&node).is_none_or(|known| known.peers.len() + more <= known.limit)
    }

    /// Whether all these nodes would be within their limits if they shared a range.
    pub(crate) fn allow(&self, set: &[NodeId]) -> bool {
        set.iter().all(|&node| self.can_add_peers(node, self.added(node, set).count()))
    }

    /// The peers that `node` would gain from a range on `set`.
    fn added(&self, node: NodeId, set: &[NodeId]) -> impl Iterator<Item = NodeId> {
        let known = self.0.get(&node);
        set.iter().copied().filter(move |other| {
            *other != node
                && known.is_some_and(|known| !known.peers.contains(other))
                && self.0.contains_key(other)
        })
    }
}
