//! The memory of read-ahead. When it runs short, data that slow consumers have not taken is dropped, to be read again later.

use ashlar_host::Monotonic;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Longer than a fast consumer waits for the other shards of a stripe on busy hard disks.
pub(crate) const EVICTABLE_AFTER: Duration = Duration::from_secs(2);

/// Counts as one frame in use.
pub(crate) type Lease = Arc<()>;

#[derive(Default)]
pub(crate) struct ReadAhead {
    lease: Lease,
    /// With the time of their read, oldest first.
    windows: Mutex<VecDeque<(Monotonic, Weak<Window>)>>,
}

/// The pieces of one read that have not been taken yet, with their offsets in the shard.
#[derive(Default)]
pub(crate) struct Window(Mutex<VecDeque<((u64, Bytes), Lease)>>);

impl ReadAhead {
    pub(crate) fn frames_in_use(&self) -> usize {
        Arc::strong_count(&self.lease) - 1
    }

    /// Leases up to `wanted` frames, and at most half of those that are left of `limit`.
    pub(crate) fn lease(&self, wanted: usize, limit: usize, now: Monotonic) -> Vec<Lease> {
        let mut windows = self.windows.lock();
        let available = || limit.saturating_sub(self.frames_in_use()) / 2;
        while available() < wanted
            && windows.front().is_some_and(|(read_at, _)| now - *read_at >= EVICTABLE_AFTER)
        {
            if let Some(window) = windows.pop_front().and_then(|(_, window)| window.upgrade()) {
                window.0.lock().clear();
            }
        }
        (0..wanted.min(available())).map(|_| self.lease.clone()).collect()
    }

    /// Keeps one piece for each lease.
    pub(crate) fn keep(
        &self,
        pieces: Vec<(u64, Bytes)>,
        leases: Vec<Lease>,
        now: Monotonic,
    ) -> Arc<Window> {
        if leases.is_empty() {
            return Arc::default();
        }
        let window = Arc::new(Window(Mutex::new(pieces.into_iter().zip(leases).collect())));
        let mut windows = self.windows.lock();
        windows.retain(|(_, window)| window.strong_count() > 0);
        windows.push_back((now, Arc::downgrade(&window)));
        window
    }
}

impl Window {
    /// Takes the next piece, if it starts at `offset`.
    pub(crate) fn take(&self, offset: u64) -> Option<Bytes> {
        let ((start, bytes), _lease) = self.0.lock().pop_front()?;
        (start == offset).then_some(bytes)
    }
}
