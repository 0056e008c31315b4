//! The state that a node's services and background tasks share.

use super::free_space::DiskSpace;
use super::journal::Journal;
use super::open::Opening;
use super::point_reads::PointReads;
use super::restart::Stops;
use crate::error::MetaError;
use crate::group::Group;
use crate::group::replicas::Replicas;
use crate::group::roster::Roster;
use crate::group::session::Session;
use crate::identity::boots::Boots;
use crate::membership::directory::Directory;
use crate::network::Sender;
use ashlar_catalog::OrderedMap;
use ashlar_host::{Host, Shutdown};
use ashlar_types::{ApplyVersions, ClusterId, NodeId, NodeVersions, RangeId};
use ashlar_wal::Wal;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// The state behind a `MetaNode`.
pub(crate) struct Inner {
    pub(super) host: Host,
    pub(super) point_reads: PointReads,
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) boots: Arc<Boots>,
    pub(super) sender: Sender,
    pub(super) snapshot_log_bytes: u64,
    /// The free space on the metadata disk.
    pub(super) room: DiskSpace,
    /// The cached copy of the root's directory.
    pub(super) directory: Directory,
    pub(super) journal: Journal,
    /// The storage and settings with which groups are opened.
    pub(super) opening: Arc<Opening>,
    /// Serialises opening, reinitialising and removing replicas.
    pub(super) opening_due: tokio::sync::Mutex<()>,
    /// Held while an unreadable snapshot is retried.
    pub(super) reading_again: tokio::sync::Mutex<()>,
    /// The key-value store. Taken at shutdown, and closed when its last user drops it.
    pub(super) map: Mutex<Option<Arc<dyn OrderedMap>>>,
    pub(super) wal: Wal,
    pub(super) dir: PathBuf,
    pub(super) replicas: Arc<Replicas>,
    pub(super) roster: Arc<Roster>,
    /// The roster's revision at which every replica that the directory assigns to this node was running.
    pub(super) complete_at: Mutex<Option<u64>>,
    /// The node heartbeats that this node receives, by sender.
    pub(super) leader_sessions: Mutex<BTreeMap<NodeId, Arc<Session>>>,
    /// Replicas whose state hash must be compared, even if they fall asleep first.
    pub(super) uncompared: Mutex<BTreeSet<RangeId>>,
    /// The ended ranges whose keys are free for a merge. They never return to this node.
    pub(super) released_keys: Mutex<BTreeSet<RangeId>>,
    /// See `MetaNode::take_read_ranges`.
    pub(super) read_ranges: Mutex<BTreeSet<RangeId>>,
    /// The recent failures of each group, for the restart backoff.
    pub(super) stops: Mutex<BTreeMap<RangeId, Stops>>,
    /// The number of replicas found to have diverged since the node started.
    pub(super) distrusted: AtomicU64,
    /// The size of the entries that all ranges buffer for the archive.
    pub(super) archive_bytes: Arc<AtomicUsize>,
    /// Set if a range needs a newer release.
    pub(super) outgrown: OnceLock<String>,
    /// Signals that `outgrown` is set.
    pub(super) outgrowing: Shutdown,
    /// Signals that no new work may start.
    pub(super) stopping: Shutdown,
    /// Signals that the groups are closing, so that their streams release the port.
    pub(super) closed: Shutdown,
}

impl Inner {
    pub(super) fn group(&self, range: RangeId) -> Option<Arc<Group>> {
        self.replicas.group(range)
    }

    pub(super) fn groups(&self) -> Vec<Arc<Group>> {
        self.replicas.groups()
    }

    /// The key-value store, or `None` once the node is stopping.
    pub(super) fn map(&self) -> Option<Arc<dyn OrderedMap>> {
        self.map.lock().clone()
    }

    pub(super) async fn until_stopping(&self) {
        self.stopping.requested().await;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_requested()
    }

    /// Whether background work should stop.
    pub(super) fn has_ended(&self) -> bool {
        self.is_stopping() || self.host.shutdown.is_requested() || self.is_unfit()
    }

    /// Whether this node must leave all groups although it was not stopped: peers refuse it, or its
    /// store is corrupt.
    pub(super) fn is_unfit(&self) -> bool {
        self.boots.outdated().is_some() || self.opening.corruption.why().is_some()
    }

    /// Records that a range uses an apply version that this release does not support.
    pub(super) fn note_outgrown(&self, range: RangeId, why: &str) {
        let error = MetaError::OldRelease(range, why.to_owned());
        if self.outgrown.set(error.to_string()).is_ok() {
            tracing::error!(%error, "the node must be upgraded");
            self.outgrowing.request();
        }
    }

    pub(super) fn known(&self) -> ApplyVersions {
        self.opening.config.versions.known
    }

    /// The versions that this node reports.
    pub(super) fn versions(&self) -> NodeVersions {
        NodeVersions {
            node: self.node,
            incarnation: self.boots.own().incarnation,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            known: self.known(),
        }
    }
}
