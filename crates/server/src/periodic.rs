//! Paces the periodic tasks that must finish their round before the node stops.

use ashlar_host::Host;
use std::time::Duration;

/// Waits for the clock's next tick. Returns false as soon as the node stops.
pub(crate) async fn next_round(host: &Host, period: Duration) -> bool {
    unless_stopping(host, host.clock.tick(period)).await.is_some()
}

/// Cancels `work` and returns `None` as soon as the node stops.
pub(crate) async fn unless_stopping<T>(host: &Host, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = host.shutdown.requested() => None,
        result = work => Some(result),
    }
}
