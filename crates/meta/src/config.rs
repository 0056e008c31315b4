//! Settings of the metadata role, and how a node enters its cluster.

use crate::raft::Timing;
use ashlar_catalog::KNOWN_VERSIONS;
use ashlar_map::Engine;
use ashlar_types::{ApplyVersions, ClusterId, Node, NodeId};
use std::path::PathBuf;
use std::time::Duration;

/// What a node's metadata role is started with.
#[derive(Debug, Clone)]
pub struct MetaConfig {
    /// This node.
    pub node: NodeId,
    /// Raised by every boot.
    pub incarnation: u64,
    /// Where WAL, map and snapshots lie.
    pub dir: PathBuf,
    /// The engine of the map.
    pub engine: Engine,
    /// The size of a WAL file.
    pub wal_file_bytes: u64,
    /// Whether a leader answers reads by its lease, without asking a quorum: only where clocks count suspend. On all nodes or on
    /// none: a node that starts keeps what it had promised to a leader only where it knows of leases.
    pub lease_reads: bool,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// A snapshot is taken when the log since the last one has grown beyond the range's size, and beyond this. After the first
    /// snapshot, new inline content does not count, up to four times this size.
    pub snapshot_log_bytes: u64,
    /// So much of the disk is kept for deletes, and for all else that gives room back; 0: nothing.
    pub reserve_bytes: u64,
    /// How often replicas are compared that have applied something since.
    pub compare_every: Duration,
    /// By which versions it applies.
    pub versions: Versions,
}

impl Default for MetaConfig {
    fn default() -> Self {
        Self {
            node: NodeId(1),
            incarnation: 1,
            dir: PathBuf::from("meta"),
            engine: Engine::default(),
            wal_file_bytes: 128 << 20,
            lease_reads: false,
            timing: Timing::default(),
            // half a minute of small PUTs on two cores, and a small part of the WAL's 10 GiB for each of nine ranges
            snapshot_log_bytes: 64 << 20,
            // the map's next compaction, which writes ten tables of 64 MiB anew, and two files of the log
            reserve_bytes: 1 << 30,
            // two small questions a range, only while it is written to
            compare_every: Duration::from_secs(5),
            versions: Versions::default(),
        }
    }
}

impl MetaConfig {
    /// Scales the sizes that have their default values down to a small disk.
    pub(crate) fn fit_to_disk(&mut self, capacity_bytes: u64) {
        let default = Self::default();
        for (bytes, default, divisor) in [
            // A compaction may rewrite all of a small store.
            (&mut self.reserve_bytes, default.reserve_bytes, 4),
            (&mut self.wal_file_bytes, default.wal_file_bytes, 128),
            (&mut self.snapshot_log_bytes, default.snapshot_log_bytes, 128),
        ] {
            if *bytes == default && capacity_bytes > 0 {
                *bytes = default.min((capacity_bytes / divisor).next_multiple_of(1 << 20));
            }
        }
    }
}

/// The first members of a cluster.
#[derive(Debug, Clone)]
pub struct Formation {
    /// A random id.
    pub cluster: ClusterId,
    /// All first nodes.
    pub nodes: Vec<Node>,
    /// Those that hold the metadata: one, three or five.
    pub voters: Vec<NodeId>,
    /// The bucket region's name.
    pub region: String,
    /// Into how many data ranges the keys are split at first; at least one.
    pub ranges: u64,
}

/// How a node came into its cluster.
#[derive(Debug, Clone)]
pub enum Beginning {
    /// It is one of the first.
    Founder(Formation),
    /// It has joined a cluster that was there: it holds what the root's directory gives it.
    Joined(ClusterId),
}

impl Beginning {
    pub(crate) fn cluster(&self) -> ClusterId {
        match self {
            Self::Founder(formation) => formation.cluster,
            Self::Joined(cluster) => *cluster,
        }
    }

    pub(crate) fn formation(&self) -> Option<&Formation> {
        match self {
            Self::Founder(formation) => Some(formation),
            Self::Joined(_) => None,
        }
    }
}

/// By which versions of apply a node can apply, and by which the ranges of a new cluster begin. A release has one of these;
/// a test lets a node stand for another release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The newest ones.
    pub known: ApplyVersions,
    /// That of new ranges. The same on all nodes, for ever.
    pub first_of_ranges: u32,
}

impl Default for Versions {
    fn default() -> Self {
        Self { known: KNOWN_VERSIONS, first_of_ranges: ApplyVersions::FIRST.ranges }
    }
}
