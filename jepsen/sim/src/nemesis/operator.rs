//! Operator actions that run concurrently with other faults: disk replacement, node drains and
//! joins, topology changes, quotas and backups.

use super::Nemesis;
use crate::client::bucket;
use crate::losses;
use crate::machines::{Machine, Process};
use crate::operations::{Admin, topology};
use crate::options::{Fault, Part};
use crate::world::within;
use ashlar::backup;
use ashlar::disk_change::{ChangeDisks, DiskStep};
use ashlar::operator::Member;
use ashlar_host::Disk as _;
use ashlar_types::{DiskId, DiskState, RootOp};
use ashlar_wire::Security;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The timeout of an operator's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The directory for backups, on the machine that takes them.
const BACKUPS: &str = "/backups";

impl Nemesis {
    /// Requests the replacement of the lost disk through random nodes, until it succeeds or the
    /// faults end.
    pub(super) async fn replace_lost(&self) -> String {
        let mut why = "nobody was asked to replace it".to_owned();
        while !self.world.is_safety_over() {
            let asked = self.dice.index(self.world.count());
            match losses::replace(&self.world, asked).await {
                Ok(()) => return "it was replaced".to_owned(),
                Err(reason) => why = reason,
            }
            self.rest(300, 1_500).await;
        }
        format!("it was not replaced before the faults were over: {why}")
    }

    /// Drains a node's disks and replicas, as far as the cluster allows, and later cancels the
    /// drain.
    pub(super) async fn drain_node(&self, index: usize) {
        let Some(node) = self.node(index) else { return };
        let Some(Process { host, life, address }) = self.process(index) else { return };
        let Some((client, _)) = self.asked(index) else { return };
        let strike = self.recorder.strike("drain-node", node.to_string());
        let at = self.recorder.now_us();
        self.send_to_root(RootOp::DrainReplicas { node, drain: true }).await;
        let draining = life.spawn(async move {
            let map = client.map_now().await?;
            let own = map.disks.values().filter(|disk| disk.node == node && disk.state.is_read());
            let disks: Vec<DiskId> = own.map(|disk| disk.id).collect();
            let member = Member::at(&host, &address, &Security::Plain);
            let step = ChangeDisks { disks: disks.clone(), step: DiskStep::Drain, dry_run: false };
            let change = member.change_disks(&step).await;
            anyhow::Ok((disks, change))
        });
        let (disks, came) = match self.within_timeout(draining).await {
            Some(Ok((disks, Ok(change)))) if change.done => (disks, "its disks drain".to_owned()),
            Some(Ok((disks, Ok(change)))) => (disks, change.refusals.join("; ")),
            Some(Ok((disks, Err(error)))) => (disks, format!("{error:#}")),
            Some(Err(error)) => (Vec::new(), format!("{error:#}")),
            None => (Vec::new(), "the node has died".to_owned()),
        };
        self.rest(1_000, 8_000).await;
        for disk in disks {
            self.set_state(disk, DiskState::Healthy).await;
        }
        self.send_to_root(RootOp::DrainReplicas { node, drain: false }).await;
        self.recorder.healed(strike, at, &format!("its ranges may go; {came}"));
    }

    /// Joins a node that is not yet a member, through the node at index `through`.
    pub(super) async fn join_node(&self, through: usize) {
        let Some(outsider) = self.world.outsider() else { return };
        let strike = self.recorder.strike("join-node", Self::name(outsider));
        let at = self.recorder.now_us();
        match self.world.join(outsider, through).await {
            Ok(()) => self.recorder.healed(strike, at, "it is a member"),
            Err(why) => self.recorder.missed(strike, &format!("{why:#}")),
        }
    }

    pub(super) async fn change_topology(&self, fault: Fault) {
        let strike = self.recorder.strike(&Part::Fault(fault).name(), "the cluster".to_owned());
        let (at, admin) = (self.recorder.now_us(), Admin::new(&self.world, self.dice.u64()));
        match topology::change(&admin, &self.options, fault).await {
            Ok(true) => self.recorder.healed(strike, at, "the cluster has accepted it"),
            Ok(false) => self.recorder.missed(strike, "the topology does not allow it"),
            Err(error) => self.recorder.missed(strike, &format!("{error:#}")),
        }
    }

    /// Sets a quota on the bucket for a while.
    pub(super) async fn quota(&self, index: usize) {
        let Some((client, life)) = self.asked(index) else { return };
        let limit = self.dice.below(300_000);
        let strike = self.recorder.strike("quota", format!("{limit} bytes"));
        let at = self.recorder.now_us();
        self.world.note_quota();
        let setting = life.spawn(async move { client.set_quota(&bucket(), Some(limit)).await });
        let came = match self.within_timeout(setting).await {
            Some(Ok(_)) => Ok("all ranges go by it"),
            Some(Err(failure)) => Err(failure.to_string()),
            None => Err("the node that was asked has died".to_owned()),
        };
        self.rest(500, 4_000).await;
        // If this fails, the quota is removed after the faults.
        self.world.lift_quota(REQUEST_TIMEOUT).await;
        match came {
            Ok(came) => self.recorder.healed(strike, at, came),
            Err(why) => self.recorder.missed(strike, &why),
        }
    }

    /// Saves a backup. One that is reported as complete must pass verification.
    pub(super) async fn backup(&self, index: usize) {
        let Some(Process { host, life, address }) = self.process(index) else { return };
        let strike = self.recorder.strike("backup", Self::name(index));
        let at = self.recorder.now_us();
        let dir = PathBuf::from(BACKUPS).join(self.recorder.now_us().to_string());
        let place = dir.clone();
        let saving = life.spawn(async move {
            let member = Member::at(&host, &address, &Security::Plain);
            let saved = backup::save(&host, &member, &place).await?;
            let verified = backup::verify(&host, &place).await;
            anyhow::Ok((saved, verified))
        });
        let came = match self.within_timeout(saving).await {
            Some(Ok((saved, Ok(verified)))) if saved == verified => Ok("it was saved and verified"),
            Some(Ok((_, verified))) if self.world.look(index, Machine::is_dark) == Some(false) => {
                self.recorder.find("R8", format!("a backup is none: {verified:?}"));
                Ok("it was saved, and is damaged")
            }
            Some(Ok(_)) => Err("the node died while it was verified"),
            Some(Err(_)) => Err("no moment of all ranges could be saved"),
            None => Err("the node died, or it took too long"),
        };
        drop(self.world.hardware(index).disk.remove_dir_all(&dir));
        match came {
            Ok(came) => self.recorder.healed(strike, at, came),
            Err(why) => self.recorder.missed(strike, why),
        }
    }

    fn process(&self, index: usize) -> Option<Process> {
        self.world.process(index)
    }

    async fn within_timeout<T>(&self, task: JoinHandle<T>) -> Option<T> {
        within(REQUEST_TIMEOUT, task).await
    }
}
