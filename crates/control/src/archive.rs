//! The continuous metadata archive (`docs/internals/archive.md`).
//!
//! On a leader, `writer` starts the rounds and chooses the disks, `clearance` flushes the root, a `sender` decides what a copy
//! needs, and a `link` sends that to a disk in batches. On a data node, `storage` holds the copies, `claims` tracks which are in
//! use, and `prune` removes the others.

mod claims;
mod clearance;
mod link;
mod peers;
mod placement;
mod progress;
mod protocol;
mod prune;
mod redundancy;
mod rotation;
mod sender;
mod storage;
mod writer;

use crate::worker::runner::Runner;
use ashlar_client::Client;
use ashlar_host::{Host, Readiness};
use ashlar_meta::MetaNode;
use ashlar_node::DataNode;
use ashlar_types::{DiskId, DiskState, NodeId, RangeId, Versioned, decode, encode};
use ashlar_wire::Dialer;
use ashlar_wire::proto::ArchiveMessage;
use ashlar_wire::proto::metadata_archive_batches_server::{
    MetadataArchiveBatches, MetadataArchiveBatchesServer,
};
use ashlar_wire::proto::metadata_archive_server::{MetadataArchive, MetadataArchiveServer};
use futures::future::join_all;
use peers::{Peers, Priority};
use protocol::{Fault, Message};
use redundancy::Redundancy;
use std::sync::Arc;
use std::time::Duration;
use storage::{Checkpointer, Scrubber, Storage};
use tonic::{Request, Response, Status};

/// The nodes that a stop waits for may have stopped already.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's part in the archive. Cheap to clone.
#[derive(Clone)]
pub struct Archive(Arc<Peers>);

impl Archive {
    /// If `is_enabled` is false, the node archives no range, but still stores copies for other nodes.
    pub fn new(
        host: &Host,
        client: &Client,
        dialer: &Dialer,
        node: NodeId,
        data: Option<Arc<DataNode>>,
        is_enabled: bool,
    ) -> Self {
        let peers = Arc::new(Peers {
            host: host.clone(),
            client: client.clone(),
            dialer: dialer.clone(),
            node,
            is_enabled,
            storage: data.map(|data| Arc::new(Storage::new(host, data))),
            led: Default::default(),
            active: Default::default(),
            uses_batches: Default::default(),
            linked_nodes: Default::default(),
            root_leader: Default::default(),
        });
        // `peers` owns the client.
        let weak = Arc::downgrade(&peers);
        client.set_archive_flush(move |key| {
            let peers = weak.upgrade();
            Box::pin(async move {
                let peers = peers.ok_or("the node is stopping")?;
                Box::pin(peers.await_flush(key.as_ref())).await.map_err(|fault| fault.to_string())
            })
        });
        Self(peers)
    }

    /// Starts the background work of the node's roles.
    pub fn start(
        &self,
        runner: &mut Runner,
        meta: Option<Arc<MetaNode>>,
        readiness: &Readiness,
        scrub_cycle: Duration,
    ) {
        if let Some(meta) = meta.filter(|_| self.0.is_enabled) {
            runner.spawn("archive metadata", writer::run(self.0.clone(), meta, readiness.clone()));
        }
        if let Some(storage) = &self.0.storage {
            runner.start(Scrubber { storage: storage.clone(), cycle: scrub_cycle });
            runner.start(Checkpointer::new(storage.clone(), scrub_cycle));
            runner.start(prune::Pruner {
                peers: self.0.clone(),
                storage: storage.clone(),
                backoff: prune::Backoff::default(),
            });
        }
    }

    /// The service for the internal port.
    pub fn server(&self) -> MetadataArchiveServer<Self> {
        MetadataArchiveServer::new(self.clone())
            .max_decoding_message_size(ashlar_wire::METADATA_REPLY_BYTES_MAX)
    }

    /// The service for batches, also for the internal port.
    pub fn batch_server(&self) -> MetadataArchiveBatchesServer<Self> {
        MetadataArchiveBatchesServer::new(self.clone())
            .max_decoding_message_size(ashlar_wire::METADATA_REPLY_BYTES_MAX)
    }

    /// Fails with a reason if removing these emptied disks could leave the archive with too few copies.
    pub async fn allow_removal(&self, disks: &[DiskId]) -> Result<(), String> {
        let check = async {
            let redundancy = Redundancy::new(&self.0).await?;
            let may_count = |disk: &DiskId| {
                let state = redundancy.map.disks.get(disk).map(|disk| disk.state);
                matches!(state, Some(DiskState::Draining | DiskState::Suspect))
                    && !redundancy.map.groups.values().any(|group| group.names(*disk))
                    && self.0.client.is_readable(*disk)
            };
            if disks.iter().any(may_count) { redundancy.confirm_all().await } else { Ok(()) }
        };
        match Box::pin(check).await {
            Ok(()) | Err(Fault::Disabled | Fault::Unsupported) => Ok(()),
            Err(fault @ (Fault::Full | Fault::NotLeader | Fault::Behind | Fault::Failed(_))) => {
                Err(fault.to_string())
            }
        }
    }

    /// Waits briefly until this node's ranges are archived. That includes those that it follows: when all nodes stop together,
    /// their leaders still need its votes and disks.
    pub async fn flush_before_stop(&self, meta: &MetaNode) {
        let flushes = meta.status().into_iter().map(|group| async move {
            let led = self.0.led.lock().get(&group.range).cloned();
            match led {
                // An idle leader needs no quorum for this.
                Some(led) => led.flush(led.source.applied()?).await.ok().map(drop),
                None => self.0.flush_on(group.leader?, group.range).await.ok().map(drop),
            }
        });
        if self.0.host.clock.timeout(STOP_TIMEOUT, join_all(flushes)).await.is_err() {
            tracing::info!("the last metadata changes will be archived by the next leader");
        }
    }

    /// Succeeds when the garbage that `range` has queued so far may be deleted.
    pub(crate) async fn allow_collection(&self, range: RangeId) -> Result<(), String> {
        match self.0.flush_local(range, Priority::Batched).await {
            // Only garbage collection can free the space that a full archive waits for.
            Ok(_) | Err(Fault::Disabled | Fault::Unsupported | Fault::Full) => Ok(()),
            Err(fault @ (Fault::NotLeader | Fault::Behind | Fault::Failed(_))) => {
                Err(fault.to_string())
            }
        }
    }
}

type Reply = Result<Response<ArchiveMessage>, Status>;

#[tonic::async_trait]
impl MetadataArchive for Archive {
    async fn store(&self, request: Request<ArchiveMessage>) -> Reply {
        let Message(body) = read(request.get_ref())?;
        Ok(write(&Message(self.0.store_local(body, request.into_inner().data).await)))
    }

    async fn flush(&self, request: Request<ArchiveMessage>) -> Reply {
        let Message(range) = read(request.get_ref())?;
        Ok(write(&Message(self.0.flush_local(range, Priority::Urgent).await)))
    }
}

#[tonic::async_trait]
impl MetadataArchiveBatches for Archive {
    async fn store_batch(&self, request: Request<ArchiveMessage>) -> Reply {
        let Message(batch) = read(request.get_ref())?;
        Ok(write(&Message(self.0.store_batch_local(batch, request.into_inner().data).await)))
    }
}

fn read<T: Versioned>(message: &ArchiveMessage) -> Result<T, Status> {
    decode(&message.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn write(reply: &impl Versioned) -> Response<ArchiveMessage> {
    Response::new(ArchiveMessage { body: encode(reply).into(), ..ArchiveMessage::default() })
}
