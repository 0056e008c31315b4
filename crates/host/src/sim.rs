//! Simulated machines that run in one thread, on virtual time.
//!
//! A [`SimHost`] has a disk and an address on a [`Fabric`]. Each [`SimHost::boot`] starts a process
//! run, a [`Life`], whose tasks, connections and disk handles end together at a kill or power loss.
//! All waits use tokio's paused clock, which jumps to the next timer when no task can run. All
//! randomness comes from one seed, so runs are reproducible, given a current-thread runtime with
//! `start_paused` and `rng_seed`, and one run per process.
//!
//! CPU time and memory are not modelled: only disk and network operations take virtual time.

mod clock;
mod conduct;
mod fabric;
mod life;
mod odds;
mod pipe;

pub use clock::WallSkew;
pub use conduct::{DiskConduct, DiskPace};
pub use fabric::{Fabric, Passage, Traffic, Weather};
pub use life::Life;
pub use odds::Odds;

use crate::faulty_disk::FaultyDisk;
use crate::random::{Random, SeededRandom};
use crate::sim_disk::{CutStyle, SimDisk};
use crate::{Host, Shutdown};
use clock::SimClock;
use fabric::{Absence, SimNetwork};
use life::SimTasks;
use odds::SimRandom;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A machine.
pub struct SimHost {
    address: IpAddr,
    fabric: Fabric,
    disk: SimDisk,
    conduct: DiskConduct,
    faulty: Mutex<Option<FaultyDisk>>,
    skew: WallSkew,
    odds: Odds,
    seed: u64,
    boots: AtomicU64,
}

impl std::fmt::Debug for SimHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimHost({})", self.address)
    }
}

impl SimHost {
    /// A machine with an empty disk, and randomness from `seed`.
    pub fn new(fabric: &Fabric, address: IpAddr, seed: u64) -> Self {
        Self {
            address,
            fabric: fabric.clone(),
            disk: SimDisk::new(),
            conduct: DiskConduct::default(),
            faulty: Mutex::default(),
            skew: WallSkew::default(),
            odds: Odds::default(),
            seed,
            boots: AtomicU64::new(0),
        }
    }

    /// Its address on the fabric.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Its disk, which persists across boots.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// How its disk behaves.
    pub fn conduct(&self) -> &DiskConduct {
        &self.conduct
    }

    /// The fault injector of the latest boot. The next boot starts without faults.
    pub fn faulty(&self) -> Option<FaultyDisk> {
        self.faulty.lock().clone()
    }

    /// The offset of its wall clock.
    pub fn skew(&self) -> &WallSkew {
        &self.skew
    }

    /// The probability of rare code paths in its processes.
    pub fn odds(&self) -> &Odds {
        &self.odds
    }

    /// Starts a process on it.
    pub fn boot(&self) -> (Host, Life) {
        let boot = self.boots.fetch_add(1, Ordering::Relaxed);
        self.fabric.appear(self.address);
        let faulty = FaultyDisk::new(Arc::new(self.disk.boot()));
        *self.faulty.lock() = Some(faulty.clone());
        let disk = self.conduct.of(Arc::new(faulty));
        // neighbouring seeds of a ChaCha stream have nothing in common
        let stream = SeededRandom::new(self.seed ^ (boot << 32));
        let random = Arc::new(SimRandom { stream, odds: self.odds.clone() });
        let life = Life::new(random.next_u64(), self.conduct.clone());
        let host = Host {
            clock: Arc::new(SimClock::new(self.skew.clone())),
            random,
            tasks: Arc::new(SimTasks { life: life.clone() }),
            disk,
            network: Arc::new(SimNetwork::new(self.fabric.clone(), self.address)),
            shutdown: Shutdown::default(),
        };
        (host, life)
    }

    /// The process is killed: what it has written stays, its peers see their connections break.
    pub async fn kill(&self, life: &Life) {
        self.disk.cut(CutStyle::KeepAll);
        self.fabric.vanish(self.address, Absence::Killed);
        life.end().await;
    }

    /// Simulates a power loss. `style` decides which unsynced writes survive, and peers are not
    /// notified.
    pub async fn cut_power(&self, life: &Life, style: CutStyle) {
        self.disk.cut(style);
        self.fabric.vanish(self.address, Absence::Dark);
        life.end().await;
    }
}
