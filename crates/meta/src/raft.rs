//! openraft's types and configuration. The rest of the crate imports openraft only through this
//! module.
//!
//! Start here when upgrading openraft. Its serialisation is never stored or sent; `codec` defines
//! those formats.

mod queue;
mod runtime;

use bytes::Bytes;
use runtime::Runtime;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use openraft::async_runtime::{Instant, WatchReceiver};
pub(crate) use openraft::base::{BoxFuture, BoxStream};
pub(crate) use openraft::entry::RaftEntry;
pub(crate) use openraft::errors::{
    ClientWriteError, ForwardReason, LinearizableReadError, NetworkError, RPCError, RaftError,
    ReplicationClosed, StreamingError, Timeout, Unreachable,
};
pub(crate) use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory};
pub(crate) use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
pub(crate) use openraft::storage::{
    ApplyResponder, EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage,
    RaftSnapshotBuilder, RaftStateMachine,
};
pub(crate) use openraft::{EntryPayload, OptionalSend, RaftNetworkV2, ReadPolicy};

/// openraft's runtime traits and its tokio implementation.
pub(crate) mod rt {
    #[cfg(test)]
    pub(crate) use openraft::rt::testing::Suite;
    pub(crate) use openraft::rt::{
        AsyncRuntime, Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError,
        TryRecvError,
    };
    pub(crate) use openraft_tokio::{TokioInstant, TokioRuntime};
}

/// An entry's payload: an encoded batch, prefixed with a version and kind (see `codec`).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Operation(pub(crate) Bytes);

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Operation({} bytes)", self.0.len())
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry, with one outcome per command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Results {
    /// A blank, membership or undecodable entry.
    #[default]
    None,
    /// The outcomes in a data range.
    Range(Vec<ashlar_types::Outcome>),
    /// The outcomes in the root.
    Root(Vec<ashlar_types::RootOutcome>),
}

openraft::declare_raft_types!(
    /// The types of a group.
    pub(crate) Types:
        D = Operation,
        R = Results,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = u64,
        // One leader per term (R1). openraft's default allows several.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

pub(crate) type RaftOf<M> = openraft::Raft<Types, M>;
pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
pub(crate) type Entry = openraft::alias::EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, openraft::EmptyNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
pub(crate) type Snapshot<D> = openraft::alias::SnapshotOf<Types, D>;
pub(crate) type PeerNode = openraft::EmptyNode;
pub(crate) type ChangeMembers = openraft::ChangeMembers<u64, PeerNode>;

/// The id of an entry.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}

/// openraft's description of a member. It is empty, because addresses come from the cluster map.
pub(crate) fn peer_node() -> PeerNode {
    openraft::EmptyNode::new()
}

/// Raft's heartbeat and election timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The lower bound of the random election timeout.
    pub election_min: Duration,
    /// The upper bound of the election timeout, and the length of the leader's lease.
    pub election_max: Duration,
}

impl Default for Timing {
    /// A follower campaigns after the lease (`election_max`) plus its election timeout, or 1.2 to
    /// 1.5 s of silence, so a stall of 0.9 s causes no election. A leader that accepts no
    /// connections is replaced as soon as its lease has expired.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_millis(450),
            election_max: Duration::from_millis(750),
        }
    }
}

/// Entries that are kept below a snapshot, for followers that are only a little behind.
const LOG_KEPT: u64 = 64;
/// The most entries of one append: `log` also bounds its bytes.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 64;
/// The timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Builds and validates openraft's configuration for a group.
pub(crate) fn library_config(
    name: String,
    timing: Timing,
) -> Result<Arc<openraft::Config>, String> {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: name,
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Send a snapshot only if the entries that a follower needs are purged.
        replication_lag_threshold: u64::MAX / 2,
        // `maintenance` triggers snapshots by log size in bytes.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: LOG_KEPT,
        purge_batch_size: 1,
        enable_pre_vote: Some(true),
        // A restarted leader's state may be older than reads that it has served.
        enable_leader_restore: Some(false),
        // These buffers, 150 KiB per group, serve statistics that are not compiled in.
        log_stage_capacity: Some(1),
        backoff: Some("50ms 100ms 200ms ...500ms".to_owned()),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With openraft's default, a node could vote for two candidates in one term.
    #[test]
    fn r1_of_two_nodes_in_one_term_none_comes_behind_the_other() {
        let (one, other) = (Vote::new(5, 1), Vote::new(5, 2));
        assert_eq!(one.partial_cmp(&other), None);
        assert!(Vote::new(6, 1) > other);
    }
}
