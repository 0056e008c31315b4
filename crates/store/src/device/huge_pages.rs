//! Frames in huge pages, shared by all disks of the process.
//!
//! A direct write needs one DMA segment for each physically contiguous part of its buffer: up to 64 for a frame on the heap, and
//! one for a frame in a huge page. Virtual disks in particular are limited by the number of segments.

use super::buffer::FRAME_BYTES;
use memmap2::MmapMut;
use parking_lot::Mutex;
use std::sync::LazyLock;

/// Pages are allocated on first use and are never freed.
const BYTES_PER_CORE: usize = 8 << 20;
/// The arena may also take this fraction of the available memory, if that is more.
const MEMORY_DIVISOR: u64 = 256;
const BYTES_MAX: usize = 512 << 20;

pub(crate) static HUGE_FRAMES: LazyLock<Arena> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let share = ashlar_host::memory_limit().unwrap_or(0) / MEMORY_DIVISOR;
    let share = usize::try_from(share).unwrap_or(BYTES_MAX).next_multiple_of(BYTES_PER_CORE);
    Arena::new((cores * BYTES_PER_CORE).max(share).min(BYTES_MAX))
});

/// A fixed number of page-aligned frames. The most recently returned one is used first.
pub(crate) struct Arena(Mutex<Vec<&'static mut [u8]>>);

impl Arena {
    /// The arena is empty if the memory cannot be mapped.
    pub(crate) fn new(bytes: usize) -> Self {
        let Ok(memory) = MmapMut::map_anon(bytes) else { return Self(Mutex::default()) };
        #[cfg(target_os = "linux")]
        if let Err(error) = memory.advise(memmap2::Advice::HugePage) {
            tracing::debug!(%error, "transparent huge pages are not available");
        }
        Self(Mutex::new(Box::leak(Box::new(memory)).rchunks_exact_mut(FRAME_BYTES).collect()))
    }

    pub(crate) fn take(&self) -> Option<&'static mut [u8]> {
        self.0.lock().pop()
    }

    pub(crate) fn give_back(&self, frame: &'static mut [u8]) {
        self.0.lock().push(frame);
    }
}
