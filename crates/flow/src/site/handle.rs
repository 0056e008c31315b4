//! A node's handle to the pairing.

use super::connection::Connection;
use crate::replicate::Replicator;
use anyhow::Result;
use ashlar_auth::Auth;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_types::site::Site;

/// Manages the pairing and answers the other site. Cheap to clone.
#[derive(Clone)]
pub struct Sites {
    pub(super) replicator: Replicator,
}

impl Sites {
    /// Links buckets through `replicator`.
    pub fn new(replicator: Replicator) -> Self {
        Self { replicator }
    }

    pub(super) fn auth(&self) -> &Auth {
        self.replicator.targets.auth()
    }

    pub(super) fn client(&self) -> &Client {
        self.auth().client()
    }

    pub(super) fn host(&self) -> &Host {
        self.auth().host()
    }

    pub(super) async fn connect(&self) -> Result<Connection<'_>> {
        Ok(Connection { auth: self.auth(), store: self.replicator.store(&Site::target()).await? })
    }
}
