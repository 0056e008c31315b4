//! Delays between retries.

use std::time::Duration;

/// A delay that doubles after each failure, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    delay: Duration,
}

impl Backoff {
    /// Starts at `first`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, delay: first }
    }

    /// The delay that follows the next failure.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn fail(&mut self) -> Duration {
        let delay = self.delay;
        self.delay = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Continues from another delay.
    pub fn set_delay(&mut self, delay: Duration) {
        self.delay = delay;
    }

    /// Returns to the first delay.
    pub fn reset(&mut self) {
        self.delay = self.first;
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
    fn doubling_continues_from_a_delay_that_was_set() {
        let mut backoff = Backoff::new(SECOND, 60 * SECOND);
        backoff.set_delay(20 * SECOND);
        assert_eq!([(); 3].map(|()| backoff.fail().as_secs()), [20, 40, 60]);
    }
}
