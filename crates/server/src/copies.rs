//! Makes a node independent of any one disk. Every disk holds the node's identity. Where Raft has too few nodes to replicate the
//! metadata, several disks also hold its log and snapshots. See `docs/internals/metadata-copies.md`.
//!
//! | Module | Purpose |
//! |---|---|
//! | `record`, `register` | The node record, its quorums and its changes |
//! | `location`, `files` | Directories and the files in them |
//! | `scan`, `choice`, `digest`, `legacy`, `start` | Which copy a node starts from |
//! | `set`, `disk` | Writing to all copies |
//! | `balance`, `plan`, `resync`, `scrub` | Keeping enough intact copies |
//! | `hang` | Giving up a primary that hangs |
//! | `offline`, `returned` | Commands and recovery |

mod balance;
mod choice;
mod devices;
mod digest;
mod disk;
mod files;
mod hang;
mod legacy;
mod location;
mod offline;
mod owners;
mod plan;
mod record;
mod register;
mod resync;
pub(crate) mod returned;
mod scan;
mod scrub;
mod set;
mod start;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use balance::{DataDisk, Demand};
pub(crate) use offline::{
    Survey, declare_current, files_and_directories, node_directory, owner, recorded_files, reset,
    security, survey,
};
pub(crate) use record::Files;

use crate::config::{NodeConfig, layout};
use anyhow::Result;
use ashlar_host::Host;
use ashlar_meta::LogEnd;
use ashlar_types::DiskId;
use balance::Balancer;
use parking_lot::Mutex;
use record::{Floor, Record};
use set::CopySet;
use start::Opened;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The copies of a running node. Methods that return a `Result` block.
pub(crate) struct Copies {
    set: Arc<CopySet>,
    balancer: Mutex<Balancer>,
    is_stuck: AtomicBool,
    was_replicated: AtomicBool,
}

pub(crate) enum Located {
    Ready(Arc<Copies>),
    /// The node can [`reset`] itself and resync, provided that the cluster has a quorum without it.
    LogLost(Files),
}

impl Copies {
    /// Points `config.dir` at a current copy, and makes `host` write to all of them.
    pub(crate) async fn locate(host: &mut Host, config: &mut NodeConfig) -> Result<Located> {
        let (own, configured) = (host.clone(), config.clone());
        let (set, secondaries) =
            match host.tasks.run_blocking(move || start::open(&own, &configured)).await? {
                Opened::Ready(set, secondaries) => (set, secondaries),
                Opened::LogLost(files) => return Ok(Located::LogLost(files)),
            };
        let balancer = Balancer {
            set: set.clone(),
            home: layout::absolute(&config.dir),
            reserve_bytes: config.meta.reserve_bytes,
            assumes_separate_devices: config.data.assume_separate_devices,
            secondaries,
            failed: BTreeMap::new(),
            devices: devices::DeviceCache::default(),
        };
        if set.root != config.dir {
            tracing::info!(dir = %set.root.display(), "using this node directory");
            config.name = Some(config.name());
            config.dir.clone_from(&set.root);
        }
        host.disk = Arc::new(disk::CopyingDisk(set.clone()));
        Ok(Located::Ready(Arc::new(Self {
            set,
            balancer: balancer.into(),
            is_stuck: false.into(),
            was_replicated: false.into(),
        })))
    }

    /// Must be called after the data disks and before the log is opened. `is_replicated` applies if there is no node record yet.
    pub(crate) fn attach(&self, demand: &Demand, is_replicated: bool) -> io::Result<()> {
        self.was_replicated.store(is_replicated, Ordering::Relaxed);
        self.balancer.lock().attach(demand, is_replicated)
    }

    /// Adds, moves and removes copies to meet the demand.
    pub(crate) fn balance(&self, demand: &Demand) -> io::Result<()> {
        let can_move = self.balancer.lock().step(demand)?;
        self.is_stuck.store(!can_move, Ordering::Relaxed);
        Ok(())
    }

    /// Drops lost copies. Returns a file that the last copy has lost.
    pub(crate) fn probe(&self) -> io::Result<Option<PathBuf>> {
        scrub::probe(&self.set, None)
    }

    /// Like [`Self::probe`], at a cost that does not grow with the number of files. Consecutive rounds cover all of them.
    pub(crate) fn probe_some(&self, round: usize) -> io::Result<Option<PathBuf>> {
        scrub::probe(&self.set, Some(round))
    }

    pub(crate) fn verifiable_files(&self) -> Vec<PathBuf> {
        scrub::verifiable_files(&self.set)
    }

    /// Repairs the copies in which this file is damaged.
    pub(crate) fn verify(&self, name: &Path) -> io::Result<()> {
        scrub::verify(&self.set, name)
    }

    /// For a node that has found damaged metadata: requests a restart if the primary has been repaired since the start.
    pub(crate) fn restart_if_repaired(&self) {
        if self.set.is_primary_repaired.load(Ordering::Relaxed) {
            self.set.restart.request();
        }
    }

    /// Makes a later start refuse a shorter log.
    pub(crate) fn record_log_end(&self, end: LogEnd) -> io::Result<()> {
        self.set.change_state(|state| {
            state.floor = Some(Floor { log_id: end.log_id, lsn: end.next_lsn });
        })
    }

    pub(crate) fn record_replicated(&self, is_replicated: bool) -> io::Result<()> {
        self.set.change_state(|state| state.is_replicated = is_replicated)?;
        self.was_replicated.store(is_replicated, Ordering::Relaxed);
        Ok(())
    }

    /// As [`Self::is_replicated`], without waiting for a change in progress.
    pub(crate) fn was_replicated(&self) -> bool {
        self.was_replicated.load(Ordering::Relaxed)
    }

    /// Whether other nodes can rebuild the log, as last recorded; `None` without a node record. Blocks.
    pub(crate) fn is_replicated(&self) -> Option<bool> {
        let register = self.set.register.lock();
        register.is_established().then_some(register.state.is_replicated)
    }

    /// As [`Self::is_replicated`], but also `None` if it would block.
    pub(crate) fn try_is_replicated(&self) -> Option<bool> {
        let register = self.set.register.try_lock()?;
        register.is_established().then_some(register.state.is_replicated)
    }

    /// The configured node directory, which need not be the one in use. Blocks.
    pub(crate) fn home(&self) -> PathBuf {
        self.balancer.lock().home.clone()
    }

    /// The working directories that have a node record; `None` if it would block.
    pub(crate) fn try_directories(&self) -> Option<Vec<PathBuf>> {
        let register = self.set.register.try_lock()?;
        let working = register.locations.iter().filter(|one| one.is_healthy() && !one.is_hung());
        Some(working.map(|one| one.dir.clone()).collect())
    }

    /// The number of disks with a current copy.
    pub(crate) fn count(&self) -> usize {
        let copies = self.set.members().copies;
        copies
            .iter()
            .filter(|copy| copy.is_healthy())
            .map(|copy| copy.domain())
            .collect::<BTreeSet<_>>()
            .len()
    }

    /// The data disks that vote or hold a copy.
    pub(crate) fn disks_in_use(&self) -> BTreeSet<DiskId> {
        let members = self.set.members();
        members
            .copies
            .iter()
            .chain(&members.voters)
            .filter_map(|location| location.site.lock().disk)
            .collect()
    }

    /// A copy on a disk that is draining, dead or removed.
    pub(crate) fn leaving_copy(&self) -> Option<PathBuf> {
        self.set.members().copies.iter().find(|copy| copy.is_leaving()).map(|copy| copy.node_dir())
    }

    /// Whether no disk that stays can take the metadata.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }

    /// Completes when the node must restart to use another copy.
    pub(crate) async fn until_restart(&self) {
        self.set.restart.requested().await;
    }

    /// Why the copies accept no more writes.
    pub(crate) fn failure(&self) -> Option<String> {
        self.set.halted.get().cloned()
    }

    /// Whether a node that cannot continue would get further after a restart, because its primary is the cause. Blocks.
    pub(crate) fn should_restart(&self) -> bool {
        let set = &*self.set;
        if !set.restart.is_requested() {
            // Each of these halts the copies if it finds the primary failed.
            drop(set.register.lock().commit());
            drop(self.probe().and_then(|_| {
                self.verifiable_files().iter().try_for_each(|name| self.verify(name))
            }));
        }
        self.restart_if_repaired();
        // Without any record, the restart could create a new node.
        let has_record = |location: &Arc<location::Location>| {
            !location.is_hung() && Record::read(&*set.host.disk, &location.dir).is_ok()
        };
        (set.restart.is_requested() && set.locations().iter().any(has_record))
            || self.has_space_elsewhere()
    }

    fn has_space_elsewhere(&self) -> bool {
        let candidates = plan::candidates(&self.set, self.balancer.lock().reserve_bytes, |_| None);
        candidates.iter().any(|one| one.is_short && one.location.id == self.set.primary.id)
            && candidates.iter().any(|one| !one.is_short && !one.location.is_leaving())
    }
}
