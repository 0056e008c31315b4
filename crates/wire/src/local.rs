//! Calls from a node to itself. They need no socket, no TLS and no copy of the body.

use crate::ShardBody;
use crate::proto::metadata_server::Metadata;
use crate::proto::{MetadataReply, MetadataRequest};
use axum::Router;
use axum::body::Body;
use futures::future::BoxFuture;
use tonic::{Request, Response, Status};
use tower::ServiceExt;

type Reply<'a> = BoxFuture<'a, Result<Response<MetadataReply>, Status>>;

/// The calls of the metadata service that object requests make.
pub trait LocalMetadata: Send + Sync {
    /// `Metadata.Execute`.
    fn execute(&self, request: Request<MetadataRequest>) -> Reply<'_>;
    /// `Metadata.Query`.
    fn query(&self, request: Request<MetadataRequest>) -> Reply<'_>;
}

impl<T: Metadata> LocalMetadata for T {
    fn execute(&self, request: Request<MetadataRequest>) -> Reply<'_> {
        Metadata::execute(self, request)
    }

    fn query(&self, request: Request<MetadataRequest>) -> Reply<'_> {
        Metadata::query(self, request)
    }
}

/// The services of this node. See [`crate::Dialer::attach`].
pub struct LocalNode {
    shards: Router,
    metadata: Option<Box<dyn LocalMetadata>>,
}

impl std::fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalNode")
    }
}

impl LocalNode {
    /// Each argument is `None` if the node lacks that role.
    pub fn new(shards: Option<Router>, metadata: Option<Box<dyn LocalMetadata>>) -> Self {
        Self { shards: shards.unwrap_or_default(), metadata }
    }

    /// Answers a shard request as the internal port would, except that it sends no `100 Continue`.
    pub async fn shard(&self, request: http::Request<ShardBody>) -> http::Response<Body> {
        let Ok(response) = self.shards.clone().oneshot(request).await;
        response
    }

    /// The metadata service, unless `request` is large: those go through the port, which enforces the size limit.
    pub fn metadata_for(&self, request: &MetadataRequest) -> Option<&dyn LocalMetadata> {
        self.metadata.as_deref().filter(|_| request.body.len() <= 1 << 20)
    }
}
