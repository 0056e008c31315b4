//! Writes zeros ahead of short records in the active large segment, on disks with slow syncs.
//!
//! The first write to preallocated space changes file system metadata, so its sync needs a journal commit: two seeks and a second
//! flush on a hard disk. For small batches it is cheaper to write the space twice.

use crate::StoreError;
use crate::device::buffer::FRAME_BYTES;
use crate::engine::Core;
use crate::engine::large::Reservation;
use crate::format::{PAGE, size};
use std::io::IoSlice;
use std::time::Duration;

const PREFILL_BYTES: u64 = 4 << 20;
/// A hard disk writes this much in less time than a journal commit takes.
const SMALL_BATCH_BYTES_MAX: u64 = 2 << 20;
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(10);
/// Prefilling starts after this many small batches with slow syncs in a row.
pub(crate) const SLOW_BATCHES_MIN: u32 = 8;

#[derive(Default)]
pub(crate) struct Prefill {
    slow_batches: u32,
    /// The generation and offset at which the zeros end.
    end: (u64, u64),
    /// The current batch is small and wrote to new space.
    measures_sync: bool,
}

impl Prefill {
    /// Call between the writes and the sync of a batch, with the reservations of its large shards. Blocks.
    pub(crate) fn extend(&mut self, core: &Core, batch: &[&Reservation]) -> Result<(), StoreError> {
        let end_of =
            |one: &Reservation| (one.header.generation, one.header.offset + one.header.span);
        let Some(last) = batch.iter().max_by_key(|one| end_of(one)) else { return Ok(()) };
        let is_small = batch.iter().all(|one| one.header.meta.length <= FRAME_BYTES as u64)
            && batch.iter().map(|one| one.header.span).sum::<u64>() <= SMALL_BATCH_BYTES_MAX;
        // A copy-on-write file system gains nothing.
        if !is_small || !core.holes_free_space {
            self.slow_batches = 0;
            return Ok(());
        }
        self.measures_sync = end_of(last) > self.end;
        if self.measures_sync
            && (self.slow_batches >= SLOW_BATCHES_MIN || core.host.random.rarely("prefill-large"))
        {
            self.write_zeros(core, last)?;
        }
        Ok(())
    }

    pub(crate) fn record_sync(&mut self, took: Duration) {
        if std::mem::take(&mut self.measures_sync) {
            self.slow_batches =
                if took >= SLOW_SYNC { self.slow_batches.saturating_add(1) } else { 0 };
        }
    }

    fn write_zeros(&mut self, core: &Core, last: &Reservation) -> Result<(), StoreError> {
        // Held during the write, so that the space is not reserved meanwhile.
        let Some(allocator) = core.allocator.try_lock() else { return Ok(()) };
        let generation = last.header.generation;
        let length = PREFILL_BYTES.min(last.segment.bytes_left() / PAGE * PAGE);
        if length == 0
            || allocator.active.as_ref().is_none_or(|active| active.header.generation != generation)
        {
            return Ok(());
        }
        let from = last.segment.taken().end;
        let mut zeros = core.pool.take();
        zeros.fill(0);
        let slice = |at| IoSlice::new(&zeros[..size(length - at).min(FRAME_BYTES)]);
        last.write_pages(&(0..length).step_by(FRAME_BYTES).map(slice).collect::<Vec<_>>(), from)?;
        self.end = (generation, from + length);
        Ok(())
    }
}
