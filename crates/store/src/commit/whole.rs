//! Large shards that are still in memory at their commit. The committer writes their header, content and trailer together, and adjacent records of a
//! batch share one write.

use crate::StoreError;
use crate::device::buffer::{FRAME_BYTES, FramePool};
use crate::engine::large::Reservation;
use crate::engine::queue::Chunk;
use crate::format::{HEADER_BYTES, PAGE, size};
use std::io::IoSlice;
use std::sync::Arc;

/// A batch ends at this much content: 8 MiB. Its header and trailer pages fit in one frame.
pub(crate) const WHOLE_FRAMES_MAX: usize = 32;
const _: () = assert!(WHOLE_FRAMES_MAX as u64 * 2 * PAGE <= FRAME_BYTES as u64);

/// A record of which nothing is written yet. Its content fills its reservation.
pub(crate) struct WholeRecord {
    pub(crate) reservation: Arc<Reservation>,
    pub(crate) content: Vec<Chunk>,
    pub(crate) trailer: Vec<u8>,
}

impl WholeRecord {
    fn start(&self) -> (u64, u64) {
        (self.reservation.header.generation, self.reservation.header.offset)
    }

    fn end(&self) -> (u64, u64) {
        let (generation, offset) = self.start();
        (generation, offset + self.reservation.header.span)
    }
}

/// Writes the records, without a sync, and calls `on_progress` after each write. Blocks.
pub(crate) fn write(
    pool: &Arc<FramePool>,
    mut records: Vec<WholeRecord>,
    mut on_progress: impl FnMut(),
) -> Result<(), StoreError> {
    records.sort_unstable_by_key(WholeRecord::start);
    for run in records.chunk_by_mut(|left, right| left.end() == right.start()) {
        let first = run[0].reservation.clone();
        let mut frame = pool.take_at_least(run.len() * 2 * size(PAGE));
        let mut slices = Vec::with_capacity(3 * run.len());
        for (record, pages) in run.iter_mut().zip(frame.chunks_exact_mut(2 * size(PAGE))) {
            let Reservation { header, segment, .. } = record.reservation.as_ref();
            pages.fill(0);
            let (before, after) = pages.split_at_mut(size(PAGE));
            before[..HEADER_BYTES].copy_from_slice(&header.encode(segment.seed));
            after[..record.trailer.len()].copy_from_slice(&record.trailer);
            slices.push(IoSlice::new(before));
            slices.extend(record.content.iter_mut().map(Chunk::pages));
            slices.push(IoSlice::new(after));
        }
        first.write_pages(&slices, first.header.offset)?;
        on_progress();
    }
    Ok(())
}
