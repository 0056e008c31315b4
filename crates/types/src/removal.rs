//! Disks and nodes that leave the cluster once they are empty.

use crate::{DiskId, NodeId, Versioned};
use serde::{Deserialize, Serialize};

/// The subject of a scheduled removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Removal {
    /// A draining or dead disk.
    Disk(DiskId),
    /// A draining node, with all its disks.
    Node(NodeId),
}

impl Versioned for Removal {
    const NAME: &'static str = "removal row";
    const VERSION: u8 = 1;
}
