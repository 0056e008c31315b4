//! Clears requested log entries for archiving, with one flush of the root for all waiting ranges.
//!
//! A range's archive must not run ahead of the root's. Everything that an entry references was
//! committed in the root before the entry was applied, so a later flush of the root includes it.

use super::peers::Peers;
use super::progress::LedRange;
use super::protocol::Fault;
use ashlar_types::{RangeId, bug};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Lets the other ranges of a round join the flush.
const GATHER_FOR: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Clearance {
    /// The number of flushes that have started.
    started: AtomicU64,
    /// The number and fault of the last finished flush. The lock holder runs the next flush.
    finished: tokio::sync::Mutex<(u64, Option<Fault>)>,
}

impl Clearance {
    /// Serves one range until it is dropped.
    pub(super) async fn run(&self, peers: &Peers, led: Arc<LedRange>) {
        let range = led.source.stream().range;
        loop {
            let index = led
                .until(|progress| {
                    Some(progress.requested).filter(|index| *index > progress.cleared)
                })
                .await;
            let is_urgent = led.progress.borrow().is_urgent();
            let is_independent = range == RangeId::ROOT || bug!("archived-before-the-root");
            if !is_independent && let Err(fault) = self.flush_root(peers, is_urgent).await {
                led.progress.send_modify(|progress| progress.root_fault = Some(fault));
                peers.host.clock.tick(RETRY).await;
            } else {
                led.progress.send_modify(|progress| {
                    (progress.cleared, progress.root_fault) = (index, None);
                });
            }
        }
    }

    /// Returns the result of a flush that started after this call did.
    async fn flush_root(&self, peers: &Peers, is_urgent: bool) -> Result<(), Fault> {
        let earlier = self.started.load(Ordering::SeqCst);
        let mut finished = self.finished.lock().await;
        if finished.0 <= earlier {
            if !is_urgent {
                peers.host.clock.sleep(GATHER_FOR).await;
            }
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            let fault = Box::pin(peers.flush_root()).await.err();
            *finished = (number, fault);
        }
        finished.1.clone().map_or(Ok(()), Err)
    }
}
