//! A node that was wiped, or whose join was interrupted, joins under a new ID and then removes its old one.
//!
//! It takes the operator's steps, with their checks: disks that are online, or that some data cannot do without, are
//! never declared dead.

use super::protocol::{Answer, Hello, Peers, State};
use crate::operator::Member;
use crate::operator::node_removal::{InTheWay, Next};
use anyhow::{Result, ensure};
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_control::ops::disk_change::{ChangeDisks, DiskStep};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_host::Host;
use ashlar_types::{ClusterMap, DiskId, DiskState, Node, NodeId};
use futures::StreamExt;
use std::time::Duration;

const STEP_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Replacement {
    pub(crate) host: Host,
    /// Without peers to confirm that the old node is gone, it is removed only if it has never started.
    pub(crate) peers: Option<Peers>,
    pub(crate) client: Client,
    pub(crate) member: Member,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
}

impl Replacement {
    pub(crate) async fn run(self, readiness: Readiness) {
        loop {
            self.host.clock.sleep(STEP_INTERVAL).await;
            let map = self.client.map();
            let Some(own) =
                map.nodes.get(&self.node).filter(|own| own.incarnation == self.incarnation)
            else {
                continue;
            };
            let mut predecessors = map.nodes.values().filter(|old| is_predecessor(old, own));
            let Some(old) = predecessors.find(|old| self.peers.is_some() || old.incarnation == 0)
            else {
                break;
            };
            let state = match self.step(&map, old.id).await {
                Ok(()) => format!("rebuilding the data of {}, which this node replaces", old.id),
                Err(error) => format!("cannot replace {} yet: {error:#}", old.id),
            };
            readiness.remark("replacement", Some(state));
        }
        readiness.remark("replacement", None);
    }

    async fn step(&self, map: &ClusterMap, node: NodeId) -> Result<()> {
        let Some(left) = InTheWay::of(map, &self.client.replicas_now().await?, node) else {
            return Ok(());
        };
        let alive: Vec<DiskId> =
            left.disks.iter().filter(|disk| disk.1 != DiskState::Dead).map(|disk| disk.0).collect();
        if left.ranges > 0 && !left.is_drained {
            self.check_absent(node).await?;
            self.member.change_replicas(&ChangeReplicas::Drain { node, drain: true }).await?;
        }
        if !alive.is_empty() {
            self.check_absent(node).await?;
            return self.change_disks(alive, DiskStep::Lose).await;
        }
        match left.next() {
            Next::StrikeOffDisks(disks) => self.change_disks(disks, DiskStep::Remove).await?,
            Next::StrikeOffNode => {
                self.check_absent(node).await?;
                self.member.change_replicas(&ChangeReplicas::RemoveNode(node)).await?;
                tracing::info!(%node, "removed the node that this one replaces");
            }
            Next::Wait | Next::Refuse(_) => {}
        }
        Ok(())
    }

    async fn check_absent(&self, old: NodeId) -> Result<()> {
        let Some(peers) = &self.peers else { return Ok(()) };
        for (address, answer) in peers.greet_all().collect::<Vec<_>>().await {
            let runs = matches!(answer, Answer::Hello(Hello { state: State::Member { node, .. }, .. }) if node == old);
            ensure!(!runs, "it is running at {address}");
        }
        Ok(())
    }

    async fn change_disks(&self, disks: Vec<DiskId>, step: DiskStep) -> Result<()> {
        let change = self.member.change_disks(&ChangeDisks { disks, step, dry_run: false }).await?;
        ensure!(change.refusals.is_empty(), change.refusals.join("; "));
        Ok(())
    }
}

/// The address alone is not enough: a member that is down may have lost it to another. An initial member's name has its
/// ID appended if the name was taken.
fn is_predecessor(old: &Node, own: &Node) -> bool {
    let is_namesake = old.name == own.name || old.name == format!("{}-{}", own.name, old.id.0);
    old.id < own.id && old.address == own.address && is_namesake
}
