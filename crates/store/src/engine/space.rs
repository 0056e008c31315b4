//! The reserve of free space, and recycled segments.

use crate::StoreError;
use crate::engine::Core;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// The file of an emptied small segment, kept for reuse.
#[derive(Debug)]
pub(crate) struct Recycled {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

/// The division of a disk's reserve.
///
/// | Writer | Leaves free |
/// |---|---|
/// | Shards | The reserve, and the next checkpoint on top of the index's floor |
/// | Index | Three quarters of the reserve |
/// | Compaction | A quarter of the reserve |
/// | Tombstones | Nothing |
///
/// Tombstones are released only by checkpoints, so a full disk must still be able to write one. A
/// checkpoint is about as large as tombstones for all shards, so those fit too.
impl Core {
    /// The space that shards must leave free.
    pub(crate) fn kept_bytes(&self) -> u64 {
        let reserve = self.config.reserve_bytes;
        let next = self.checkpoint_bytes.load(Ordering::Relaxed)
            + self.merge_bytes.load(Ordering::Relaxed);
        // The extra sixteenth allows for shards being written in whole pages.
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

    /// Fails with `Full` unless the index may write `bytes`. Removes recycled segments if
    /// necessary.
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
        // Remove them outside the lock, which usage queries also take.
        while let Some(Recycled { path, .. }) = self.take_recycled() {
            let removed = self.host.disk.remove_file(&path);
            removed.map_err(|e| self.write_failed("remove", &path, &e))?;
        }
        Ok(())
    }
}
