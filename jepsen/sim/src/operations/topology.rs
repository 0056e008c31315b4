//! Adds disks and data nodes, and removes nodes, through the admin API.

use super::admin::{Admin, retry, retry_for, unless_status};
use crate::machines::Machine;
use crate::options::{Fault, Options};
use anyhow::{Context as _, Result, ensure};
use ashlar_api::Empty;
use ashlar_api::topology::{
    ADD_DISK, AddDisk, ChangeNode, DRAIN_NODE, LIST_REMOVALS, REMOVE_NODE, SelectNode, UNDRAIN_NODE,
};
use ashlar_types::{NodeId, Role};
use std::time::Duration;

pub(crate) const FAULTS: [Fault; 3] = [Fault::AddDisk, Fault::AddNode, Fault::RemoveNode];
/// Limits the CPU time of a run.
const DISKS_PER_NODE_MAX: usize = 3;
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(180);

/// Makes one attempt at one of [`FAULTS`]. Returns whether the cluster has accepted a change.
pub(crate) async fn change(admin: &Admin, options: &Options, fault: Fault) -> Result<bool> {
    match fault {
        Fault::AddDisk => {
            add_disk(admin, admin.dice.pick(&admin.world.with_role(Role::Data))).await
        }
        Fault::AddNode => add_node(admin).await,
        _ => remove_node(admin, options).await,
    }
}

/// Completes a removal that is in progress, and destroys the machine. Returns whether one was removed.
pub(crate) async fn finish_removal(admin: &Admin) -> Result<bool> {
    let Some(node) = admin.world.leaving() else { return Ok(false) };
    cancel_drains(admin).await?;
    // Other operators may have cancelled the drain, or changed the cluster so that it needs the node.
    if !retry(|| request_removal(admin, node)).await? {
        admin.world.set_leaving(None);
        return cancel_drains(admin).await.map(|()| false);
    }
    let removal = retry_for(DRAIN_TIMEOUT, || async {
        let progress = admin.call(LIST_REMOVALS, Empty {}).await?;
        ensure!(retire_if_removed(admin, node).await?, "{node} is not removed: {progress:?}");
        Ok(true)
    });
    removal.await
}

/// Returns all nodes and disks to service, except for a node that is being removed.
pub(super) async fn cancel_drains(admin: &Admin) -> Result<()> {
    let map = retry(|| admin.map()).await?;
    for &node in map.nodes.keys() {
        if admin.world.leaving() != Some(node) {
            retry(|| admin.call(UNDRAIN_NODE, SelectNode { node: node.0.to_string() })).await?;
        }
    }
    Ok(())
}

pub(super) async fn add_disk(admin: &Admin, index: usize) -> Result<bool> {
    let (world, node) =
        (&admin.world, admin.world.node_id(index).context("the machine is in use")?);
    let disks = world.look(index, Machine::served_disks).unwrap_or_default();
    if disks.len() >= DISKS_PER_NODE_MAX || world.leaving() == Some(node) {
        return Ok(false);
    }
    let mut machine = world.take(index).context("the machine is in use")?;
    let place = machine.make_place();
    world.give_back(index, machine);
    let (node, directory) = (node.0.to_string(), place?.display().to_string());
    Ok(admin.call(ADD_DISK, AddDisk { node, directory, dry_run: false }).await?.new_disk.is_some())
}

async fn add_node(admin: &Admin) -> Result<bool> {
    let Some(index) = admin.world.outsider().or_else(|| admin.world.grow()) else {
        return Ok(false);
    };
    admin.world.join(index, 0).await.map(|()| true)
}

/// Removes one node at a time. If none is dispensable, one is added for the next attempt.
async fn remove_node(admin: &Admin, options: &Options) -> Result<bool> {
    let world = &admin.world;
    if let Some(node) = world.leaving()
        && !retire_if_removed(admin, node).await?
    {
        return Ok(false);
    }
    let (meta, mut candidates) = (world.with_role(Role::Meta), world.members());
    candidates.retain(|index| {
        let is_needed = meta.contains(index) && meta.len() <= usize::from(options.voters);
        *index >= world.gateways() && *index != options.victim() && !is_needed
    });
    if !candidates.is_empty() {
        let node = world.node_id(admin.dice.pick(&candidates)).context("the machine is in use")?;
        ensure!(admin.map().await?.nodes.contains_key(&node), "{node} has not registered yet");
        world.set_leaving(Some(node));
        if request_removal(admin, node).await? {
            return Ok(true);
        }
        world.set_leaving(None);
    }
    add_node(admin).await.map(|_| false)
}

/// Returns `false` if the cluster refuses to drain the node.
async fn request_removal(admin: &Admin, node: NodeId) -> Result<bool> {
    if admin.map().await?.nodes.contains_key(&node) {
        let request = ChangeNode { node: node.0.to_string(), dry_run: false };
        if unless_status(409, admin.call(DRAIN_NODE, request.clone()).await)?.is_none() {
            return Ok(false);
        }
        admin.call(REMOVE_NODE, request).await?;
    }
    Ok(true)
}

async fn retire_if_removed(admin: &Admin, node: NodeId) -> Result<bool> {
    if admin.map().await?.nodes.contains_key(&node) {
        return Ok(false);
    }
    admin.world.retire(node).await.context("the machine is in use").map(|()| true)
}
