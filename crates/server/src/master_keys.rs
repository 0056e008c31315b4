//! Stores master keys in the node directory and on every data disk, and exchanges them between nodes.
//!
//! A file is named after its key's fingerprint, so no key can replace another. Files are never removed:
//! an old backup needs the master key of its time.

use crate::config::NodeConfig;
use crate::periodic::next_round;
use crate::sealed::{MASTER_KEY_PREFIX, SealingKeys};
use ashlar_admin::Readiness;
use ashlar_auth::{Auth, MasterKeyStore, missing_master_key};
use ashlar_client::{Client, Failure};
use ashlar_crypto::Key;
use ashlar_host::Host;
use ashlar_node::DataNode;
use ashlar_types::{Node, Role};
use ashlar_wire::proto::master_keys_client::MasterKeysClient;
use ashlar_wire::proto::{MasterKey, MasterKeyId, master_keys_server};
use ashlar_wire::{Class, Dialer};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DISK_TIMEOUT: Duration = Duration::from_secs(3);
const PEER_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) struct MasterKeys {
    host: Host,
    client: Client,
    dialer: Dialer,
    node_dir: PathBuf,
    sealing: SealingKeys,
    data: Option<Arc<DataNode>>,
    /// By fingerprint.
    loaded: RwLock<BTreeMap<String, Key>>,
    /// The files that this process has made durable. The lock serialises writes.
    written: tokio::sync::Mutex<BTreeSet<PathBuf>>,
}

impl MasterKeys {
    pub(crate) fn new(
        host: &Host,
        client: &Client,
        dialer: &Dialer,
        config: &NodeConfig,
        data: Option<Arc<DataNode>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: host.clone(),
            client: client.clone(),
            dialer: dialer.clone(),
            node_dir: config.dir.clone(),
            sealing: config.meta.master_key.keys.clone(),
            data,
            loaded: RwLock::default(),
            written: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn router(self: &Arc<Self>) -> axum::Router {
        let service = master_keys_server::MasterKeysServer::from_arc(Arc::clone(self));
        axum::Router::new().route_service("/ashlar.v1.MasterKeys/{method}", service)
    }

    /// Copies the keys in use to every directory that lacks them, until the node stops.
    pub(crate) async fn maintain(self: Arc<Self>, auth: Auth, readiness: Readiness) {
        let mut reported = None;
        while next_round(&self.host, CHECK_INTERVAL).await {
            let (needed, mut problem) = (auth.last_known().master_keys(), None);
            for fingerprint in needed {
                problem = problem.or(match self.load(&fingerprint).await {
                    Some(key) => self.write_copies(&key).await.into_iter().find_map(Result::err),
                    None => Some(missing_master_key(&fingerprint)),
                });
            }
            if problem != reported {
                if let Some(problem) = &problem {
                    tracing::error!("{problem}");
                }
                readiness.remark("master key", problem.clone());
                reported = problem;
            }
        }
    }

    /// The key's file in the node directory and on each disk that responds.
    fn paths(&self, fingerprint: &str) -> BTreeSet<PathBuf> {
        let name = file_name(fingerprint);
        let mut paths = BTreeSet::from([self.node_dir.join(&name)]);
        if let Some(data) = &self.data {
            let stores = data.stores();
            paths.extend(
                stores.values().filter(|disk| !disk.is_silent()).map(|disk| disk.dir().join(&name)),
            );
        }
        paths
    }

    async fn load_local(&self, fingerprint: &str) -> Option<Key> {
        if let Some(key) = self.loaded.read().get(fingerprint) {
            return Some(key.clone());
        }
        for path in self.paths(fingerprint) {
            let disk = self.host.disk.clone();
            let reading = self.host.tasks.run_blocking(move || disk.read(&path));
            if let Ok(Ok(stored)) = self.host.clock.timeout(DISK_TIMEOUT, reading).await
                && let Ok(text) = self.sealing.open(&file_name(fingerprint), &stored)
                && let Ok(key) = Key::from_text(&text)
                && self.accept(fingerprint, &key)
            {
                return Some(key);
            }
        }
        None
    }

    async fn fetch_from_peers(&self, fingerprint: &str) -> Option<Key> {
        let (map, mut replies) = (self.client.map(), FuturesUnordered::new());
        for node in map.nodes.values() {
            let (mut peer, request) =
                (self.peer(node), MasterKeyId { fingerprint: fingerprint.to_owned() });
            replies.push(
                async move { Key::from_bytes(&peer.fetch(request).await.ok()?.get_ref().key) },
            );
        }
        while let Some(reply) = replies.next().await {
            if let Some(key) = reply.filter(|key| self.accept(fingerprint, key)) {
                return Some(key);
            }
        }
        None
    }

    /// Caches `key` if it has this fingerprint.
    fn accept(&self, fingerprint: &str, key: &Key) -> bool {
        let matches = key.fingerprint() == fingerprint;
        if matches {
            self.loaded.write().insert(fingerprint.to_owned(), key.clone());
        }
        matches
    }

    /// One result per directory. Each file is rewritten once per start, which repairs a damaged copy.
    async fn write_copies(&self, key: &Key) -> Vec<Result<PathBuf, String>> {
        let mut written = self.written.lock().await;
        let (done, missing): (Vec<_>, Vec<_>) =
            self.paths(&key.fingerprint()).into_iter().partition(|path| written.contains(path));
        let mut results = join_all(missing.into_iter().map(|path| self.write(path, key))).await;
        written.extend(results.iter().flatten().cloned());
        results.extend(done.into_iter().map(Ok));
        results
    }

    async fn write(&self, path: PathBuf, key: &Key) -> Result<PathBuf, String> {
        let (disk, target, name) =
            (self.host.disk.clone(), path.clone(), file_name(&key.fingerprint()));
        let stored = self.sealing.seal(&*self.host.random, &name, key.to_text().as_bytes());
        let stored = stored.map_err(|error| error.to_string())?;
        let writing = self.host.tasks.run_blocking(move || disk.replace_private(&target, &stored));
        let cause = match self.host.clock.timeout(DISK_TIMEOUT, writing).await {
            Ok(Ok(())) => return Ok(path),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        Err(format!("cannot write {}: {cause}", path.display()))
    }

    async fn send(&self, node: &Node, key: &Key) -> Result<(), String> {
        let (mut peer, request) =
            (self.peer(node), MasterKey { key: key.expose().to_vec().into() });
        match self.host.clock.timeout(PEER_TIMEOUT, peer.save(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(format!("{}: {}", node.id, status.message())),
            Err(elapsed) => Err(format!("{}: {elapsed}", node.id)),
        }
    }

    fn peer(&self, node: &Node) -> MasterKeysClient<Channel> {
        MasterKeysClient::new(self.dialer.channel(&node.address, Class::Metadata))
    }
}

#[tonic::async_trait]
impl MasterKeyStore for MasterKeys {
    async fn load(&self, fingerprint: &str) -> Option<Key> {
        match self.load_local(fingerprint).await {
            Some(key) => Some(key),
            None => self
                .host
                .clock
                .timeout(PEER_TIMEOUT, self.fetch_from_peers(fingerprint))
                .await
                .ok()?,
        }
    }

    fn is_sealed(&self) -> bool {
        self.sealing.current().is_some()
    }

    async fn store(&self, key: &Key) -> Result<(), Failure> {
        let map = self.client.map_now().await?;
        let results = join_all(map.nodes.values().map(|node| self.send(node, key))).await;
        let of_metadata_nodes =
            map.nodes.values().zip(results).filter(|(node, _)| node.roles.contains(&Role::Meta));
        require_majority(of_metadata_nodes.map(|(_, result)| result)).map_err(|errors| {
            Failure::Unavailable {
                reason: format!(
                    "cannot store the master key on a majority of the metadata nodes ({errors})"
                ),
            }
        })
    }
}

#[tonic::async_trait]
impl master_keys_server::MasterKeys for MasterKeys {
    async fn fetch(&self, request: Request<MasterKeyId>) -> Result<Response<MasterKey>, Status> {
        let fingerprint = request.into_inner().fingerprint;
        if !fingerprint.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Status::invalid_argument("a fingerprint must be hexadecimal"));
        }
        let key = self
            .load_local(&fingerprint)
            .await
            .ok_or_else(|| Status::not_found("no such master key"))?;
        Ok(Response::new(MasterKey { key: key.expose().to_vec().into() }))
    }

    async fn save(&self, request: Request<MasterKey>) -> Result<Response<MasterKeyId>, Status> {
        let key = Key::from_bytes(&request.get_ref().key)
            .ok_or_else(|| Status::invalid_argument("a master key must have 32 bytes"))?;
        require_majority(self.write_copies(&key).await).map_err(Status::unavailable)?;
        let fingerprint = key.fingerprint();
        self.loaded.write().insert(fingerprint.clone(), key);
        Ok(Response::new(MasterKeyId { fingerprint }))
    }
}

fn file_name(fingerprint: &str) -> String {
    format!("{MASTER_KEY_PREFIX}{fingerprint}")
}

fn require_majority<T>(results: impl IntoIterator<Item = Result<T, String>>) -> Result<(), String> {
    let (stored, failed): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    if stored.len() > failed.len() {
        return Ok(());
    }
    Err(failed.into_iter().filter_map(Result::err).collect::<Vec<_>>().join("; "))
}
