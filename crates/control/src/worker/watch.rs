//! Tracks for how long the root leader has observed the other nodes without interruption.
//!
//! Timeouts that declare a node or disk lost count only from the start of that period.

use ashlar_host::Monotonic;
use std::time::Duration;

/// A longer gap between checks means that this process was stalled, so missing replies prove
/// nothing.
const STANDSTILL: Duration = Duration::from_secs(10);

/// The start of the current period of leadership without a stall.
#[derive(Debug)]
pub(crate) struct Watch {
    looked: Monotonic,
    since: Option<Monotonic>,
}

impl Watch {
    pub(crate) fn begin(now: Monotonic) -> Self {
        Self { looked: now, since: None }
    }

    /// Records a check, and returns the start of the period. `None` after a stall or if not
    /// leading.
    pub(crate) fn look(&mut self, now: Monotonic, leads: bool) -> Option<Monotonic> {
        let has_stood_still = now - self.looked >= STANDSTILL;
        self.looked = now;
        self.since = match has_stood_still || !leads {
            true => None,
            false => Some(self.since.unwrap_or(now)),
        };
        self.since
    }
}
