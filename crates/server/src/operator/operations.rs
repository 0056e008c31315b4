//! The admin operations that exchange the cluster's own types, which `ashlar-api` does not know. They return full
//! reports, and are the steps of procedures such as a disk replacement.

use crate::operator::map_json::{HexId, MapJson};
use ashlar_api::buckets::{GET_PROFILE, SET_PROFILE, SelectBucket, SetBucketProfile};
use ashlar_api::{ApiError, Empty, Operation, Scope, action};
use ashlar_control::data::audit::AuditReport;
use ashlar_control::ops::bucket_profile::ProfileReport;
use ashlar_control::ops::disk_change::{DiskStep, DisksChange};
use ashlar_control::ops::replica_change::ChangeReplicas;
use ashlar_types::{KeptFrom, NodeId, RangeId, ReplicaDirectory, RootAnswer, decode, encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

pub(crate) const CLUSTER_MAP: Operation<Empty, MapJson> = Operation::get(
    "/cluster/map",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the cluster map and the status of each disk",
);
pub(crate) const LIST_REPLICAS: Operation<ListReplicas, Replicas> = Operation::get(
    "/replicas",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the placement of metadata replicas",
);
pub(crate) const CHANGE_REPLICAS: Operation<ReplicaStep, Empty> = Operation::post(
    "/replicas/change",
    action::CHANGE_TOPOLOGY,
    Scope::Cluster,
    "Move or drain metadata replicas, or remove an empty node",
);
pub(crate) const CHANGE_DISKS: Operation<DisksStep, Report<DisksChange>> = Operation::post(
    "/disks/change",
    action::CHANGE_TOPOLOGY,
    Scope::Cluster,
    "Change the state of several disks, with a full report",
);
pub(crate) const ATTACH_DISK: Operation<AttachDisk, AttachedDisk> = Operation::post(
    "/disks/attach",
    action::CHANGE_TOPOLOGY,
    Scope::Cluster,
    "Open a directory as a disk: one step of adding or replacing",
);
pub(crate) const AUDIT_REPORT: Operation<AuditAge, Report<AuditReport>> = Operation::post(
    "/cluster/audit/report",
    action::AUDIT,
    Scope::Cluster,
    "Audit the data, with a full report",
);
pub(crate) const STOP_REPORT: Operation<CheckStop, StopReport> = Operation::post(
    "/nodes/can-stop/report",
    action::AUDIT,
    Scope::Cluster,
    "Check whether a node can be stopped, with a full report",
);
pub(crate) const GET_PROFILE_REPORT: Operation<SelectBucket, Report<ProfileReport>> =
    Operation::get(
        "/buckets/profile/report",
        GET_PROFILE.spec.action,
        Scope::Cluster,
        "Scan a bucket's profiles, with a full report",
    );
pub(crate) const SET_PROFILE_REPORT: Operation<SetBucketProfile, Report<ProfileReport>> =
    Operation::post(
        "/buckets/profile/report",
        SET_PROFILE.spec.action,
        Scope::Cluster,
        "Change a bucket's profile, with a full report",
    );
pub(crate) const RETAIN_DELETED: Operation<RetainDeleted, Retained> = Operation::post(
    "/cluster/snapshot/retain",
    action::BACKUP,
    Scope::Cluster,
    "Retain deleted data: the first and last step of a backup",
);

/// The deleted data to retain.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RetainDeleted {
    /// The token of an earlier call. Releases the data that was deleted before that call.
    pub(crate) since: Option<String>,
}

/// The point from which deleted data is retained.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Retained {
    /// An opaque token.
    pub(crate) since: String,
}

pub(crate) fn retention_token(kept: Vec<KeptFrom>) -> String {
    hex::encode(encode(&RootAnswer::KeptGarbage(kept)))
}

pub(crate) fn parse_retention_token(token: &str) -> Result<Vec<KeptFrom>, ApiError> {
    match hex::decode(token).map(|bytes| decode(&bytes)) {
        Ok(Ok(RootAnswer::KeptGarbage(kept))) => Ok(kept),
        _ => Err(ApiError::invalid("`since` is not a retention token")),
    }
}

/// A full report. A refused change has status 200 and lists its `refusals`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(bound = "", rename = "Report")]
pub(crate) struct Report<T> {
    /// The object that the corresponding command prints with `--json`.
    #[schemars(with = "Map<String, Value>")]
    pub(crate) report: T,
}

/// Options for listing replicas.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListReplicas {
    /// Also ask the nodes which ranges they lead.
    #[serde(default)]
    pub(crate) leaders: bool,
}

/// The leader of each range.
pub type Leaders = BTreeMap<RangeId, NodeId>;

/// The placement of metadata replicas. Nodes and ranges are given by number.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Replicas {
    /// The `ranges` with their voters and moves, and the `drained` nodes.
    #[schemars(with = "Map<String, Value>")]
    pub(crate) directory: ReplicaDirectory,
    /// The leader of each range.
    #[schemars(with = "BTreeMap<u64, u64>")]
    pub(crate) leaders: Leaders,
}

impl Replicas {
    /// Omits merged ranges, which the root keeps for nodes that were offline.
    pub(crate) fn without_merged(mut self) -> Self {
        self.directory.ranges.retain(|one| !(one.has_ended() && one.range.interval.is_empty()));
        self
    }
}

/// A change to the placement of replicas.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplicaStep {
    /// One of `{"Move": {"range": 1, "from": 2, "to": 3}}`, `{"CancelMove": {"range": 1, "from": [2], "to": [3]}}`,
    /// `{"Drain": {"node": 2, "drain": true}}` and `{"RemoveNode": 2}`.
    #[schemars(with = "Map<String, Value>")]
    pub(crate) change: ChangeReplicas,
}

/// A change to several disks, which are checked together.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DisksStep {
    /// The IDs of the disks.
    pub(crate) disks: Vec<HexId>,
    /// `drain`, `undrain`, `remove`, `lose` or `lose_anyway`.
    #[schemars(with = "String")]
    pub(crate) step: DiskStep,
    /// Report the effect without changing anything.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// The location of a new disk.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AttachDisk {
    /// The internal address of a member. Defaults to the node that receives the request.
    pub(crate) address: Option<String>,
    /// The absolute path of an empty directory on that node.
    pub(crate) directory: String,
    /// A disk that starts to drain before the new one joins.
    pub(crate) replaces: Option<HexId>,
    /// Check the directory without changing anything.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// A new disk.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct AttachedDisk {
    /// The ID. Null in a dry run.
    pub(crate) disk: Option<HexId>,
    /// The size.
    pub(crate) capacity_bytes: u64,
    /// The free space in a dry run, otherwise 0.
    pub(crate) free_bytes: u64,
}

/// A node that is to be stopped.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckStop {
    /// The number of the node.
    pub(crate) node: u64,
    /// Reuse an audit up to this old. By default a new one runs.
    #[serde(default)]
    pub(crate) age_ms: u64,
}

/// The effect of stopping a node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct StopReport {
    /// The reasons not to stop it.
    pub(crate) refusals: Vec<String>,
    /// The effect on the fault tolerance.
    pub(crate) remarks: Vec<String>,
    /// The audit that supplied the counts.
    #[schemars(with = "Map<String, Value>")]
    pub(crate) audit: AuditReport,
}

/// The required freshness of an audit.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditAge {
    /// Reuse an audit up to this old. By default a new one runs.
    #[serde(default)]
    pub(crate) age_ms: u64,
}
