//! Recent latencies of one disk.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

/// The number of latencies that are kept.
pub(crate) const SAMPLES: usize = 128;
/// The minimum number of samples for a meaningful percentile.
pub(crate) const SAMPLES_MIN: usize = 16;

/// A ring of microseconds that needs no lock. A reader may miss a sample that is being added.
#[derive(Debug)]
pub(crate) struct Samples {
    ring: [AtomicU32; SAMPLES],
    added: AtomicUsize,
}

impl Default for Samples {
    fn default() -> Self {
        Self { ring: [const { AtomicU32::new(0) }; SAMPLES], added: AtomicUsize::new(0) }
    }
}

impl Samples {
    pub(crate) fn add(&self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.ring[self.added.fetch_add(1, Relaxed) % SAMPLES].store(micros, Relaxed);
    }

    pub(crate) fn are_enough(&self) -> bool {
        self.added.load(Relaxed) >= SAMPLES_MIN
    }

    pub(crate) fn percentile(&self, percent: usize) -> Option<Duration> {
        if self.are_enough() { self.percentile_of_few(percent) } else { None }
    }

    /// Like [`Self::percentile`], but needs only one sample.
    pub(crate) fn percentile_of_few(&self, percent: usize) -> Option<Duration> {
        let count = self.added.load(Relaxed).min(SAMPLES);
        let at = (count * percent / 100).min(count.checked_sub(1)?);
        let mut samples = self.ring.each_ref().map(|sample| sample.load(Relaxed));
        let (_, value, _) = samples[..count].select_nth_unstable(at);
        Some(Duration::from_micros(u64::from(*value)))
    }
}
