//! Where the device has failed to read. A bad sector costs the shards that lie there, and these are healed: it says nothing of
//! the rest, however often it is read. Nor does a moment in which all reads fail, because a cable or a controller is reset. But
//! of a disk that goes on failing, now here and now there, what can still be read is to go elsewhere.
//!
//! So it is places that count, and not errors: each of them once, and some time after the one before. Only what the system says
//! of the device makes one. Damaged content does not, nor do too many open files.
//!
//! Nothing of it is kept: whoever has changed the cable opens the disk anew. If it was not the cable, more places will fail.

use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Of so many places a disk is suspect.
pub(crate) const TOO_MANY_PLACES: usize = 10;
/// They count for so long. The scrub reads a small part of a disk in that time: some old bad sectors here and there are not enough.
pub(crate) const COUNTS_FOR: Duration = Duration::from_secs(24 * 3600);
/// Nothing counts that fails so soon behind the last place.
pub(crate) const APART: Duration = Duration::from_secs(5 * 60);
const _: () = assert!(TOO_MANY_PLACES as u64 * APART.as_secs() < COUNTS_FOR.as_secs());
/// What one scratch may cover.
const PLACE_BYTES: u64 = 16 << 20;
/// What Linux says where a device has failed: EIO, ENXIO, ENODEV, ENODATA, EREMOTEIO.
const OF_THE_DEVICE: [i32; 5] = [5, 6, 19, 61, 121];

/// The places of a disk that have failed lately.
pub(crate) struct BadReads {
    clock: Arc<dyn Clock>,
    places: Mutex<Vec<Place>>,
    why: OnceLock<String>,
    /// All failed reads, wherever they were.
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

    /// A read of a file has failed.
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

    /// Why the disk is not to be relied on; `None`: it is.
    pub(crate) fn why(&self) -> Option<String> {
        self.why.get().cloned()
    }
}
