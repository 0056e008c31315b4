//! Applies the internal port's rules to long-lived streams, which the port itself checks only when they open.

use crate::Gate;
use ashlar_host::Host;
use ashlar_types::NodeId;
use std::sync::Arc;
use tonic::{Request, Status};

/// The requests to which the port attaches an [`Admission`].
pub(crate) const STREAM_PATHS: [&str; 2] =
    ["/ashlar.v1.MetadataStream/Calls", "/ashlar.v1.HeartbeatStream/Exchange"];

/// Tells a stream whether it may still serve its caller.
#[derive(Clone)]
pub struct Admission {
    pub(crate) host: Host,
    pub(crate) gate: Option<(Arc<dyn Gate>, NodeId)>,
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Admission")
    }
}

impl Admission {
    /// Fails unless `request` arrived through a [`crate::Port`].
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let admission = request.extensions().get::<Self>().cloned();
        admission.ok_or_else(|| Status::unimplemented("only the internal port serves this stream"))
    }

    /// Whether the port would accept the caller's request for `path` now.
    pub async fn admits(&self, path: &str) -> bool {
        match &self.gate {
            Some((gate, node)) => gate.admits(*node, path).await,
            None => true,
        }
    }

    /// Completes when the port begins to shut down. The port then waits for the stream to end.
    pub async fn stopping(&self) {
        self.host.shutdown.requested().await;
    }
}
