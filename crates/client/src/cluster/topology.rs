//! This client's copy of the cluster map, the storage policy and the replica directory, which the root updates with increments.
//!
//! Each call is a linearizable read of its own. It applies the answer to the copy whose state it sent, so concurrent calls
//! neither wait for nor disturb each other.

use super::call::{Attempt, Target, Verb};
use super::inner::Inner;
use crate::{Client, Failure};
use arc_swap::ArcSwap;
use ashlar_host::Monotonic;
use ashlar_types::storage_policy::{Compression, PolicyEntry, StoragePolicy};
use ashlar_types::topology::{Topology, WITH_POLICY};
use ashlar_types::{
    BucketId, ClusterMap, Profile, RangeDescriptor, ReplicaDirectory, RootAnswer, RootQuery,
    decode, encode,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Pollers share an answer for this long. They run every 500 ms, so a node reads once per second.
pub(crate) const SHARED_FOR: Duration = Duration::from_millis(600);
/// How long to use the full queries after a root leader of an earlier release has answered.
const FALLBACK_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct TopologyCache {
    /// The copy, when the read that produced it began, and the policy in the same state.
    copy: ArcSwap<(Topology, Option<Monotonic>, Arc<StoragePolicy>)>,
    unsupported_until: Mutex<Monotonic>,
    /// Held by the poller that reads for all.
    polling: tokio::sync::Mutex<()>,
}

impl Inner {
    /// The topology as the root has it now. `None`: the root's release has only the full queries.
    pub(crate) async fn topology(&self) -> Result<Option<Topology>, Failure> {
        let read = self.read_topology(self.host.clock.now() + self.config.patience);
        let read = Box::pin(read).await;
        if read.is_err() {
            self.root_is_down.store(true, Ordering::Relaxed);
        }
        read.map_err(Failure::unavailable)
    }

    /// As [`Self::topology`], but reuses an answer that is younger than `age`.
    pub(crate) async fn poll_topology(&self, age: Duration) -> Result<Option<Topology>, Failure> {
        let _polling = self.topology.polling.lock().await;
        match self.recent_topology(age) {
            Some(topology) => Ok(Some(topology)),
            None => self.topology().await,
        }
    }

    /// The copy, if the root confirmed it less than `age` ago.
    pub(crate) fn recent_topology(&self, age: Duration) -> Option<Topology> {
        let (copy, now) = (self.topology.copy.load(), self.host.clock.now());
        copy.1.is_some_and(|began| now - began < age).then(|| copy.0.clone())
    }

    /// As [`Self::topology`], but a timeout does not mark the root as down.
    pub(crate) async fn read_topology(
        &self,
        deadline: Monotonic,
    ) -> Result<Option<Topology>, String> {
        let (cache, began) = (&self.topology, self.host.clock.now());
        if began < *cache.unsupported_until.lock() {
            return Ok(None);
        }
        let base = cache.copy.load_full();
        let mut attempt = Attempt::new(self);
        attempt.deadline = deadline;
        let state = base.0.state.map(|state| state.to_be_bytes().to_vec());
        attempt.known_replicas = Some(state.unwrap_or_default().into());
        // An earlier release ignores the state, and answers that it has no newer map.
        let query = encode(&RootQuery::Map { newer_than: Some(WITH_POLICY) });
        let answered = self.call(Target::Root, Verb::Query, query.into(), &mut attempt).await;
        let body = answered.map_err(|unanswered| unanswered.to_string())?.body;
        let (update, entries) = match decode(&body).map_err(|error| error.to_string())? {
            RootAnswer::Topology(update) => (update, Vec::new()),
            RootAnswer::TopologyAndPolicy(update, entries) => (update, entries),
            RootAnswer::Map(_) => {
                *cache.unsupported_until.lock() = self.host.clock.now() + FALLBACK_FOR;
                return Ok(None);
            }
            RootAnswer::NotBootstrapped => {
                return Err("the cluster is not bootstrapped yet".to_owned());
            }
            _ => return Err("unexpected response type for the topology".to_owned()),
        };
        let policy = updated_policy(&base.2, update.is_reset, entries);
        let topology = base.0.updated(*update);
        // Those who wait for the map must find its policy.
        if topology.map.epoch > self.policy.load().0 {
            let read = Arc::new((topology.map.epoch, policy.clone()));
            self.policy.rcu(|kept| Arc::clone(if kept.0 >= read.0 { kept } else { &read }));
        }
        self.install_map(topology.map.clone());
        self.root_is_down.store(false, Ordering::Relaxed);
        // Of concurrent reads, the one that began last is kept.
        let read = Arc::new((topology.clone(), Some(began), policy));
        cache.copy.rcu(|kept| Arc::clone(if kept.1 > read.1 { kept } else { &read }));
        Ok(Some(topology))
    }
}

impl Client {
    /// The cached storage policy. After [`Client::map_now`] it is at least as new as that map.
    pub fn storage_policy(&self) -> Arc<StoragePolicy> {
        self.0.policy.load().1.clone()
    }

    /// The compression setting that applies to a bucket, according to the cached policy.
    pub fn compression(&self, bucket: BucketId) -> Compression {
        self.0.policy.load().1.compression_of(bucket)
    }
}

/// An unchanged policy is shared with `old`.
fn updated_policy(
    old: &Arc<StoragePolicy>,
    is_reset: bool,
    entries: Vec<PolicyEntry>,
) -> Arc<StoragePolicy> {
    let mut new = if is_reset { Arc::default() } else { old.clone() };
    for entry in entries {
        Arc::make_mut(&mut new).set(entry);
    }
    if is_reset && new == *old { old.clone() } else { new }
}

/// The ranges that own keys. The root and merged ranges are listed with an empty interval.
pub(crate) fn data_ranges(directory: &ReplicaDirectory) -> Vec<RangeDescriptor> {
    let ranges = directory.ranges.iter().map(|held| &held.range);
    ranges.filter(|range| !range.interval.is_empty()).cloned().collect()
}

/// The profile for small extents: the one with the most full copies among those that have groups on all disks.
pub(crate) fn small_profile(map: &ClusterMap) -> Option<Profile> {
    let profiles =
        map.groups.values().filter(|group| group.id.device().is_none()).map(|group| group.profile);
    profiles.filter(|profile| map.is_for_small(*profile)).max()
}
