//! Everything that a simulation must control: clock, randomness, disk, network and tasks.
//!
//! A node accesses the machine only through its [`Host`]. Production uses [`Host::real`]; tests and
//! simulations substitute disks that lose unsynced writes, clocks that jump and networks that
//! partition. No other crate of the product may use `std::time`, `std::fs`, sockets or
//! `tokio::spawn`; `.clippy.toml` enforces this.

mod accepted;
mod backoff;
mod clock;
mod descriptors;
mod device;
mod disk;
mod faulty_disk;
mod http_port;
mod keyed_semaphore;
mod memory;
mod memory_network;
mod meter;
mod mount_table;
mod network;
mod pace;
mod places;
mod platform;
mod random;
mod read_only_disk;
mod readiness;
mod sim;
mod sim_disk;
mod tasks;
mod turns;

pub use backoff::Backoff;
pub use clock::{Clock, Elapsed, Monotonic, RealClock};
pub use descriptors::port_share;
pub use disk::{Disk, DiskUsage, File, OpenMode, RealDisk};
pub use faulty_disk::{Fault, FaultyDisk, Operation, Trouble};
pub use http_port::{Greeted, Http2, HttpPort, count_too_slow, serve_http};
pub use keyed_semaphore::KeyedSemaphore;
pub use memory::memory_limit;
pub use memory_network::MemoryNetwork;
pub use meter::Meter;
pub use network::{Connection, Listener, Network, RealNetwork};
pub use pace::{Pace, PaceLimits, TooSlow};
pub use places::Place;
pub use random::{Random, RealRandom, SeededRandom};
pub use read_only_disk::ReadOnlyDisk;
pub use readiness::Readiness;
pub use sim::{
    DiskConduct, DiskPace, Fabric, Life, Odds, Passage, SimHost, Traffic, WallSkew, Weather,
};
pub use sim_disk::{CutStyle, DiskImage, Moment, SimDisk, sets_of_pieces};
pub use tasks::{LocalTasks, RealTasks, Shutdown, TaskHandle, TaskKind, Tasks};
pub use turns::Turns;

use std::sync::Arc;

/// What a node runs on. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Sockets.
    pub network: Arc<dyn Network>,
    /// Tasks and threads.
    pub tasks: Arc<dyn Tasks>,
    /// Says when to stop.
    pub shutdown: Shutdown,
}

impl Host {
    /// The machine itself. Must be called within a tokio runtime.
    pub fn real() -> Self {
        Self {
            clock: Arc::new(RealClock::default()),
            random: Arc::new(RealRandom),
            disk: Arc::new(RealDisk),
            network: Arc::new(RealNetwork),
            tasks: Arc::new(RealTasks),
            shutdown: Shutdown::default(),
        }
    }

    /// The same machine with another disk.
    #[must_use]
    pub fn with_disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.disk = disk;
        self
    }

    /// Waits for the simulated latency of recent disk calls. Await it between a disk call and the
    /// reply that depends on it. With a real disk it returns at once.
    pub async fn disk_time(&self) {
        let lag = self.disk.lag();
        if !lag.is_zero() {
            self.clock.sleep(lag).await;
        }
    }

    /// The same machine with another network.
    #[must_use]
    pub fn with_network(mut self, network: Arc<dyn Network>) -> Self {
        self.network = network;
        self
    }

    /// The same machine with a separate shutdown signal, for each node of a process.
    #[must_use]
    pub fn with_own_shutdown(mut self) -> Self {
        self.shutdown = Shutdown::default();
        self
    }
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Host")
    }
}
