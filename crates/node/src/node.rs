//! [`DataNode`], the shared state of the data role: its disks, the cluster map against which it
//! validates epochs, and the state of its background work.
//!
//! This module starts and stops the node, adds, removes and monitors disks, and follows the map.
//! Other modules extend the type with requests, moves and the scrub.

use crate::collect::PendingGarbage;
use crate::copy::IncomingMoves;
use crate::departures::Departures;
use crate::disks::Disks;
use crate::gate::{Gate, SlotPlace};
use crate::locations::{Location, Locations};
use crate::pace::Pace;
use crate::scrub::Healing;
use crate::service::DataService;
use crate::throttle::{Throttle, Waiting};
use crate::{DiskCondition, DiskReport, GarbageJudge, Stores, shards};
use ashlar_host::{DiskUsage, Host, Meter, TaskKind};
use ashlar_store::{Owner, Reached, Store, StoreConfig, StoreError};
use ashlar_types::{
    ClusterId, ClusterMap, Disk, DiskId, DiskState, Epoch, Margin, NodeId, Pauses, PgId,
    PlacementGroup, WorkKind,
};
use ashlar_wire::proto::data_server::DataServer;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// How long startup waits for the disks: twice the crash recovery time of the largest. Slower disks
/// enter service when they are open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a disk may take to close. A hung one is recovered at the next start.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of disk checks and throttle updates.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const VANISHED: &str = "the disk was wiped or unmounted: mount it and restart the node, or replace it (ashlar disk replace)";

/// The settings of a data node.
#[derive(Debug, Clone)]
pub struct DataConfig {
    /// This node.
    pub node: NodeId,
    /// The incarnation of this process, which pings report.
    pub incarnation: u64,
    /// Its cluster.
    pub cluster: ClusterId,
    /// One directory per disk. They must exist.
    pub disks: Vec<PathBuf>,
    /// The disk that each directory held when it was last open, if known.
    pub known: BTreeMap<PathBuf, DiskId>,
    /// The saved progress of each disk. An older image is not served.
    pub reached: BTreeMap<DiskId, Reached>,
    /// See [`StoreConfig`].
    pub small_segment_bytes: u64,
    /// See [`StoreConfig`].
    pub large_segment_bytes: u64,
    /// See [`StoreConfig`].
    pub reserve_bytes: u64,
    /// See [`StoreConfig`].
    pub direct_io: bool,
    /// Within this time every block of a disk is verified.
    pub scrub_cycle: Duration,
    /// The rate limit of moves to each disk, lowered under client load. 0 means unlimited.
    pub move_bytes_per_second: u64,
}

/// Why a data node cannot start, or cannot add or remove a disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DataNodeError {
    /// No disk can be served. Contains the reasons.
    #[error("{0}")]
    NoDisk(String),
    /// This node already uses the directory.
    #[error("{0} is already a disk of this node: list each directory once")]
    Twice(PathBuf),
    /// The new disk cannot be opened.
    #[error("{0}")]
    NotAdded(String),
    /// The directory for a new disk is not empty.
    #[error("{0} is not empty: mount the new disk there, or empty it")]
    NotEmpty(PathBuf),
    /// The directory for a new disk holds an unused disk of this node, whose data may be needed.
    #[error(
        "{dir} holds disk {disk} of this node: add it to the node's configuration and restart the node to use it again; \
         empty it only if ashlar disk ls does not show the disk, or shows it as dead or removed"
    )]
    HoldsDisk {
        /// The directory.
        dir: PathBuf,
        /// The disk that it holds.
        disk: DiskId,
    },
    /// The disk is not attached to this node.
    #[error("disk {0} is not attached to this node")]
    NoSuchDisk(DiskId),
}

/// A running data node.
pub struct DataNode {
    pub(crate) host: Host,
    pub(crate) config: DataConfig,
    disks: Arc<Disks>,
    locations: Arc<Mutex<Locations>>,
    stream_memory_bytes: OnceLock<u64>,
    map: watch::Sender<Arc<ClusterMap>>,
    /// The newest map epoch that a peer is known to have.
    heard: watch::Sender<Epoch>,
    /// See [`DataNode::admit`].
    is_admitted: watch::Sender<bool>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) incoming: IncomingMoves,
    pub(crate) pending_garbage: PendingGarbage,
    pub(crate) departures: Departures,
    /// The slots of returned disks whose old shards may be deleted.
    pub(crate) salvaged: Mutex<std::collections::BTreeSet<SlotPlace>>,
    pub(crate) pace: Pace,
    /// Sets the rate of `pace` from client latency.
    throttle: Mutex<Throttle>,
    pub(crate) waiting: Waiting,
    /// The background jobs that are paused.
    pauses: Mutex<Pauses>,
    /// The throughput of the scrub.
    pub(crate) scrubbed: Mutex<Meter>,
    /// The repair state of each disk.
    pub(crate) healing: Mutex<BTreeMap<DiskId, Healing>>,
}

impl std::fmt::Debug for DataNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataNode({})", self.config.node)
    }
}

impl DataNode {
    /// Opens all disks concurrently. Those that fail are out of service, and the start fails only
    /// if all do.
    pub async fn start(host: Host, config: DataConfig) -> Result<Arc<Self>, DataNodeError> {
        let node = Self::start_degraded(host, config).await?;
        let reports = node.disk_reports();
        if reports.iter().all(|report| matches!(report.condition, DiskCondition::Out(_))) {
            return Err(DataNodeError::NoDisk(why_none(&reports)));
        }
        Ok(node)
    }

    /// Like [`Self::start`], but also if no disk opens, so that the failed disks can be replaced online.
    pub async fn start_degraded(
        host: Host,
        config: DataConfig,
    ) -> Result<Arc<Self>, DataNodeError> {
        let disks = Arc::new(Disks::default());
        let throttle = Throttle::new(config.move_bytes_per_second);
        let node = Self {
            host,
            config,
            disks: disks.clone(),
            locations: Arc::default(),
            stream_memory_bytes: OnceLock::new(),
            map: watch::Sender::default(),
            heard: watch::Sender::default(),
            is_admitted: watch::Sender::default(),
            gate: Arc::default(),
            incoming: IncomingMoves::default(),
            pending_garbage: PendingGarbage::default(),
            departures: Departures::default(),
            salvaged: Mutex::default(),
            pace: Pace::new(throttle.rate()),
            throttle: Mutex::new(throttle),
            waiting: Waiting::default(),
            pauses: Mutex::default(),
            scrubbed: Mutex::default(),
            healing: Mutex::default(),
        };
        for dir in &node.config.disks {
            disks.announce(dir, node.config.known.get(dir).copied())?;
        }
        for dir in &node.config.disks {
            node.open(dir, node.config.known.get(dir).copied());
        }
        let opened_in_time = node.host.clock.timeout(OPEN_TIMEOUT, disks.all_settled()).await;
        if opened_in_time.is_err() {
            tracing::warn!("some disks are slow to open; serving the others in the meantime");
        }
        disks.start_ended();
        Ok(Arc::new(node))
    }

    /// Reports directories that share a device as independent disks. For demos and tests.
    pub fn assume_separate_devices(&self) {
        self.locations.lock().ignores_devices = true;
    }

    /// Sets the memory for read-ahead and write queues, which the disks share equally. Only the first call counts.
    pub fn set_stream_memory(&self, bytes: u64) {
        self.stream_memory_bytes.get_or_init(|| bytes);
        self.share_stream_memory(&self.stores());
    }

    fn share_stream_memory(&self, stores: &Stores) {
        if let Some(bytes) = self.stream_memory_bytes.get() {
            stores.values().for_each(|store| store.set_stream_memory(bytes / stores.len() as u64));
        }
    }

    /// Identifies the device of a data directory. Directories with the same value fail together. Does not block.
    pub fn device_of(&self, dir: &Path) -> Option<u64> {
        self.locations.lock().device(dir, self.config.node.0)
    }

    /// Declares that the root has accepted this incarnation. Until then the node may be a stale
    /// image or a clone, and must not report moves as complete (D4).
    pub fn admit(&self) {
        self.is_admitted.send_replace(true);
    }

    /// Waits until [`Self::admit`] has been called.
    pub async fn admitted(&self) {
        drop(self.is_admitted.subscribe().wait_for(|&is_admitted| is_admitted).await);
    }

    /// Opens a directory in the background, after `Disks::announce`.
    fn open(&self, dir: &Path, expects: Option<DiskId>) {
        let owner = Owner { cluster: self.config.cluster, node: self.config.node };
        let (host, disks, dir) = (self.host.clone(), self.disks.clone(), dir.to_owned());
        let config = StoreConfig { expects, ..store_config(&self.config, &dir) };
        let reached = self.config.reached.clone();
        let (locations, files, path) = (self.locations.clone(), host.disk.clone(), dir.clone());
        let opening = async move {
            let location = host.tasks.run_blocking(move || Location::of(&*files, &path)).await;
            locations.lock().by_directory.insert(dir.clone(), location);
            let opened = Store::open_known(&host, &config, owner, &reached)
                .await
                .inspect(Store::coalesce_writes);
            let unwanted = disks.settle(&dir, opened);
            disks.look();
            join_all(unwanted.iter().map(|store| close(&host, store))).await;
        };
        drop(self.host.tasks.spawn(TaskKind::Background("open a disk"), Box::pin(opening)));
    }

    /// Opens a known disk that could not be opened at the start.
    pub(crate) fn open_late(&self, dir: &Path, disk: DiskId) {
        if self.disks.announce(dir, Some(disk)).is_ok() {
            self.open(dir, Some(disk));
        }
    }

    /// The capacity that a new disk in this directory would have. Fails unless the directory is
    /// blank.
    pub async fn offered(&self, dir: &Path) -> Result<DiskUsage, DataNodeError> {
        if self.disks.is_used(dir) {
            return Err(DataNodeError::Twice(dir.to_owned()));
        }
        let (files, place) = (self.host.disk.clone(), dir.to_owned());
        let owner = Owner { cluster: self.config.cluster, node: self.config.node };
        let looked = self.host.tasks.run_blocking(move || {
            let held = Store::held_in(&*files, &place, owner).map_err(|error| error.to_string())?;
            let is_blank = Store::is_blank(&*files, &place).map_err(|error| error.to_string())?;
            let usage = files.usage(&place).map_err(|error| error.to_string())?;
            Ok::<_, String>((held, is_blank.then_some(usage)))
        });
        let (held, usage) = looked.await.map_err(DataNodeError::NotAdded)?;
        if let Some(disk) = held {
            return Err(DataNodeError::HoldsDisk { dir: dir.to_owned(), disk });
        }
        usage.ok_or_else(|| DataNodeError::NotEmpty(dir.to_owned()))
    }

    /// Opens another directory online, and formats it if it is empty. On failure the node is
    /// unchanged. The caller must register the disk with the cluster.
    pub async fn add_disk(&self, dir: &Path) -> Result<Disk, DataNodeError> {
        let before = self.disks.announce(dir, None)?;
        self.open(dir, None);
        let mut served = self.disks.follow_served();
        loop {
            served.mark_unchanged();
            if let Some(disk) = self.disk_in(dir) {
                return Ok(disk);
            }
            if let Some(why) = self.disks.take_back(dir, before.as_ref()) {
                return Err(DataNodeError::NotAdded(why));
            }
            if served.changed().await.is_err() {
                return Err(DataNodeError::NotAdded("the node is shutting down".to_owned()));
            }
        }
    }

    /// Detaches a disk online, and returns its directory. No data is moved: the caller must ensure
    /// that the disk is no longer needed.
    pub async fn close_disk(&self, disk: DiskId) -> Result<PathBuf, DataNodeError> {
        let (dir, store) = self.disks.take(disk).ok_or(DataNodeError::NoSuchDisk(disk))?;
        self.pending_garbage.forget_disk(disk);
        self.disks.look();
        if let Some(store) = store {
            close(&self.host, &store).await;
        }
        Ok(dir)
    }

    /// Takes a disk out of service, for example because it is a stale image or a clone.
    pub async fn put_out(&self, disk: DiskId, why: &str) {
        let store = self.disks.put_out(disk, why);
        self.disks.look();
        if let Some(store) = store {
            close(&self.host, &store).await;
        }
    }

    /// The disks in service, as the node registers them at boot.
    pub fn disks(&self) -> Vec<Disk> {
        self.stores().values().map(|store| self.describe(store)).collect()
    }

    /// The disk that is served from a directory.
    pub fn disk_in(&self, dir: &Path) -> Option<Disk> {
        let stores = self.stores();
        stores.values().find(|store| store.dir() == dir).map(|store| self.describe(store))
    }

    fn describe(&self, store: &Store) -> Disk {
        let usage = store.usage();
        Disk {
            id: store.disk_id(),
            node: self.config.node,
            capacity_bytes: usage.capacity,
            incarnation: store.incarnation(),
            state: if usage.writable { DiskState::Healthy } else { DiskState::Suspect },
        }
    }

    /// A snapshot of the disks in service.
    pub fn stores(&self) -> Stores {
        self.disks.served()
    }

    /// The store of a disk that is served.
    pub fn store(&self, disk: DiskId) -> Option<Store> {
        self.stores().get(&disk).cloned()
    }

    /// Subscribes to the set of disks in service.
    pub fn follow_stores(&self) -> watch::Receiver<Stores> {
        self.disks.follow_served()
    }

    /// Why a disk is out of service, in which case its content is unknown. `None` if it is in
    /// service or does not belong to this node.
    pub fn why_out(&self, disk: DiskId) -> Option<String> {
        self.disks.why_out(disk)
    }

    /// Whether a disk of this node is still being opened: it may be served soon.
    pub(crate) fn is_opening(&self, disk: DiskId) -> bool {
        self.disks.is_opening(disk)
    }

    /// The state of each directory, including those out of service.
    pub fn disk_reports(&self) -> Vec<DiskReport> {
        self.disks.report()
    }

    /// Subscribes to the states of the disks.
    pub fn follow_disks(&self) -> watch::Receiver<Vec<DiskReport>> {
        self.disks.follow()
    }

    /// Periodically checks the usage and health of the disks, and updates the throttle. Runs until
    /// it is dropped.
    pub async fn watch_disks(&self) {
        loop {
            self.look_at_disks().await;
            self.update_throttle();
            self.host.clock.tick(LOOK_EVERY).await;
        }
    }

    /// Checks the disks once. Waits at most a second for a hung one.
    pub async fn look_at_disks(&self) {
        let stores = self.stores();
        self.share_stream_memory(&stores);
        let measures = stores.values().map(|store| async move {
            match self.host.clock.timeout(LOOK_EVERY, store.measure()).await {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(StoreError::NotMounted { disk, .. })) => self.put_out(disk, VANISHED).await,
                Ok(Err(error)) => {
                    tracing::warn!(disk = %store.disk_id(), %error, "cannot read disk usage");
                }
            }
        });
        join_all(measures).await;
        self.disks.look();
        count(&self.disks.report());
    }

    /// Awaits `work`, or returns `None` if the disk hangs.
    pub(crate) async fn unless_hung<T>(
        &self,
        store: &Store,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let silent = async {
            while !store.is_silent() {
                self.host.clock.sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = silent => None,
            done = work => Some(done),
        }
    }

    pub(crate) fn throttle(&self) -> parking_lot::MutexGuard<'_, Throttle> {
        self.throttle.lock()
    }

    /// Updates the rate of moves from the latest client latencies.
    pub(crate) fn update_throttle(&self) {
        let mut throttle = self.throttle();
        throttle.adjust(self.waiting.look(), self.pace.has_moved());
        self.pace.set(throttle.rate());
        #[expect(clippy::cast_precision_loss, reason = "a gauge is for people")]
        metrics::gauge!("ashlar_move_limit_bytes").set(throttle.rate() as f64);
    }

    /// Replaces the set of paused jobs.
    pub fn set_pauses(&self, pauses: Pauses) {
        *self.pauses.lock() = pauses;
    }

    /// Whether a job is paused for data with this fault tolerance.
    pub(crate) fn is_paused(&self, kind: WorkKind, margin: Margin) -> bool {
        self.pauses.lock().hold(kind, margin)
    }

    /// The HTTP routes for shards, to be mounted on the internal port.
    pub fn router(self: &Arc<Self>) -> axum::Router {
        shards::router(self.clone())
    }

    /// The gRPC service, to be mounted beside [`Self::router`]. `judge` confirms deletions.
    pub fn data_service(self: &Arc<Self>, judge: Arc<dyn GarbageJudge>) -> DataServer<DataService> {
        DataServer::new(DataService::new(self.clone(), judge))
    }

    /// Installs a cluster map, unless it is no newer than the current one.
    pub fn set_map(&self, map: Arc<ClusterMap>) {
        self.map.send_if_modified(|known| {
            let is_newer = map.epoch > known.epoch;
            if is_newer {
                // Record departures before any task can see the new map.
                self.departures.compare(self.config.node, known, &map);
                *known = map;
                // For small slots, map changes are the main cost of a move, and every node pays it.
                self.pace.note_move();
            }
            is_newer
        });
    }

    /// Simulates a restart.
    #[cfg(test)]
    pub(crate) fn forget_map(&self) {
        self.map.send_replace(Arc::default());
        self.departures.forget_all();
    }

    /// The current map.
    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        self.map.borrow().clone()
    }

    /// The epoch of the current map.
    pub fn map_epoch(&self) -> Epoch {
        self.map.borrow().epoch
    }

    /// Records that a peer has a map of this epoch.
    pub(crate) fn heard_of(&self, epoch: Epoch) {
        self.heard.send_if_modified(|known| {
            let is_newer = epoch > *known;
            *known = epoch.max(*known);
            is_newer
        });
    }

    /// Whether a peer is known to have a newer map.
    pub fn wants_map(&self) -> bool {
        *self.heard.borrow() > self.map_epoch()
    }

    /// Waits until [`Self::wants_map`] holds.
    pub async fn until_map_wanted(&self) {
        let known = self.map_epoch();
        drop(self.heard.subscribe().wait_for(|heard| *heard > known).await);
    }

    /// Waits for a map newer than `seen`.
    pub(crate) async fn map_changed(&self, seen: Epoch) {
        let mut maps = self.map.subscribe();
        drop(maps.wait_for(|map| map.epoch > seen).await);
    }

    /// Waits until the group has reached `epoch` or is removed. Such a map is known to exist, so
    /// this requests it.
    pub(crate) async fn until_epoch(&self, pg: PgId, epoch: Epoch) {
        let map = self.map();
        if !has_come_to(&map, pg, epoch) {
            // A group's epoch never exceeds the map's, so a newer map exists.
            self.heard_of(map.epoch.next());
        }
        self.group_comes_to(pg, epoch).await;
    }

    /// As [`Self::until_epoch`], without requesting a map that may not exist.
    pub(crate) async fn group_comes_to(&self, pg: PgId, epoch: Epoch) {
        let mut maps = self.map.subscribe();
        drop(maps.wait_for(|map| has_come_to(map, pg, epoch)).await);
    }

    /// Whether a slot is moving to this disk while the map lacks this incarnation. The root may
    /// then still accept a redirect from an earlier one (`redirect.rs`).
    pub(crate) fn may_have_handed_on(&self, at: SlotPlace) -> bool {
        let map = self.map.borrow();
        let moves_here = |group: &PlacementGroup| group.target(at.slot) == Some(at.disk);
        map.groups.get(&at.group).is_some_and(moves_here)
            && map
                .nodes
                .get(&self.config.node)
                .is_some_and(|known| known.incarnation != self.config.incarnation)
    }

    /// Whether a disk is dead or removed, by the map.
    pub(crate) fn is_lost(&self, disk: DiskId) -> bool {
        self.map.borrow().disks.get(&disk).is_some_and(|disk| !disk.state.is_read())
    }

    /// Whether a placement group has been removed.
    pub(crate) fn is_struck_off(&self, pg: PgId) -> bool {
        self.map.borrow().is_struck_off(pg)
    }

    /// The epoch of a placement group, if the current map has it.
    pub(crate) fn pg_epoch(&self, pg: PgId) -> Option<Epoch> {
        self.map.borrow().groups.get(&pg).map(|group| group.epoch)
    }

    /// Closes all disks cleanly, with a timeout for hung ones. Later writes are refused.
    pub async fn stop(&self) {
        let stores = self.disks.take_all();
        join_all(stores.iter().map(|store| close(&self.host, store))).await;
    }
}

/// Whether the group has reached `epoch` in `map`, or has been removed.
fn has_come_to(map: &ClusterMap, pg: PgId, epoch: Epoch) -> bool {
    map.is_struck_off(pg) || map.groups.get(&pg).is_some_and(|group| group.epoch >= epoch)
}

/// Explains why no disk is in service. If the directories held disks, it advises a new directory,
/// because a lost disk cannot be told from an unmounted one.
fn why_none(reports: &[DiskReport]) -> String {
    if reports.is_empty() {
        return "no data directory is configured".to_owned();
    }
    let why: Vec<&str> = reports.iter().filter_map(|report| report.condition.reason()).collect();
    let way_out = match reports.iter().any(|report| report.disk.is_some()) {
        true => "; if all disks are lost, add a new, empty directory to this node's configuration",
        false => "",
    };
    format!("{}{way_out}", why.join("; "))
}

async fn close(host: &Host, store: &Store) {
    if host.clock.timeout(CLOSE_TIMEOUT, store.close()).await.is_err() {
        tracing::warn!(disk = %store.disk_id(), "disk is not responding and was not closed; it will be recovered at the next start");
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge of a few disks")]
fn count(reports: &[DiskReport]) {
    for word in ["opening", "serving", "suspect", "out"] {
        let count = reports.iter().filter(|report| report.condition.word() == word).count();
        metrics::gauge!("ashlar_data_disks", "condition" => word).set(count as f64);
    }
}

fn store_config(config: &DataConfig, dir: &Path) -> StoreConfig {
    StoreConfig {
        dir: dir.to_owned(),
        small_segment_bytes: config.small_segment_bytes,
        large_segment_bytes: config.large_segment_bytes,
        reserve_bytes: config.reserve_bytes,
        expects: None,
        direct_io: config.direct_io,
    }
}
