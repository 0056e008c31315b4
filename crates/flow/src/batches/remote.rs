//! The coordinator's side of a batch that another node runs.

use super::protocol::{LEASE, POLL_INTERVAL, Request, Status, pack, unpack};
use anyhow::Result;
use ashlar_client::Client;
use ashlar_host::{Host, TaskKind};
use ashlar_types::WorkKind;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The batch has done an unknown part of its work.
#[derive(Debug, thiserror::Error)]
#[error("lost contact with the node at {0}, which ran a part of the job")]
pub(crate) struct Lost(String);

/// A batch that a node has accepted. Dropping it asks the batch to stop.
pub(crate) struct RemoteBatch {
    host: Host,
    client: Client,
    address: String,
    id: u128,
    acknowledged: Duration,
    has_ended: bool,
}

impl RemoteBatch {
    /// `None` if the caller must run the batch itself, for example because the leader runs an older release.
    pub(crate) async fn offer<B: Serialize + DeserializeOwned>(
        host: &Host,
        client: &Client,
        leader: Option<String>,
        kind: WorkKind,
        batch: B,
    ) -> Option<Self> {
        let (address, id) = (leader?, host.random.next_u128());
        let offer = pack(Request::Offer { id, kind, batch: pack(batch) });
        let acknowledged = match client.batch_call(&address, offer).await {
            Ok(reply) => unpack::<Duration>(&reply).ok()?,
            Err(reason) => {
                tracing::debug!(%address, %kind, %reason, "a leader did not accept a batch; running it here");
                return None;
            }
        };
        let (host, client) = (host.clone(), client.clone());
        Some(Self { host, client, address, id, acknowledged, has_ended: false })
    }

    /// Starts or continues the batch, and waits briefly. Returns its progress, and its output once it has ended.
    ///
    /// `nodes` is the number of nodes that share the job's rate limits.
    pub(crate) async fn poll<P, O>(&mut self, stop: bool, nodes: u64) -> Result<(P, Option<O>)>
    where
        P: Serialize + DeserializeOwned,
        O: Serialize + DeserializeOwned,
    {
        let status = self.status(stop, nodes).await?;
        self.has_ended = status.as_ref().is_none_or(|status| status.output.is_some());
        let Status { sent_at, progress, output } =
            status.ok_or_else(|| Lost(self.address.clone()))?;
        self.acknowledged = sent_at;
        Ok((unpack(&progress)?, output.as_deref().map(unpack::<O>).transpose()?))
    }

    async fn status(&self, stop: bool, nodes: u64) -> Result<Option<Status>> {
        let (clock, began) = (&self.host.clock, self.host.clock.now());
        while clock.now() - began < LEASE {
            let poll =
                pack(Request::Poll { id: self.id, stop, nodes, acknowledged: self.acknowledged });
            match self.client.batch_call(&self.address, poll).await {
                Ok(reply) => return Ok(unpack(&reply)?),
                Err(reason) => {
                    tracing::debug!(address = %self.address, %reason, "cannot poll a batch");
                }
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        // The lease has expired, even if the polls arrived. The last writes may still be in flight.
        clock.sleep(POLL_INTERVAL).await;
        Ok(None)
    }
}

impl Drop for RemoteBatch {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let (client, address) = (self.client.clone(), std::mem::take(&mut self.address));
        let stop = pack(Request::Poll {
            id: self.id,
            stop: true,
            nodes: 1,
            acknowledged: self.acknowledged,
        });
        let task = async move {
            if let Err(reason) = client.batch_call(&address, stop).await {
                tracing::debug!(%address, %reason, "cannot stop a batch; its lease will expire");
            }
        };
        self.host.tasks.spawn(TaskKind::Background("stop batch"), Box::pin(task));
    }
}
