//! Decides when to scan a range to see whether it exceeds the size limit.
//!
//! An upper bound is available for free: the newest snapshot plus the log since. The rows are
//! scanned only if that exceeds the limit, and not again until the answer could have changed.
//! Overwrites grow the log but not the range, and a single oversized key cannot be split.

use ashlar_types::Epoch;
use parking_lot::Mutex;

/// The bound must change by at least `1 / STEPS` of the limit between scans.
const STEPS: u64 = 8;

/// The result of the last scan.
#[derive(Default)]
pub(crate) struct Weighed(Mutex<Option<Last>>);

#[derive(Clone, Copy)]
struct Last {
    /// A split or merge invalidates the result.
    epoch: Epoch,
    /// The upper bound at the time of the scan.
    at_most: u64,
    /// How much the bound must change before another scan is useful.
    until: u64,
}

impl Weighed {
    /// Whether a scan is due, given the upper bound `at_most`.
    pub(crate) fn is_due(&self, epoch: Epoch, at_most: u64, bytes_max: u64) -> bool {
        let last = *self.0.lock();
        bytes_max > 0
            && at_most > bytes_max
            && last.is_none_or(|last| {
                last.epoch != epoch || last.at_most.abs_diff(at_most) >= last.until
            })
    }

    /// Records a scan that found `bytes`.
    pub(crate) fn note(&self, epoch: Epoch, at_most: u64, bytes: u64, bytes_max: u64) {
        let until = bytes_max.saturating_sub(bytes).max(bytes_max / STEPS);
        *self.0.lock() = Some(Last { epoch, at_most, until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_rows_are_visited_only_where_there_may_be_too_many_and_it_may_have_changed() {
        const MAX: u64 = 800;
        let weighed = Weighed::default();
        let is_due = |at_most, max| weighed.is_due(Epoch(1), at_most, max);
        assert!(!is_due(900, 0), "there is no limit");
        assert!(!is_due(MAX, MAX) && is_due(MAX + 1, MAX));
        // Most of the log was overwrites.
        weighed.note(Epoch(1), 900, 500, MAX);
        assert!(!is_due(900, MAX) && !is_due(1199, MAX));
        assert!(is_due(1200, MAX), "it may have 800 by now");
        // A single key exceeds the limit, so occasional scans suffice.
        weighed.note(Epoch(1), 1200, 1100, MAX);
        assert!(!is_due(1250, MAX) && is_due(1300, MAX));
        assert!(is_due(1100, MAX), "a snapshot was taken, and knows better");
        assert!(weighed.is_due(Epoch(2), 1200, MAX), "the range was split");
    }
}
