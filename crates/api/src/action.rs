//! The policy actions that several cluster operations share.

/// Read status, nodes, disks, ranges, jobs and bucket usage.
pub const VIEW_CLUSTER: &str = "admin:ViewCluster";
/// Audit data and verify metadata. The results contain object names.
pub const AUDIT: &str = "admin:Audit";
/// Add, drain, replace and remove disks and nodes, and move metadata replicas.
pub const CHANGE_TOPOLOGY: &str = "admin:ChangeTopology";
/// Split and merge metadata ranges.
pub const CHANGE_RANGES: &str = "admin:ChangeRanges";
/// Pause and resume jobs.
pub const PAUSE_JOBS: &str = "admin:PauseJobs";
/// Set the quota of any bucket.
pub const SET_BUCKET_QUOTA: &str = "admin:SetBucketQuota";
/// Inspect and set the erasure-coding profile, device class and compression of any bucket or storage class.
pub const SET_BUCKET_PROFILE: &str = "admin:SetBucketProfile";
/// Back up the metadata, and retain or release deleted data.
pub const BACKUP: &str = "admin:Backup";
