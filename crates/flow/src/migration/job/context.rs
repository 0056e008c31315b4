//! What the commands and the worker share.

use super::sources::Sources;
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::Host;
use std::sync::Arc;

/// A node's handle to the cluster's migration.
#[derive(Clone)]
pub struct Migrations {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) auth: Auth,
    pub(super) sources: Arc<Sources>,
    pub(super) lifecycle_day_ms: u64,
}

impl Migrations {
    /// Copied lifecycle rules count in days of `lifecycle_day_ms`.
    pub fn new(sources: Sources, lifecycle_day_ms: u64) -> Self {
        let auth = sources.auth.clone();
        let (host, client) = (auth.host().clone(), auth.client().clone());
        Self { host, client, auth, sources: Arc::new(sources), lifecycle_day_ms }
    }

    /// The access to the source, for the engine.
    pub fn sources(&self) -> Arc<Sources> {
        Arc::clone(&self.sources)
    }
}
