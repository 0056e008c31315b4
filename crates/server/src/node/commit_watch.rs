//! Keeps a node unready while the root range cannot commit. Reads do not show this: a voter whose disk hangs still confirms
//! its leader. That voter's watchdog proposes entries, so an idle cluster has uncommitted ones too.

use ashlar_admin::Readiness;
use ashlar_host::Clock;
use ashlar_meta::MetaNode;
use ashlar_types::RangeId;
use std::sync::Arc;
use std::time::Duration;

const CONDITION: &str = "metadata writes";
const REASON: &str = "most metadata nodes do not complete writes; check their disks";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STALLED_CHECKS: u32 = 5;

/// Runs until cancelled.
pub(super) async fn run(clock: Arc<dyn Clock>, meta: Arc<MetaNode>, readiness: Readiness) {
    // Reads still work.
    readiness.bear(CONDITION, true);
    let (mut before, mut checks) = (None, 0_u32);
    loop {
        clock.tick(CHECK_INTERVAL).await;
        let root = meta.status_of(RangeId::ROOT);
        let waiting = root.filter(|root| root.leader.is_some() && root.last > root.committed);
        let now = waiting.map(|root| root.committed);
        let was_stalled = checks >= STALLED_CHECKS;
        checks = if now.is_some() && now == before { checks.saturating_add(1) } else { 0 };
        before = now;
        if was_stalled || checks >= STALLED_CHECKS {
            readiness.set(CONDITION, checks < STALLED_CHECKS, REASON);
        }
    }
}
