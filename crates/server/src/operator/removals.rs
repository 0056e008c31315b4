//! Finishes disk replacements and node removals without a client.
//!
//! The root stores each scheduled removal. Its leader removes the subject once the drain or rebuild has emptied it. The
//! root checks every step again, so a repeated or late step cannot remove anything that holds data.

use crate::operator::client::Member;
use crate::operator::node_removal::{self, InTheWay, may_go_on, strike_off};
use crate::operator::views::status_of;
use anyhow::Result;
use ashlar_api::topology::RemovalInfo;
use ashlar_client::{Client, Failure};
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep, slots_on};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_types::{DiskId, DiskState, INCIDENT_VERSIONS, Removal, SETTINGS_VERSIONS};
use std::time::Duration;

/// Whether all nodes run a release that has scheduled removals.
pub(crate) async fn are_supported(client: &Client) -> Result<bool, Failure> {
    Ok(client.apply_versions().await?.root >= SETTINGS_VERSIONS.root)
}

/// The scheduled removals and their remaining work.
pub(crate) async fn progress(client: &Client) -> Result<Vec<RemovalInfo>, Failure> {
    let removals = client.scheduled_removals().await?;
    if removals.is_empty() {
        return Ok(Vec::new());
    }
    let (map, directory) = (client.map_now().await?, client.replicas_now().await?);
    let describe = |removal| {
        Some(match removal {
            Removal::Disk(disk) => RemovalInfo {
                node: map.disks.get(&disk)?.node.to_string(),
                disk: Some(disk.to_string()),
                slots_left: slots_on(&map, disk),
                replicas_left: 0,
            },
            Removal::Node(node) => {
                let left = InTheWay::of(&map, &directory, node)?;
                let slots_left = left.disks.iter().map(|(.., slots)| slots).sum();
                RemovalInfo {
                    node: node.to_string(),
                    disk: None,
                    slots_left,
                    replicas_left: left.ranges,
                }
            }
        })
    };
    Ok(removals.into_iter().filter_map(describe).collect())
}

pub(crate) struct Remover {
    pub(crate) client: Client,
    pub(crate) member: Member,
}

impl Worker for Remover {
    type State = ();
    const NAME: &'static str = "removals";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        // A refused step may have run an audit.
        Schedule::every(Duration::from_secs(2)).with_backoff(Duration::from_secs(16))
    }

    async fn step(&mut self, (): &mut (), _: Step) -> Result<Next> {
        // One removal that fails must not block the others.
        let mut result = Ok(());
        for removal in self.client.scheduled_removals().await? {
            result = result.and(Box::pin(self.advance(removal)).await);
        }
        result.map(|()| Next::Regular)
    }
}

impl Remover {
    async fn advance(&self, removal: Removal) -> Result<()> {
        use node_removal::Next::{Refuse, StrikeOffDisks, StrikeOffNode, Wait};
        let disks = match removal {
            Removal::Disk(disk) if slots_on(&self.client.map(), disk) > 0 => {
                return self.rebuild_if_failed(disk).await;
            }
            Removal::Disk(disk) => vec![disk],
            Removal::Node(node) => {
                match node_removal::look(&self.member, node).await?.map(|left| left.next()) {
                    Some(StrikeOffDisks(disks)) => disks,
                    Some(StrikeOffNode) => {
                        return self
                            .member
                            .change_replicas(&ChangeReplicas::RemoveNode(node))
                            .await;
                    }
                    Some(Refuse(why)) => anyhow::bail!("cannot remove {node}: {why}"),
                    Some(Wait) | None => return Ok(()),
                }
            }
        };
        may_go_on(&strike_off(&self.member, disks).await?)
    }

    /// A drain reads from its disk, so it stops if the disk fails. A rebuild does not, and the disk rejoins if it recovers.
    async fn rebuild_if_failed(&self, disk: DiskId) -> Result<()> {
        let map = self.client.map();
        let is_draining = map.disks.get(&disk).is_some_and(|it| it.state == DiskState::Draining);
        if !is_draining || self.client.is_readable(disk) {
            return Ok(());
        }
        let pings = self.client.ping_nodes(&map).await;
        let status = pings.iter().find_map(|ping| status_of(ping, disk));
        if status.is_some_and(|status| !status.opening && (status.out || status.silent))
            && self.client.apply_versions().await?.root >= INCIDENT_VERSIONS.root
        {
            let lose = ChangeDisks { disks: vec![disk], step: DiskStep::Lose, dry_run: false };
            let refusals = self.member.change_disks(&lose).await?.refusals.join("; ");
            anyhow::ensure!(refusals.is_empty(), "cannot rebuild disk {disk}: {refusals}");
        }
        Ok(())
    }
}
