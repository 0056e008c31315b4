//! Decides whether a dated item has reached an age, also while cluster time is behind the clocks.
//!
//! A long outage looks the same as clocks that were wrongly set forward, so cluster time catches up slowly. Items written meanwhile
//! are dated ahead of it. Their age is instead measured with this node's monotonic clock, over the period in which the median clock
//! has not jumped.

use crate::worker::cluster_time::{TimeNow, millis};
use anyhow::{Context as _, Result};
use ashlar_client::Client;
use ashlar_host::{Clock, Monotonic};
use ashlar_types::lifecycle::Due;

/// A larger difference between the median clock and the monotonic clock starts a new period.
const JUMP_MS: u64 = 60_000;

/// The time by which items expire. All values are milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiryTime {
    /// The earlier of cluster time and the median clock. Dates up to this one have passed.
    pub(crate) passed_ms: u64,
    /// The median clock at the start of the current period.
    start_ms: u64,
    /// `start_ms` plus the time that has elapsed since by both clocks.
    end_ms: u64,
}

impl ExpiryTime {
    /// A time that is taken on trust.
    pub(crate) fn at(now_ms: u64) -> Self {
        Self { passed_ms: now_ms, start_ms: now_ms, end_ms: now_ms }
    }

    /// Whether a lifecycle action is due for an item dated `since_ms`.
    pub(crate) fn is_due(self, due: Due, since_ms: u64, day_ms: u64) -> bool {
        due.time_ms(since_ms, day_ms) <= self.passed_ms
            || (matches!(due, Due::Days(_))
                && due.time_ms(since_ms.max(self.start_ms), day_ms) <= self.end_ms)
    }

    /// No action with a later due time is due.
    pub(crate) fn latest_ms(self) -> u64 {
        self.passed_ms.max(self.end_ms)
    }

    /// Items dated before the result have reached `age_ms` within the current period. `None` if the period is shorter.
    pub(crate) fn cutoff_ms(self, age_ms: u64) -> Option<u64> {
        self.end_ms.checked_sub(age_ms).filter(|&date_ms| date_ms >= self.start_ms)
    }
}

/// Tracks the period in which the median clock has not jumped. Starting a new period only delays expiry.
#[derive(Debug, Default)]
pub(crate) struct ExpiryClock {
    start: Option<(Monotonic, u64)>,
}

impl ExpiryClock {
    /// Reads cluster time and the clocks of the metadata nodes.
    pub(crate) async fn read(&mut self, client: &Client, clock: &dyn Clock) -> Result<ExpiryTime> {
        let time = TimeNow::ask(client).await?;
        self.observe(time, clock.now()).context(TOO_FEW_CLOCKS)
    }

    /// `None` if too few clocks answered.
    pub(crate) fn observe(&mut self, time: TimeNow, now: Monotonic) -> Option<ExpiryTime> {
        let (passed_ms, clock_ms) = time.for_expiry().zip(time.median_clock_ms())?;
        let expected_ms =
            |(then, then_ms): (Monotonic, u64)| then_ms.saturating_add(millis(now - then));
        self.start.take_if(|start| expected_ms(*start).abs_diff(clock_ms) > JUMP_MS);
        let start = *self.start.get_or_insert((now, clock_ms));
        Some(ExpiryTime { passed_ms, start_ms: start.1, end_ms: expected_ms(start).min(clock_ms) })
    }
}

/// The median clock, by which new items are dated.
pub(crate) async fn current_date_ms(client: &Client) -> Result<u64> {
    TimeNow::ask(client).await?.median_clock_ms().context(TOO_FEW_CLOCKS)
}

const TOO_FEW_CLOCKS: &str = "too few metadata nodes reported their clocks";

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const DAY: u64 = 86_400_000;

    /// Observes a series of uptime, cluster time and median clock, in days.
    fn after(readings: &[(u64, u64, u64)]) -> ExpiryTime {
        let mut clock = ExpiryClock::default();
        let mut time = None;
        for &(uptime, cluster, median) in readings {
            let now = Monotonic(Duration::from_millis(uptime * DAY));
            time = clock.observe(TimeNow::of(cluster * DAY, Some(median * DAY)), now);
        }
        time.unwrap()
    }

    /// The greatest age in days that an item written on `day` has reached.
    fn age(time: ExpiryTime, day: u64) -> usize {
        (1..).take_while(|&days| time.is_due(Due::Days(days), day * DAY, DAY)).count()
    }

    #[test]
    fn items_written_after_an_outage_age_at_the_real_rate() {
        let time = after(&[(0, 100, 130), (3, 106, 133)]);
        assert_eq!([130, 131, 133].map(|day| age(time, day)), [3, 2, 0]);
        assert_eq!([2, 4].map(|days| time.cutoff_ms(days * DAY)), [Some(131 * DAY), None]);
        assert_eq!(age(time, 90), 16, "older items follow cluster time");
        assert!(!time.is_due(Due::Date(131 * DAY), 130 * DAY, DAY), "and so do dates");
    }

    #[test]
    fn a_forward_jump_ages_nothing() {
        let readings = [(0, 100, 130), (1, 102, 500), (3, 106, 502)];
        assert_eq!(age(after(&readings[..2]), 130), 0);
        assert_eq!([130, 500, 501].map(|day| age(after(&readings), day)), [2, 2, 1]);
    }

    #[test]
    fn a_clock_that_went_back_and_returned_ages_nothing() {
        assert_eq!(age(after(&[(0, 100, 200), (9, 118, 201), (9, 118, 209)]), 201), 0);
    }

    #[test]
    fn cluster_time_that_is_ahead_ages_nothing() {
        assert_eq!(age(after(&[(0, 500, 100), (2, 501, 102)]), 100), 2);
        let unmeasured = TimeNow::of(500 * DAY, None);
        assert!(ExpiryClock::default().observe(unmeasured, Monotonic::default()).is_none());
    }
}
