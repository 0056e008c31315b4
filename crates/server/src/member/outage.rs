//! Fails `/health/ready` while too few disks work to read or write objects.

use crate::periodic::next_round;
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_control::data::audit::DiskStates;
use ashlar_host::Host;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A node that starts during an outage is ready for this long. Otherwise its startup probe would never pass, and a
/// rollout could not reach the nodes whose restart ends the outage.
const STARTUP_GRACE: Duration = Duration::from_secs(30);

pub(crate) async fn report_outages(host: Host, client: Client, readiness: Readiness) {
    let mut grace_ends = None;
    while next_round(&host, CHECK_EVERY).await {
        if grace_ends.is_none() && !readiness.is_ready() {
            continue;
        }
        let outage = DiskStates::find_outage(&client).await;
        let now = host.clock.now();
        if outage.is_none() {
            grace_ends = Some(now);
        }
        let is_starting = now < *grace_ends.get_or_insert(now + STARTUP_GRACE);
        readiness.remark("data", outage.filter(|_| is_starting).map(str::to_owned));
        readiness.set_outage(outage.filter(|_| !is_starting).map(|why| format!("data: {why}")));
    }
}
