//! A rate limiter for each destination: a transfer waits until the earlier ones have used their
//! time.

use crate::Monotonic;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time at which each destination's reservations end.
#[derive(Debug)]
pub struct Turns<P>(Mutex<BTreeMap<P, Monotonic>>);

impl<P> Default for Turns<P> {
    fn default() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<P: Ord> Turns<P> {
    /// Reserves `bytes` and returns when they may be sent. A rate of 0 is unlimited. Idle time
    /// earns no credit.
    pub fn book(&self, place: P, bytes: u64, bytes_per_second: u64, now: Monotonic) -> Monotonic {
        if bytes_per_second == 0 {
            return now;
        }
        let mut through = self.0.lock();
        let through = through.entry(place).or_default();
        let from = now.max(*through);
        *through = from + time_of(bytes, bytes_per_second);
        from
    }

    /// Cancels the reservation of `bytes` made at this rate, so that later transfers need not wait
    /// for them.
    pub fn give_back(&self, place: &P, bytes: u64, bytes_per_second: u64) {
        let mut through = self.0.lock();
        if let Some(through) = through.get_mut(place) {
            *through = Monotonic(through.0.saturating_sub(time_of(bytes, bytes_per_second)));
        }
    }
}

/// The transfer time of `bytes`; zero if the rate is unlimited.
fn time_of(bytes: u64, bytes_per_second: u64) -> Duration {
    let nanos = (u128::from(bytes) * 1_000_000_000).checked_div(u128::from(bytes_per_second));
    Duration::from_nanos(u64::try_from(nanos.unwrap_or(0)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_waits_for_what_was_given_back() {
        let (turns, now) = (Turns::default(), Monotonic(Duration::from_secs(5)));
        let wait = |bytes| turns.book("disk", bytes, 10, now) - now;
        assert_eq!(wait(100), Duration::ZERO);
        turns.give_back(&"disk", 70, 10);
        assert_eq!(wait(20), Duration::from_secs(3));
        turns.give_back(&"disk", 1_000, 10);
        turns.give_back(&"disk", 1_000, 0);
        turns.give_back(&"another", 1_000, 10);
        assert_eq!(wait(20), Duration::ZERO);
        assert_eq!(wait(20), Duration::from_secs(2), "nothing is saved up");
    }
}
