//! Serves the parts of an audit that another node coordinates.

use super::batch;
use super::censuses::Censuses;
use super::progress::{Checkpoints, Progress};
use super::protocol::Peers;
use ashlar_client::Client;
use ashlar_node::DataNode;
use ashlar_types::{Versioned, decode, encode};
use ashlar_wire::proto::AuditMessage;
use ashlar_wire::proto::audit_work_server::{AuditWork, AuditWorkServer};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The `AuditWork` service of a node.
pub struct AuditService {
    pub(super) peers: Peers,
    pub(super) data: Option<Arc<DataNode>>,
    pub(super) censuses: Arc<Censuses>,
    pub(super) checkpoints: Arc<Checkpoints>,
}

impl AuditService {
    /// The service with its message limit.
    pub fn into_server(self) -> AuditWorkServer<Self> {
        AuditWorkServer::new(self).max_decoding_message_size(Client::AUDIT_MESSAGE_BYTES_MAX)
    }
}

type Reply = Result<Response<AuditMessage>, Status>;

#[tonic::async_trait]
impl AuditWork for AuditService {
    async fn scan(&self, request: Request<AuditMessage>) -> Reply {
        let scanned = batch::run(&self.peers, &read(request)?).await;
        Ok(write(&scanned.map_err(|failure| Status::unavailable(failure.to_string()))?))
    }

    async fn census(&self, request: Request<AuditMessage>) -> Reply {
        let data = self.data.clone().ok_or_else(|| Status::not_found("the node has no disks"))?;
        let served = self.censuses.serve(&self.peers.host, data, read(request)?).await;
        Ok(write(&served.map_err(Status::unavailable)?))
    }

    async fn checkpoint(&self, request: Request<AuditMessage>) -> Reply {
        let progress: Progress = read(request)?;
        let reply = write(&progress.id);
        self.checkpoints.store(progress, self.peers.host.clock.now());
        Ok(reply)
    }
}

fn read<T: Versioned>(request: Request<AuditMessage>) -> Result<T, Status> {
    decode(&request.into_inner().body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn write(reply: &impl Versioned) -> Response<AuditMessage> {
    Response::new(AuditMessage { body: encode(reply).into() })
}
