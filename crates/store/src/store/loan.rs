//! Lends part of the reserve. The shards of a full disk can need slightly more space on another disk of the same size.

use super::Store;
use crate::engine::Core;
use std::sync::Arc;
use std::sync::atomic::Ordering;

struct Loan(Arc<Core>);

impl Store {
    /// Lets shards use a sixteenth of the reserve until the result is dropped.
    pub fn lend_reserve(&self) -> impl Send + Sync + use<> {
        self.core.loans.fetch_add(1, Ordering::Relaxed);
        Loan(self.core.clone())
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.0.loans.fetch_sub(1, Ordering::Relaxed);
    }
}
