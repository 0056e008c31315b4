//! The protocol by which nodes copy identities and invalidate cached bucket settings.
//!
//! The root numbers every such change with a *revision* and keeps the latest in a journal. See
//! `docs/internals/identities.md`.

use crate::account_quota::Amounts;
use crate::identity::{Entity, EntityKey, EntityKind, IdentityChange, KeyUse};
use crate::{Bucket, BucketId, BucketName, BucketSetting, NodeId, RootRefusal, SettingKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a lease lasts, counted from when the poll was sent.
pub const LEASE: Duration = Duration::from_secs(10);
/// The most changes in one [`IdentityOp`].
pub const CHANGES_MAX: usize = 1000;
/// The most bytes of entities in one [`IdentityOp`].
pub const CHANGE_BYTES_MAX: usize = 1 << 20;

/// Requests, uploaded bytes and downloaded bytes per second.
pub type Demand = [u64; 3];

/// A command to the root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityOp {
    /// Applies all changes or none.
    Change {
        /// The revision from which the changes were derived. Any later `Change` refuses this one.
        base: u64,
        /// Applied in order.
        changes: Vec<IdentityChange>,
    },
    /// Advances the last use of those keys that still exist.
    RecordUse(Vec<KeyUse>),
    /// A stopping node gives up its lease, so that changes do not wait for it.
    ReleaseLease {
        /// The node.
        node: NodeId,
        /// Later incarnations are not affected.
        incarnation: u64,
    },
}

impl IdentityOp {
    /// The first apply version of the root that can decode it.
    pub fn apply_version(&self) -> u32 {
        let first = crate::SETTINGS_VERSIONS.root;
        let Self::Change { changes, .. } = self else { return first };
        let kinds = changes.iter().map(|change| match change {
            IdentityChange::Put(entity) => entity.key().0,
            IdentityChange::Delete((kind, _)) => *kind,
        });
        kinds.map(EntityKind::apply_version).fold(first, u32::max)
    }
}

/// A read of the root. Each has the answer of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalQuery {
    /// The changes after this revision.
    Changes(u64),
    /// Like `Changes`, but also asks for a lease.
    Poll(Poll),
    /// A page of entities after this key.
    Entities(Option<EntityKey>),
    /// All settings of a bucket.
    Settings(BucketName, BucketId),
    /// The journal's status.
    Status,
    /// Waits briefly until every node has this revision or has lost its lease.
    Acknowledged(u64),
    /// Whether all of these entities exist.
    Exist(Vec<EntityKey>),
    /// The buckets and settings that each account has. Requires [`crate::TENANT_VERSIONS`].
    AccountUsage,
    /// The buckets that changed after this revision. This query and the next three require [`crate::SCALE_VERSIONS`].
    BucketChanges(u64),
    /// A page of buckets after this id.
    BucketEntries(Option<BucketId>),
    /// A page of an account's buckets after this name.
    AccountBuckets(String, Option<BucketName>),
    /// The bucket with this id.
    BucketById(BucketId),
}

/// A node's request for changes and a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The sender.
    pub node: NodeId,
    /// The revision from which the sender now serves.
    pub applied: u64,
    /// Whether the leader may hold the poll briefly when nothing has changed.
    pub wait: bool,
    /// The sender's recent load, by account id.
    pub demand: Vec<(String, Demand)>,
}

/// The answer to a [`JournalQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalAnswer {
    /// `None` if the journal does not reach back that far.
    Changes(Option<JournalPage>),
    /// The changes and the lease.
    Poll {
        /// As in `Changes`.
        page: Option<JournalPage>,
        /// Whether the sender holds a lease once it has applied the page.
        leased: bool,
        /// The load on all nodes.
        demand: ClusterDemand,
    },
    /// A page of entities; empty after the last.
    Entities {
        /// The revision at which the page was read.
        revision: u64,
        /// In key order.
        entities: Vec<Entity>,
    },
    /// A bucket's settings.
    Settings {
        /// The revision at which they were read.
        revision: u64,
        /// Refused if the bucket is gone or being deleted.
        settings: Result<Vec<BucketSetting>, RootRefusal>,
    },
    /// The journal's status.
    Status(JournalStatus),
    /// Whether the revision is in effect at every node that holds a lease.
    Acknowledged(bool),
    /// Whether all of the entities exist.
    Exist(bool),
    /// By account id.
    AccountUsage(BTreeMap<String, Amounts>),
    /// The current state of the changed buckets.
    BucketChanges {
        /// The latest revision.
        revision: u64,
        /// `None` if the journal does not reach back that far.
        changes: Option<BucketChanges>,
    },
    /// A page of buckets; empty after the last.
    BucketEntries {
        /// The revision at which the page was read.
        revision: u64,
        /// Ordered by id.
        entries: Vec<BucketEntry>,
    },
    /// A page of an account's buckets.
    AccountBuckets {
        /// Ordered by name.
        buckets: Vec<Bucket>,
        /// Whether another page follows.
        more: bool,
    },
    /// The bucket, if it exists.
    BucketById(Option<Bucket>),
}

/// The entry of each changed bucket, or `None` for a deleted one.
pub type BucketChanges = BTreeMap<BucketId, Option<BucketEntry>>;

/// The part of a bucket of which every node keeps a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketEntry {
    /// Its name, owner and state.
    pub bucket: Bucket,
    /// Its quota in bytes.
    pub limit: Option<u64>,
    /// The settings that it has.
    pub settings: Vec<SettingKind>,
}

impl BucketEntry {
    /// Creates an entry.
    pub fn new(bucket: Bucket, limit: Option<u64>, settings: Vec<SettingKind>) -> Self {
        Self { bucket, limit, settings }
    }
}

/// Consecutive journal entries. Entities have their current values, so only a run of pages that ends
/// with a complete one gives a consistent state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPage {
    /// The last revision that the page covers.
    pub through: u64,
    /// Whether that is the root's latest revision.
    pub complete: bool,
    /// Entities that changed.
    pub identities: Vec<IdentityChange>,
    /// Buckets whose settings changed.
    pub buckets: Vec<BucketId>,
}

/// The state of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalStatus {
    /// The latest revision.
    pub revision: u64,
    /// Members that have not released their lease, in order, and whether each is a gateway.
    pub holders: BTreeMap<NodeId, bool>,
    /// Whether a restore awaits the operator's confirmation.
    pub paused: bool,
}

/// The load that nodes have recently reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterDemand {
    /// The number of gateways that are polling.
    pub gateways: u32,
    /// Totals by account id.
    pub accounts: BTreeMap<String, Demand>,
}
