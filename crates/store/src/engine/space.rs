//! The reserve of free space, and recycled segments.

use crate::StoreError;
use crate::engine::Core;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// A file that the next small segment takes.
#[derive(Debug)]
pub(crate) struct Recycled {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// Who may take what of the room of a disk. Shards leave the reserve, and room for the next checkpoint beside what the index
/// leaves of it: without checkpoints no tombstone ever dies, and a full disk with many shards could not write one any more.
/// The index leaves three quarters of the reserve, moves a quarter of it, tombstones nothing. A checkpoint is about as long
/// as tombstones over all shards: so there is room for these, too.
impl Core {
    /// What shards leave free.
    pub(crate) fn kept_bytes(&self) -> u64 {
        let reserve = self.config.reserve_bytes;
        let next = self.checkpoint_bytes.load(Ordering::Relaxed)
            + self.merge_bytes.load(Ordering::Relaxed);
        // a sixteenth more than the index needs: shards are written in whole pages
        reserve.max((self.left_by_index() + reserve / 16).saturating_add(next))
    }

    /// [`Self::kept_bytes`] without the part that is lent.
    pub(crate) fn shard_floor_bytes(&self) -> u64 {
        let is_lent = self.loans.load(Ordering::Relaxed) > 0;
        self.kept_bytes() - if is_lent { self.config.reserve_bytes / 16 } else { 0 }
    }

    fn left_by_index(&self) -> u64 {
        self.config.reserve_bytes / 4 * 3
    }

    /// Whether something that only saves time may take so much room. What was recycled only saves time, too.
    pub(crate) fn leave_reserve(&self, bytes: u64) -> Result<(), StoreError> {
        let wanted = self.left_by_index().saturating_add(bytes);
        if self.disk_usage()?.free_bytes >= wanted {
            return Ok(());
        }
        self.remove_recycled()?;
        let is_there = self.disk_usage()?.free_bytes >= wanted;
        if is_there { Ok(()) } else { Err(StoreError::Full) }
    }

    /// A file for the next small segment, if there is one.
    pub(crate) fn take_recycled(&self) -> Option<Recycled> {
        self.recycled.lock().pop()
    }

    /// Gives the recycled segments back to the file system.
    pub(crate) fn remove_recycled(&self) -> Result<(), StoreError> {
        // not under the lock: whoever asks how full the disk is looks at them
        while let Some(Recycled { path, .. }) = self.take_recycled() {
            let removed = self.host.disk.remove_file(&path);
            removed.map_err(|e| self.write_failed("remove", &path, &e))?;
        }
        Ok(())
    }
}
