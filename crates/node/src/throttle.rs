//! The adaptive throttle, which sets the rate of moves to this node's disks from the latency of
//! client requests.
//!
//! Without clients, moves run at the configured limit. With clients they start at an eighth of it,
//! because one second at full speed would already spoil a minute's 99th percentile. The throttle
//! learns a baseline latency while nothing moves. If requests take a quarter longer during moves,
//! the rate is halved; otherwise it rises by 1/32 of the limit.
//!
//! The rate never falls below an eighth, so that a drain finishes. Latency at that floor is the
//! best available estimate of the baseline, and is learnt slowly, so a change in the workload does
//! not throttle moves forever.
//!
//! Rebuilds are exempt: see `pace::Priority`.

use parking_lot::Mutex;
use std::time::Duration;

/// The smallest useful sample. Fewer requests are carried over to the next one.
const REQUESTS_MIN: u32 = 16;
/// After this many intervals without a sample, the node counts as having no clients.
const QUIET_INTERVALS: u32 = 3;
/// The minimum rate is the limit divided by this.
const MIN_RATE_DIVISOR: u64 = 8;
/// Each increase adds the limit divided by this.
const INCREASE_DIVISOR: u64 = 32;
/// A sample has one part in this many of the baseline's moving average.
const SAMPLE_DIVISOR: u32 = 8;
/// The same for a slow sample at the minimum rate, which moves may have caused.
const SUSPECT_SAMPLE_DIVISOR: u32 = 64;
/// Latency may exceed the baseline by one part in this many. The goal is at most 50% more at the
/// 99th percentile, but samples are too small to measure that, and they show a delay only after it
/// has happened.
const TOLERANCE_DIVISOR: u32 = 4;

/// The kind of latency that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The time until the first piece of a shard is read.
    Read,
    /// The time from the last received byte until the shard is durable.
    Write,
}

/// The mean latency of each kind, if there were enough requests.
pub(crate) type Waits = [Option<Duration>; 2];

/// The count and total latency of requests since the last sample.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Mutex<[(u32, Duration); 2]>);

impl Waiting {
    pub(crate) fn took(&self, awaited: Awaited, time: Duration) {
        let mut seen = self.0.lock();
        let (count, sum) = &mut seen[awaited as usize];
        *count = count.saturating_add(1);
        *sum = sum.saturating_add(time);
    }

    /// Takes the mean of each kind that has enough requests, and resets it.
    pub(crate) fn look(&self) -> Waits {
        let mut seen = self.0.lock();
        let look = |seen: &mut (u32, Duration)| {
            let is_enough = seen.0 >= REQUESTS_MIN;
            is_enough.then(|| std::mem::take(seen)).map(|(count, sum)| sum / count)
        };
        seen.each_mut().map(look)
    }
}

/// Computes the rate limit of moves to each disk.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// The configured limit. 0 means unlimited, and disables the throttle.
    most: u64,
    rate: u64,
    /// The baseline latency without moves.
    usual: Waits,
    /// The intervals since the last sample.
    quiet_intervals: u32,
    /// Whether a move was active in the last interval.
    has_moved: bool,
}

impl Throttle {
    /// Starts at the full rate, as without clients.
    pub(crate) fn new(most: u64) -> Self {
        Self {
            most,
            rate: most,
            usual: [None; 2],
            quiet_intervals: QUIET_INTERVALS,
            has_moved: false,
        }
    }

    /// The current limit in bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Whether client load keeps the rate below the configured limit.
    pub(crate) fn yields(&self) -> bool {
        self.rate < self.most
    }

    /// The rate in thousandths of the configured limit. `None` if there are no clients or no limit.
    pub(crate) fn per_mille(&self) -> Option<u32> {
        let has_clients = self.most > 0 && self.quiet_intervals < QUIET_INTERVALS;
        has_clients.then(|| u32::try_from(self.part_of(1000)).unwrap_or(1000))
    }

    /// Scales `all` by the ratio of the rate to the limit. The result is at least 1.
    pub(crate) fn part_of(&self, all: usize) -> usize {
        let part = (all as u128 * u128::from(self.rate)).checked_div(u128::from(self.most));
        part.and_then(|part| usize::try_from(part).ok()).unwrap_or(all).max(1)
    }

    /// The rate for repair and re-encoding. Their requests look like client traffic and would keep
    /// the rate at its floor, so they are throttled only while moves are active.
    pub(crate) fn repair_rate(&self) -> u64 {
        if self.has_moved { self.rate } else { self.most }
    }

    /// Adjusts the rate after an interval. `has_moved` is whether this node did any work for a
    /// move in it.
    pub(crate) fn adjust(&mut self, seen: Waits, has_moved: bool) {
        let (are_known, are_seen) = (self.usual != [None; 2], seen != [None; 2]);
        self.has_moved = has_moved;
        self.quiet_intervals = if are_seen { 0 } else { self.quiet_intervals.saturating_add(1) };
        let are_slow = self.learn(seen);
        self.rate = if self.quiet_intervals >= QUIET_INTERVALS {
            self.most
        } else if !has_moved || !are_known {
            self.least()
        } else if are_slow {
            (self.rate / 2).max(self.least())
        } else if are_seen {
            self.rate.saturating_add(self.most / INCREASE_DIVISOR).min(self.most)
        } else {
            self.rate
        };
    }

    fn least(&self) -> u64 {
        self.most.div_ceil(MIN_RATE_DIVISOR)
    }

    /// Updates the baseline, and returns whether any latency exceeded its tolerance.
    fn learn(&mut self, seen: Waits) -> bool {
        let (is_least, mut are_slow) = (self.rate <= self.least(), false);
        for (usual, seen) in self.usual.iter_mut().zip(seen) {
            let Some(seen) = seen else { continue };
            let usual = usual.get_or_insert(seen);
            are_slow |= seen > *usual + *usual / TOLERANCE_DIVISOR;
            let part = match (self.has_moved && seen > *usual, is_least) {
                (false, _) => SAMPLE_DIVISOR,
                (true, true) => SUSPECT_SAMPLE_DIVISOR,
                (true, false) => continue,
            };
            *usual = (*usual * (part - 1) + seen) / part;
        }
        are_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: u64 = 128 << 20;

    fn reads(millis: u64) -> Waits {
        [Some(Duration::from_millis(millis)), None]
    }

    /// A throttle at the full rate, with a baseline of ten milliseconds.
    fn used_to_ten() -> Throttle {
        let mut throttle = Throttle::new(MOST);
        (0..60).for_each(|_| throttle.adjust(reads(10), false));
        (0..28).for_each(|_| throttle.adjust(reads(10), true));
        assert_eq!(throttle.rate(), MOST);
        throttle
    }

    #[test]
    fn moves_begin_slowly_among_clients_and_repairs_yield_only_with_them() {
        let mut throttle = used_to_ten();
        let all = |it: &Throttle| (it.rate(), it.per_mille(), it.part_of(4), it.repair_rate());
        assert_eq!(all(&throttle), (MOST, Some(1000), 4, MOST));
        throttle.adjust(reads(10), false);
        assert_eq!(all(&throttle), (MOST / 8, Some(125), 1, MOST));
        (0..12).for_each(|_| throttle.adjust(reads(10), true));
        assert_eq!(all(&throttle), (MOST / 2, Some(500), 2, MOST / 2));
    }

    /// As on a node that was started in the middle of a rebuild.
    #[test]
    fn what_clients_wait_beside_moves_at_full_speed_does_not_stay_usual() {
        let mut throttle = Throttle::new(MOST);
        throttle.adjust(reads(20), true);
        assert_eq!(throttle.rate(), MOST / 8);
        (0..8).for_each(|_| throttle.adjust(reads(10), true));
        let before = throttle.rate();
        throttle.adjust(reads(20), true);
        assert_eq!(throttle.rate(), before / 2);
    }

    #[test]
    fn the_rate_is_halved_while_clients_wait_longer_and_rises_slowly_afterwards() {
        let mut throttle = used_to_ten();
        throttle.adjust(reads(12), true);
        assert_eq!(throttle.rate(), MOST, "a fifth longer is borne");
        throttle.adjust(reads(13), true);
        assert_eq!(throttle.rate(), MOST / 2);
        throttle.adjust(reads(30), true);
        assert_eq!(throttle.rate(), MOST / 4);
        throttle.adjust(reads(10), true);
        assert_eq!(throttle.rate(), MOST / 4 + MOST / 32);
        let looks = (1..).find(|_| {
            throttle.adjust(reads(10), true);
            !throttle.yields()
        });
        assert_eq!(looks, Some(23));
    }

    /// Where moves compete for the CPU or the network, this is the only sign of it.
    #[test]
    fn slower_cached_reads_lower_the_rate() {
        let mut throttle = Throttle::new(MOST);
        let reads = |micros| [Some(Duration::from_micros(micros)), None];
        (0..30).for_each(|_| throttle.adjust(reads(40), true));
        throttle.adjust(reads(120), true);
        assert_eq!(throttle.rate(), MOST / 2);
    }

    #[test]
    fn whatever_clients_say_a_rebuild_goes_on() {
        let mut throttle = used_to_ten();
        for millis in (20..2_000).chain([60_000; 100]) {
            throttle.adjust(reads(millis), true);
            assert!(throttle.rate() >= MOST / 8);
        }
    }

    /// The baseline must adapt to larger requests, more clients or another disk.
    #[test]
    fn a_load_that_has_changed_while_data_moves_becomes_usual() {
        let mut throttle = used_to_ten();
        let looks = (1..1_000).find(|_| {
            throttle.adjust(reads(40), true);
            !throttle.yields()
        });
        assert!((60..600).contains(&looks.unwrap_or(0)), "{looks:?}");
    }

    /// Each kind of request is compared with itself.
    #[test]
    fn writes_that_take_longer_than_reads_slow_nothing_down() {
        let mut throttle = used_to_ten();
        let writes = [None, Some(Duration::from_millis(100))];
        throttle.adjust(writes, true);
        throttle.adjust(writes, true);
        assert_eq!(throttle.rate(), MOST);
        throttle.adjust([None, Some(Duration::from_millis(200))], true);
        assert_eq!(throttle.rate(), MOST / 2);
    }

    #[test]
    fn without_clients_it_goes_as_fast_as_it_may_and_without_a_limit_nobody_yields() {
        let mut throttle = Throttle::new(MOST);
        throttle.adjust([None; 2], false);
        assert_eq!(throttle.rate(), MOST);
        throttle.adjust(reads(10), false);
        (1..QUIET_INTERVALS).for_each(|_| throttle.adjust([None; 2], true));
        assert_eq!(throttle.rate(), MOST / 8, "a few may still be at work");
        throttle.adjust([None; 2], true);
        assert_eq!(throttle.rate(), MOST);
        let mut free = Throttle::new(0);
        free.adjust(reads(1), false);
        free.adjust(reads(100), true);
        assert_eq!((free.rate(), free.per_mille(), free.part_of(4)), (0, None, 4));
    }

    #[test]
    fn few_requests_wait_for_more() {
        let waiting = Waiting::default();
        let some = |count| {
            (0..count).for_each(|_| waiting.took(Awaited::Write, Duration::from_millis(4)));
        };
        some(REQUESTS_MIN - 1);
        assert_eq!(waiting.look(), [None; 2]);
        some(1);
        assert_eq!(waiting.look(), [None, Some(Duration::from_millis(4))]);
        assert_eq!(waiting.look(), [None; 2], "they are forgotten");
    }
}
