//! Keeps sled from aborting the process when a database on a failed disk is closed.
//!
//! sled syncs its file when the last handle is dropped, and panics if that fails. A node closes its databases at just that
//! moment, to continue on another disk.

use ashlar_host::{Disk, File, OpenMode, RealDisk};
use std::path::Path;

/// Leaves the database open until the process ends, unless its file can be synced. Drop it together with the last tree.
pub(crate) struct CloseGuard {
    db: sled::Db,
    /// Open from the start, so that it is told of every write error that sled's own descriptor is.
    file: Box<dyn File>,
}

impl CloseGuard {
    pub(crate) fn new(db: &sled::Db, dir: &Path) -> std::io::Result<Self> {
        Ok(Self { db: db.clone(), file: RealDisk.open(&dir.join("db"), OpenMode::ReadWrite)? })
    }
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        // After a failed flush, sled skips the sync.
        if self.db.flush().is_ok() && self.file.sync_data().is_err() {
            std::mem::forget(self.db.clone());
        }
    }
}
