//! The public handle of a client.

use super::inner::Inner;
use crate::{ClientConfig, Failure};
use ashlar_host::{Host, Monotonic};
use ashlar_types::{ClusterMap, Epoch, RootAnswer, RootCommand, RootOp, RootOutcome, RootQuery};
use ashlar_wire::Dialer;
use std::sync::Arc;

/// A handle on a cluster. It is cheap to clone. The background tasks end when the last handle is
/// dropped or the node stops.
#[derive(Clone)]
pub struct Client(pub(crate) Arc<Inner>);

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("node", &self.0.config.node).finish_non_exhaustive()
    }
}

impl Client {
    /// Starts a client and returns at once. Operations wait for the cluster when they need it.
    #[expect(
        clippy::unused_async,
        reason = "starting belongs to the runtime in which the tasks will live"
    )]
    pub async fn start(host: Host, dialer: Dialer, config: ClientConfig) -> Self {
        let inner = Inner::new(host, dialer, config);
        inner.start();
        Self(inner)
    }

    /// The time on this client's monotonic clock.
    pub fn monotonic_now(&self) -> Monotonic {
        self.0.host.clock.now()
    }

    /// The cached cluster map. It is empty until a node has answered.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.0.map.load_full()
    }

    /// Sends a command to the root range. A rejection is [`Failure::Root`].
    pub async fn root(&self, op: RootOp) -> Result<RootOutcome, Failure> {
        self.0.root(op).await
    }

    /// Prepares a root command that can safely be resent after an unknown outcome.
    pub fn root_command(&self, op: RootOp) -> RootCommand {
        self.0.root_command(op)
    }

    /// Sends or resends a prepared command, which is applied at most once. A rejection is
    /// [`Failure::Root`].
    pub async fn send_root(&self, command: &RootCommand) -> Result<RootOutcome, Failure> {
        self.0.send_root(command).await
    }

    /// Reads from the root range.
    pub async fn root_query(&self, query: RootQuery) -> Result<RootAnswer, Failure> {
        self.0.root_query(query).await
    }

    /// Reads the current cluster map from the root.
    pub async fn map_now(&self) -> Result<ClusterMap, Failure> {
        if let Some(topology) = self.0.topology().await? {
            return Ok(Arc::unwrap_or_clone(topology.map));
        }
        let map = self.0.newer_map(None).await?;
        map.ok_or_else(|| Failure::other_answer("the cluster map"))
    }

    /// Like [`Self::map_now`], but does not copy an unchanged map. For periodic tasks.
    pub async fn confirmed_map(&self) -> Result<Arc<ClusterMap>, Failure> {
        self.0.confirmed_map().await
    }

    /// Waits until the cached map is newer than `epoch`, without asking the root.
    pub async fn map_changed(&self, epoch: Epoch) {
        drop(self.0.map_epoch.subscribe().wait_for(|known| *known > epoch.0).await);
    }
}
