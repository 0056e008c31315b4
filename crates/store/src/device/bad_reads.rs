//! Decides from read errors when a device is failing and must be drained.
//!
//! A bad sector costs only its own shards, which are repaired, however often it is read. A reset of
//! a cable or controller fails all reads, but only briefly. Neither should condemn the disk, so
//! this counts distinct regions that fail at separate times. Only device errors count, not checksum
//! mismatches or a lack of file descriptors.
//!
//! The state is not persisted. After a cable is replaced the disk is reopened, and if the fault
//! remains, more regions fail.

use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A disk with this many failed regions is suspect.
pub(crate) const TOO_MANY_PLACES: usize = 10;
/// How long a failed region counts. The scrub covers a small part of a disk in this time, so a few
/// old bad sectors do not reach the limit.
pub(crate) const COUNTS_FOR: Duration = Duration::from_secs(24 * 3600);
/// A failure within this time of the last counted one is ignored.
pub(crate) const APART: Duration = Duration::from_secs(5 * 60);
const _: () = assert!(TOO_MANY_PLACES as u64 * APART.as_secs() < COUNTS_FOR.as_secs());
/// The size of a region: the area that one scratch may cover.
const PLACE_BYTES: u64 = 16 << 20;
/// The Linux errors of a failed device: EIO, ENXIO, ENODEV, ENODATA, EREMOTEIO.
const OF_THE_DEVICE: [i32; 5] = [5, 6, 19, 61, 121];

/// The regions of a disk that failed recently.
pub(crate) struct BadReads {
    clock: Arc<dyn Clock>,
    places: Mutex<Vec<Place>>,
    why: OnceLock<String>,
    /// All failed reads, including those that do not count as a region.
    pub(crate) count: AtomicU64,
}

struct Place {
    path: PathBuf,
    number: u64,
    failed: Monotonic,
}

impl BadReads {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, places: Mutex::default(), why: OnceLock::new(), count: AtomicU64::new(0) }
    }

    /// Records a failed read.
    pub(crate) fn note(&self, path: &Path, offset: u64, error: &io::Error) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let is_of_device = |code| OF_THE_DEVICE.contains(&code);
        if !error.raw_os_error().is_some_and(is_of_device) || self.why.get().is_some() {
            return;
        }
        let (now, number) = (self.clock.now(), offset / PLACE_BYTES);
        let mut places = self.places.lock();
        places.retain(|place| now - place.failed < COUNTS_FOR);
        let is_known = places.iter().any(|place| place.path == path && place.number == number);
        let is_soon = places.last().is_some_and(|last| now - last.failed < APART);
        if is_known || is_soon {
            return;
        }
        places.push(Place { path: path.to_owned(), number, failed: now });
        if places.len() < TOO_MANY_PLACES {
            return;
        }
        let path = path.display();
        let why = format!("repeated read errors, most recently in {path}: {error}");
        tracing::error!(why, "disk is failing and its data must be moved; replace the disk");
        drop(self.why.set(why));
    }

    /// Why the disk is considered failing, if it is.
    pub(crate) fn why(&self) -> Option<String> {
        self.why.get().cloned()
    }
}
