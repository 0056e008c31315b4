//! Limits the byte rate of moves to each disk. Ordinary moves run at the rate of the adaptive
//! throttle, rebuilds at the configured limit, and groups without redundancy at full speed.

use ashlar_host::{Clock, Monotonic, Turns};
use ashlar_types::{ClusterMap, DiskId, PlacementGroup};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Unused time that moves may make up, such as the gap between two slots.
const BURST: Duration = Duration::from_millis(500);

/// Whether a move slows down under client load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Yielding,
    /// It runs at the configured limit.
    Urgent,
    /// The group has no redundancy left, so no limit applies.
    Critical,
}

impl Priority {
    /// Any move in a group with a dead disk is urgent: a group moves one slot at a time, so a drain would delay the rebuild.
    pub(crate) fn of(map: &ClusterMap, group: &PlacementGroup) -> Self {
        let is_lost = |slot: &_| group.places(*slot).any(|disk| !map.is_read(disk));
        match group.profile.slots().filter(is_lost).count() {
            0 => Self::Yielding,
            lost if lost < usize::from(group.profile.parity) => Self::Urgent,
            _ => Self::Critical,
        }
    }
}

/// A rate limiter for each disk. A caller waits until the bytes booked before it have had their
/// time.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The throttled rate. 0 means unlimited.
    bytes_per_second: AtomicU64,
    /// This node has done work for a move since the last throttle update.
    has_moved: AtomicBool,
    turns: Turns<DiskId>,
    /// The configured rate.
    limit: u64,
    urgent_turns: Turns<DiskId>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: AtomicU64::new(bytes_per_second),
            limit: bytes_per_second,
            ..Self::default()
        }
    }

    /// The throttled rate in bytes per second. 0 means unlimited.
    fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Sets the throttled rate.
    pub(crate) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Records work for a move.
    pub(crate) fn note_move(&self) {
        self.has_moved.store(true, Ordering::Relaxed);
    }

    /// Whether there was work for a move since the previous call.
    pub(crate) fn has_moved(&self) -> bool {
        self.has_moved.swap(false, Ordering::Relaxed)
    }

    /// Waits until `bytes` may be copied to a disk.
    pub(crate) async fn take(
        &self,
        clock: &dyn Clock,
        disk: DiskId,
        bytes: u64,
        priority: Priority,
    ) {
        let now = clock.now();
        let from = self.start_time(disk, bytes, priority, now);
        if from > now {
            clock.sleep(from - now).await;
        }
    }

    fn start_time(
        &self,
        disk: DiskId,
        bytes: u64,
        priority: Priority,
        now: Monotonic,
    ) -> Monotonic {
        let earliest = Monotonic(now.0.saturating_sub(BURST));
        match priority {
            // A burst would delay the clients for which the rate was lowered.
            Priority::Yielding if self.rate() < self.limit => self.book(disk, bytes, now),
            Priority::Yielding => self.book(disk, bytes, earliest),
            Priority::Urgent => self.book_urgent(disk, bytes, earliest),
            Priority::Critical => {
                self.note_move();
                now
            }
        }
    }

    /// Urgent bytes delay yielding moves, but never wait for them.
    fn book_urgent(&self, disk: DiskId, bytes: u64, now: Monotonic) -> Monotonic {
        self.note_move();
        self.turns.book(disk, bytes, self.limit, now);
        self.urgent_turns.book(disk, bytes, self.limit, now)
    }

    /// Books bytes at the throttled rate, and returns when they may start.
    fn book(&self, disk: DiskId, bytes: u64, now: Monotonic) -> Monotonic {
        self.note_move();
        self.turns.book(disk, bytes, self.rate(), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISKS: [DiskId; 2] = [DiskId(1), DiskId(2)];

    fn at(millis: u64) -> Monotonic {
        Monotonic(Duration::from_millis(millis))
    }

    #[test]
    fn each_disk_has_the_rate_and_idle_time_is_not_saved() {
        let pace = Pace::new(1_000_000);
        let book = |disk: usize, bytes, millis| pace.book(DISKS[disk], bytes, at(millis));
        assert_eq!(book(0, 500_000, 0), at(0));
        assert_eq!(book(0, 250_000, 10), at(500));
        assert_eq!(book(1, 500_000, 10), at(10), "another disk");
        assert_eq!(book(0, 1_000, 5_000), at(5_000), "it was idle");
        assert_eq!(book(0, 1_000, 5_000), at(5_001));
        assert!(pace.has_moved() && !pace.has_moved());
        pace.set(500_000);
        assert_eq!(book(1, 500_000, 9_000), at(9_000));
        assert_eq!(book(1, 1, 9_000), at(10_000), "half as fast");
    }

    #[test]
    fn only_critical_moves_exceed_the_limit_and_throttled_moves_do_not_burst() {
        let second_start = |priority, rate| {
            let pace = Pace::new(1_000);
            pace.set(rate);
            pace.start_time(DISKS[0], 2_000, priority, at(60_000));
            pace.start_time(DISKS[0], 2_000, priority, at(60_000))
        };
        assert_eq!(second_start(Priority::Critical, 500), at(60_000));
        assert_eq!(second_start(Priority::Urgent, 500), at(61_500));
        assert_eq!(second_start(Priority::Yielding, 1_000), at(61_500));
        assert_eq!(second_start(Priority::Yielding, 500), at(64_000));
    }

    #[test]
    fn without_a_rate_nobody_waits() {
        let pace = Pace::new(0);
        for _ in 0..3 {
            assert_eq!(pace.book(DISKS[0], u64::MAX, at(7)), at(7));
        }
    }

    #[test]
    fn a_rebuild_keeps_the_configured_rate_while_other_moves_yield() {
        let pace = Pace::new(8_000);
        pace.set(1_000);
        assert_eq!(pace.book(DISKS[0], 8_000, at(0)), at(0));
        assert_eq!(pace.book_urgent(DISKS[0], 8_000, at(0)), at(0));
        assert_eq!(pace.book_urgent(DISKS[0], 8_000, at(0)), at(1_000));
        assert_eq!(pace.book(DISKS[0], 1, at(0)), at(10_000));
    }
}
