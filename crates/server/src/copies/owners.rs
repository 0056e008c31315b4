//! Checks that the directories of a node all belong to the same node of the same cluster.

use anyhow::{Result, bail};
use ashlar_host::Disk;
use ashlar_node::{StoreError, held_disk};
use ashlar_types::{ClusterId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

pub(super) type Owner = (ClusterId, u64);

/// Directories by their owner.
#[derive(Default)]
pub(super) struct Owners(BTreeMap<Owner, BTreeSet<String>>);

impl Owners {
    pub(super) fn add(&mut self, owner: Option<Owner>, dir: &Path) {
        if let Some(owner) = owner {
            self.0.entry(owner).or_default().insert(dir.display().to_string());
        }
    }

    /// Neither position nor majority shows which owner the operator meant.
    pub(super) fn check(&self) -> Result<()> {
        if self.0.len() <= 1 {
            return Ok(());
        }
        let line = |((cluster, node), dirs): (&Owner, &BTreeSet<String>)| {
            let dirs = Vec::from_iter(dirs.iter().map(String::as_str)).join(", ");
            format!("- {} of cluster {cluster}: {dirs}", NodeId(*node))
        };
        bail!(
            "the directories belong to different nodes; nothing was changed.\n{}\nMount the right disks, or list only the disks of one node.",
            Vec::from_iter(self.0.iter().map(line)).join("\n")
        )
    }
}

/// The owner in a data directory's superblock, which disks without a node record have too. Blocks.
pub(super) fn in_superblock(disk: &dyn Disk, dir: &Path) -> Option<Owner> {
    // No cluster or node has the id 0, so the errors name the owner.
    let refusal = |cluster| held_disk(disk, dir, cluster, NodeId(0)).err();
    let StoreError::OtherCluster { found: cluster, .. } = refusal(ClusterId(0))? else {
        return None;
    };
    let StoreError::OtherNode { found: node, .. } = refusal(cluster)? else { return None };
    Some((cluster, node.0))
}
