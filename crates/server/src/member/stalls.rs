//! Shows a stalled metadata store in the node's health and log.

use ashlar_admin::Readiness;
use ashlar_host::Clock;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the node unready for as long as `stall` returns a reason. Runs until cancelled.
pub(crate) async fn report_stalls(
    clock: Arc<dyn Clock>,
    readiness: Readiness,
    stall: impl Fn() -> Option<String>,
) {
    let mut was_stalled = false;
    loop {
        clock.tick(CHECK_INTERVAL).await;
        let reason = stall();
        match (&reason, was_stalled) {
            (None, false) => continue,
            (None, true) => tracing::info!("the metadata store is responding again"),
            (Some(reason), false) => tracing::warn!(reason, "the metadata store is stalled"),
            (Some(_), true) => {}
        }
        was_stalled = reason.is_some();
        readiness.set("metadata store", !was_stalled, &reason.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_unready_exactly_while_its_store_is_stalled() {
        let (clock, readiness) = (ashlar_host::Host::real().clock, Readiness::default());
        readiness.set("registered", true, "");
        let is_stalled = Cell::new(false);
        let stall = || is_stalled.get().then(|| "slow disk".to_owned());
        let mut reporting = Box::pin(report_stalls(clock.clone(), readiness.clone(), stall));
        for stalled in [false, true, false] {
            is_stalled.set(stalled);
            assert!(clock.timeout(2 * CHECK_INTERVAL, &mut reporting).await.is_err());
            assert_eq!((readiness.is_ready(), readiness.serves()), (!stalled, !stalled));
            assert_eq!(readiness.reasons() == ["metadata store: slow disk"], stalled);
        }
    }
}
