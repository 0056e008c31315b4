//! Finds the nodes, disks and ranges that a request refers to.

use crate::operator::client;
use anyhow::{Context, Result, bail};
use ashlar_control::overview::Overview;
use ashlar_types::{DiskId, DiskState, NodeId, RangeId};

/// The id of a range, as `range ls` shows it.
pub fn range_named(name: &str) -> Result<RangeId> {
    if name == "root" {
        return Ok(RangeId::ROOT);
    }
    let number = name.strip_prefix("range-").unwrap_or(name).parse();
    let number = number.with_context(|| {
        format!("invalid range ID '{name}'; list the ranges with `ashlar range ls`")
    })?;
    Ok(RangeId(number))
}

/// The id of a node, by its id or name.
pub fn node_named(overview: &Overview, name: &str) -> Result<NodeId> {
    let node = client::node_named(&overview.map, name)?;
    Ok(node
        .with_context(|| format!("unknown node '{name}'; list the nodes with `ashlar node ls`"))?
        .id)
}

/// Finds a disk by its id or directory.
pub fn disk_named(overview: &Overview, name: &str) -> Result<DiskId> {
    if let Ok(id) = name.parse::<DiskId>()
        && overview.map.disks.contains_key(&id)
    {
        return Ok(id);
    }
    let mut in_directory = overview.disks_in(name);
    match (in_directory.pop(), in_directory.is_empty()) {
        (Some(disk), true) => Ok(disk),
        (Some(_), false) => {
            bail!("several nodes have a disk at {name}; use the disk ID from `ashlar disk ls`")
        }
        (None, _) if !are_all_disks_listed(overview) => bail!(
            "unknown disk '{name}'; if its node does not respond, use the disk ID from `ashlar disk ls`"
        ),
        (None, _) => bail!("unknown disk '{name}'; list the disks with `ashlar disk ls`"),
    }
}

/// Only a node's reply tells the directories of its disks.
fn are_all_disks_listed(overview: &Overview) -> bool {
    let mut disks = overview.map.disks.values();
    disks.all(|disk| disk.state == DiskState::Removed || overview.answer_of(disk.node).is_some())
}

/// The disks of a node that are not gone.
pub fn disks_of_node(overview: &Overview, node: NodeId) -> Vec<DiskId> {
    disks_where(overview, node, DiskState::is_read)
}

/// The disks of a node that drain.
pub fn draining_of_node(overview: &Overview, node: NodeId) -> Vec<DiskId> {
    disks_where(overview, node, |state| state == DiskState::Draining)
}

fn disks_where(overview: &Overview, node: NodeId, is: impl Fn(DiskState) -> bool) -> Vec<DiskId> {
    let disks = overview.map.disks.values();
    disks.filter(|disk| disk.node == node && is(disk.state)).map(|disk| disk.id).collect()
}
