//! The root range: the cluster map, the bucket and range directories, join tokens, gateway sessions
//! and cluster time.
//!
//! The state is small, so all of it is also in memory, and each change writes its row. The results
//! of the last 4096 commands are remembered by nonce, so that a retry gets the same result.

use ashlar_types::account_quota::Amounts;
use ashlar_types::{
    Applied, ApplyVersions, Bucket, BucketId, BucketQuota, BucketSetting, ClusterMap, Estate,
    NodeId, Pauses, RangeDescriptor, RangeId, ReplicaMove, RootOutcome, RootRefusal, SessionId,
    SettingKind,
};
pub(crate) use profiles::{GroupFloorRow, ProfileRow};
pub(crate) use rows::root_hash_key;
use rows::{Answer, RootHead, Session};
pub use rows::{root_export, root_owned_intervals};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod accounts;
mod apply;
mod bucket_index;
mod buckets;
mod disks;
mod groups;
mod holds;
mod identities;
mod inline_limits;
mod load;
mod losses;
mod merges;
mod metering;
mod mount_points;
mod nodes;
mod pauses;
mod profiles;
mod query;
mod quotas;
mod ranges;
mod reconcile;
mod removals;
mod replicas;
mod restored;
mod revocations;
mod rows;
mod sessions;
mod setting_history;
mod setting_logs;
mod settings;
mod site;
mod storage_policy;
mod topology;
mod transfers;

/// Ids of an entry's commands: index x this + position.
const IDS_PER_ENTRY: u64 = 4096;

/// The first id that the entry at `index` may give.
pub fn first_id_at(index: u64) -> u64 {
    index.saturating_mul(IDS_PER_ENTRY)
}

/// The root range's state and its pure apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    head: RootHead,
    map: Arc<ClusterMap>,
    policy: Arc<ashlar_types::storage_policy::StoragePolicy>,
    buckets: BTreeMap<String, Bucket>,
    bucket_index: bucket_index::BucketIndex,
    identities: identities::Identities,
    /// Only buckets that have or had a quota.
    quotas: BTreeMap<BucketId, BucketQuota>,
    /// The limits of deleted buckets, by row key.
    retained_quotas: BTreeMap<Vec<u8>, u64>,
    /// Buckets and settings, by account id. It has no zeros.
    account_usage: BTreeMap<String, Amounts>,
    /// Only buckets that have settings.
    settings: BTreeMap<BucketId, BTreeMap<SettingKind, BucketSetting>>,
    setting_logs: setting_logs::SettingLogs,
    ranges: BTreeMap<RangeId, RangeDescriptor>,
    /// Replica moves in progress, at most one per range.
    moves: BTreeMap<RangeId, ReplicaMove>,
    /// `None` until the first replica move or range end. Until then all ranges have the same voters.
    root_voters: Option<Vec<NodeId>>,
    /// Set in clusters that were created with apply version 17 or later.
    voters_follow_profile: bool,
    /// Nodes that are to hold no replicas.
    drained: BTreeSet<NodeId>,
    mount_points: BTreeMap<NodeId, Vec<String>>,
    inline_limits: BTreeMap<NodeId, u64>,
    /// All ended ranges, each with its merge state until a neighbour has taken its keys.
    ended: BTreeMap<RangeId, Option<Box<Estate>>>,
    transfers: BTreeMap<RangeId, transfers::TransferRow>,
    sessions: BTreeMap<SessionId, Session>,
    /// Every session that was opened lies below it.
    session_floor: SessionId,
    tokens: BTreeMap<[u8; 32], u64>,
    /// Remembered results in the order of their commands, and their index by nonce.
    answers: BTreeMap<u64, Answer>,
    nonces: BTreeMap<u128, u64>,
    holds: holds::HoldRows,
    metering: metering::Metering,
    removals: BTreeSet<ashlar_types::Removal>,
    losses: losses::AcceptedLosses,
    /// Paused background work by kind, including pauses that have expired.
    pauses: Pauses,
    /// The cluster's apply versions.
    versions: ApplyVersions,
    /// The newest root apply version that this binary supports.
    known: u32,
    hash: u128,
    /// The hash sum of the replica directory's rows. It changes whenever the directory does.
    replicas_hash: u128,
    /// The same for the rows of the cluster map.
    map_hash: u128,
    recent_changes: topology::RecentChanges,
}

type Judged = Result<RootOutcome, RootRefusal>;

impl Root {
    /// The cluster map now.
    pub fn map(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// Cluster time, in milliseconds since 1970: never backwards.
    pub fn time_ms(&self) -> u64 {
        self.head.time_ms
    }

    /// The cluster's apply versions.
    pub fn apply_versions(&self) -> ApplyVersions {
        self.versions
    }

    /// The region that is reported for buckets.
    pub fn region(&self) -> &str {
        &self.head.region
    }

    /// The sum over all rows of the state: equal on every replica at the same applied index (R4).
    pub fn state_hash(&self) -> u128 {
        self.hash
    }

    /// Advances the map's epoch, and returns the map for editing.
    fn change_map(&mut self) -> &mut ClusterMap {
        let map = Arc::make_mut(&mut self.map);
        map.epoch = map.epoch.next();
        map
    }
}

fn done() -> RootOutcome {
    RootOutcome::Applied(Applied::Done)
}
