//! Keeps the remains of interrupted writes from blocking a rebuild while another disk of the group has failed.

use crate::data::audit::references::referenced;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_node::DataNode;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A scan reads every reference, so the pause after it is this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;

/// Runs until it is dropped.
pub(crate) async fn unblock(host: Host, client: Client, data: Arc<DataNode>) {
    loop {
        host.clock.tick(CHECK_INTERVAL).await;
        let (blockers, began) = (data.rebuild_blockers(), host.clock.now());
        if blockers.is_empty() {
            continue;
        }
        match Box::pin(referenced(&client, &blockers)).await {
            Ok(needed) => {
                data.skip_unreferenced(&(&blockers - &needed));
                host.clock.sleep((host.clock.now() - began) * PAUSE_FACTOR).await;
            }
            Err(error) => tracing::warn!(%error, "cannot check the extents that block a rebuild"),
        }
    }
}
