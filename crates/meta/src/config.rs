//! Settings of the metadata role, and how a node enters its cluster.

use crate::raft::Timing;
use ashlar_catalog::KNOWN_VERSIONS;
use ashlar_map::Engine;
use ashlar_types::{ApplyVersions, ClusterId, Node, NodeId};
use std::path::PathBuf;
use std::time::Duration;

/// The settings of a node's metadata role.
#[derive(Debug, Clone)]
pub struct MetaConfig {
    /// This node.
    pub node: NodeId,
    /// Raised at every start.
    pub incarnation: u64,
    /// The directory of the WAL, the key-value store and the snapshots.
    pub dir: PathBuf,
    /// The engine of the key-value store.
    pub engine: Engine,
    /// The size of a WAL file.
    pub wal_file_bytes: u64,
    /// Whether a leader answers reads from its lease, without a quorum round. Safe only if clocks
    /// count suspended time. Must be the same on all nodes: a restarted node honours its earlier
    /// leases only if this is set.
    pub lease_reads: bool,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// A snapshot is taken when the log since the last one has grown beyond the range's size, and beyond this. After the first
    /// snapshot, new inline content does not count, up to four times this size.
    pub snapshot_log_bytes: u64,
    /// The disk space reserved for deletes and other operations that free space. 0 disables the
    /// reserve.
    pub reserve_bytes: u64,
    /// How often the state hashes of changed replicas are compared.
    pub compare_every: Duration,
    /// The supported and initial apply versions.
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
            // About 30 s of small PUTs on two cores. Nine such logs take a small part of the WAL's
            // 10 GiB.
            snapshot_log_bytes: 64 << 20,
            // Enough for a compaction, which rewrites ten 64 MiB tables, and two WAL files.
            reserve_bytes: 1 << 30,
            // Costs two small requests per range, and only while it is being written.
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

/// The parameters for bootstrapping a cluster.
#[derive(Debug, Clone)]
pub struct Formation {
    /// A random id.
    pub cluster: ClusterId,
    /// All initial nodes.
    pub nodes: Vec<Node>,
    /// The nodes that hold the metadata: one, three or five.
    pub voters: Vec<NodeId>,
    /// The bucket region's name.
    pub region: String,
    /// The initial number of data ranges, at least one.
    pub ranges: u64,
}

/// How a node came into its cluster.
#[derive(Debug, Clone)]
pub enum Beginning {
    /// It is an initial member.
    Founder(Formation),
    /// It joined an existing cluster, and holds the replicas that the root's directory assigns to
    /// it.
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

/// The apply versions that a node supports and that new ranges start with. Fixed for a release;
/// tests override them to imitate another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The newest supported versions.
    pub known: ApplyVersions,
    /// The initial version of a range. Must be the same on all nodes and never change.
    pub first_of_ranges: u32,
}

impl Default for Versions {
    fn default() -> Self {
        Self { known: KNOWN_VERSIONS, first_of_ranges: ApplyVersions::FIRST.ranges }
    }
}
