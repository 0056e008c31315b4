//! Test fixtures: a small cluster map and a clock that never waits.

use ashlar_host::{Clock, Monotonic};
use ashlar_types::{
    ClusterMap, Disk, DiskId, DiskState, Epoch, Node, NodeId, PgId, PlacementGroup, Profile, Role,
};
use futures::future::BoxFuture;
use std::time::Duration;

/// A stopped clock whose sleeps return immediately.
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

/// A map with one node per entry of `zones`, and no groups. Node n has the disks 10n and 10n + 1.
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

/// Creates or replaces placement group 1, on the disks `homes`.
pub fn put_group(map: &mut ClusterMap, profile: Profile, homes: &[u128]) {
    let (id, epoch, moving, open) = (PgId(1), Epoch(1), None, true);
    let homes = homes.iter().copied().map(DiskId).collect();
    map.groups.insert(id, PlacementGroup { id, profile, epoch, homes, moving, open });
}
