//! The log's public types: configuration, records and group state.

use bytes::Bytes;
use std::path::PathBuf;

/// Where the log lies and how large its files are.
#[derive(Debug, Clone)]
pub struct WalConfig {
    /// Its directory; made if it is not there.
    pub dir: PathBuf,
    /// Size of a file. 128 MiB: a switch of files every few seconds at full load; the demo takes 8 MiB.
    pub file_bytes: u64,
    /// The most files that are kept for reuse. A new one is zeroed only when there is none.
    pub spare_files: usize,
}

impl WalConfig {
    /// Production sizes.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, file_bytes: 128 << 20, spare_files: 2 }
    }
}

/// One entry of a group's Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its index: one more than the entry before it.
    pub index: u64,
    /// The term under which it was proposed.
    pub term: u64,
    /// The payload, which is opaque to the log.
    pub payload: Bytes,
}

/// What is submitted for a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// Entries that follow on the last one.
    Append(Vec<Entry>),
    /// Term and vote (R7).
    Vote(Bytes),
    /// Drops the tail that conflicts with the leader's.
    Truncate {
        /// The last index to keep; `None` keeps nothing.
        after: Option<u64>,
    },
    /// Drops the prefix that a Raft snapshot covers (R8). A bound below an earlier purge has no
    /// effect.
    Purge {
        /// The last index to drop. May lie beyond the last entry: a snapshot was installed.
        upto: u64,
        /// The encoded log id of that entry.
        id: Bytes,
    },
    /// The encoded committed log id.
    Committed(Bytes),
    /// Creates the group on this node, or reinitialises a dropped one.
    Created {
        /// What the group begins with; opaque here.
        first: Bytes,
    },
    /// Removes the group's entries and votes. The log remembers that the group was dropped.
    Dropped,
    /// A snapshot is being put into the shared map; opaque here.
    Installing(Bytes),
    /// The Raft snapshot is installed.
    Installed,
    /// A leader has caught the group up: its health is `Sound` again.
    CaughtUp,
}

/// An opaque value that the node stores under a key. Notes survive file recycling, and the last
/// write wins.
pub type Note = [u8; 16];

/// Whether the log has everything that a group acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GroupHealth {
    /// All is here.
    #[default]
    Sound,
    /// A torn tail was cut. It may have held a vote: do not vote until a leader has caught the group up.
    TornTail,
    /// Synced data is damaged. The replica must reopen as a learner and resync.
    Corrupt,
}

/// What the log knows of a group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupState {
    /// The last vote.
    pub vote: Option<Bytes>,
    /// The last committed log id.
    pub committed: Option<Bytes>,
    /// The last purged index and its log id.
    pub purged: Option<(u64, Bytes)>,
    /// The first entry that is here; `None`: there is none.
    pub first_index: Option<u64>,
    /// Index and term of the last entry that is here.
    pub last: Option<(u64, u64)>,
    /// The payload of the group's creation record.
    pub created: Option<Bytes>,
    /// The snapshot whose installation was begun and not ended.
    pub installing: Option<Bytes>,
    /// Whether all that was acknowledged is here.
    pub health: GroupHealth,
    /// The group was here and was dropped.
    pub dropped: bool,
}
