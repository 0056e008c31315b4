//! Tracks the state of each data directory: opening, serving or out of service.
//!
//! Each directory is opened by its own task, so a slow or failed disk does not delay the others.
//! The content of a disk that is out is *unknown*, never absent (D2): requests for it fail as disk
//! errors, and the disk is not reported as gone.
//!
//! A disk is identified by its superblock, wherever it is mounted. An empty directory that is known
//! to have held a disk is not formatted: its file system is probably unmounted, and mounting it
//! would hide anything written there. If two directories hold the same disk at startup, both are
//! out, because the copy cannot be told from the original. After startup, the one already in
//! service stays.

use crate::DataNodeError;
use ashlar_host::Disk;
use ashlar_store::{Owner, Store, StoreError};
use ashlar_types::{ClusterId, DiskId, NodeId};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// A snapshot of the disks in service.
pub type Stores = Arc<BTreeMap<DiskId, Store>>;

/// The state of a disk on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskCondition {
    /// It is being opened.
    Opening,
    /// Readable and writable.
    Serving,
    /// Still read and counted, but unfit for writes, with the reason. A disk that only fails reads
    /// takes writes until the cluster marks it suspect too.
    Suspect(String),
    /// Out of service, with the reason. Its content is unknown.
    Out(String),
}

impl DiskCondition {
    /// The label used in metrics and responses.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Opening => "opening",
            Self::Serving => "serving",
            Self::Suspect(_) => "suspect",
            Self::Out(_) => "out",
        }
    }

    /// Why the disk is suspect or out.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Opening | Self::Serving => None,
            Self::Suspect(reason) | Self::Out(reason) => Some(reason),
        }
    }
}

/// A data directory and the state of its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskReport {
    /// The directory.
    pub dir: PathBuf,
    /// The id of the disk, if known.
    pub disk: Option<DiskId>,
    /// Its state.
    pub condition: DiskCondition,
}

/// The id of the disk in a directory of a stopped node, or `None` if it is not formatted. Fails for
/// a disk of another cluster or node. Blocks.
pub fn held_disk(
    files: &dyn Disk,
    dir: &Path,
    cluster: ClusterId,
    node: NodeId,
) -> Result<Option<DiskId>, StoreError> {
    Store::held_in(files, dir, Owner { cluster, node })
}

/// The state of a directory.
enum Place {
    Opening { known: Option<DiskId> },
    Open(Store),
    Out(Outage),
}

/// Why a directory is out of service.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    known: Option<DiskId>,
    why: String,
    /// Another directory holds the same disk.
    is_copy: bool,
}

impl Place {
    fn out(known: Option<DiskId>, why: String) -> Self {
        Self::Out(Outage { known, why, is_copy: false })
    }

    fn copy(disk: DiskId, why: String) -> Self {
        Self::Out(Outage { known: Some(disk), why, is_copy: true })
    }

    fn disk(&self) -> Option<DiskId> {
        match self {
            Self::Opening { known } => *known,
            Self::Out(outage) => outage.known,
            Self::Open(store) => Some(store.disk_id()),
        }
    }

    fn condition(&self) -> DiskCondition {
        match self {
            Self::Opening { .. } => DiskCondition::Opening,
            Self::Out(outage) => DiskCondition::Out(outage.why.clone()),
            Self::Open(store) => match store.why_suspect() {
                Some(why) => DiskCondition::Suspect(why),
                None if store.is_index_unavailable() => {
                    DiskCondition::Suspect("the shard index cannot be read".to_owned())
                }
                None => DiskCondition::Serving,
            },
        }
    }
}

/// The data directories of a node.
#[derive(Default)]
pub(crate) struct Disks {
    places: Mutex<BTreeMap<PathBuf, Place>>,
    /// Set after startup. From then on, a disk in service wins over a duplicate.
    is_started: AtomicBool,
    /// The open disks. Updated under the lock of `places`.
    served: watch::Sender<Stores>,
    /// The most recently published states.
    reports: watch::Sender<Vec<DiskReport>>,
}

impl Disks {
    fn places(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Place>> {
        self.places.lock()
    }

    /// The disks in service.
    pub(crate) fn served(&self) -> Stores {
        self.served.borrow().clone()
    }

    /// Subscribes to the set of disks in service.
    pub(crate) fn follow_served(&self) -> watch::Receiver<Stores> {
        self.served.subscribe()
    }

    /// Subscribes to the states of the disks.
    pub(crate) fn follow(&self) -> watch::Receiver<Vec<DiskReport>> {
        self.reports.subscribe()
    }

    /// The current state of each directory.
    pub(crate) fn report(&self) -> Vec<DiskReport> {
        let report = |(dir, place): (&PathBuf, &Place)| DiskReport {
            dir: dir.clone(),
            disk: place.disk(),
            condition: place.condition(),
        };
        self.places().iter().map(report).collect()
    }

    /// Whether a directory is open or being opened.
    pub(crate) fn is_used(&self, dir: &Path) -> bool {
        matches!(self.places().get(dir), Some(Place::Open(_) | Place::Opening { .. }))
    }

    /// Why a disk is not in service. `None` if it is, or if this node does not know it.
    pub(crate) fn why_out(&self, disk: DiskId) -> Option<String> {
        let places = self.places();
        match places.get(&dir_of(&places, disk)?)? {
            Place::Opening { .. } => Some("the disk is still being opened".to_owned()),
            Place::Out(outage) => Some(outage.why.clone()),
            Place::Open(_) => None,
        }
    }

    /// Whether a disk that belongs here is still being opened.
    pub(crate) fn is_opening(&self, disk: DiskId) -> bool {
        let places = self.places();
        let place = dir_of(&places, disk).and_then(|dir| places.get(&dir));
        matches!(place, Some(Place::Opening { .. }))
    }

    /// Marks a directory as being opened. Returns its previous outage, if any.
    pub(crate) fn announce(
        &self,
        dir: &Path,
        known: Option<DiskId>,
    ) -> Result<Option<Outage>, DataNodeError> {
        let mut places = self.places();
        if let Some(Place::Open(_) | Place::Opening { .. }) = places.get(dir) {
            return Err(DataNodeError::Twice(dir.to_owned()));
        }
        match places.insert(dir.to_owned(), Place::Opening { known }) {
            Some(Place::Out(outage)) => Ok(Some(outage)),
            _ => Ok(None),
        }
    }

    /// Records the result of opening a directory. Returns the stores that the caller must close.
    pub(crate) fn settle(&self, dir: &Path, opened: Result<Store, StoreError>) -> Vec<Store> {
        let mut places = self.places();
        let known = places.get(dir).and_then(Place::disk);
        let mut unwanted = Vec::new();
        let place = match opened {
            Ok(store) if !matches!(places.get(dir), Some(Place::Opening { .. })) => {
                // The directory was removed or taken out of service in the meantime.
                return vec![store];
            }
            Ok(store) => match self.take_copies(&mut places, dir, &store, &mut unwanted) {
                None => Place::Open(store),
                Some(why) => {
                    let disk = store.disk_id();
                    unwanted.push(store);
                    Place::copy(disk, why)
                }
            },
            Err(error) => Place::out(known, error.to_string()),
        };
        log_state(dir, known, &place);
        places.insert(dir.to_owned(), place);
        self.publish(&places);
        unwanted
    }

    /// Takes a disk out of service. The caller must close the returned store.
    pub(crate) fn put_out(&self, disk: DiskId, why: &str) -> Option<Store> {
        let mut places = self.places();
        let dir = dir_of(&places, disk)?;
        let place = places.get_mut(&dir)?;
        tracing::error!(dir = %dir.display(), %disk, why, "a disk is out of service");
        let before = std::mem::replace(place, Place::out(Some(disk), why.to_owned()));
        self.publish(&places);
        match before {
            Place::Open(store) => Some(store),
            Place::Opening { .. } | Place::Out(_) => None,
        }
    }

    /// Removes a disk from the node. The caller must close the returned store.
    pub(crate) fn take(&self, disk: DiskId) -> Option<(PathBuf, Option<Store>)> {
        let mut places = self.places();
        let dir = dir_of(&places, disk)?;
        let place = places.remove(&dir)?;
        self.publish(&places);
        match place {
            Place::Open(store) => Some((dir, Some(store))),
            Place::Opening { .. } | Place::Out(_) => Some((dir, None)),
        }
    }

    /// Undoes [`Self::announce`] if the open failed, restoring `before`. Returns the reason for the
    /// failure.
    pub(crate) fn take_back(&self, dir: &Path, before: Option<&Outage>) -> Option<String> {
        let mut places = self.places();
        if !matches!(places.get(dir), Some(Place::Out(_))) {
            return None;
        }
        let place = places.remove(dir)?;
        if let Some(outage) = before {
            places.insert(dir.to_owned(), Place::Out(outage.clone()));
        }
        self.publish(&places);
        place.condition().reason().map(str::to_owned)
    }

    /// Removes all disks. The caller must close the returned stores.
    pub(crate) fn take_all(&self) -> Vec<Store> {
        let mut places = self.places();
        let all = std::mem::take(&mut *places);
        let open = |place| match place {
            Place::Open(store) => Some(store),
            Place::Opening { .. } | Place::Out(_) => None,
        };
        all.into_values().filter_map(open).collect()
    }

    /// Publishes the states of the disks if they have changed.
    pub(crate) fn look(&self) {
        let now = self.report();
        self.reports.send_if_modified(|known| {
            let has_changed = *known != now;
            if has_changed {
                *known = now;
            }
            has_changed
        });
    }

    /// Marks the end of startup.
    pub(crate) fn start_ended(&self) {
        self.is_started.store(true, Ordering::Relaxed);
        self.look();
    }

    /// Returns why a new store is out, if another directory holds the same disk. During startup,
    /// takes that directory out of service too.
    fn take_copies(
        &self,
        places: &mut BTreeMap<PathBuf, Place>,
        dir: &Path,
        store: &Store,
        unwanted: &mut Vec<Store>,
    ) -> Option<String> {
        let disk = store.disk_id();
        let is_copy = |place: &Place| match place {
            Place::Open(open) => open.disk_id() == disk,
            Place::Out(outage) => outage.is_copy && outage.known == Some(disk),
            Place::Opening { .. } => false,
        };
        let copies = places.iter_mut().filter(|(other, place)| *other != dir && is_copy(place));
        let mut found = None;
        for (other, place) in copies {
            let why = same_disk(disk, other, dir);
            found = Some(why.clone());
            if self.is_started.load(Ordering::Relaxed) {
                continue;
            }
            let before = std::mem::replace(place, Place::copy(disk, why));
            log_state(other, Some(disk), place);
            if let Place::Open(open) = before {
                unwanted.push(open);
            }
        }
        found
    }

    fn publish(&self, places: &BTreeMap<PathBuf, Place>) {
        let open = |place: &Place| match place {
            Place::Open(store) => Some((store.disk_id(), store.clone())),
            Place::Opening { .. } | Place::Out(_) => None,
        };
        self.served.send_replace(Arc::new(places.values().filter_map(open).collect()));
    }

    /// Waits until no directory is being opened any more.
    pub(crate) fn all_settled(self: &Arc<Self>) -> BoxFuture<'static, ()> {
        let disks = Arc::clone(self);
        let mut served = self.served.subscribe();
        let is_opening =
            move || disks.places().values().any(|place| matches!(place, Place::Opening { .. }));
        Box::pin(async move { while is_opening() && served.changed().await.is_ok() {} })
    }
}

/// The directory of a disk. An open one is preferred, because the disk may have moved from a
/// directory that is now out.
fn dir_of(places: &BTreeMap<PathBuf, Place>, disk: DiskId) -> Option<PathBuf> {
    let its = places.iter().filter(|(_, place)| place.disk() == Some(disk));
    let likeliest = its.min_by_key(|(_, place)| match place {
        Place::Open(_) => 0,
        Place::Opening { .. } => 1,
        Place::Out(_) => 2,
    });
    likeliest.map(|(dir, _)| dir.clone())
}

fn same_disk(disk: DiskId, first: &Path, second: &Path) -> String {
    let (first, second) = (first.display(), second.display());
    format!("{first} and {second} are the same disk, {disk}: one is a copy; start without it")
}

fn log_state(dir: &Path, known: Option<DiskId>, place: &Place) {
    let dir = dir.display();
    match place {
        Place::Out(outage) => {
            let why = &outage.why;
            tracing::error!(%dir, why, "a disk is out of service");
        }
        Place::Open(store) if known.is_some_and(|known| known != store.disk_id()) => {
            let disk = store.disk_id();
            tracing::warn!(%dir, %disk, "directory holds a different disk than before; serving it under its own disk id");
        }
        Place::Open(_) | Place::Opening { .. } => {}
    }
}
