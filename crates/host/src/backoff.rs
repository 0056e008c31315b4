//! Delays between retries.

use std::time::Duration;

/// A delay that doubles after each failure, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    /// The number of failures since the last reset.
    failures: u32,
}

impl Backoff {
    /// Starts at `first`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// The delay that follows the next failure.
    pub fn delay(&self) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(self.failures)).min(self.max)
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn fail(&mut self) -> Duration {
        let delay = self.delay();
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Returns to the first delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_delay_doubles_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert_eq!([(); 5].map(|()| backoff.fail().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(
            [backoff.delay(), backoff.fail(), backoff.delay()],
            [SECOND, SECOND, 2 * SECOND]
        );
    }

    #[test]
    fn a_long_outage_does_not_overflow() {
        let mut backoff = Backoff::new(SECOND, 60 * SECOND);
        assert_eq!(std::iter::repeat_with(|| backoff.fail()).nth(1_000), Some(60 * SECOND));
    }
}
