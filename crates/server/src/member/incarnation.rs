//! A running node raises its incarnation about once a minute, and tells others (R10): the voters of the root, and those that
//! share ranges with it.
//!
//! An image of it, such as a snapshot of its machine, lacks what the node has acknowledged since. It would start as the next
//! incarnation, as the node itself does; but the others know by then that the node had come further. It is durable here before
//! anybody is told, so that the node itself always starts past it.
//!
//! Only who is heard raises it: a node that is refused, or reaches nobody, may itself be the image, and must not catch up.
//!
//! Until the first raise an image that is refused has only to start once more than the node has, to be believed. So that comes as
//! soon as all who remember have heard of the start. Where one of them is away it comes when it would anyway: he may be the one
//! that knows this node for the image, and is mostly back by then.

use crate::identity::NodeDir;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_meta::Herald;
use ashlar_types::{NodeId, RangeId};
use std::sync::Arc;
use std::time::Duration;

/// The shortest pause between two raises; the longest is twice that. It is drawn each time, so that nodes which were started
/// together do not sync together.
const PAUSE_MS_MIN: u64 = 30_000;
/// How often it is asked whether all have heard of a start.
const HEARD_POLL: Duration = Duration::from_millis(250);

/// Raises the incarnation.
pub(crate) struct Advance {
    pub(crate) host: Host,
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) client: Client,
    pub(crate) announcer: Herald,
    /// Who votes in the root, as it has said last. It may have no leader for a while.
    pub(crate) root: Vec<NodeId>,
    /// What it has come to; at first that of the boot.
    pub(crate) reached: u64,
}

impl Advance {
    /// Goes on until the node stops. It is not dropped in between: its directory is free only when nothing is written there.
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
        // who does not hear it now hears it before the next raise
        self.announcer.tell(&self.root, self.reached).await;
    }

    /// `false`: the node stops.
    async fn waits(&self) -> bool {
        let pause_ms = PAUSE_MS_MIN + self.host.random.next_u64() % PAUSE_MS_MIN;
        tokio::select! {
            biased;
            () = self.host.shutdown.requested() => false,
            () = self.host.clock.sleep(Duration::from_millis(pause_ms)) => true,
        }
    }
}

/// Who votes in the root now. `None`: it does not answer.
pub(crate) async fn root_voters(client: &Client) -> Option<Vec<NodeId>> {
    let directory = client.confirmed_replicas().await.ok()?;
    let root = directory.ranges.iter().find(|one| one.range.id == RangeId::ROOT)?;
    Some(root.range.voters.clone())
}
