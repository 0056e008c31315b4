//! Computes the fault tolerance of placement groups: how many disks, nodes or zones may fail
//! without losing data.

use crate::devices::Planner;
use crate::domains::Domains;
use ashlar_types::devices::Table;
use ashlar_types::{ClusterMap, DiskId, NodeId, PlacementGroup};
use std::collections::BTreeMap;

/// The number of failures of each kind that leave all data readable, in the worst case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Survived {
    /// Disk failures. Disks that share a device count as one.
    pub disks: usize,
    /// Node failures.
    pub nodes: usize,
    /// Zone failures.
    pub zones: usize,
}

impl Planner<'_> {
    /// The fault tolerance that every new group of a table would have at least. `None` if it has too few disks.
    pub fn possible_survival(self, table: Table) -> Option<Survived> {
        let bounds = Domains::of_class(self, table.device).bounds(table.profile)?;
        let [disks, nodes, zones] = [bounds.in_device, bounds.in_node, bounds.in_zone]
            .map(|slots| usize::from(table.profile.parity) / slots);
        Some(Survived { disks, nodes, zones })
    }

    /// The lowest fault tolerance among the open groups of a table. `None` if no group is open.
    pub fn survived(self, table: impl Into<Table>) -> Option<Survived> {
        let map = self.map;
        let of_group = |group: &PlacementGroup| Survived {
            disks: survives(map, group, |_, disk| Some(self.devices.of(disk))),
            nodes: survives(map, group, node_of),
            zones: survives(map, group, zone_of),
        };
        let groups = map.groups_in(table.into()).filter(|group| group.open);
        groups.map(of_group).reduce(|one, other| Survived {
            disks: one.disks.min(other.disks),
            nodes: one.nodes.min(other.nodes),
            zones: one.zones.min(other.zones),
        })
    }
}

pub(crate) fn node_of(map: &ClusterMap, disk: DiskId) -> Option<NodeId> {
    map.disks.get(&disk).map(|disk| disk.node)
}

pub(crate) fn zone_of(map: &ClusterMap, disk: DiskId) -> Option<&str> {
    map.nodes.get(&node_of(map, disk)?).map(|node| node.zone.as_str())
}

/// How many domains may fail, assuming that those with the most slots fail first. Slots on dead
/// disks count as already lost.
pub(crate) fn survives<'a, D: Ord>(
    map: &'a ClusterMap,
    group: &PlacementGroup,
    domain_of: impl Fn(&'a ClusterMap, DiskId) -> Option<D>,
) -> usize {
    let mut slots: BTreeMap<D, usize> = BTreeMap::new();
    let mut dead = 0;
    for &home in &group.homes {
        match domain_of(map, home).filter(|_| map.is_read(home)) {
            Some(domain) => *slots.entry(domain).or_default() += 1,
            None => dead += 1,
        }
    }
    let mut spare = usize::from(group.profile.parity).checked_sub(dead);
    let mut by_size: Vec<usize> = slots.into_values().collect();
    by_size.sort_unstable_by(|a, b| b.cmp(a));
    let lost = by_size.into_iter().take_while(|&slots| {
        spare = spare.and_then(|spare| spare.checked_sub(slots));
        spare.is_some()
    });
    lost.count()
}
