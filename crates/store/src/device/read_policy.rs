//! Chooses how far streams read ahead, and which large reads go through the page cache.
//!
//! Read-ahead depends on the speed of the disk. It is measured, because virtual disks often claim to be rotational. Filling the
//! cache costs many times the processor time of a direct read, so a range is admitted only when it is read again.

use super::recent::BlockRange;
use super::transfers::TRANSFER_FRAMES_MAX;
use ashlar_host::Monotonic;
use std::collections::BTreeSet;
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

#[derive(Default)]
pub(crate) struct ReadPolicy {
    lag: Duration,
    last_read_end: Monotonic,
    seen: BTreeSet<BlockRange>,
    seen_earlier: BTreeSet<BlockRange>,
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

    /// Counts a read, and returns whether it should go through the page cache.
    pub(crate) fn admit(&mut self, range: BlockRange) -> bool {
        if self.seen.len() >= RANGES_MAX {
            self.seen_earlier = std::mem::take(&mut self.seen);
        }
        !self.seen.insert(range) || self.seen_earlier.remove(&range)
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
        assert_eq!([(); 2].map(|()| policy.admit(((1, 0), 0, 16))), [false, true]);
        record_queue(&mut policy, 30, 1);
        assert_eq!(policy.window_frames(), FAST_WINDOW_FRAMES);
    }

    #[test]
    fn a_scan_is_not_cached_and_does_not_displace_a_popular_range() {
        let (mut policy, popular) = (ReadPolicy::default(), ((1, 0), 0, 1));
        for offset in 0..3 * RANGES_MAX as u64 {
            assert!(!policy.admit(((2, offset), 0, 1)));
            assert_eq!(policy.admit(popular), offset > 0);
        }
        assert!(policy.seen.len() + policy.seen_earlier.len() <= 2 * RANGES_MAX);
    }
}
