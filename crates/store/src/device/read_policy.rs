//! Chooses how far streams read ahead, and which large reads go through the page cache.
//!
//! Read-ahead depends on the speed of the disk. It is measured, because virtual disks often claim to be rotational. Filling the
//! cache costs many times the processor time of a direct read, so a range is admitted only when it is read again. A range
//! that the kernel has evicted since must qualify again.

use super::recent::BlockRange;
use super::transfers::TRANSFER_FRAMES_MAX;
use ashlar_host::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

/// A fast disk needs less than this for a read, plus the time for its bytes.
const FAST_ACCESS: Duration = Duration::from_millis(2);
const FAST_BYTES_PER_MICROSECOND: u64 = 300;
/// A disk is slow once it is this far behind a fast one. One read adds at most an eighth, so that a pause does not count.
const SLOW_LAG: Duration = Duration::from_millis(100);
/// The size of a read on a fast disk: 2 MiB.
pub(crate) const FAST_WINDOW_FRAMES: usize = 8;
/// The ranges of one generation. Two generations take about 2 MiB.
const RANGES_MAX: usize = 16 * 1024;

/// How a read uses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Direct,
    Buffered,
    /// The range was cached earlier. A stream reads it directly if it has been evicted.
    BufferedIfCached(BlockRange),
    /// Fails instead of waiting for the device.
    CacheOnly,
}

#[derive(Default)]
pub(crate) struct ReadPolicy {
    lag: Duration,
    last_read_end: Monotonic,
    /// Whether each range has been admitted.
    seen: BTreeMap<BlockRange, bool>,
    seen_earlier: BTreeMap<BlockRange, bool>,
    /// A probe has found a cached page. On some file systems every probe fails.
    can_probe: bool,
}

impl ReadPolicy {
    /// Records a read. Time spent behind another read does not count.
    pub(crate) fn record(&mut self, bytes: u64, start: Monotonic, end: Monotonic) {
        let took = end - start.max(self.last_read_end);
        let fast = FAST_ACCESS + Duration::from_micros(bytes / FAST_BYTES_PER_MICROSECOND);
        let limit = (self.lag + SLOW_LAG / 8).min(2 * SLOW_LAG);
        self.lag = (self.lag + took).saturating_sub(fast).min(limit);
        self.last_read_end = self.last_read_end.max(end);
    }

    /// The frames that a stream reads at once.
    pub(crate) fn window_frames(&self) -> usize {
        if self.is_slow() { TRANSFER_FRAMES_MAX } else { FAST_WINDOW_FRAMES }
    }

    /// Counts a read, and returns how it should use the page cache.
    pub(crate) fn admit(&mut self, range: BlockRange) -> Access {
        if self.seen.len() >= RANGES_MAX {
            self.seen_earlier = std::mem::take(&mut self.seen);
        }
        let was_admitted =
            self.seen.get(&range).copied().or_else(|| self.seen_earlier.remove(&range));
        self.seen.insert(range, was_admitted.is_some());
        match was_admitted {
            None => Access::Direct,
            Some(false) => Access::Buffered,
            Some(true) => Access::BufferedIfCached(range),
        }
    }

    /// Decides a read of an admitted range, after a probe of the page cache.
    pub(crate) fn after_probe(&mut self, range: BlockRange, is_cached: bool) -> Access {
        self.can_probe |= is_cached;
        if is_cached || !self.can_probe {
            return Access::Buffered;
        }
        if let Some(is_admitted) = self.seen.get_mut(&range) {
            *is_admitted = false;
        }
        Access::Direct
    }

    fn is_slow(&self) -> bool {
        self.lag >= SLOW_LAG
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records reads of 1 MiB that start together and end at intervals.
    fn record_queue(policy: &mut ReadPolicy, reads: u32, interval_ms: u64) {
        let start = policy.last_read_end;
        for read in 1..=reads {
            policy.record(1 << 20, start, start + read * Duration::from_millis(interval_ms));
        }
    }

    #[test]
    fn seeks_make_a_disk_slow_but_a_queue_or_a_pause_does_not() {
        let mut policy = ReadPolicy::default();
        record_queue(&mut policy, 1000, 1);
        record_queue(&mut policy, 1, 60_000);
        assert_eq!(policy.window_frames(), FAST_WINDOW_FRAMES);
        record_queue(&mut policy, 20, 11);
        assert_eq!(policy.window_frames(), TRANSFER_FRAMES_MAX);
        assert_eq!(
            [(); 2].map(|()| policy.admit(((1, 0), 0, 16))),
            [Access::Direct, Access::Buffered]
        );
        record_queue(&mut policy, 30, 1);
        assert_eq!(policy.window_frames(), FAST_WINDOW_FRAMES);
    }

    #[test]
    fn an_evicted_range_is_read_directly_once_if_probes_work() {
        let (mut policy, range) = (ReadPolicy::default(), ((1, 0), 0, 16));
        let probed = Access::BufferedIfCached(range);
        assert_eq!(
            [(); 3].map(|()| policy.admit(range)),
            [Access::Direct, Access::Buffered, probed]
        );
        let accesses = [false, true, false].map(|is_cached| policy.after_probe(range, is_cached));
        assert_eq!(accesses, [Access::Buffered, Access::Buffered, Access::Direct]);
        assert_eq!([(); 2].map(|()| policy.admit(range)), [Access::Buffered, probed]);
    }

    #[test]
    fn a_scan_is_not_cached_and_does_not_displace_a_popular_range() {
        let (mut policy, popular) = (ReadPolicy::default(), ((1, 0), 0, 1));
        for offset in 0..3 * RANGES_MAX as u64 {
            assert_eq!(policy.admit(((2, offset), 0, 1)), Access::Direct);
            assert_eq!(policy.admit(popular) == Access::Direct, offset == 0);
        }
        assert!(policy.seen.len() + policy.seen_earlier.len() <= 2 * RANGES_MAX);
    }
}
