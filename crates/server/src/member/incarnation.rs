//! A running node raises its incarnation about once a minute, and announces it to the root's voters
//! and the nodes that share ranges with it (R10).
//!
//! A stale image of the node, such as a copy of its virtual machine, lacks writes that the node has
//! acknowledged. It would boot with the next incarnation, but the peers already know a higher one
//! and refuse it. A raise is durable before it is announced, so the real node always boots above
//! the announced value.
//!
//! A node raises its incarnation only if a peer accepts the current one. A node that is refused or
//! isolated may itself be the stale image, and must not catch up.
//!
//! Until the first raise, a refused image need only boot once more than the real node to be
//! accepted. The first raise therefore happens as soon as all those peers have accepted this boot.
//! If one is offline, the raise waits for the regular interval: that peer may be the only one that
//! can identify this node as stale, and has usually returned by then.

use crate::identity::NodeDir;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_meta::Herald;
use ashlar_types::{NodeId, RangeId};
use std::sync::Arc;
use std::time::Duration;

/// The shortest interval between raises; the longest is twice that. It is random, so that nodes
/// that started together do not sync together.
const PAUSE_MS_MIN: u64 = 30_000;
/// How often to check whether all peers have accepted this boot.
const HEARD_POLL: Duration = Duration::from_millis(250);

/// Raises the incarnation.
pub(crate) struct Advance {
    pub(crate) host: Host,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) client: Client,
    pub(crate) announcer: Herald,
    /// The root's last known voters. The root may be without a leader for a while.
    pub(crate) root: Vec<NodeId>,
    /// The current incarnation, initially that of the boot.
    pub(crate) reached: u64,
}

impl Advance {
    /// Runs until the node stops. It must not be cancelled, because the directory is released only
    /// after the last write.
    pub(crate) async fn run(mut self) {
        let mut goes_on = tokio::select! {
            biased;
            goes_on = self.waits() => goes_on,
            () = self.until_heard_by_all() => true,
        };
        while goes_on {
            let asked = tokio::select! {
                biased;
                () = self.host.shutdown.requested() => return,
                asked = root_voters(&self.client) => asked,
            };
            if let Some(root) = asked {
                self.root = root;
            }
            self.raise().await;
            goes_on = self.waits().await;
        }
    }

    async fn until_heard_by_all(&self) {
        loop {
            if let Some(root) = root_voters(&self.client).await
                && self.announcer.is_heard_by_all(&root).await
            {
                return;
            }
            self.host.clock.sleep(HEARD_POLL).await;
        }
    }

    async fn raise(&mut self) {
        if self.announcer.tell(&self.root, self.reached).await == 0 {
            return;
        }
        let dir = self.dir.clone();
        match self.host.tasks.run_blocking(move || dir.raise()).await {
            Ok(reached) => self.reached = reached,
            Err(error) => {
                tracing::warn!(%error, "cannot save the node's incarnation number; retrying within a minute");
                return;
            }
        }
        // A peer that misses this announcement gets another before the next raise.
        self.announcer.tell(&self.root, self.reached).await;
    }

    /// Waits for one interval. Returns `false` if the node is stopping.
    async fn waits(&self) -> bool {
        let pause_ms = PAUSE_MS_MIN + self.host.random.next_u64() % PAUSE_MS_MIN;
        tokio::select! {
            biased;
            () = self.host.shutdown.requested() => false,
            () = self.host.clock.sleep(Duration::from_millis(pause_ms)) => true,
        }
    }
}

/// The root's current voters; `None` if the root does not respond.
pub(crate) async fn root_voters(client: &Client) -> Option<Vec<NodeId>> {
    let directory = client.confirmed_replicas().await.ok()?;
    let root = directory.ranges.iter().find(|one| one.range.id == RangeId::ROOT)?;
    Some(root.range.voters.clone())
}
