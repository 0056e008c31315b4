//! The cluster map together with the current status of its nodes.

use ashlar_types::{ClusterMap, DiskId, NodeId};
use ashlar_wire::proto::PingReply;

/// What there is, and how it is now.
#[derive(Debug)]
pub struct Overview {
    /// Nodes, disks, groups.
    pub map: ClusterMap,
    /// What the nodes with disks have answered; one that is not here has not.
    pub nodes: Vec<PingReply>,
}

impl Overview {
    /// What has been copied to all disks because slots move, since their nodes started.
    pub fn copied_bytes(&self) -> u64 {
        self.nodes.iter().flat_map(|node| &node.disks).map(|disk| disk.copied_bytes).sum()
    }

    /// The disks that lie in this directory of whichever node.
    pub fn disks_in(&self, directory: &str) -> Vec<DiskId> {
        let disks = self.nodes.iter().flat_map(|node| &node.disks);
        let there = disks.filter(|disk| disk.directory == directory);
        let id = |disk: &[u8]| Some(DiskId(u128::from_be_bytes(disk.try_into().ok()?)));
        there.filter_map(|disk| id(&disk.disk)).collect()
    }

    /// What a node has answered; `None`: nothing, or it has no disks to be asked for.
    pub fn answer_of(&self, node: NodeId) -> Option<&PingReply> {
        self.nodes.iter().find(|answer| answer.node == node.0)
    }
}
