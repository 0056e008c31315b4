//! A flag that requests set cheaply and that wakes one background task.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Demand {
    is_set: AtomicBool,
    changed: Notify,
}

impl Demand {
    pub(crate) fn set(&self) {
        // Reading first keeps the cache line shared between busy threads.
        if !self.is_set.load(Ordering::Relaxed) {
            self.is_set.store(true, Ordering::Relaxed);
            self.changed.notify_one();
        }
    }

    /// Clears the flag and returns whether it was set.
    pub(crate) fn take(&self) -> bool {
        self.is_set.swap(false, Ordering::Relaxed)
    }

    pub(crate) async fn until_set(&self) {
        while !self.is_set.load(Ordering::Relaxed) {
            self.changed.notified().await;
        }
    }
}
