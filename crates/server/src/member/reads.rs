//! Reports this gateway's open reads to garbage collectors, and its sessions to audits.

use ashlar_client::{Client, OpenReadNumbers};
use ashlar_wire::proto::downloads_server::Downloads;
use ashlar_wire::proto::gateway_server::Gateway;
use ashlar_wire::proto::{
    OpenReadsReply, OpenReadsRequest, PinnedExtent, PinsReply, SessionsReply, SessionsRequest,
};
use tonic::{Request, Response, Status};

/// Answers for the client through which this node's gateway reads.
#[derive(Clone)]
pub(crate) struct ReadsService {
    pub(crate) client: Client,
    pub(crate) incarnation: u64,
}

#[tonic::async_trait]
impl Downloads for ReadsService {
    async fn pins(&self, _: Request<OpenReadsRequest>) -> Result<Response<PinsReply>, Status> {
        let (OpenReadNumbers { oldest, next }, pinned) = self.client.pins();
        let reads = Some(OpenReadsReply { incarnation: self.incarnation, oldest, next });
        let pinned =
            pinned.iter().map(|id| PinnedExtent { session: id.session.0, counter: id.counter });
        Ok(Response::new(PinsReply { reads, pinned: pinned.collect() }))
    }
}

#[tonic::async_trait]
impl Gateway for ReadsService {
    async fn open_reads(
        &self,
        _: Request<OpenReadsRequest>,
    ) -> Result<Response<OpenReadsReply>, Status> {
        let numbers = self.client.open_reads();
        Ok(Response::new(OpenReadsReply {
            incarnation: self.incarnation,
            oldest: numbers.oldest,
            next: numbers.next,
        }))
    }

    async fn sessions(
        &self,
        _: Request<SessionsRequest>,
    ) -> Result<Response<SessionsReply>, Status> {
        let (sessions, opening) = self.client.sessions_in_use();
        let sessions = sessions.into_iter().map(|session| session.0).collect();
        Ok(Response::new(SessionsReply { incarnation: self.incarnation, sessions, opening }))
    }
}
