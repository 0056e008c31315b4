//! Decides which disks count. The status, the audit, readiness and the checks before a node is stopped or a disk is
//! detached all use this classification.

use crate::overview::id_of;
use ashlar_client::Client;
use ashlar_types::devices::DeviceClass;
use ashlar_types::{ClusterMap, DiskId, NodeId, PlacementGroup};
use ashlar_wire::proto::PingReply;
use std::collections::BTreeSet;

/// The state of all disks at one moment. A disk that is neither working nor failed is offline.
#[derive(Debug, Clone, Default, Hash)]
pub struct DiskStates {
    pub(super) working: BTreeSet<DiskId>,
    /// Disks that respond, but fail to read or write. Their shards may or may not be readable.
    pub(super) failed: BTreeSet<DiskId>,
    /// Disks that their nodes report as hung or out of service. They may still list their shards from memory.
    pub(super) unusable: BTreeSet<DiskId>,
    /// Disks that accept writes. Some of them may have failed to read.
    writable: BTreeSet<DiskId>,
}

impl DiskStates {
    /// Classifies the disks by the replies of their nodes.
    pub fn new(map: &ClusterMap, pings: &[PingReply]) -> Self {
        let mut states = Self::default();
        for status in pings.iter().flat_map(|ping| &ping.disks) {
            let Some(disk) = id_of(status).filter(|&disk| map.is_read(disk)) else { continue };
            if status.out || status.silent {
                states.unusable.insert(disk);
                continue;
            }
            if status.writable {
                states.writable.insert(disk);
            }
            match status.writable && !status.fails_reads {
                true => states.working.insert(disk),
                false => states.failed.insert(disk),
            };
        }
        states
    }

    /// The state in which exactly `disks` work, and all others are offline.
    pub(super) fn assuming(map: &ClusterMap, disks: impl Iterator<Item = DiskId>) -> Self {
        let working: BTreeSet<_> = disks.filter(|&disk| map.is_read(disk)).collect();
        Self { writable: working.clone(), working, ..Self::default() }
    }

    /// The reason why the disks cannot serve the cluster as a whole. It contacts the nodes only to confirm an outage
    /// that the client's regular pings suggest.
    pub async fn find_outage(client: &Client) -> Option<&'static str> {
        let (map, unhealthy) = (client.map(), BTreeSet::from_iter(client.unhealthy_disks()));
        let healthy = map.disks.keys().copied().filter(|disk| !unhealthy.contains(disk));
        Self::assuming(&map, healthy).outage(&map)?;
        Self::new(&map, &client.ping_nodes(&map).await).outage(&map)
    }

    fn outage(&self, map: &ClusterMap) -> Option<&'static str> {
        let profile = map.wide?;
        let mut groups = map.groups.values().filter(|group| group.open && group.profile == profile);
        if !groups.any(|group| self.is_readable(map, group, None)) {
            return Some("too many disks are offline or have failed, so objects are unreachable");
        }
        (!self.takes_writes(map, None))
            .then_some("too many disks are offline or have failed, so writes fail")
    }

    /// Whether some placement group needs disks that do not work now and may return.
    pub fn has_unreachable_group(&self, map: &ClusterMap) -> bool {
        map.groups
            .values()
            .any(|group| !self.is_readable(map, group, None) && !is_given_up(map, group))
    }

    pub(super) fn responds(&self, disk: DiskId) -> bool {
        self.working.contains(&disk) || self.failed.contains(&disk)
    }

    /// Whether an open group needs `node` only because disks of other nodes do not work.
    pub(super) fn covers_for_others(&self, map: &ClusterMap, node: NodeId) -> bool {
        map.groups.values().filter(|group| group.open).any(|group| {
            let (own, others): (Vec<DiskId>, Vec<DiskId>) =
                group.homes.iter().partition(|&&disk| is_on(map, disk, Some(node)));
            own.into_iter().any(|disk| self.responds(disk))
                && others.len() >= usize::from(group.profile.data)
                && !self.is_readable(map, group, Some(node))
        })
    }

    fn is_readable(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        stopped: Option<NodeId>,
    ) -> bool {
        let counts = |disk: &&DiskId| self.working.contains(*disk) && !is_on(map, **disk, stopped);
        group.homes.iter().filter(counts).count() >= usize::from(group.profile.data)
    }

    /// Whether a group of any profile has enough disks to acknowledge a write.
    pub(super) fn takes_writes(&self, map: &ClusterMap, stopped: Option<NodeId>) -> bool {
        self.writable_groups(map, stopped).next().is_some()
    }

    /// The device classes that have such a group. `None` stands for the groups on all disks.
    pub(super) fn writable_classes(
        &self,
        map: &ClusterMap,
        stopped: Option<NodeId>,
    ) -> BTreeSet<Option<DeviceClass>> {
        self.writable_groups(map, stopped).map(|group| group.id.device()).collect()
    }

    fn writable_groups<'a>(
        &'a self,
        map: &'a ClusterMap,
        stopped: Option<NodeId>,
    ) -> impl Iterator<Item = &'a PlacementGroup> {
        let counts = move |disk: &DiskId| {
            let is_written = map.disks.get(disk).is_some_and(|disk| disk.state.is_written());
            is_written && self.writable.contains(disk) && !is_on(map, *disk, stopped)
        };
        map.groups.values().filter(|group| group.open).filter(move |group| {
            let disks = group.profile.slots().filter_map(|slot| group.written(slot));
            disks.filter(counts).count() >= usize::from(group.profile.acks_min())
        })
    }
}

/// Whether more disks of `group` are dead than it tolerates. Only `ashlar disk lose --accept` causes that.
fn is_given_up(map: &ClusterMap, group: &PlacementGroup) -> bool {
    group.homes.iter().filter(|&&disk| map.is_read(disk)).count() < usize::from(group.profile.data)
}

fn is_on(map: &ClusterMap, disk: DiskId, node: Option<NodeId>) -> bool {
    map.disks.get(&disk).is_some_and(|disk| Some(disk.node) == node)
}
