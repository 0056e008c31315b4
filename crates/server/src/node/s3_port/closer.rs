//! Closes the S3 port while the rest of the node still works, so that open requests can finish.

use ashlar_gateway::KeepAlive;
use ashlar_host::{Host, Shutdown};
use std::time::Duration;

/// How long open requests delay the rest of a stop. `docker stop` kills after 10 s, and the metadata should be closed by then.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::node) struct Closer {
    pub(super) keep_alive: KeepAlive,
    /// Stops the port and its gateway.
    pub(super) closing: Shutdown,
    /// Requested when the last connection has ended.
    pub(super) closed: Shutdown,
}

impl Closer {
    /// Refuses new connections, and ends each open one after its request.
    pub(in crate::node) async fn close(&self, host: &Host) {
        self.keep_alive.end(&*host.clock).await;
        self.closing.request();
    }

    pub(in crate::node) async fn wait_for_requests(&self, host: &Host) {
        let _others_may_fail = host.clock.timeout(REQUESTS_TIMEOUT, self.closed.requested()).await;
    }
}
