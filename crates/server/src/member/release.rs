//! Reports the apply versions that this node supports, so that an upgrade can wait for gateways and
//! data nodes too, and the state of its metadata mirror.

use crate::config::NodeConfig;
use crate::identity::Identity;
use crate::mirror::Mirror;
use ashlar_types::{NodeVersions, encode};
use ashlar_wire::proto::release_server::{Release, ReleaseServer};
use ashlar_wire::proto::{MirrorReply, MirrorRequest, VersionsReply, VersionsRequest};
use tonic::{Request, Response, Status};

pub(crate) struct ReleaseService {
    versions: NodeVersions,
    mirror: Option<Mirror>,
}

impl ReleaseService {
    pub(crate) fn new(config: &NodeConfig, identity: &Identity, mirror: Option<Mirror>) -> Self {
        let versions = NodeVersions {
            node: identity.node(),
            incarnation: identity.incarnation,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            known: config.meta.versions.known,
        };
        Self { versions, mirror }
    }

    pub(crate) fn into_server(self) -> ReleaseServer<Self> {
        ReleaseServer::new(self)
    }
}

#[tonic::async_trait]
impl Release for ReleaseService {
    async fn versions(
        &self,
        _: Request<VersionsRequest>,
    ) -> Result<Response<VersionsReply>, Status> {
        Ok(Response::new(VersionsReply { body: encode(&self.versions).into(), clock_ms: 0 }))
    }

    async fn mirror(&self, _: Request<MirrorRequest>) -> Result<Response<MirrorReply>, Status> {
        Ok(Response::new(MirrorReply {
            active: self.mirror.as_ref().is_some_and(Mirror::is_active),
        }))
    }
}
