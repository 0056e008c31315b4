//! Frames: page-aligned buffers, which are reused: touching fresh memory costs more than erasure coding. What
//! a moment of many slow readers has taken beyond what a busy disk needs is given back.

use crate::visits::VISITORS_MAX;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

/// The length of a frame: large shards are written and read in such pieces. Four 64 KiB blocks: with fewer, the hop to a
/// blocking thread is felt; with more, a slow writer holds memory for nothing.
pub(crate) const FRAME_BYTES: usize = 256 * 1024;
const ALIGN: usize = 4096;
/// The size of the idle frames that are kept: two for each request that may be at the disk at once.
const IDLE_BYTES_MAX: usize = 2 * VISITORS_MAX * (FRAME_BYTES + ALIGN);

/// The frames of a store that nobody uses.
#[derive(Default)]
pub(crate) struct FramePool(Mutex<Idle>);

#[derive(Default)]
struct Idle {
    /// The most recently used comes last.
    buffers: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Idle {
    fn remove(&mut self, index: usize) -> Option<Vec<u8>> {
        self.buffers.remove(index).inspect(|memory| self.bytes -= memory.len())
    }
}

impl FramePool {
    /// A frame, of unspecified content.
    pub(crate) fn take(self: &Arc<Self>) -> Frame {
        self.take_at_least(FRAME_BYTES)
    }

    /// A buffer of `length` bytes, rounded up to whole frames.
    pub(crate) fn take_at_least(self: &Arc<Self>, length: usize) -> Frame {
        let bytes = length.next_multiple_of(FRAME_BYTES) + ALIGN;
        let mut idle = self.0.lock();
        let found = idle.buffers.iter().rposition(|memory| memory.len() == bytes);
        let found = found.and_then(|index| idle.remove(index));
        drop(idle);
        let memory = found.unwrap_or_else(|| vec![0; bytes]);
        let start = memory.as_ptr().align_offset(ALIGN);
        assert!(start < ALIGN, "bytes can be aligned to a page");
        Frame { memory, aligned: start..start + bytes - ALIGN, pool: self.clone() }
    }
}

/// A buffer of [`FRAME_BYTES`] or a multiple, aligned for direct I/O. Dropping it gives it back to its pool.
pub(crate) struct Frame {
    memory: Vec<u8>,
    aligned: Range<usize>,
    pool: Arc<FramePool>,
}

impl Frame {
    /// Its first `length` bytes, as bytes that give the frame back when they are dropped.
    pub(crate) fn into_bytes(self, length: usize) -> Bytes {
        Bytes::from_owner(self).slice(..length)
    }
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Deref for Frame {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.memory[self.aligned.clone()]
    }
}

impl DerefMut for Frame {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.aligned.clone()]
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let memory = std::mem::take(&mut self.memory);
        let mut idle = self.pool.0.lock();
        idle.bytes += memory.len();
        idle.buffers.push_back(memory);
        while idle.bytes > IDLE_BYTES_MAX {
            idle.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_used_again_and_not_all_are_kept() {
        let pool = Arc::new(FramePool::default());
        let first = pool.take();
        let place = first.as_ptr();
        drop(first);
        assert_eq!(pool.take().as_ptr(), place);
        let many: Vec<Frame> = (0..3 * VISITORS_MAX).map(|_| pool.take()).collect();
        drop(many);
        assert_eq!(pool.0.lock().buffers.len(), 2 * VISITORS_MAX);
        let place = pool.take_at_least(3 * FRAME_BYTES + 1).as_ptr();
        assert!(pool.0.lock().bytes <= IDLE_BYTES_MAX);
        assert_eq!(pool.take().len(), FRAME_BYTES);
        assert_eq!(pool.take_at_least(4 * FRAME_BYTES).as_ptr(), place);
    }
}
