//! The state that a node's services and background tasks share.

use super::journal::Journal;
use super::open::Opening;
use super::point_reads::PointReads;
use super::resting::Stops;
use super::room::Room;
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

/// What the services and the keeper share.
pub(crate) struct Inner {
    pub(super) host: Host,
    pub(super) point_reads: PointReads,
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) boots: Arc<Boots>,
    pub(super) sender: Sender,
    pub(super) snapshot_log_bytes: u64,
    /// That of the disk on which all of it lies.
    pub(super) room: Room,
    /// What the root's directory says.
    pub(super) directory: Directory,
    pub(super) journal: Journal,
    /// What opens groups.
    pub(super) opening: Arc<Opening>,
    /// Held while those that need wait no longer are opened.
    pub(super) opening_due: tokio::sync::Mutex<()>,
    /// Held while a snapshot is read again that could not be.
    pub(super) reading_again: tokio::sync::Mutex<()>,
    /// Taken when the node stops: it closes with its last user.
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
    /// Ranges that have ended, and for whose keys there is room here: they never come back to this node.
    pub(super) made_room: Mutex<BTreeSet<RangeId>>,
    /// See `MetaNode::take_read_ranges`.
    pub(super) read_ranges: Mutex<BTreeSet<RangeId>>,
    /// How often groups have stopped here by themselves.
    pub(super) stops: Mutex<BTreeMap<RangeId, Stops>>,
    /// How many replicas were found since the start whose state was not that of the others.
    pub(super) distrusted: AtomicU64,
    /// The size of the entries that all ranges buffer for the archive.
    pub(super) archive_bytes: Arc<AtomicUsize>,
    /// Why this release is too old.
    pub(super) outgrown: OnceLock<String>,
    /// It is too old.
    pub(super) outgrowing: Shutdown,
    /// Nothing new is begun.
    pub(super) stopping: Shutdown,
    /// The groups end: their streams shall not hold up the port.
    pub(super) closed: Shutdown,
}

impl Inner {
    pub(super) fn group(&self, range: RangeId) -> Option<Arc<Group>> {
        self.replicas.group(range)
    }

    pub(super) fn groups(&self) -> Vec<Arc<Group>> {
        self.replicas.groups()
    }

    /// `None`: the node stops.
    pub(super) fn map(&self) -> Option<Arc<dyn OrderedMap>> {
        self.map.lock().clone()
    }

    pub(super) async fn until_stopping(&self) {
        self.stopping.requested().await;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_requested()
    }

    /// Whether the node's duties are over.
    pub(super) fn has_ended(&self) -> bool {
        self.is_stopping() || self.host.shutdown.is_requested() || self.is_unfit()
    }

    /// Whether this node takes part in no group any more, though nobody has stopped it: it is outdated, or its map is broken.
    pub(super) fn is_unfit(&self) -> bool {
        self.boots.outdated().is_some() || self.opening.breakage.why().is_some()
    }

    /// A range has been raised beyond what this release knows.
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

    /// What this node says of its binary.
    pub(super) fn versions(&self) -> NodeVersions {
        NodeVersions {
            node: self.node,
            incarnation: self.boots.own().incarnation,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            known: self.known(),
        }
    }
}
