//! The `Batches` service of the internal port.

use ashlar_flow::batches::BatchServer;
use ashlar_wire::proto::BatchMessage;
use ashlar_wire::proto::batches_server::{Batches, BatchesServer};
use tonic::{Request, Response, Status};

pub(super) struct BatchService(BatchServer);

pub(super) fn server(batches: &BatchServer) -> BatchesServer<BatchService> {
    BatchesServer::new(BatchService(batches.clone()))
}

#[tonic::async_trait]
impl Batches for BatchService {
    async fn exchange(
        &self,
        request: Request<BatchMessage>,
    ) -> Result<Response<BatchMessage>, Status> {
        let body = request.into_inner().body;
        let reply = self.0.serve(&body).await;
        let reply = reply.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(BatchMessage { body: reply.into() }))
    }
}
