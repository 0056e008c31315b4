//! Sends a metadata call through another node when most voters of its range are unreachable.
//!
//! A node that relies on the root leader's readiness check uses that leader as the relay. It then reaches every range that the
//! leader reaches, and need not probe its own links to all of them.

use super::inner::Inner;
use crate::Client;
use ashlar_types::NodeId;

impl Client {
    /// Names a node that is known to reach all data ranges, as the last resort for calls to them.
    pub fn set_fallback_relay(&self, relay: Option<NodeId>) {
        *self.0.fallback_relay.lock() = relay;
    }
}

impl Inner {
    /// The relay's address, if a call that cannot reach `unreachable` of its range's `voters` should use it. A reachable voter
    /// can usually relay by itself, so it is preferred until the call `is_late`.
    pub(super) fn fallback(
        &self,
        unreachable: usize,
        voters: usize,
        is_late: bool,
    ) -> Option<String> {
        if 2 * unreachable < voters || (unreachable < voters && !is_late) {
            return None;
        }
        self.reachable_relay()
    }

    pub(super) fn reachable_relay(&self) -> Option<String> {
        let relay = (*self.fallback_relay.lock())?;
        self.node_address(relay).filter(|relay| self.is_reachable(relay, self.host.clock.now()))
    }
}
