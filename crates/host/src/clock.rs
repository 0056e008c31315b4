//! Monotonic time for deadlines, and wall time for display and S3. No correctness decision reads
//! the wall clock.

use futures::future::BoxFuture;
use std::future::Future;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A moment of the monotonic clock: time since the clock was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Monotonic(pub Duration);

impl Add<Duration> for Monotonic {
    type Output = Self;
    fn add(self, span: Duration) -> Self {
        Self(self.0 + span)
    }
}

impl Sub for Monotonic {
    type Output = Duration;
    /// Saturates at zero.
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A deadline has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

/// A clock.
pub trait Clock: Send + Sync {
    /// Never goes back.
    fn now(&self) -> Monotonic;
    /// Milliseconds since 1970; may jump.
    fn wall_ms(&self) -> u64;
    /// Waits.
    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()>;
}

impl dyn Clock {
    /// Waits between two rounds of a periodic task. The wait is shortened by up to 500 ms to end together with those of other
    /// tasks, because waking an idle process costs more than most rounds do.
    pub fn tick(&self, period: Duration) -> BoxFuture<'static, ()> {
        // A task that wakes slightly early must not run twice.
        const EARLY_MS: u64 = 2;
        let divides =
            |step: &u128| period.as_millis() >= *step && period.as_millis().is_multiple_of(*step);
        let Some(step_ms) = [500, 250, 50].into_iter().find(divides) else {
            return self.sleep(period);
        };
        let early = Duration::from_millis(EARLY_MS);
        let past_ns = (self.now().0 + early).as_nanos() % (step_ms * 1_000_000);
        let past = Duration::from_nanos(u64::try_from(past_ns).unwrap_or(0));
        self.sleep(period.saturating_add(early).saturating_sub(past))
    }

    /// Runs `work`, but no longer than `span`; what is not finished by then is dropped.
    pub async fn timeout<F: Future>(&self, span: Duration, work: F) -> Result<F::Output, Elapsed> {
        let deadline = self.sleep(span);
        tokio::select! {
            biased;
            output = work => Ok(output),
            () = deadline => Err(Elapsed),
        }
    }
}

/// The machine's clock; under tokio's paused time, the paused one.
#[derive(Debug)]
pub struct RealClock {
    origin: tokio::time::Instant,
}

impl Default for RealClock {
    fn default() -> Self {
        Self { origin: tokio::time::Instant::now() }
    }
}

impl Clock for RealClock {
    fn now(&self) -> Monotonic {
        Monotonic(self.origin.elapsed())
    }

    fn wall_ms(&self) -> u64 {
        let since_1970 =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
    }

    fn sleep(&self, span: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_end_together_whenever_they_begin() {
        for (start, period, end) in
            [(0, 250, 250), (130, 250, 250), (249, 250, 500), (320, 1000, 1000), (7, 20, 27)]
        {
            let clock: Box<dyn Clock> = Box::new(RealClock::default());
            clock.sleep(Duration::from_millis(start)).await;
            clock.tick(Duration::from_millis(period)).await;
            assert_eq!(clock.now().0, Duration::from_millis(end));
        }
    }
}
