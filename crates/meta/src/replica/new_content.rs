//! Estimates the part of a range's log that a snapshot would copy instead of freeing: inline content that is still live.

use ashlar_catalog::{Writes, is_inline_content};
use ashlar_types::INLINE_BYTES_MAX;
use std::sync::atomic::{AtomicU64, Ordering};

/// The net growth of inline content since the last snapshot or start. It affects only when snapshots are taken.
#[derive(Default)]
pub(crate) struct NewContent(AtomicU64);

impl NewContent {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// The size of a removed row is unknown, so it counts as the largest object.
    pub(super) fn record(&self, writes: &Writes) {
        let (mut added, mut removed) = (0, 0);
        for (_, value) in writes.0.iter().filter(|(key, _)| is_inline_content(key)) {
            match value {
                Some(value) => added += value.len().min(INLINE_BYTES_MAX),
                None => removed += INLINE_BYTES_MAX,
            }
        }
        self.0.fetch_add(added as u64, Ordering::Relaxed);
        self.subtract(removed as u64);
    }

    pub(super) fn subtract(&self, bytes: u64) {
        let subtract = |now: u64| Some(now.saturating_sub(bytes));
        let _before = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
    }
}
