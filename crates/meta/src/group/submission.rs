//! Decides the race between the batcher, which proposes a command, and a caller that stops waiting for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const PENDING: u8 = 0;
const PROPOSED: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The state of one command on this node. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Submission(Arc<AtomicU8>);

impl Submission {
    /// If this returns `true`, the command may be proposed and can no longer be withdrawn.
    pub(crate) fn claim(&self) -> bool {
        self.decide(PROPOSED)
    }

    /// If this returns `true`, the command has not been proposed and never will be (C7).
    pub(crate) fn withdraw(&self) -> bool {
        self.decide(WITHDRAWN) || self.0.load(Ordering::Acquire) == WITHDRAWN
    }

    fn decide(&self, state: u8) -> bool {
        self.0.compare_exchange(PENDING, state, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}
