//! Dates changes by this node's clock, corrected by the median clock of the metadata nodes.

use crate::Client;
use std::time::Duration;

/// A clock that is ahead by no more than this is not corrected.
const TOLERANCE_MS: u64 = 1000;

impl Client {
    /// The time with which this node dates a change: its clock, unless that was found to differ from most others.
    pub fn write_time_ms(&self) -> u64 {
        self.limit_time_ms(self.0.host.clock.wall_ms()).max(self.majority_clock_ms())
    }

    /// Compares this node's clock with the others, and returns their median. `measure` returns the median, and a time that a
    /// majority of all clocks has not passed.
    pub async fn compare_clock<E>(
        &self,
        measure: impl Future<Output = Result<Option<(u64, u64)>, E>>,
    ) -> Result<Option<u64>, E> {
        // Read first, so that a slow measurement cannot make a correct clock appear to be ahead.
        let (started, own_ms) = (self.0.host.clock.now(), self.0.host.clock.wall_ms());
        Ok(measure.await?.map(|(median_ms, upper_ms)| {
            let is_ahead = own_ms.saturating_sub(upper_ms) > TOLERANCE_MS;
            *self.0.clock_limit.lock() = is_ahead.then_some((started, upper_ms));
            self.note_majority_clock(median_ms);
            median_ms
        }))
    }

    /// Only a clock that was measured to be ahead is limited. A jump alone can also mean that the machine was suspended.
    pub(super) fn limit_time_ms(&self, time_ms: u64) -> u64 {
        let Some((then, upper_ms)) = *self.0.clock_limit.lock() else { return time_ms };
        let limit = Duration::from_millis(upper_ms) + (self.0.host.clock.now() - then);
        time_ms.min(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX))
    }
}
