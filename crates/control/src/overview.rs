//! The cluster map together with the current status of its nodes.

use ashlar_types::{ClusterMap, DiskId, DiskState, NodeId};
use ashlar_wire::proto::{DiskStatus, PingReply};
use std::path::Path;

/// The cluster map and the status that each data node reports.
#[derive(Debug)]
pub struct Overview {
    /// Nodes, disks, groups.
    pub map: ClusterMap,
    /// The replies of the data nodes. Unreachable nodes are absent.
    pub nodes: Vec<PingReply>,
}

impl Overview {
    /// The bytes that slot moves have copied to all disks since their nodes started.
    pub fn copied_bytes(&self) -> u64 {
        self.nodes.iter().flat_map(|node| &node.disks).map(|disk| disk.copied_bytes).sum()
    }

    /// The disks in this directory of any node. `PATH` and `PATH/disk` are the same, unless each holds a disk.
    pub fn disks_in(&self, directory: &str) -> Vec<DiskId> {
        let found = self.nodes.iter().filter_map(|node| self.disk_at(NodeId(node.node), directory));
        let mut disks: Vec<DiskId> = found.filter_map(id_of).collect();
        if !disks.iter().all(|&disk| self.is_removed(disk)) {
            disks.retain(|&disk| !self.is_removed(disk));
        }
        disks
    }

    /// The disk that a node has in a directory, whether it works or not. A relative path matches the end of one.
    pub fn disk_at(&self, node: NodeId, directory: &str) -> Option<&DiskStatus> {
        let wanted = Path::new(directory);
        let is_meant = |path: &Path, name: &Path| name != Path::new("") && path.ends_with(name);
        let disks = self.answer_of(node)?.disks.iter();
        let there = disks
            .filter(|disk| is_meant(mount_point(Path::new(&disk.directory)), mount_point(wanted)));
        // A removed disk stays listed until its node restarts.
        let is_current =
            |disk: &DiskStatus| !disk.out || !id_of(disk).is_some_and(|id| self.is_removed(id));
        there.max_by_key(|disk| (is_current(disk), is_meant(Path::new(&disk.directory), wanted)))
    }

    fn is_removed(&self, disk: DiskId) -> bool {
        self.map.disks.get(&disk).is_some_and(|disk| disk.state == DiskState::Removed)
    }

    /// A node's reply. `None` if it is unreachable or has no disks.
    pub fn answer_of(&self, node: NodeId) -> Option<&PingReply> {
        self.nodes.iter().find(|answer| answer.node == node.0)
    }
}

/// `PATH` for both `PATH` and `PATH/disk`, the two places in which a disk can keep its shards.
pub fn mount_point(path: &Path) -> &Path {
    path.ancestors().find(|path| !path.ends_with("disk")).unwrap_or(path)
}

pub(crate) fn id_of(status: &DiskStatus) -> Option<DiskId> {
    Some(DiskId(u128::from_be_bytes(status.disk[..].try_into().ok()?)))
}
