//! Measures recent throughput.

use crate::Monotonic;
use std::time::Duration;

/// The averaging window. A shorter one is noisy, and a longer one lags.
const SPAN: Duration = Duration::from_secs(10);

/// Estimates bytes per second over the last ten seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Meter {
    /// The number of the span that is counted.
    span: u128,
    bytes: u64,
    /// The bytes in the previous span.
    before: u64,
}

impl Meter {
    /// Records `bytes`.
    pub fn add(&mut self, now: Monotonic, bytes: u64) {
        self.turn(now);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Bytes per second. The previous span is weighted by the fraction of the current one that
    /// remains.
    pub fn rate(&mut self, now: Monotonic) -> u64 {
        self.turn(now);
        let to_come = SPAN.as_millis() - now.0.as_millis() % SPAN.as_millis();
        let before = u128::from(self.before) * to_come / SPAN.as_millis();
        let rate = (before + u128::from(self.bytes)) / u128::from(SPAN.as_secs());
        u64::try_from(rate).unwrap_or(u64::MAX)
    }

    fn turn(&mut self, now: Monotonic) {
        let span = now.0.as_millis() / SPAN.as_millis();
        if span == self.span {
            return;
        }
        self.before = if span == self.span + 1 { self.bytes } else { 0 };
        (self.span, self.bytes) = (span, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_seconds_and_ends_with_the_work() {
        let (mut meter, at) = (Meter::default(), |seconds| Monotonic(Duration::from_secs(seconds)));
        for second in 100..120 {
            meter.add(at(second), 50);
        }
        assert_eq!(meter.rate(at(120)), 50);
        assert_eq!(meter.rate(at(125)), 25, "it has stood still for five seconds");
        assert_eq!(meter.rate(at(130)), 0);
        meter.add(at(500), 1000);
        assert_eq!(meter.rate(at(505)), 100);
    }
}
