//! The keys and values of the root's rows.

use crate::key::family;
use crate::range::export_intervals;
use crate::{CatalogError, KeySpan, View, key};
use ashlar_types::{
    ApplyVersions, ClusterId, Disk, Epoch, Estate, KeptFrom, Node, NodeId, PlacementGroup, Profile,
    RootOutcome, SessionId, Versioned,
};
use serde::{Deserialize, Serialize};

pub(super) mod field {
    pub(crate) const HEAD: u8 = 0;
    pub(crate) const NODE: u8 = 1;
    pub(crate) const DISK: u8 = 2;
    pub(crate) const GROUP: u8 = 3;
    pub(crate) const BUCKET: u8 = 4;
    pub(crate) const RANGE: u8 = 5;
    pub(crate) const SESSION: u8 = 6;
    pub(crate) const TOKEN: u8 = 7;
    pub(crate) const ANSWER: u8 = 8;
    pub(crate) const SESSION_FLOOR: u8 = 9;
    pub(crate) const REPLICA_MOVE: u8 = 10;
    pub(crate) const ROOT_VOTERS: u8 = 11;
    pub(crate) const DRAINED: u8 = 12;
    pub(crate) const APPLY_VERSIONS: u8 = 13;
    pub(crate) const SPARED: u8 = 14;
    pub(crate) const KEPT_GARBAGE: u8 = 15;
    pub(crate) const ENDED: u8 = 16;
    pub(crate) const TRANSFER: u8 = 69;
    pub(crate) const REMOVAL: u8 = 17;
    pub(crate) const QUOTA: u8 = 20;
    pub(crate) const USAGE: u8 = 21;
    pub(crate) const USAGE_REPORT: u8 = 22;
    pub(crate) const RETAINED_QUOTA: u8 = 23;
    pub(crate) const HOLDS: u8 = 27;
    pub(crate) const PROFILE: u8 = 30;
    pub(crate) const GROUP_FLOOR: u8 = 31;
    pub(crate) const PAUSES: u8 = 32;
    pub(crate) const SETTING: u8 = 33;
    pub(crate) const SETTING_LOG: u8 = 34;
    pub(crate) const MOUNT_POINTS: u8 = 37;
    pub(crate) const IDENTITY: u8 = 40;
    pub(crate) const JOURNAL: u8 = 41;
    pub(crate) const ACCEPTED_LOSSES: u8 = 50;
    pub(crate) const VOTER_POLICY: u8 = 67;
    pub(crate) const INLINE_LIMIT: u8 = 70;
    pub(crate) const STORAGE_POLICY: u8 = 71;
    pub(crate) const HASH: u8 = 255;
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct RootHead {
    pub(super) cluster: Option<ClusterId>,
    pub(super) region: String,
    pub(super) map_epoch: Epoch,
    pub(super) wide: Option<Profile>,
    pub(super) time_ms: u64,
    pub(super) next_answer: u64,
}

/// A gateway session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
}

/// A remembered answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) nonce: u128,
    pub(super) outcome: RootOutcome,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NodeRow(pub(super) Node);
#[derive(Serialize, Deserialize)]
pub(super) struct DiskRow(pub(super) Disk);
#[derive(Serialize, Deserialize)]
pub(super) struct GroupRow(pub(super) PlacementGroup);
#[derive(Serialize, Deserialize)]
pub(super) struct TokenRow(pub(super) u64);
#[derive(Serialize, Deserialize)]
pub(super) struct SessionFloorRow(pub(super) SessionId);
#[derive(Serialize, Deserialize)]
pub(super) struct RootVotersRow(pub(super) Vec<NodeId>);
#[derive(Serialize, Deserialize)]
pub(super) struct VoterPolicyRow(pub(super) bool);
#[derive(Serialize, Deserialize)]
pub(super) struct DrainedRow(pub(super) NodeId);
#[derive(Serialize, Deserialize)]
pub(super) struct ApplyVersionsRow(pub(super) ApplyVersions);
/// An ended range, with its merge state until a neighbour has taken its keys.
#[derive(Serialize, Deserialize)]
pub(super) struct EndedRow(pub(super) Option<Box<Estate>>);
#[derive(Serialize, Deserialize)]
pub(super) struct SparedRow(pub(super) SessionId);
#[derive(Serialize, Deserialize)]
pub(super) struct KeptGarbageRow(pub(super) Vec<KeptFrom>);
#[derive(Serialize, Deserialize)]
pub(super) struct RootHash(pub(super) u128);
#[derive(Serialize, Deserialize)]
pub(super) struct RetainedQuotaRow(pub(super) u64);

macro_rules! rows {
    ($($type:ty: $name:literal),* $(,)?) => {
        $(impl Versioned for $type {
            const NAME: &'static str = $name;
            const VERSION: u8 = 1;
        })*
    };
}

rows! {
    RootHead: "root head row",
    Session: "session row",
    Answer: "root answer row",
    NodeRow: "node row",
    DiskRow: "disk row",
    GroupRow: "placement group row",
    TokenRow: "join token row",
    SessionFloorRow: "root session floor row",
    RootVotersRow: "root voters row",
    VoterPolicyRow: "voter policy row",
    DrainedRow: "drained node row",
    ApplyVersionsRow: "apply versions row",
    SparedRow: "spared sessions row",
    KeptGarbageRow: "kept garbage row",
    EndedRow: "ended range row",
    RootHash: "root hash row",
    RetainedQuotaRow: "retained quota row",
}

pub(super) fn row_key(field: u8, id: &[u8]) -> Vec<u8> {
    let mut row = vec![family::ROOT, field];
    row.extend_from_slice(id);
    row
}

pub(super) fn interval() -> (Vec<u8>, Option<Vec<u8>>) {
    (vec![family::ROOT], key::successor(&[family::ROOT]))
}

/// The key of the row that has the root's state hash.
pub(crate) fn root_hash_key() -> Vec<u8> {
    row_key(field::HASH, &[])
}

/// The intervals of the node-wide map that the root range owns: see [`crate::owned_intervals`].
pub fn root_owned_intervals() -> Vec<KeySpan> {
    vec![interval()]
}

/// Visits every row of the root in key order, for a Raft snapshot.
pub fn root_export(
    view: &dyn View,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), CatalogError> {
    export_intervals(view, &root_owned_intervals(), visit)
}
