//! O1: acts on "can be stopped", "tolerates" and "can be detached", and then reads the data.

use super::admin::{retry, retry_for, unless_status};
use super::{Operator, topology};
use crate::losses;
use crate::machines::{Machine, ZONES};
use anyhow::{Context as _, Result, anyhow, ensure};
use ashlar_api::Empty;
use ashlar_api::status::STATUS;
use ashlar_api::topology::{CAN_STOP_NODE, ChangeDisk, DRAIN_DISK, REMOVE_DISK, SelectNode};
use ashlar_host::{CutStyle, Fault, Operation, Trouble};
use ashlar_types::Role;
use std::path::PathBuf;
use std::time::Duration;

const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Something that can fail, by the index of its machine or zone.
#[derive(Debug, Clone, PartialEq)]
enum Domain {
    Disk(usize, PathBuf),
    Node(usize),
    Zone(usize),
}

impl Operator {
    /// Stops every node that `node can-stop` allows, one after another.
    pub(super) async fn stop_nodes(&mut self) -> Result<bool> {
        let spared = self.dice.index(self.world.gateways());
        let mut failed = self.degrade(spared).await?;
        let (before, mut nodes) = (failed.len(), self.world.members());
        nodes.retain(|&index| index != spared && !failed.contains(&Domain::Node(index)));
        while !nodes.is_empty() {
            let index = nodes.swap_remove(self.dice.index(nodes.len()));
            let node = self.world.node_id(index).context("the machine is in use")?.0.to_string();
            let verdict = self.admin.call(CAN_STOP_NODE, SelectNode { node }).await;
            if verdict.is_ok_and(|it| it.refusals.is_empty()) {
                self.world.stop(index).await;
                failed.push(Domain::Node(index));
            }
        }
        let has_acted = failed.len() > before;
        if has_acted {
            let context = || {
                format!("with {:?} failed and {:?} stopped", &failed[..before], &failed[before..])
            };
            self.check_data().await.with_context(context)?;
            self.writes.check_writable().await.with_context(context)?;
        }
        self.repair(&failed).await.map(|()| has_acted)
    }

    /// Fails as many further disks, nodes or zones as the status tolerates.
    pub(super) async fn exhaust_tolerance(&mut self) -> Result<bool> {
        let spared = self.dice.index(self.world.gateways());
        let mut failed = self.degrade(spared).await?;
        let before = failed.len();
        if let Some(tolerance) = retry(|| self.admin.call(STATUS, Empty {})).await?.tolerance {
            let zones = (0..ZONES).filter(|&zone| zone != spared % ZONES).map(Domain::Zone);
            let (count, mut domains) = match self.dice.below(3) {
                0 => (tolerance.disks, self.disks()),
                1 => (tolerance.nodes, self.nodes_except(spared)),
                _ => (tolerance.zones, zones.collect()),
            };
            domains.retain(|domain| !failed.contains(domain));
            for _ in 0..usize::try_from(count).unwrap_or(0).min(domains.len()) {
                let domain = domains.swap_remove(self.dice.index(domains.len()));
                self.fail(&domain).await;
                failed.push(domain);
            }
            if failed.len() > before {
                let (first, then) = failed.split_at(before);
                let context = || format!("{first:?} left {tolerance:?}, and then {then:?} failed");
                self.check_data().await.with_context(context)?;
            }
        }
        self.repair(&failed).await.map(|()| failed.len() > before)
    }

    /// Replaces a disk during writes, and destroys the old one as soon as the cluster has removed it.
    pub(super) async fn detach_disk(&mut self) -> Result<bool> {
        let index = self.dice.pick(&self.world.with_role(Role::Data));
        let map = retry(|| self.admin.map()).await?;
        let mut disks = self.world.look(index, Machine::served_disks).unwrap_or_default();
        disks.retain(|(_, disk)| map.is_read(*disk));
        // The hold of a recovery keeps drained disks in the cluster.
        if disks.is_empty() || !self.holds.generations.is_empty() {
            return Ok(false);
        }
        let (dir, disk) = disks.swap_remove(self.dice.index(disks.len()));
        retry(|| topology::add_disk(&self.admin, index)).await?;
        let request = ChangeDisk { disk: disk.to_string(), dry_run: false };
        let drain =
            || async { unless_status(409, self.admin.call(DRAIN_DISK, request.clone()).await) };
        if retry(drain).await?.is_none() {
            return Ok(false);
        }
        let writer = self.writes.start();
        retry_for(topology::DRAIN_TIMEOUT, || self.admin.call(REMOVE_DISK, request.clone()))
            .await?;
        let mut machine = self.world.take(index).context("the machine is in use")?;
        let destroyed = machine.destroy_disk(&dir).await;
        self.world.give_back(index, machine);
        writer.stop().await;
        destroyed?;
        self.repair(&[]).await?;
        let lost = self.audit().await?.shards.lost;
        ensure!(lost == 0, "{lost} shards are missing without the disk {disk}");
        self.check_data().await.map(|()| true)
    }

    /// Often fails a disk or a node during writes, after an audit that saw it working. Returns what is still failed.
    async fn degrade(&self, spared: usize) -> Result<Vec<Domain>> {
        self.audit().await?;
        let mut domains = match self.dice.below(4) {
            0 => return Ok(Vec::new()),
            1 => self.nodes_except(spared),
            _ => self.disks(),
        };
        let domain = domains.swap_remove(self.dice.index(domains.len()));
        let writer = self.writes.start();
        self.fail(&domain).await;
        tokio::time::sleep(self.dice.millis(0, 3_000)).await;
        writer.stop().await;
        if self.dice.percent(50) {
            return Ok(vec![domain]);
        }
        // The degraded writes may still await their repair.
        self.repair(&[domain]).await.map(|()| Vec::new())
    }

    async fn fail(&self, domain: &Domain) {
        match domain {
            Domain::Disk(index, dir) => {
                let disk = self.world.look(*index, |machine| machine.host.faulty()).flatten();
                let (disk, path) = (disk.expect("the node runs"), format!("{}/", dir.display()));
                for operation in [Operation::Read, Operation::Write, Operation::Sync] {
                    disk.add(Fault::always(operation, Trouble::Device).on(&path));
                }
            }
            Domain::Node(index) => {
                self.world.cut(*index, CutStyle::DropAll).await;
            }
            Domain::Zone(zone) => {
                for index in (*zone..self.world.count()).step_by(ZONES) {
                    self.world.cut(index, CutStyle::DropAll).await;
                }
            }
        }
    }

    /// Starts all nodes. A failed disk works again after a restart.
    async fn repair(&self, failed: &[Domain]) -> Result<()> {
        for domain in failed {
            if let Domain::Disk(index, _) = domain {
                self.world.kill(*index).await;
            }
        }
        self.world.start_all().await;
        self.admin.await_ready().await?;
        let rejoined = losses::await_rejoin(&self.world, REJOIN_TIMEOUT).await;
        rejoined.map_err(|disks| anyhow!("intact disks stay dead: {disks:?}"))
    }

    /// One gateway is spared, so that clients have an endpoint.
    fn nodes_except(&self, spared: usize) -> Vec<Domain> {
        self.world.members().into_iter().filter(|&it| it != spared).map(Domain::Node).collect()
    }

    fn disks(&self) -> Vec<Domain> {
        let of_node = |index| {
            let disks = self.world.look(index, Machine::served_disks).unwrap_or_default();
            disks.into_iter().map(move |(dir, _)| Domain::Disk(index, dir))
        };
        self.world.members().into_iter().flat_map(of_node).collect()
    }
}
