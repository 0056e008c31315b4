//! Health, capacity and traffic.

use crate::{
    Empty, Operation, Scope, action,
    jobs::JobInfo,
    topology::{DiskInfo, RemovalInfo},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Report health, capacity, fault tolerance, jobs and problems.
pub const STATUS: Operation<Empty, Status> = Operation::get(
    "/status",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report health, capacity, fault tolerance, jobs and problems",
);
/// [`STATUS`] with all fields of its response.
pub const STATUS_DETAILS: Operation<Empty, StatusDetails> =
    Operation::get(STATUS.spec.path, STATUS.spec.action, STATUS.spec.scope, STATUS.spec.summary);
/// Report the health of the node that receives the request.
pub const NODE_HEALTH: Operation<Empty, NodeHealth> = Operation::get(
    "/status/node",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report the health of the node that receives the request",
);
/// Report the last hour of traffic on all reachable nodes.
pub const TRAFFIC: Operation<Empty, Vec<TrafficSample>> = Operation::get(
    "/traffic",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report the last hour of traffic on all reachable nodes",
);
/// Report the last hour of traffic on the node that receives the request.
pub const NODE_TRAFFIC: Operation<Empty, NodeTraffic> = Operation::get(
    "/traffic/node",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Report the last hour of traffic on the node that receives the request",
);

/// The length of a [`TrafficSample`].
pub const SAMPLE_MS: u64 = 5000;

/// The severity of a problem, or of the worst problem.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Nothing needs attention.
    Healthy,
    /// All data is available, but something needs attention.
    Degraded,
    /// Some requests fail, or data is lost.
    Critical,
}

/// The state of the cluster. Without a metadata quorum it is based on the node's last cluster map.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The cluster ID.
    pub cluster: String,
    /// The severity of the worst problem.
    pub health: Health,
    /// Whether the root range responded.
    pub has_quorum: bool,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
    /// The default erasure-coding profile.
    pub profile: Option<String>,
    /// The space on the online disks.
    pub capacity: Capacity,
    /// Null if some metadata is unavailable.
    pub stored: Option<Stored>,
    /// The minimum over the metadata, the stored objects and new writes. Null if unknown.
    pub tolerance: Option<Tolerance>,
    /// The members.
    pub nodes: Vec<NodeStatus>,
    /// The disks, except removed ones.
    pub disks: Vec<DiskInfo>,
    /// The background jobs.
    pub jobs: Vec<JobInfo>,
    /// Disk replacements and node removals in progress.
    pub removals: Vec<RemovalInfo>,
}

/// The state of the cluster and of its device classes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StatusDetails {
    /// The whole cluster.
    #[serde(flatten)]
    pub status: Status,
    /// Empty unless there is a device rule, or there are disks of several classes.
    #[serde(default)]
    pub device_classes: Vec<crate::devices::DeviceClassStatus>,
}

impl StatusDetails {
    /// Combines the two.
    pub fn new(status: Status, device_classes: Vec<crate::devices::DeviceClassStatus>) -> Self {
        Self { status, device_classes }
    }
}

/// A condition that needs attention.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Its severity.
    pub severity: Health,
    /// The condition.
    pub summary: String,
    /// The suggested action.
    pub remedy: String,
}

/// Disk space. Disks that share a file system each count all of it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The total size.
    pub raw_bytes: u64,
    /// The space that shards occupy.
    pub raw_used_bytes: u64,
    /// The space available for shards, except on draining disks.
    pub raw_free_bytes: u64,
    /// An estimate of the object data that fits in that space under the default profile.
    pub usable_free_bytes: u64,
}

/// The contents of all buckets.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Stored {
    /// The number of buckets.
    pub buckets: usize,
    /// Objects, older versions and delete markers.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
}

/// The number of further failures after which the data is still readable. -1 means unreadable now.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Tolerance {
    /// Disk failures.
    pub disks: i64,
    /// Node failures.
    pub nodes: i64,
    /// Zone failures.
    pub zones: i64,
}

/// A member of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// The ID.
    pub node: String,
    /// The configured name.
    pub name: String,
    /// The failure domain.
    pub zone: String,
    /// The roles.
    pub roles: Vec<String>,
    /// The address of the internal port.
    pub address: String,
    /// Whether the node responded.
    pub online: bool,
    /// Whether the node is being emptied.
    pub draining: bool,
    /// Null if the node is offline or runs an older release.
    pub health: Option<NodeHealth>,
}

/// A node's own view of its health.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeHealth {
    /// The ID.
    pub node: String,
    /// The release that it runs.
    pub version: String,
    /// Whether the node keeps a second copy of its metadata on another disk.
    pub metadata_mirrored: bool,
    /// The reasons why it is not ready.
    pub reasons: Vec<String>,
    /// Warnings that do not affect readiness.
    pub remarks: Vec<String>,
}

/// The traffic of one process.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeTraffic {
    /// Nodes that share a process report the same value and the same traffic.
    pub process: String,
    /// Oldest first.
    pub samples: Vec<TrafficSample>,
}

/// The traffic in five seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficSample {
    /// The end of the interval, in milliseconds since 1970.
    pub at_ms: u64,
    /// S3 requests.
    pub requests: u64,
    /// S3 requests with a 5xx status.
    pub errors: u64,
    /// Shard bytes that data nodes received, including parity and background jobs.
    pub written_bytes: u64,
    /// Shard bytes that data nodes sent.
    pub read_bytes: u64,
}
