//! Ends the reuse of connections before the S3 port closes.
//!
//! A request is lost if the client sends it just as the server closes the idle connection. A client that has received
//! `Connection: close` opens a new connection instead, which a load balancer sends to another node.

use ashlar_host::{Clock, Monotonic};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a stopping node waits for the next request on a connection.
const REUSE_MS: u64 = 1000;
const ENDED: u64 = u64::MAX;

/// Whether the responses of a gateway let clients reuse their connections. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct KeepAlive {
    /// Until when a request is expected, in milliseconds of the monotonic clock, or [`ENDED`].
    expected_ms: Arc<AtomicU64>,
}

impl KeepAlive {
    /// Makes every further response close its connection, and gives active clients up to a second to receive one.
    pub async fn end(&self, clock: &dyn Clock) {
        let expected_ms = self.expected_ms.swap(ENDED, Ordering::Relaxed);
        let left = Duration::from_millis(expected_ms).saturating_sub(clock.now().0);
        if expected_ms != ENDED && !left.is_zero() {
            clock.sleep(left).await;
        }
    }

    /// Whether a response at this time may keep its connection open.
    pub(crate) fn allows(&self, now: Monotonic) -> bool {
        let now_ms = u64::try_from(now.0.as_millis()).unwrap_or_default();
        self.expected_ms.fetch_max(now_ms + REUSE_MS, Ordering::Relaxed) != ENDED
    }
}
