//! Nodes and disks.

use ashlar_api::topology::{DiskInfo, NodeInfo};
use ashlar_control::ops::disk_change::slots_on;
use ashlar_control::overview::Overview;
use ashlar_types::{ClusterMap, Disk, DiskId, DiskState, Node, PlacementGroup, Role};
use ashlar_wire::proto::{DiskStatus, PingReply};

/// All nodes, in the order of their IDs.
pub fn nodes(overview: &Overview) -> Vec<NodeInfo> {
    overview.map.nodes.values().map(|node| node_line(overview, node)).collect()
}

/// All disks, grouped by node.
pub fn disks(overview: &Overview) -> Vec<DiskInfo> {
    let mut disks: Vec<&Disk> = overview.map.disks.values().collect();
    disks.sort_by_key(|disk| (disk.node, disk.id));
    disks.into_iter().map(|disk| disk_line(overview, disk)).collect()
}

fn node_line(overview: &Overview, node: &Node) -> NodeInfo {
    let answer = overview.answer_of(node.id);
    let has_disks = node.roles.contains(&Role::Data);
    let state = match answer {
        Some(answer) if answer.incarnation == node.incarnation => "up",
        Some(_) => "starting",
        None if has_disks => "no answer",
        None => "not asked (no disks)",
    };
    NodeInfo {
        node: node.id.to_string(),
        name: node.name.clone(),
        zone: node.zone.clone(),
        roles: node.roles.iter().map(|role| format!("{role:?}").to_lowercase()).collect(),
        address: node.address.clone(),
        state: state.to_owned(),
        disks: overview.map.disks.values().filter(|disk| disk.node == node.id).count(),
    }
}

fn disk_line(overview: &Overview, disk: &Disk) -> DiskInfo {
    let node = overview.map.nodes.get(&disk.node);
    let status = overview.answer_of(disk.node).and_then(|answer| status_of(answer, disk.id));
    let served = status.filter(|status| !status.out);
    DiskInfo {
        disk: disk.id.to_string(),
        node: disk.node.to_string(),
        zone: node.map(|node| node.zone.clone()).unwrap_or_default(),
        state: disk_state(disk, status, slots_on(&overview.map, disk.id)).to_owned(),
        capacity_bytes: disk.capacity_bytes,
        free_bytes: served.map(|status| status.free_bytes),
        shards: served.map(|status| status.shards),
        shard_bytes: served.map(|status| status.shard_bytes),
        damaged_shards: served.map(|status| status.damaged_shards),
        slots: slots_of(&overview.map, disk.id),
        leaving: moves(&overview.map, |group, slot, _| group.homes.get(slot) == Some(&disk.id)),
        arriving: moves(&overview.map, |_, _, to| to == disk.id),
        directory: status.map(|status| status.directory.clone()).filter(|path| !path.is_empty()),
    }
}

/// The state in the cluster map takes precedence over the node's report.
fn disk_state(disk: &Disk, status: Option<&DiskStatus>, slots: usize) -> &'static str {
    match (disk.state, status) {
        (DiskState::Dead, _) => "dead",
        (DiskState::Removed, _) => "removed",
        (DiskState::Draining, Some(_)) if slots == 0 => "drained",
        (DiskState::Draining, None) => "draining, no answer",
        (DiskState::Draining, Some(_)) => "draining",
        (DiskState::Suspect, _) => "suspect",
        (DiskState::Healthy, None) => "no answer",
        (DiskState::Healthy, Some(status)) if status.out => "out of service",
        (DiskState::Healthy, Some(status)) if !status.writable => "takes no writes",
        (DiskState::Healthy, Some(status)) if status.fails_reads => "fails to read",
        (DiskState::Healthy, Some(status)) if status.free_bytes == 0 || status.refuses_small => {
            "full"
        }
        (DiskState::Healthy, Some(_)) => "healthy",
    }
}

/// A node's report on one of its disks.
pub fn status_of(answer: &PingReply, disk: DiskId) -> Option<&DiskStatus> {
    answer.disks.iter().find(|status| status.disk[..] == disk.0.to_be_bytes())
}

fn slots_of(map: &ClusterMap, disk: DiskId) -> usize {
    map.groups.values().flat_map(|group| &group.homes).filter(|home| **home == disk).count()
}

/// The slot moves in progress that match a predicate on the group, slot index and target.
fn moves(map: &ClusterMap, is: impl Fn(&PlacementGroup, usize, DiskId) -> bool) -> usize {
    let moving = |group: &&PlacementGroup| {
        group.moving.is_some_and(|(slot, to)| is(group, usize::from(slot.0), to))
    };
    map.groups.values().filter(moving).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::NodeId;

    #[test]
    fn what_the_root_has_decided_of_a_disk_comes_before_what_its_node_says() {
        let disk = |state| Disk {
            id: DiskId(1),
            node: NodeId(1),
            capacity_bytes: 1,
            incarnation: 1,
            state,
        };
        let well = DiskStatus { writable: true, free_bytes: 1, ..DiskStatus::default() };
        assert_eq!(disk_state(&disk(DiskState::Dead), Some(&well), 1), "dead");
        assert_eq!(disk_state(&disk(DiskState::Healthy), None, 1), "no answer");
        assert_eq!(disk_state(&disk(DiskState::Healthy), Some(&well), 1), "healthy");
        assert_eq!(disk_state(&disk(DiskState::Draining), Some(&well), 1), "draining");
        assert_eq!(disk_state(&disk(DiskState::Draining), Some(&well), 0), "drained");
        let bad = DiskStatus { fails_reads: true, ..well.clone() };
        assert_eq!(disk_state(&disk(DiskState::Healthy), Some(&bad), 1), "fails to read");
        let for_large = DiskStatus { refuses_small: true, ..well.clone() };
        assert_eq!(disk_state(&disk(DiskState::Healthy), Some(&for_large), 1), "full");
        let full = DiskStatus { free_bytes: 0, ..well };
        assert_eq!(disk_state(&disk(DiskState::Healthy), Some(&full), 1), "full");
        let out = DiskStatus { out: true, ..DiskStatus::default() };
        assert_eq!(disk_state(&disk(DiskState::Healthy), Some(&out), 1), "out of service");
    }

    #[test]
    fn what_a_disk_has_is_not_known_while_its_node_does_not_serve_it() {
        let disk = Disk {
            id: DiskId(1),
            node: NodeId(1),
            capacity_bytes: 1,
            incarnation: 1,
            state: DiskState::Healthy,
        };
        let line = |out| {
            let id = disk.id.0.to_be_bytes().to_vec().into();
            let status = DiskStatus { disk: id, out, damaged_shards: 3, ..DiskStatus::default() };
            let answer = PingReply { node: 1, disks: vec![status], ..PingReply::default() };
            let overview = Overview { map: ClusterMap::default(), nodes: vec![answer] };
            let DiskInfo { shards, damaged_shards, .. } = disk_line(&overview, &disk);
            (shards, damaged_shards)
        };
        assert_eq!(line(false), (Some(0), Some(3)));
        assert_eq!(line(true), (None, None));
    }
}
