//! Sends archive requests to the node that has a disk or leads a range, which may be this one.

use super::progress::LedRange;
use super::protocol::{Action, Batch, BatchReply, Fault, Flushed, Message, StoreRequest};
use super::storage::Storage;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_meta::archive::CopyState;
use ashlar_types::{
    DiskId, Epoch, KeyPoint, NodeId, RangeDescriptor, RangeId, ReplicaDirectory, decode, encode,
};
use ashlar_wire::proto::ArchiveMessage;
use ashlar_wire::proto::metadata_archive_batches_client::MetadataArchiveBatchesClient;
use ashlar_wire::proto::metadata_archive_client::MetadataArchiveClient;
use ashlar_wire::{Class, Dialer};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// One unresponsive disk delays a flush by this long, once.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(4);
/// Includes syncing and verifying a whole base.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Leaves the leader time to report its own timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(6);
/// Allows for an election and an unresponsive disk.
const AWAIT_TIMEOUT: Duration = Duration::from_secs(12);
const AWAIT_RETRY: Duration = Duration::from_millis(100);

pub(super) struct Peers {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) dialer: Dialer,
    pub(super) node: NodeId,
    pub(super) is_enabled: bool,
    pub(super) storage: Option<Arc<Storage>>,
    /// The ranges that this node archives.
    pub(super) led: Mutex<BTreeMap<RangeId, Arc<LedRange>>>,
    /// The ranges that the writer's next tick visits even if they have not changed.
    pub(super) active: Mutex<BTreeSet<RangeId>>,
    /// Set once every node supports batches and journals.
    pub(super) uses_batches: AtomicBool,
    /// The number of nodes with a copy of a range in `led`.
    pub(super) linked_nodes: AtomicUsize,
    pub(super) root_leader: Mutex<Option<NodeId>>,
}

/// Whether a flush waits for other ranges to share its syncs.
#[derive(Clone, Copy)]
pub(super) enum Priority {
    Urgent,
    Batched,
}

impl Peers {
    pub(super) async fn store(
        &self,
        request: StoreRequest,
        data: Bytes,
    ) -> Result<Option<CopyState>, Fault> {
        let node = self.node_of(request.disk)?;
        let call = async {
            if node == self.node {
                return self.store_local(request, data).await;
            }
            let message = ArchiveMessage { body: encode(&Message(request)).into(), data };
            reply(self.connect(node)?.store(message).await)
        };
        let timeout = if matches!(request.action, Action::Install { .. }) {
            INSTALL_TIMEOUT
        } else {
            STORE_TIMEOUT
        };
        self.host.clock.timeout(timeout, Box::pin(call)).await?
    }

    pub(super) async fn store_local(
        &self,
        request: StoreRequest,
        data: Bytes,
    ) -> Result<Option<CopyState>, Fault> {
        self.local_storage()?.serve(request, data, None).await
    }

    pub(super) async fn store_batch(&self, batch: Batch, data: Bytes) -> Result<BatchReply, Fault> {
        let node = self.node_of(batch.disk)?;
        let call = async {
            if node == self.node {
                return self.store_batch_local(batch, data).await;
            }
            let message = ArchiveMessage { body: encode(&Message(batch)).into(), data };
            reply(MetadataArchiveBatchesClient::new(self.channel(node)?).store_batch(message).await)
        };
        self.host.clock.timeout(STORE_TIMEOUT, Box::pin(call)).await?
    }

    pub(super) async fn store_batch_local(
        &self,
        batch: Batch,
        data: Bytes,
    ) -> Result<BatchReply, Fault> {
        self.local_storage()?.serve_batch(batch, data).await
    }

    fn local_storage(&self) -> Result<&Storage, Fault> {
        self.storage.as_deref().ok_or_else(|| Fault::failed("the node has no disks"))
    }

    fn node_of(&self, disk: DiskId) -> Result<NodeId, Fault> {
        let node = self.client.map().disks.get(&disk).map(|disk| disk.node);
        node.ok_or_else(|| Fault::failed("the disk is not in the cluster map"))
    }

    pub(super) async fn flush_local(
        &self,
        range: RangeId,
        priority: Priority,
    ) -> Result<Flushed, Fault> {
        if !self.is_enabled {
            return Err(Fault::Disabled);
        }
        let led = self.led.lock().get(&range).cloned().ok_or(Fault::NotLeader)?;
        let (index, epoch) = led.source.confirm().await.map_err(|_| Fault::NotLeader)?;
        if matches!(priority, Priority::Urgent) {
            led.progress.send_modify(|progress| progress.urgent = progress.urgent.max(index));
        }
        let disks = self
            .host
            .clock
            .timeout(LEADER_TIMEOUT, led.flush(index))
            .await
            .map_err(|_| Fault::Behind)??;
        Ok(Flushed { stream: led.source.stream(), epoch, disks })
    }

    pub(super) async fn flush_root(&self) -> Result<Flushed, Fault> {
        let known = *self.root_leader.lock();
        if let Some(node) = known {
            match self.flush_on(node, RangeId::ROOT).await {
                Err(Fault::NotLeader) => {}
                reply => return reply.inspect_err(|_| *self.root_leader.lock() = None),
            }
        }
        let (leader, flushed) =
            self.flush_on_voters(find(&*self.directory().await?, RangeId::ROOT)?).await?;
        *self.root_leader.lock() = Some(leader);
        Ok(flushed)
    }

    async fn flush_key(&self, key: &KeyPoint) -> Result<Flushed, Fault> {
        let directory = self.directory().await?;
        let mut ranges = directory.ranges.iter().map(|one| &one.range);
        let range = ranges.find(|range| range.id != RangeId::ROOT && range.interval.contains(key));
        self.flush(range.ok_or(Fault::NotLeader)?).await
    }

    /// Flushes the range of `key`, or else the root, also across a change of leader. Succeeds if the cluster keeps no archive.
    pub(super) async fn await_flush(&self, key: Option<&KeyPoint>) -> Result<(), Fault> {
        if self.client.map().wide.is_none() {
            return Ok(());
        }
        let deadline = self.host.clock.now() + AWAIT_TIMEOUT;
        loop {
            let flushed = match key {
                Some(key) => self.flush_key(key).await,
                None => self.flush_root().await,
            };
            match flushed {
                Ok(_) | Err(Fault::Disabled | Fault::Unsupported) => return Ok(()),
                Err(fault) if fault.is_lasting() || self.host.clock.now() >= deadline => {
                    return Err(fault);
                }
                Err(_) => self.host.clock.sleep(AWAIT_RETRY).await,
            }
        }
    }

    /// Fails unless the archive covers exactly the keys of this directory entry.
    pub(super) async fn flush(&self, range: &RangeDescriptor) -> Result<Flushed, Fault> {
        let (_, flushed) = self.flush_on_voters(range).await?;
        if range.id != RangeId::ROOT && flushed.epoch != range.epoch {
            return Err(Fault::Failed(format!("{} is being split or merged", range.id)));
        }
        Ok(flushed)
    }

    pub(super) async fn directory(&self) -> Result<Arc<ReplicaDirectory>, Fault> {
        Ok(Box::pin(self.client.confirmed_replicas()).await?)
    }

    async fn flush_on_voters(&self, range: &RangeDescriptor) -> Result<(NodeId, Flushed), Fault> {
        let call = |node| async move { (node, self.flush_on(node, range.id).await) };
        let mut calls: FuturesUnordered<_> = range.voters.iter().copied().map(call).collect();
        let mut reason = Fault::NotLeader;
        while let Some((node, result)) = calls.next().await {
            match result {
                Ok(flushed) => return Ok((node, flushed)),
                // Only the leader responds with these.
                Err(fault @ (Fault::Full | Fault::Behind)) => return Err(fault),
                Err(fault) if fault != Fault::NotLeader && !reason.is_lasting() => reason = fault,
                Err(_) => {}
            }
        }
        Err(reason)
    }

    pub(super) async fn flush_on(&self, node: NodeId, range: RangeId) -> Result<Flushed, Fault> {
        if node == self.node {
            return self.flush_local(range, Priority::Urgent).await;
        }
        let message = ArchiveMessage { body: encode(&Message(range)).into(), data: Bytes::new() };
        reply(
            self.host
                .clock
                .timeout(FLUSH_TIMEOUT, Box::pin(self.connect(node)?.flush(message)))
                .await?,
        )
    }

    fn connect(&self, node: NodeId) -> Result<MetadataArchiveClient<Channel>, Fault> {
        self.channel(node).map(MetadataArchiveClient::new)
    }

    fn channel(&self, node: NodeId) -> Result<Channel, Fault> {
        let map = self.client.map();
        let known = map
            .nodes
            .get(&node)
            .ok_or_else(|| Fault::Failed(format!("{node} is not in the cluster map")))?;
        Ok(self.dialer.channel(&known.address, Class::Bulk))
    }
}

fn reply<T: Serialize + DeserializeOwned>(
    response: Result<Response<ArchiveMessage>, Status>,
) -> Result<T, Fault> {
    match response {
        Ok(response) => decode::<Message<_>>(&response.get_ref().body).map_err(Fault::failed)?.0,
        Err(status) if status.code() == Code::Unimplemented => Err(Fault::Unsupported),
        Err(status) => Err(Fault::failed(status.message())),
    }
}

pub(super) fn find(directory: &ReplicaDirectory, id: RangeId) -> Result<&RangeDescriptor, Fault> {
    let found = directory.ranges.iter().map(|one| &one.range).find(|range| range.id == id);
    found.ok_or_else(|| Fault::Failed(format!("{id} is not in the range directory yet")))
}

/// Includes every range that has split off `parent` since `epoch`: these follow it directly, and all have later epochs.
pub(super) fn successors<'a>(
    directory: &'a ReplicaDirectory,
    parent: &RangeDescriptor,
    epoch: Epoch,
) -> Vec<&'a RangeDescriptor> {
    if parent.epoch == epoch {
        return Vec::new();
    }
    let ranges =
        directory.ranges.iter().map(|one| &one.range).filter(|range| !range.interval.is_empty());
    ranges
        .skip_while(|range| range.id != parent.id)
        .skip(1)
        .take_while(|range| range.epoch > epoch)
        .collect()
}
