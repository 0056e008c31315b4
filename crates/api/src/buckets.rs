//! Bucket usage, quotas and erasure-coding profiles.

use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List the buckets of all accounts with their usage.
pub const LIST_BUCKETS: Operation<Empty, Vec<BucketInfo>> = Operation::get(
    "/buckets",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the buckets of all accounts with their usage",
);
/// [`LIST_BUCKETS`] with all fields of its response.
pub const LIST_BUCKET_DETAILS: Operation<Empty, Vec<BucketDetails>> = Operation::get(
    LIST_BUCKETS.spec.path,
    LIST_BUCKETS.spec.action,
    LIST_BUCKETS.spec.scope,
    LIST_BUCKETS.spec.summary,
);
/// Set or remove the quota of a bucket.
pub const SET_QUOTA: Operation<SetBucketQuota, Empty> = Operation::post(
    "/buckets/quota",
    action::SET_BUCKET_QUOTA,
    Scope::Cluster,
    "Set or remove the quota of a bucket",
);
/// Scan a bucket and report its erasure-coding profile.
pub const GET_PROFILE: Operation<SelectBucket, ProfileInfo> = Operation::get(
    "/buckets/profile",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Scan a bucket and report its erasure-coding profile",
);
/// Show the device rule of a bucket.
pub const GET_DEVICES: Operation<SelectBucket, crate::devices::Devices> = Operation::get(
    "/buckets/devices",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Show the device rule of a bucket",
);
/// Change the erasure-coding profile of a bucket.
pub const SET_PROFILE: Operation<SetBucketProfile, ProfileInfo> = Operation::post(
    "/buckets/profile",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Change the erasure-coding profile of a bucket",
);

/// A bucket.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BucketInfo {
    /// The name.
    pub name: String,
    /// Objects, older versions and delete markers, including those in the history.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// Parts of open uploads. Before apply version 8, counted only under a quota.
    pub uploading_bytes: u64,
    /// `off`, `on` or `suspended`.
    pub versions: String,
    /// The quota.
    pub quota_bytes: Option<u64>,
    /// The erasure-coding profile. Null for the cluster's default.
    pub profile: Option<String>,
}

/// A bucket, the part of its usage that is history, and how it is stored.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketDetails {
    /// The totals and settings.
    #[serde(flatten)]
    pub info: BucketInfo,
    /// The part of `objects` that only the history keeps.
    #[serde(default)]
    pub history_versions: u64,
    /// The part of `bytes` that only the history keeps.
    #[serde(default)]
    pub history_bytes: u64,
    /// The device rule.
    #[serde(flatten)]
    pub devices: crate::devices::Devices,
    /// Whether new objects are compressed.
    #[serde(default)]
    pub is_compressed: bool,
    /// The bytes that compression saves, before erasure coding.
    #[serde(default)]
    pub saved_bytes: u64,
}

impl From<BucketInfo> for BucketDetails {
    fn from(info: BucketInfo) -> Self {
        let devices = crate::devices::Devices::default();
        Self {
            info,
            history_versions: 0,
            history_bytes: 0,
            devices,
            is_compressed: false,
            saved_bytes: 0,
        }
    }
}

/// Selects a bucket.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SelectBucket {
    /// The name of the bucket.
    pub bucket: String,
}

/// A new quota.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBucketQuota {
    /// The name of the bucket.
    pub bucket: String,
    /// Null removes the quota.
    pub quota_bytes: Option<u64>,
}

/// A new profile.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBucketProfile {
    /// The name of the bucket.
    pub bucket: String,
    /// Data and parity shard counts, such as `8+3`. Null for the cluster's default.
    pub profile: Option<String>,
    /// Allow a profile that tolerates fewer failures.
    #[serde(default)]
    pub accept: bool,
    /// Report the effect without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The current or requested profile of a bucket.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ProfileInfo {
    /// Data and parity shard counts.
    pub profile: String,
    /// The fault tolerance under this profile.
    pub tolerance: crate::status::Tolerance,
    /// Extents that await re-encoding. Null in the response to a change.
    pub extents_to_recode: Option<u64>,
}
