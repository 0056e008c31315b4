//! How far a node may trust its local copy.

use ashlar_host::{Clock, Monotonic};
use ashlar_types::bug;
use ashlar_types::journal::LEASE;
use std::time::Duration;

/// The state of a node's local copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It has every acknowledged change.
    Leased,
    /// It may lack changes, but is still used.
    Grace,
    /// It was never loaded, or the grace period is over. Requests are answered with 503.
    Expired,
}

/// A reading of both clocks. The monotonic clock stops while a virtual machine is suspended, and the
/// wall clock can be set back, so the one that has advanced more counts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    monotonic: Monotonic,
    wall_ms: u64,
}

impl Moment {
    pub(crate) fn now(clock: &dyn Clock) -> Self {
        Self { monotonic: clock.now(), wall_ms: clock.wall_ms() }
    }

    fn since(self, earlier: Self) -> Duration {
        let monotonic = self.monotonic - earlier.monotonic;
        if bug!("lease-ignores-wall-clock") {
            return monotonic;
        }
        monotonic.max(Duration::from_millis(self.wall_ms.saturating_sub(earlier.wall_ms)))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// When the last poll that won a lease was sent.
    sent: Option<Moment>,
    released: bool,
    /// A request has waited in vain for the root since the last renewal.
    pub(crate) root_unreachable: bool,
}

impl Lease {
    pub(crate) fn renew(&mut self, sent: Moment) {
        (self.sent, self.root_unreachable) = (Some(sent), false);
    }

    pub(crate) fn release(&mut self) {
        self.released = true;
    }

    pub(crate) fn freshness(&self, now: Moment, grace: Duration) -> Freshness {
        match self.sent.map(|sent| now.since(sent)) {
            Some(age) if age < LEASE && !self.released => Freshness::Leased,
            Some(_) if bug!("lease-never-ends") => Freshness::Leased,
            Some(age) if age.saturating_sub(LEASE) < grace => Freshness::Grace,
            _ => Freshness::Expired,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(300);

    fn at(monotonic: u64, wall: u64) -> Moment {
        Moment {
            monotonic: Monotonic::default() + Duration::from_secs(monotonic),
            wall_ms: wall * 1000,
        }
    }

    #[test]
    fn either_clock_ends_a_lease_and_its_grace_period() {
        let mut lease = Lease::default();
        assert_eq!(lease.freshness(at(0, 1000), GRACE), Freshness::Expired);
        lease.renew(at(0, 1000));
        for (now, expected) in [
            (at(9, 1009), Freshness::Leased),
            (at(10, 0), Freshness::Grace),
            (at(0, 1010), Freshness::Grace),
            (at(309, 1309), Freshness::Grace),
            (at(310, 0), Freshness::Expired),
            (at(0, 1310), Freshness::Expired),
        ] {
            assert_eq!(lease.freshness(now, GRACE), expected, "{now:?}");
        }
        assert_eq!(lease.freshness(at(10, 1010), Duration::ZERO), Freshness::Expired);
    }

    #[test]
    fn a_late_answer_does_not_revive_a_released_lease() {
        let mut lease = Lease::default();
        lease.release();
        lease.renew(at(0, 0));
        assert_eq!(lease.freshness(at(0, 0), GRACE), Freshness::Grace);
        assert_eq!(lease.freshness(at(0, 0), Duration::ZERO), Freshness::Expired);
    }
}
