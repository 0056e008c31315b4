//! The topology is the cluster map together with the replica directory. Every node keeps a copy, and the root sends it only the
//! entries that have changed.

use crate::{
    BucketId, ClusterId, ClusterMap, Disk, DiskId, Epoch, Node, NodeId, Pauses, PgId,
    PlacementGroup, Profile, RangeId, RangeReplicas, ReplicaDirectory,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The epoch in a [`crate::RootQuery::Map`] that stands for [`crate::RootQuery::TopologyAndPolicy`]. Unlike that query, it is
/// understood by every release.
pub const WITH_POLICY: Epoch = Epoch(u64::MAX - 1);

/// A copy of the topology at one moment. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Topology {
    /// Identifies the content of the map and the directory. `None` before the first update.
    pub state: Option<u128>,
    /// The cluster map.
    pub map: Arc<ClusterMap>,
    /// The replica directory.
    pub directory: Arc<ReplicaDirectory>,
    /// The paused jobs. They are small and every node needs them, so each update carries them.
    pub pauses: Pauses,
}

/// Brings the copy whose state the caller sent up to date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyUpdate {
    /// The state after this update.
    pub state: u128,
    /// The root does not know the caller's state, and the changes apply to an empty topology.
    pub is_reset: bool,
    /// `None` if the map is unchanged.
    pub map: Option<MapChanges>,
    /// `None` if the directory is unchanged.
    pub directory: Option<DirectoryChanges>,
    /// All paused jobs.
    pub pauses: Pauses,
}

/// The current value of each changed entry of a table, or `None` if it was removed.
pub type Changed<K, V> = Vec<(K, Option<V>)>;

/// Changes of the cluster map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapChanges {
    /// Replaces [`ClusterMap::cluster`].
    pub cluster: ClusterId,
    /// Replaces [`ClusterMap::epoch`].
    pub epoch: Epoch,
    /// Replaces [`ClusterMap::wide`].
    pub wide: Option<Profile>,
    /// Replaces [`ClusterMap::group_floor`].
    pub group_floor: PgId,
    /// Nodes.
    pub nodes: Changed<NodeId, Node>,
    /// Disks.
    pub disks: Changed<DiskId, Disk>,
    /// Placement groups.
    pub groups: Changed<PgId, PlacementGroup>,
    /// Profiles of buckets and storage classes.
    pub profiles: Changed<BucketId, Profile>,
}

/// Changes of the replica directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryChanges {
    /// Ranges, including the root.
    pub ranges: Changed<RangeId, RangeReplicas>,
    /// Replaces [`ReplicaDirectory::drained`].
    pub drained: Vec<NodeId>,
}

impl Topology {
    /// Applies the root's answer to a query that named `self.state`. An unchanged map or directory is shared with `self`.
    #[must_use]
    pub fn updated(&self, update: TopologyUpdate) -> Self {
        let Self { mut map, mut directory, .. } =
            if update.is_reset { Self::default() } else { self.clone() };
        if let Some(changes) = update.map {
            changes.apply(Arc::make_mut(&mut map));
        }
        if let Some(changes) = update.directory {
            changes.apply(Arc::make_mut(&mut directory));
        }
        Self { state: Some(update.state), map, directory, pauses: update.pauses }
    }
}

impl MapChanges {
    fn apply(self, map: &mut ClusterMap) {
        let ClusterMap { cluster, epoch, wide, nodes, disks, groups, profiles, group_floor } = map;
        (*cluster, *epoch) = (self.cluster, self.epoch);
        (*wide, *group_floor) = (self.wide, self.group_floor);
        patch(nodes, self.nodes);
        patch(disks, self.disks);
        patch(groups, self.groups);
        patch(profiles, self.profiles);
    }
}

impl DirectoryChanges {
    fn apply(self, ReplicaDirectory { ranges, drained }: &mut ReplicaDirectory) {
        let changed = BTreeMap::from_iter(self.ranges);
        ranges.retain(|held| !changed.contains_key(&held.range.id));
        ranges.extend(changed.into_values().flatten());
        ranges.sort_by(|left, right| position(left).cmp(&position(right)));
        *drained = self.drained;
    }
}

/// The root comes first, then data ranges by their first key, then merged ranges by id.
fn position(RangeReplicas { range, .. }: &RangeReplicas) -> impl Ord {
    (range.id != RangeId::ROOT, range.interval.is_empty(), &range.interval.start, range.id)
}

fn patch<K: Ord, V>(table: &mut BTreeMap<K, V>, changes: Changed<K, V>) {
    for (key, value) in changes {
        match value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
}
