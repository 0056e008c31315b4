//! Keeps a disk in the cluster until its node's metadata has left it, and while unreachable data may need it.

use crate::operator::client::Member;
use crate::operator::node_removal::until_over;
use crate::operator::views::status_of;
use anyhow::Result;
use ashlar_client::{Client, Failure};
use ashlar_control::data::audit::{Auditor, DiskStates};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, DisksChange, slots_on};
use ashlar_host::Host;
use ashlar_types::{Disk, DiskId, DiskState};
use std::ops::ControlFlow;

/// Ends each refusal that needs no action.
const IN_PROGRESS: &str = "retry in a moment";
/// Ends each refusal that a restart of the node can cause.
const NO_RESPONSE: &str = "start the node, or run `ashlar disk lose` if it is lost";

/// Waits while metadata is moving off an empty disk. Returns whether the disk can then be removed.
pub async fn wait(host: &Host, member: &Member, disk: DiskId) -> Result<DisksChange> {
    let removal = ChangeDisks { disks: vec![disk], step: DiskStep::Remove, dry_run: true };
    until_over(host, async || -> Result<ControlFlow<DisksChange>> {
        let change = member.change_disks(&removal).await?;
        match change.refusals.first() {
            Some(refusal) if refusal.ends_with(IN_PROGRESS) => Ok(ControlFlow::Continue(())),
            Some(refusal) if refusal.ends_with(NO_RESPONSE) => anyhow::bail!("{refusal}"),
            _ => Ok(ControlFlow::Break(change)),
        }
    })
    .await
}

/// Why disks that hold no shards cannot be removed yet.
pub(super) async fn refusals(
    client: &Client,
    auditor: &Auditor,
    change: &ChangeDisks,
) -> Result<Vec<String>, Failure> {
    let mut refusals = Vec::new();
    if change.step != DiskStep::Remove {
        return Ok(refusals);
    }
    let (map, directory) = (client.map_now().await?, client.replicas_now().await?);
    let is_removable = |disk: &&Disk| {
        !matches!(disk.state, DiskState::Healthy | DiskState::Removed)
            && slots_on(&map, disk.id) == 0
    };
    let pings = client.ping_nodes(&map).await;
    let is_outage = DiskStates::new(&map, &pings).has_unreachable_group(&map);
    for &Disk { id, node, state, .. } in
        change.disks.iter().filter_map(|id| map.disks.get(id)).filter(is_removable)
    {
        let status = pings.iter().find_map(|ping| status_of(ping, id));
        if is_outage
            && state.is_read()
            && status.is_some_and(|status| status.writable && status.shards > 0)
        {
            refusals.push(format!("disk {id} still holds shards, and data on other disks is unreachable: bring those disks back first (see `ashlar status`)"));
            continue;
        }
        if state.is_read() && status.is_some() && auditor.is_salvaging(&map, id).await {
            refusals.push(format!("disk {id} has returned, and the shards that only it has are still being copied: {IN_PROGRESS}"));
            continue;
        }
        let has_replicas = directory.ranges.iter().any(|one| one.range.voters.contains(&node));
        let Some(owner) = map.nodes.get(&node) else { continue };
        let missed_ping = pings.iter().all(|ping| ping.node != node.0);
        refusals.push(match client.metadata_copies(owner).await {
            // The node runs, but the checks above could not see its disk.
            Some(_) if missed_ping && state.is_read() => format!("{node} did not report the state of disk {id}: {IN_PROGRESS}"),
            None if state == DiskState::Dead || !has_replicas => continue,
            None => format!("disk {id} may hold metadata, and {node} does not respond: {NO_RESPONSE}"),
            Some(copies) if copies.is_old_release && has_replicas && state != DiskState::Dead => format!("disk {id} may hold metadata, which the release on {node} cannot move: upgrade that node first"),
            Some(copies) if copies.disks.iter().all(|used| used[..] != id.0.to_be_bytes()) => continue,
            Some(_) if state == DiskState::Suspect => format!("disk {id} still holds metadata: drain it first"),
            Some(copies) if copies.is_stuck && !has_replicas => continue,
            Some(copies) if copies.is_stuck => format!(
                "disk {id} holds the metadata of {node}, which has no other disk with enough free space: add a disk, or run `ashlar node drain {node}`"
            ),
            Some(_) => format!("metadata is still moving off disk {id}: {IN_PROGRESS}"),
        });
    }
    Ok(refusals)
}
