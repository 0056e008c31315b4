//! A sample of the keys of a range's last thousand commands, which shows where the range is growing.

use ashlar_types::KeyPoint;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

const SAMPLES: usize = 64;
/// A prime, so that writers that take turns are unlikely to be missed.
const SAMPLE_EVERY: u64 = 17;

#[derive(Default)]
pub(crate) struct RecentKeys {
    count: AtomicU64,
    samples: Mutex<VecDeque<KeyPoint>>,
}

impl RecentKeys {
    pub(super) fn record(&self, key: &KeyPoint) {
        if self.count.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLE_EVERY) {
            let mut samples = self.samples.lock();
            samples.truncate(SAMPLES - 1);
            samples.push_front(key.clone());
        }
    }

    /// Returns `None` until the sample is complete.
    pub(crate) fn lowest(&self) -> Option<KeyPoint> {
        let samples = self.samples.lock();
        samples.iter().min().filter(|_| samples.len() == SAMPLES).cloned()
    }
}
