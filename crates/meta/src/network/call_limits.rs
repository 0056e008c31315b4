//! Limits the calls that replicas without a leader send to one peer.
//!
//! Thousands of ranges can lose their leaders together, for example in a restart. If all campaigned at once, every call would
//! time out in the queue and no election would end. With a limit, some ranges elect a leader and sleep, and others follow.

use ashlar_host::Clock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const CALLS_MAX: usize = 64;

/// Each kind has its own limit, because a question about membership can take seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    PreVote,
    Membership,
}

#[derive(Default)]
pub(crate) struct CallLimits(Mutex<BTreeMap<(u64, Call), Arc<Semaphore>>>);

impl CallLimits {
    /// Waits for at most a third of the call's `timeout`, so that an admitted call can still be answered.
    pub(super) async fn admit(
        &self,
        clock: &(dyn Clock + 'static),
        (peer, call): (u64, Call),
        timeout: Duration,
    ) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(CALLS_MAX));
        let permits = self.0.lock().entry((peer, call)).or_insert_with(new).clone();
        clock.timeout(timeout / 3, permits.acquire_owned()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;
    use futures::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_blocks_only_its_own_calls_of_one_kind() {
        let (limits, clock) = (CallLimits::default(), Host::real().clock);
        let admit = |peer, call| limits.admit(&*clock, (peer, call), Duration::from_secs(1));
        let mut held = join_all((0..=CALLS_MAX).map(|_| admit(1, Call::PreVote))).await;
        assert_eq!(held.iter().flatten().count(), CALLS_MAX);
        assert!(admit(2, Call::PreVote).await.is_some());
        assert!(admit(1, Call::Membership).await.is_some());
        held.clear();
        assert!(admit(1, Call::PreVote).await.is_some());
    }
}
