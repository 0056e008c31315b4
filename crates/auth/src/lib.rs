//! Accounts, users and access keys as a node sees them.
//!
//! [`Auth`] keeps a local copy of the identities of the root range and caches bucket settings, so that a request is
//! authenticated and authorised without an RPC. `docs/internals/identities.md` describes the protocol.

mod builtin;
mod cache;
mod callers;
mod directory;
mod federated;
mod follower;
mod key_use;
mod keyring;
mod lease;
mod object_keys;
mod operator;
mod preload;
mod quota;
mod resolve;
mod secrets;
mod session;
#[cfg(test)]
mod tests;
mod update;

pub use ashlar_types::journal::{ClusterDemand, Demand};
pub use directory::Directory;
pub use keyring::{KeyError, MasterKeyStore, extends_keyring, missing_master_key};
pub use lease::Freshness;
pub use object_keys::check_key_name;
pub use operator::RotationError;
pub use session::{Session, SessionCredentials, Subject};
pub use update::Changes;

use ashlar_client::Client;
use ashlar_host::{Host, KeyedSemaphore};
use ashlar_s3::SecretKey;
use follower::LocalCopy;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The settings of an [`Auth`].
#[derive(Debug, Clone)]
pub struct AuthConfig {
    /// The canonical id and display name of the first account.
    pub owner: String,
    /// The id of the node's root key. It is valid until the root key is rotated.
    pub access_key: String,
    /// Its secret.
    pub secret_key: SecretKey,
    /// How long the node serves from its local copy after its lease has ended.
    pub grace: Duration,
}

/// A node's access to identities. Cheap to clone.
#[derive(Clone)]
pub struct Auth(
    Arc<Shared>,
    /// The account whose quota limits updates. See [`Auth::for_caller`].
    Option<Arc<str>>,
);

struct Shared {
    host: Host,
    client: Client,
    master_keys: Arc<dyn MasterKeyStore>,
    /// Reused by every attempt to create the keyring, so that failures do not accumulate key files.
    proposed_master_key: OnceLock<ashlar_crypto::Key>,
    config: AuthConfig,
    /// See [`Auth::with_rotated_key`].
    rotated_ms: u64,
    is_adding_targets: AtomicBool,
    local: RwLock<LocalCopy>,
    reloading: tokio::sync::Mutex<()>,
    updating: tokio::sync::Mutex<()>,
    updating_accounts: KeyedSemaphore,
    /// Times of use that are not in the root yet, by access key id.
    used_keys: Mutex<BTreeMap<String, u64>>,
    own_demand: Mutex<Vec<(String, Demand)>>,
    cluster_demand: Mutex<Arc<ClusterDemand>>,
}

impl Auth {
    /// Whether this node has yet to store the notification targets of its configuration.
    pub fn is_adding_targets(&self) -> bool {
        self.0.is_adding_targets.load(Ordering::Acquire)
    }

    /// See [`Auth::is_adding_targets`].
    pub fn set_adding_targets(&self, is_adding: bool) {
        self.0.is_adding_targets.store(is_adding, Ordering::Release);
    }

    /// Creates an empty local copy. The caller must run [`Auth::follow`] and [`Auth::record_key_use`].
    pub fn new(
        host: &Host,
        client: Client,
        master_keys: Arc<dyn MasterKeyStore>,
        config: AuthConfig,
    ) -> Self {
        Self::with_rotated_key(host, client, master_keys, config, 0)
    }

    /// Like [`Auth::new`], for a configured root key that comes from a rotation at `rotated_ms`.
    /// It takes precedence over an earlier key that a recovery brings back.
    pub fn with_rotated_key(
        host: &Host,
        client: Client,
        master_keys: Arc<dyn MasterKeyStore>,
        config: AuthConfig,
        rotated_ms: u64,
    ) -> Self {
        let directory = Directory::new(&config.owner, &config.access_key).rotated_at(rotated_ms);
        Self(
            Arc::new(Shared {
                host: host.clone(),
                client,
                master_keys,
                is_adding_targets: AtomicBool::new(false),
                proposed_master_key: OnceLock::new(),
                config,
                rotated_ms,
                local: RwLock::new(LocalCopy::new(directory)),
                reloading: tokio::sync::Mutex::default(),
                updating: tokio::sync::Mutex::default(),
                updating_accounts: KeyedSemaphore::new(1),
                used_keys: Mutex::default(),
                own_demand: Mutex::default(),
                cluster_demand: Mutex::default(),
            }),
            None,
        )
    }

    /// The node's clock, randomness and network.
    pub fn host(&self) -> &Host {
        &self.0.host
    }

    /// The node's client.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Sets the load per account that this node reports with each poll.
    pub fn set_demand(&self, demand: Vec<(String, Demand)>) {
        *self.0.own_demand.lock() = demand;
    }

    /// The load on all gateways, as of the last poll.
    pub fn demand(&self) -> Arc<ClusterDemand> {
        Arc::clone(&self.0.cluster_demand.lock())
    }
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth").finish_non_exhaustive()
    }
}
