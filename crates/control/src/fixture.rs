//! The cluster map that tests of disks begin with, and a clock for those of who waits.

use ashlar_host::{Clock, Monotonic};
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, Epoch, Node, NodeId, PgId, PlacementGroup, Profile, Role,
};
use futures::future::BoxFuture;
use std::time::Duration;

/// A clock by which nobody waits.
pub struct Hurried;

impl Clock for Hurried {
    fn now(&self) -> Monotonic {
        Monotonic::default()
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Nodes of two disks each, by their zones: node n has the disks 10n and 10n + 1. There are no groups yet.
pub fn two_disk_nodes(zones: &[&str]) -> ClusterMap {
    let mut map = ClusterMap::default();
    for (id, zone) in (1..).zip(zones) {
        let node = Node {
            id: NodeId(id),
            name: id.to_string(),
            zone: (*zone).to_owned(),
            address: String::new(),
            roles: vec![Role::Data],
            incarnation: 1,
        };
        map.nodes.insert(node.id, node);
        for disk in [10 * id, 10 * id + 1] {
            let disk = Disk {
                id: DiskId(disk.into()),
                node: NodeId(id),
                capacity_bytes: 1 << 40,
                incarnation: 1,
                state: DiskState::Healthy,
            };
            map.disks.insert(disk.id, disk);
        }
    }
    map
}

/// Puts a disk into a state.
pub fn set(map: &mut ClusterMap, disk: u128, state: DiskState) {
    map.disks.get_mut(&DiskId(disk)).expect("known").state = state;
}

/// Makes these disks the homes of a group, the only one.
pub fn put_group(map: &mut ClusterMap, profile: Profile, homes: &[u128]) {
    let (id, epoch, moving, open) = (PgId(1), Epoch(1), None, true);
    let homes = homes.iter().copied().map(DiskId).collect();
    map.groups.insert(id, PlacementGroup { id, profile, epoch, homes, moving, open });
}
