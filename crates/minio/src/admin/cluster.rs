//! The parts of a server that the routes need besides identities.

use ashlar_api::status::Status;
use ashlar_client::Failure;
use ashlar_types::BucketName;
use async_trait::async_trait;

/// A health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probe {
    /// The process responds.
    Live,
    /// Clients may be sent to this node.
    Ready,
    /// The node is ready and in contact with the metadata quorum.
    Quorum,
    /// The cluster stays available if this node stops.
    Maintenance,
}

/// Operations on the cluster. They check no permission.
#[async_trait]
pub trait Cluster: Send + Sync {
    /// Runs a health check. Anyone can request one, so its cost must be bounded.
    async fn passes(&self, probe: Probe) -> bool;

    /// The state of the cluster.
    async fn status(&self) -> Status;

    /// The node's metrics in Prometheus's text format.
    fn metrics(&self) -> String {
        String::new()
    }

    /// Whether the metrics need no token.
    fn has_public_metrics(&self) -> bool {
        false
    }

    /// Sets or removes the quota of a bucket.
    async fn set_quota(&self, bucket: BucketName, bytes: Option<u64>) -> Result<(), Failure>;
}
