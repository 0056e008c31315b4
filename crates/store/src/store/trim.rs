//! Frees the space that an idle disk holds for future writes: recycled segments, preallocation, and garbage in the active
//! segments, which compaction skips.

use crate::StoreError;
use crate::engine::Core;
use crate::engine::large::SEGMENT_STEP;
use crate::format::Class;
use crate::store::Store;
use std::sync::atomic::Ordering;

impl Store {
    /// Frees unused space if nothing was committed since the previous call. Call it a few times a minute.
    pub async fn trim(&self) -> Result<(), StoreError> {
        let (core, newest) = (self.core.clone(), self.core.acked());
        if core.trimmed_at.swap(newest, Ordering::Relaxed) != newest || !core.takes_writes() {
            return Ok(());
        }
        core.wants_trim.store(true, Ordering::Relaxed);
        core.wake();
        self.core.visits.run(&self.core.host, move || core.trim()).await?
    }

    /// Whether deleting a large shard frees its space. If not, only [`Store::compact_step`] does.
    pub fn holes_free_space(&self) -> bool {
        self.core.holes_free_space
    }
}

impl Core {
    /// Blocks.
    fn trim(&self) -> Result<(), StoreError> {
        let mut allocator = self.allocator.lock();
        if allocator.is_closed {
            return Ok(());
        }
        self.remove_recycled()?;
        let Some(old) = allocator.active.clone() else { return Ok(()) };
        let (end, unused) = (old.header.bytes - old.bytes_left(), old.bytes_left());
        let holds_garbage = !self.holes_free_space && end > SEGMENT_STEP && self.is_sparse(&old);
        if old.is_in_use() || !(holds_garbage || unused > self.growth_bytes()) {
            return Ok(());
        }
        // A start continues in the newest large segment, so the old one needs a successor.
        let next = self.new_segment(Class::Large, SEGMENT_STEP)?;
        self.preallocated_bytes.store(next.bytes_left(), Ordering::Relaxed);
        (allocator.active, allocator.writing) = (Some(next), None);
        if unused > 0 {
            let punched = old.file.open().and_then(|file| file.punch_hole(end, unused));
            punched.map_err(|error| self.write_failed("punch", &old.path, &error))?;
        }
        self.wake();
        Ok(())
    }
}
