//! A node's handle to replication: its connections to stores, and the errors of its links.

use super::store::Store;
use crate::notify::{AnswerCache, LastError, Targets};
use crate::site::gate::Gate;
use anyhow::{Result, ensure};
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_types::notification::{Target, TargetName};
use ashlar_types::replication::{BucketLinks, LinkId};
use ashlar_types::site::{PEER, Site};
use ashlar_types::{BucketId, RangeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The pages of all queues that are in memory for one account. A page has about 1 MiB.
const PAGES_PER_ACCOUNT_MAX: usize = 32;

/// The queues of one destination in one range.
pub(super) type StreamId = (RangeId, BucketId, LinkId);

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Replicator {
    pub(crate) targets: Targets,
    pub(super) gate: Arc<Gate>,
    pub(super) links: Arc<AnswerCache<Vec<BucketLinks>>>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    stores: BTreeMap<TargetName, Arc<Store>>,
    account_pages: BTreeMap<String, Arc<Semaphore>>,
    errors: BTreeMap<StreamId, LastError>,
}

impl Replicator {
    /// Replicates to the stores among `targets`.
    pub fn new(targets: Targets) -> Self {
        Self { targets, gate: Arc::default(), links: Arc::default(), state: Arc::default() }
    }

    /// The targets with a bandwidth limit to which this node is sending now.
    pub fn limited_targets_in_use(&self) -> Vec<String> {
        let state = self.state.lock();
        let in_use =
            state.stores.values().filter(|it| it.bandwidth.is_some() && Arc::strong_count(it) > 1);
        in_use.map(|store| store.target.id.clone()).collect()
    }

    /// Gives this node its share of each limit. `senders` counts the nodes that are sending to a target, including this one.
    pub fn share_bandwidth(&self, senders: impl Fn(&str) -> u64) {
        for store in self.state.lock().stores.values() {
            if let Some(limit) = store.bandwidth {
                store.limiter.set_bytes_per_s(limit / senders(&store.target.id).max(1));
            }
        }
    }

    pub(super) fn host(&self) -> &Host {
        self.targets.host()
    }

    pub(super) fn client(&self) -> &Client {
        self.targets.auth().client()
    }

    /// The connection to a target, which is replaced if the target has changed.
    pub(crate) async fn store(&self, name: &TargetName) -> Result<Arc<Store>> {
        // All accounts share the other site.
        let name = &if name.name == PEER { Site::target() } else { name.clone() };
        let target = self.targets.current(name).await?;
        ensure!(
            target.is_store(),
            "the target {:?} is not an S3 store; see `ashlar target add --store-access-key`",
            name.name
        );
        let is_current = |store: &&Arc<Store>| store.target.sealed_secrets == target.sealed_secrets;
        if let Some(store) = self.state.lock().stores.get(name).filter(is_current) {
            return Ok(Arc::clone(store));
        }
        let new = Arc::new(self.targets.open_store(&target).await?);
        // Another stream may have been faster, and both must share one limiter.
        let stores = &mut self.state.lock().stores;
        let store = stores.get(name).filter(is_current).cloned().unwrap_or(new);
        stores.insert(name.clone(), Arc::clone(&store));
        Ok(store)
    }

    pub(super) fn account_pages(&self, account: &str) -> Arc<Semaphore> {
        let new = || Arc::new(Semaphore::new(PAGES_PER_ACCOUNT_MAX));
        Arc::clone(self.state.lock().account_pages.entry(account.to_owned()).or_insert_with(new))
    }

    /// `is_current` says that the whole destination fails, and not only one item. Returns whether that is new.
    pub(super) fn set_error(&self, stream: StreamId, text: &str, is_current: bool) -> bool {
        let error = LastError::new(text, self.host().clock.wall_ms(), is_current);
        let previous = self.state.lock().errors.insert(stream, error);
        previous.is_none_or(|previous| is_current && !previous.is_current)
    }

    pub(super) fn set_working(&self, stream: StreamId) {
        self.state.lock().errors.entry(stream).and_modify(|error| error.is_current = false);
    }

    pub(super) fn last_error(&self, stream: StreamId) -> Option<LastError> {
        self.state.lock().errors.get(&stream).cloned()
    }

    /// Forgets removed targets, and the errors of the streams that `exists` rejects.
    pub(super) fn prune(&self, exists: impl Fn(&StreamId) -> bool) {
        let (directory, mut state) = (self.targets.auth().last_known(), self.state.lock());
        state.stores.retain(|_, store| directory.get::<Target>(&store.target.id).is_some());
        state.account_pages.retain(|_, pages| Arc::strong_count(pages) > 1);
        state.errors.retain(|stream, _| exists(stream));
    }
}
