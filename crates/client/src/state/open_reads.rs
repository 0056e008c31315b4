//! Tracks open reads, so that garbage collection does not delete extents that a read still needs.
//!
//! Each read gets a number before it queries its range. After reading a garbage queue, a collector
//! asks every gateway for its next read number, and waits until no lower number is open. Later
//! reads cannot see the freed extents. The protocol compares no clocks and never blocks a read.
//!
//! A read that knows its extents pins them. The collector skips pinned extents and does not wait
//! for that read.

use crate::Failure;
use ashlar_host::Monotonic;
use ashlar_types::ExtentId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A read that is open for longer fails, so that a collector never waits indefinitely.
pub(crate) const READ_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The most pins in one report, which keeps it below the RPC size limit. Further reads are reported as unpinned.
const PINS_MAX: usize = 100_000;

/// The numbers of the open reads of a client.
#[derive(Debug, Default)]
pub(crate) struct OpenReads(Mutex<Numbers>);

#[derive(Debug, Default)]
struct Numbers {
    next: u64,
    /// Each read's pins; `None` while it looks up its extents.
    open: BTreeMap<u64, Option<Vec<ExtentId>>>,
}

/// Bounds on the numbers of the open reads: all are in `oldest..next`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenReadNumbers {
    /// No read with a lesser number is open.
    pub oldest: u64,
    /// The number that the next read will have.
    pub next: u64,
}

/// Protects the extents of one read. Open it before querying the range for the extents, and keep it
/// until the last byte has been read.
#[derive(Debug)]
#[must_use = "a read that is not held open may lose its extents"]
pub struct OpenRead {
    reads: Arc<OpenReads>,
    number: u64,
    began: Monotonic,
}

impl OpenReads {
    fn numbers(&self) -> parking_lot::MutexGuard<'_, Numbers> {
        self.0.lock()
    }

    pub(crate) fn open(self: &Arc<Self>, now: Monotonic) -> OpenRead {
        let mut numbers = self.numbers();
        let number = numbers.next;
        numbers.next += 1;
        numbers.open.insert(number, None);
        OpenRead { reads: self.clone(), number, began: now }
    }

    pub(crate) fn which(&self) -> OpenReadNumbers {
        let numbers = self.numbers();
        let oldest = numbers.open.keys().next().copied().unwrap_or(numbers.next);
        OpenReadNumbers { oldest, next: numbers.next }
    }

    /// Every open read either has its extents listed, or has a number from `oldest` on.
    pub(crate) fn pins(&self) -> (OpenReadNumbers, Vec<ExtentId>) {
        let numbers = self.numbers();
        let (mut oldest, mut pinned) = (numbers.next, Vec::new());
        for (&number, pins) in &numbers.open {
            match pins {
                Some(pins) if pinned.len() + pins.len() <= PINS_MAX => pinned.extend(pins),
                Some(_) | None => oldest = oldest.min(number),
            }
        }
        (OpenReadNumbers { oldest, next: numbers.next }, pinned)
    }
}

impl OpenRead {
    /// From now on this read protects only `extents`.
    pub(crate) fn pin(&self, extents: Vec<ExtentId>) {
        self.reads.numbers().open.insert(self.number, Some(extents));
    }

    /// Fails if the read is so old that its extents may have been deleted (C5: a read may be cut
    /// short, but never mixes contents).
    pub(crate) fn check_age(&self, now: Monotonic) -> Result<(), Failure> {
        if now - self.began < READ_AGE_MAX {
            return Ok(());
        }
        let hours = READ_AGE_MAX.as_secs() / 3600;
        Err(Failure::unavailable(format!(
            "the read exceeded the limit of {hours} hours; restart the download"
        )))
    }
}

impl Drop for OpenRead {
    fn drop(&mut self) {
        self.reads.numbers().open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_open_read_holds_the_mark_back() {
        let reads = Arc::new(OpenReads::default());
        let which = || {
            let OpenReadNumbers { oldest, next } = reads.which();
            (oldest, next)
        };
        assert_eq!(which(), (0, 0));
        let (first, second) = (reads.open(Monotonic::default()), reads.open(Monotonic::default()));
        assert_eq!(which(), (0, 2));
        drop(second);
        assert_eq!(which(), (0, 2), "the first is still open");
        let third = reads.open(Monotonic::default());
        drop(first);
        assert_eq!(which(), (2, 3));
        drop(third);
        assert_eq!(which(), (3, 3));
    }

    #[test]
    fn a_read_is_either_pinned_or_waited_for() {
        let reads = Arc::new(OpenReads::default());
        let extent = |counter| ExtentId { session: ashlar_types::SessionId(1), counter };
        let report = || {
            let (numbers, pinned) = reads.pins();
            (numbers.oldest, pinned)
        };
        let (first, second) = (reads.open(Monotonic::default()), reads.open(Monotonic::default()));
        second.pin(vec![extent(2)]);
        assert_eq!(report(), (0, vec![extent(2)]));
        first.pin(vec![extent(1)]);
        assert_eq!(report(), (2, vec![extent(1), extent(2)]));
        assert_eq!(reads.which().oldest, 0, "a collector of release 0.1.0 waits for both");
        second.pin(vec![extent(2); PINS_MAX]);
        assert_eq!(report(), (1, vec![extent(1)]), "the second no longer fits");
        drop((first, second));
        assert_eq!(report(), (2, vec![]));
    }

    #[test]
    fn a_read_grows_too_old() {
        let read = Arc::new(OpenReads::default()).open(Monotonic::default());
        let at = |span: Duration| Monotonic::default() + span;
        assert!(read.check_age(at(READ_AGE_MAX - Duration::from_nanos(1))).is_ok());
        assert!(read.check_age(at(READ_AGE_MAX)).is_err());
    }
}
