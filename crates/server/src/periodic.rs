//! Paces the periodic tasks that must finish their round before the node stops.

use ashlar_host::Host;
use std::time::Duration;

/// Waits for the clock's next tick. Returns false as soon as the node stops.
pub(crate) async fn next_round(host: &Host, period: Duration) -> bool {
    tokio::select! {
        biased;
        () = host.shutdown.requested() => false,
        () = host.clock.tick(period) => true,
    }
}
