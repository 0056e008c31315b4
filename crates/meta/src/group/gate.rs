//! Delays a group's replies while a backup takes a consistent snapshot of all ranges (see `cut`).

use crate::storage::log::elapsed;
use ashlar_host::{Clock, Monotonic, Shutdown};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest hold, below the 1 s after which callers consider a node unresponsive.
const HOLD_MAX: Duration = Duration::from_millis(600);

/// Every reply of a group passes through its gate.
#[derive(Default)]
pub(crate) struct Gate(Mutex<Option<Arc<Held>>>);

/// A hold in progress.
pub(crate) struct Held {
    until: Monotonic,
    ended: Shutdown,
}

impl Gate {
    /// Waits while replies are held. A waiter that times out ends the hold before replying, so that
    /// the backup notices.
    pub(crate) async fn pass(&self, clock: &(dyn Clock + 'static)) {
        let held = self.0.lock().clone();
        let Some(held) = held else { return };
        let began = clock.now();
        if clock.timeout(held.until - began, held.ended.requested()).await.is_err() {
            self.end(&held);
        }
        metrics::histogram!("ashlar_raft_held_answer_seconds").record(elapsed(clock, began));
    }

    /// Starts a hold. Returns `None` if one is in progress.
    pub(crate) fn hold(&self, now: Monotonic) -> Option<Arc<Held>> {
        let mut held = self.0.lock();
        if held.is_some() {
            return None;
        }
        let new = Arc::new(Held { until: now + HOLD_MAX, ended: Shutdown::default() });
        *held = Some(new.clone());
        Some(new)
    }

    /// Releases the replies. Returns `false` if the hold had already ended.
    pub(crate) fn end(&self, held: &Arc<Held>) -> bool {
        let mut now = self.0.lock();
        let was_held = now.take_if(|now| Arc::ptr_eq(now, held)).is_some();
        held.ended.request();
        was_held
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;
    use futures::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn answers_wait_for_the_cut_and_end_it_when_they_have_waited_too_long() {
        let (clock, gate) = (Host::real().clock, Gate::default());
        assert!(gate.pass(&*clock).now_or_never().is_some(), "nothing is held back");
        let held = gate.hold(clock.now()).expect("nobody else holds");
        assert!(gate.hold(clock.now()).is_none(), "one at a time");
        assert!(gate.pass(&*clock).now_or_never().is_none());
        assert!(gate.end(&held), "nobody was answered");
        assert!(gate.pass(&*clock).now_or_never().is_some());

        let held = gate.hold(clock.now()).expect("the other has ended");
        let began = clock.now();
        gate.pass(&*clock).await;
        assert!(clock.now() - began >= HOLD_MAX);
        assert!(!gate.end(&held), "somebody was answered: the cut is void");
        assert!(gate.pass(&*clock).now_or_never().is_some(), "only the first one waits so long");
    }
}
