//! The addresses of the other members.

use arc_swap::ArcSwap;
use ashlar_types::{ClusterMap, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The address of each node: from the list of initial members at first, then from the cluster map.
pub(crate) type AddressBook = Arc<ArcSwap<BTreeMap<NodeId, String>>>;

/// The addresses in a cluster map.
pub(crate) fn addresses_of(map: &ClusterMap) -> BTreeMap<NodeId, String> {
    map.nodes.values().map(|node| (node.id, node.address.clone())).collect()
}
