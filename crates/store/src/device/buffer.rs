//! Frames: page-aligned buffers. They are pooled, because touching fresh memory costs more than
//! erasure coding. After a burst, idle frames beyond the needs of a busy disk are freed.

use super::huge_pages::{Arena, HUGE_FRAMES};
use super::visits::VISITORS_MAX;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

/// The unit in which large shards are read and written: four 64 KiB blocks. With fewer, the switch
/// to a blocking thread is noticeable; with more, a slow writer wastes memory.
pub(crate) const FRAME_BYTES: usize = 256 * 1024;
const ALIGN: usize = 4096;
/// The size of the idle frames that are kept: two for each request that may be at the disk at once.
const IDLE_BYTES_MAX: usize = 2 * VISITORS_MAX * (FRAME_BYTES + ALIGN);

/// The idle frames of a store.
pub(crate) struct FramePool {
    /// Used before the heap.
    arena: &'static Arena,
    idle: Mutex<Idle>,
}

impl Default for FramePool {
    fn default() -> Self {
        Self { arena: &HUGE_FRAMES, idle: Mutex::default() }
    }
}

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

    /// A copy of `bytes` that is aligned, and padded with zeros to whole pages.
    pub(crate) fn pages_of(self: &Arc<Self>, bytes: &[u8]) -> Bytes {
        let length = bytes.len().next_multiple_of(ALIGN);
        let mut frame = self.take_at_least(length);
        frame[..bytes.len()].copy_from_slice(bytes);
        frame[bytes.len()..length].fill(0);
        frame.into_bytes(length)
    }

    /// A buffer of `length` bytes, rounded up to whole frames.
    pub(crate) fn take_at_least(self: &Arc<Self>, length: usize) -> Frame {
        if length <= FRAME_BYTES
            && let Some(frame) = self.arena.take()
        {
            return Frame { memory: Memory::Arena(frame), pool: self.clone() };
        }
        let bytes = length.next_multiple_of(FRAME_BYTES) + ALIGN;
        let mut idle = self.idle.lock();
        let found = idle.buffers.iter().rposition(|memory| memory.len() == bytes);
        let found = found.and_then(|index| idle.remove(index));
        drop(idle);
        let memory = found.unwrap_or_else(|| vec![0; bytes]);
        let start = memory.as_ptr().align_offset(ALIGN);
        assert!(start < ALIGN, "bytes can be aligned to a page");
        Frame { memory: Memory::Heap(memory, start..start + bytes - ALIGN), pool: self.clone() }
    }
}

/// A buffer of [`FRAME_BYTES`] or a multiple, aligned for direct I/O. It returns to its pool on
/// drop.
pub(crate) struct Frame {
    memory: Memory,
    pool: Arc<FramePool>,
}

enum Memory {
    Arena(&'static mut [u8]),
    /// An allocation and its aligned part.
    Heap(Vec<u8>, Range<usize>),
}

impl Frame {
    /// The first `length` bytes. The frame returns to its pool when they are dropped.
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
        match &self.memory {
            Memory::Arena(frame) => frame,
            Memory::Heap(memory, aligned) => &memory[aligned.clone()],
        }
    }
}

impl DerefMut for Frame {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Arena(frame) => frame,
            Memory::Heap(memory, aligned) => &mut memory[aligned.clone()],
        }
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let memory = match &mut self.memory {
            Memory::Arena(frame) => return self.pool.arena.give_back(std::mem::take(frame)),
            Memory::Heap(memory, _) => std::mem::take(memory),
        };
        let mut idle = self.pool.idle.lock();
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

    fn pool_with_arena(frames: usize) -> Arc<FramePool> {
        let arena = Box::leak(Box::new(Arena::new(frames * FRAME_BYTES)));
        Arc::new(FramePool { arena, idle: Mutex::default() })
    }

    #[test]
    fn the_heap_serves_what_the_arena_cannot() {
        let pool = pool_with_arena(2);
        for _ in 0..2 {
            let frames =
                [FRAME_BYTES + 1, 1, FRAME_BYTES, 1].map(|bytes| pool.take_at_least(bytes));
            let in_arena = frames.each_ref().map(|frame| matches!(frame.memory, Memory::Arena(_)));
            assert_eq!(in_arena, [false, true, true, false]);
            assert!(frames.iter().all(|frame| frame.as_ptr().align_offset(ALIGN) == 0));
        }
    }

    #[test]
    fn frames_are_used_again_and_not_all_are_kept() {
        let pool = pool_with_arena(0);
        let first = pool.take();
        let place = first.as_ptr();
        drop(first);
        assert_eq!(pool.take().as_ptr(), place);
        let many: Vec<Frame> = (0..3 * VISITORS_MAX).map(|_| pool.take()).collect();
        drop(many);
        assert_eq!(pool.idle.lock().buffers.len(), 2 * VISITORS_MAX);
        let place = pool.take_at_least(3 * FRAME_BYTES + 1).as_ptr();
        assert!(pool.idle.lock().bytes <= IDLE_BYTES_MAX);
        assert_eq!(pool.take().len(), FRAME_BYTES);
        assert_eq!(pool.take_at_least(4 * FRAME_BYTES).as_ptr(), place);
    }
}
