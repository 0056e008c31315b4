//! Background jobs.

use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List background jobs, most urgent first.
pub const LIST_JOBS: Operation<Empty, Jobs> = Operation::get(
    "/jobs",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List background jobs, most urgent first",
);
/// Pause one type of job.
pub const PAUSE_JOBS: Operation<PauseJobs, Empty> =
    Operation::post("/jobs/pause", action::PAUSE_JOBS, Scope::Cluster, "Pause one type of job");
/// Resume one type of job.
pub const RESUME_JOBS: Operation<ResumeJobs, Empty> =
    Operation::post("/jobs/resume", action::PAUSE_JOBS, Scope::Cluster, "Resume one type of job");

/// The jobs of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Jobs {
    /// Running, waiting and paused jobs.
    pub jobs: Vec<JobInfo>,
    /// Unreachable nodes, whose jobs are not listed.
    pub silent: Vec<String>,
    /// Whether pending slot moves are listed.
    pub knows_moves: bool,
}

/// A background job.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobInfo {
    /// The job type.
    pub work: String,
    /// The reason for the job.
    pub why: String,
    /// The number of further shards that the weakest data can lose. Null if none is missing.
    pub margin: Option<u8>,
    /// The unit of `done` and `left`.
    pub unit: Option<String>,
    /// Finished units.
    pub done: u64,
    /// Remaining units.
    pub left: u64,
    /// Finished bytes.
    pub done_bytes: u64,
    /// Remaining bytes.
    pub left_bytes: u64,
    /// The current rate.
    pub bytes_per_second: u64,
    /// The remaining time at that rate.
    pub seconds_left: Option<u64>,
    /// The pause that applies.
    pub paused: Option<PauseInfo>,
    /// The condition that blocks the job.
    pub held_up: Option<String>,
}

/// A pause.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PauseInfo {
    /// If false, data with no redundancy left is still repaired.
    pub all: bool,
    /// Null if the pause lasts until it is resumed.
    pub ends_in_seconds: Option<u64>,
}

/// The jobs to pause.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseJobs {
    /// `rebuild`, `repair`, `drain`, `rebalance`, `recode`, `scrub`, `lifecycle`, `migration`, `garbage` or `audit`.
    pub kind: String,
    /// Resume automatically after this time.
    pub for_seconds: Option<std::num::NonZeroU64>,
    /// Also pause work on data with no redundancy left.
    #[serde(default)]
    pub accept: bool,
}

/// The jobs to resume.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeJobs {
    /// The job type.
    pub kind: String,
}
