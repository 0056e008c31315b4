//! The timestamps of a range's entries, taken from the root's cluster time instead of the leader's
//! wall clock.
//!
//! A range expires rows by the latest time in any entry, and that time never decreases. A timestamp
//! that is too early, or absent (0), only delays expiry; one that is too late does permanent harm.
//! No node's wall clock is therefore used, even in a new cluster, where expiry waits for the first
//! cluster time.

use ashlar_host::{Host, Monotonic};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The limit for extrapolating cluster time with the monotonic clock. The root's leader advances
/// cluster time every minute. After a longer gap it may have stopped, and timestamps must not run
/// ahead of it.
const EXTRAPOLATION_MAX: Duration = Duration::from_secs(120);

/// The source of timestamps for one range's entries.
pub(crate) struct EntryTime {
    host: Host,
    /// The latest known cluster time, and when this node first learned it.
    told: Mutex<Option<(Monotonic, u64)>>,
    /// The latest applied time.
    applied_ms: AtomicU64,
}

impl EntryTime {
    pub(crate) fn new(host: &Host) -> Self {
        Self { host: host.clone(), told: Mutex::default(), applied_ms: AtomicU64::new(0) }
    }

    /// Records the root's cluster time.
    pub(crate) fn note(&self, time_ms: u64) {
        let mut told = self.told.lock();
        if told.is_none_or(|(_, known_ms)| known_ms < time_ms) {
            *told = Some((self.host.clock.now(), time_ms));
        }
    }

    /// Records the range's time after an applied entry.
    pub(crate) fn note_applied(&self, time_ms: u64) {
        self.applied_ms.store(time_ms, Ordering::Relaxed);
    }

    /// Whether the range has a time, or the next entry gives it one.
    pub(crate) fn is_known(&self) -> bool {
        self.applied_ms.load(Ordering::Relaxed) > 0 || self.of_next_entry() > 0
    }

    /// The range's time once its next entry is applied.
    pub(crate) fn after_next_entry(&self) -> u64 {
        self.of_next_entry().max(self.applied_ms.load(Ordering::Relaxed))
    }

    /// The timestamp for the next entry, or 0 if the cluster time is unknown.
    pub(crate) fn of_next_entry(&self) -> u64 {
        let told = *self.told.lock();
        match told {
            Some((since, time_ms)) => {
                let gone = (self.host.clock.now() - since).min(EXTRAPOLATION_MAX).as_millis();
                time_ms.saturating_add(u64::try_from(gone).unwrap_or(0))
            }
            None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_say_cluster_time_whatever_the_clock_of_the_leader_says() {
        let host = Host::real();
        let time = EntryTime::new(&host);
        assert_eq!(time.of_next_entry(), 0, "the clock of a founder may be wrong by years");
        assert!(!time.is_known());
        time.note_applied(5_000);
        assert_eq!(time.of_next_entry(), 0, "a range that has a time waits for the root's");
        assert!(time.is_known());
        time.note(10_000);
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(time.of_next_entry(), 40_000);
        // Repeating the same time does not restart the extrapolation.
        time.note(10_000);
        assert_eq!(time.of_next_entry(), 40_000);
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert_eq!(time.of_next_entry(), 130_000, "where the root's stands still, so does this");
        time.note(200_000);
        assert_eq!(time.of_next_entry(), 200_000);
    }
}
