//! The messages that nodes exchange during an audit.

use super::durability::RangeMargins;
use super::report::{AuditReport, ObjectStanding};
use super::walk::Cursor;
use ashlar_client::{AuditCall, Client};
use ashlar_host::Host;
use ashlar_node::ShardId;
use ashlar_types::{
    ClusterMap, DecodeError, DiskId, HeldShard, NodeId, PgId, Versioned, decode, encode,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies an audit, whichever node coordinates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub(super) struct AuditId(pub(super) u128);

/// Identifies one census, and so one set of marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token(pub(super) u64);

#[derive(Serialize, Deserialize)]
pub(super) struct ScanRequest {
    pub(super) audit: AuditId,
    pub(super) cursor: Cursor,
    /// The fault tolerance of the cursor's metadata.
    pub(super) margins: RangeMargins,
    /// Disks that are not contacted.
    pub(super) silent: BTreeSet<DiskId>,
    /// The groups whose extents are counted.
    pub(super) closed: BTreeSet<PgId>,
    /// Only objects that sort before this one can enter the report's list of the worst.
    pub(super) worst_bound: Option<ObjectStanding>,
    /// Disks that respond but have failed. Their shards count as unreachable.
    pub(super) failed: BTreeSet<DiskId>,
}

/// A node that knows only version 1 rejects the request, and the coordinator runs the batch itself.
impl Versioned for ScanRequest {
    const NAME: &'static str = "ScanRequest";
    const VERSION: u8 = 2;

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        // Version 1 ends before `failed`.
        (version == 1).then(|| decode(&[&[Self::VERSION], body, &[0]].concat()))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ScanReply {
    pub(super) next: Option<Cursor>,
    /// The counts of this batch. Buckets are given by id.
    pub(super) counts: AuditReport,
    /// For each disk that the batch refers to, the census that took the marks, if any.
    pub(super) marked: BTreeMap<DiskId, Option<Token>>,
    /// The disks that failed in this batch, and why.
    pub(super) failed: BTreeMap<DiskId, String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct CensusRequest {
    pub(super) audit: AuditId,
    pub(super) disk: DiskId,
    pub(super) step: CensusStep,
}

#[derive(Serialize, Deserialize)]
pub(super) enum CensusStep {
    /// Starts or continues reading the index.
    Open,
    Mark(Vec<ShardId>),
    Sweep {
        after: Option<ShardId>,
    },
    Close,
    /// Selects the damaged shards whose content is known to be wrong. Older releases reject it.
    Corrupt(Vec<ShardId>),
    /// Asks whether the disk has returned and its salvage is unfinished. Needs no census. Older releases reject it.
    Salvaging,
}

#[derive(Serialize, Deserialize)]
pub(super) enum CensusReply {
    /// There is no complete census.
    NotOpen,
    /// Other audits use all of the disk's memory allowance.
    Busy,
    Open(Token),
    Marked {
        token: Token,
        absent: Vec<ShardId>,
        damaged: Vec<ShardId>,
    },
    Unmarked {
        token: Token,
        shards: Vec<HeldShard>,
        next: Option<ShardId>,
    },
    Corrupt(Vec<ShardId>),
    Salvaging(bool),
}

macro_rules! messages {
    ($($message:ident),*) => {
        $(impl Versioned for $message {
            const NAME: &'static str = stringify!($message);
            const VERSION: u8 = 1;
        })*
    };
}

messages!(ScanReply, CensusRequest, CensusReply, AuditId);

/// This node and its access to the others.
#[derive(Clone)]
pub(super) struct Peers {
    pub(super) host: Host,
    pub(super) client: Client,
    pub(super) node: NodeId,
}

impl Peers {
    /// `None`: the node runs a release without this service.
    pub(super) async fn call<R: Versioned>(
        &self,
        map: &ClusterMap,
        node: NodeId,
        call: AuditCall,
        request: &(impl Versioned + Sync),
    ) -> Result<Option<R>, String> {
        let known =
            map.nodes.get(&node).ok_or_else(|| format!("{node} is not in the cluster map"))?;
        let reply = self.client.audit_call(&known.address, call, encode(request)).await?;
        reply.map(|body| decode(&body)).transpose().map_err(|error| error.to_string())
    }
}
