//! The average request rate of a range since this node became its leader, reported for leader
//! balancing.
//!
//! Old measurements decay over minutes, so the average follows lasting changes but short bursts do
//! not move leadership. It is meaningful a few seconds after an election, and the balancer waits
//! that long.

use ashlar_host::Monotonic;
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;

/// When the history reaches this length, its weight is halved. In a model of three nodes and twelve
/// ranges whose loads varied by 20% every 30 s, leaders moved once in two hours; with 20 s here, 50
/// times an hour.
const HALVED_AFTER: Duration = Duration::from_secs(600);

/// A decaying average rate.
#[derive(Default)]
pub(crate) struct Pace(Mutex<Past>);

#[derive(Default)]
struct Past {
    /// The time of the last sample, and the total work then.
    looked: Option<(Monotonic, u64)>,
    work: u64,
    lasted: Duration,
}

impl Pace {
    /// Takes a sample. `done` is the cumulative work, or `None` if another node leads, which resets
    /// the average.
    pub(crate) fn look(&self, now: Monotonic, done: Option<u64>) {
        let mut past = self.past();
        let Some(done) = done else {
            *past = Past::default();
            return;
        };
        if let Some((when, before)) = past.looked.replace((now, done)) {
            past.work += done - before;
            past.lasted += now - when;
        }
        if past.lasted >= HALVED_AFTER {
            past.work /= 2;
            past.lasted /= 2;
        }
    }

    /// The rate per second. 0 if another node leads or there is no measurement yet.
    pub(crate) fn a_second(&self) -> u32 {
        let past = self.past();
        let pace = u128::from(past.work) * 1000 / past.lasted.as_millis().max(1);
        u32::try_from(pace).unwrap_or(u32::MAX)
    }

    fn past(&self) -> MutexGuard<'_, Past> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_is_known_soon_follows_the_load_and_begins_anew_with_each_leader() {
        let pace = Pace::default();
        let mut done = 5_000_000;
        // four looks a second
        let mut go_on = |from: u64, seconds: u64, rate: u64| {
            for quarter in from * 4..(from + seconds) * 4 {
                pace.look(Monotonic(Duration::from_millis(quarter * 250)), Some(done));
                done += rate / 4;
            }
            pace.a_second()
        };
        assert_eq!(go_on(0, 5, 8_000), 8_000, "what was done before this node led does not count");
        assert_eq!(go_on(5, 60, 8_000), 8_000);
        let burst = go_on(65, 1, 80_000);
        assert!((8_000..16_000).contains(&burst), "{burst} after a second");
        let busier = go_on(66, 600, 80_000);
        assert!((70_000..=80_000).contains(&busier), "{busier} after ten minutes");
        pace.look(Monotonic(Duration::from_secs(666)), None);
        assert_eq!(pace.a_second(), 0, "another node leads it");
        assert_eq!(go_on(667, 5, 4_000), 4_000);
    }

    #[test]
    fn load_that_comes_and_goes_is_no_other_pace() {
        let (pace, mut done) = (Pace::default(), 0);
        for second in 0..1200 {
            pace.look(Monotonic(Duration::from_secs(second)), Some(done));
            done += if second / 30 % 2 == 0 { 4_000 } else { 12_000 };
            let known = pace.a_second();
            assert!(second < 300 || (7_000..9_000).contains(&known), "{known} after {second} s");
        }
    }
}
