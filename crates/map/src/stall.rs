//! Detects an engine whose writes have stopped completing.

use ashlar_catalog::{MapError, OrderedMap, View, Writes};
use ashlar_host::{Clock, Monotonic};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Measures how long the writes to a map have made no progress. Reading it never touches the engine or the disk.
pub struct StallTimer {
    clock: Arc<dyn Clock>,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    calls: usize,
    /// When a call last completed, or started on an idle map.
    since: Monotonic,
}

struct TimedMap {
    map: Arc<dyn OrderedMap>,
    timer: Arc<StallTimer>,
}

impl StallTimer {
    /// Creates a timer with no pending write.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, pending: Mutex::default() })
    }

    /// Wraps `map` so that this timer covers its writes and syncs.
    pub fn watch(self: &Arc<Self>, map: Arc<dyn OrderedMap>) -> Arc<dyn OrderedMap> {
        Arc::new(TimedMap { map, timer: self.clone() })
    }

    /// How long calls have been pending without any of them completing. Zero for an idle map.
    pub fn stalled_for(&self) -> Duration {
        let pending = self.pending.lock();
        if pending.calls == 0 { Duration::ZERO } else { self.clock.now() - pending.since }
    }

    fn time<T>(&self, call: impl FnOnce() -> T) -> T {
        let mut pending = self.pending.lock();
        if pending.calls == 0 {
            pending.since = self.clock.now();
        }
        pending.calls += 1;
        drop(pending);
        let result = call();
        let mut pending = self.pending.lock();
        *pending = Pending { calls: pending.calls - 1, since: self.clock.now() };
        result
    }
}

impl OrderedMap for TimedMap {
    fn view(&self) -> Box<dyn View> {
        self.map.view()
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        // An empty batch completes even on a stalled engine, so it is no sign of progress.
        if writes.0.is_empty() {
            return self.map.write(writes);
        }
        self.timer.time(|| self.map.write(writes))
    }

    fn sync(&self) -> Result<(), MapError> {
        self.timer.time(|| self.map.sync())
    }

    fn tidy(&self) -> Result<(), MapError> {
        self.map.tidy()
    }
}
