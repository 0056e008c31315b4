//! The addresses of the other members.

use arc_swap::ArcSwap;
use ashlar_types::{ClusterMap, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where nodes are dialled: what the founding list said, then what the cluster map says.
pub(crate) type AddressBook = Arc<ArcSwap<BTreeMap<NodeId, String>>>;

/// What the address book becomes when the map is known.
pub(crate) fn addresses_of(map: &ClusterMap) -> BTreeMap<NodeId, String> {
    map.nodes.values().map(|node| (node.id, node.address.clone())).collect()
}
