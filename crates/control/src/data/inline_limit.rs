//! Keeps the limit for inline content the same on all nodes, and lowers it while a metadata disk is filling up.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::Client;
use ashlar_meta::MetaNode;
use ashlar_types::NodeId;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct InlineLimit {
    pub(crate) client: Client,
    pub(crate) node: NodeId,
    pub(crate) meta: Option<Arc<MetaNode>>,
}

impl Worker for InlineLimit {
    type State = ();
    const NAME: &'static str = "follow the inline limit";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL)
    }

    async fn step(&mut self, (): &mut (), _: Step) -> anyhow::Result<Next> {
        let before = self.client.inline_limit();
        let is_filling = self.meta.as_ref().map(|meta| meta.is_disk_filling());
        self.client.refresh_inline_limit(self.node, is_filling).await?;
        let bytes = self.client.inline_limit();
        if bytes != before {
            tracing::info!(before, bytes, "the limit for inline content has changed");
        }
        metrics::gauge!("ashlar_inline_limit_bytes").set(bytes as f64);
        Ok(Next::Regular)
    }
}
