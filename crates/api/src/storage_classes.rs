//! The erasure-coding profiles of storage classes.

use crate::buckets::ProfileInfo;
use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// List the storage classes and their profiles.
pub const LIST_STORAGE_CLASSES: Operation<Empty, Vec<StorageClass>> = Operation::get(
    "/storage-classes",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the storage classes and their profiles",
);
/// Change the erasure-coding profile of a storage class.
pub const SET_CLASS_PROFILE: Operation<SetClassProfile, ProfileInfo> = Operation::post(
    "/storage-classes/profile",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Change the erasure-coding profile of a storage class",
);

/// A storage class other than `STANDARD`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageClass {
    /// The S3 name.
    pub name: String,
    /// The erasure-coding profile. Null if objects use the profile of their bucket.
    pub profile: Option<String>,
}

/// A new profile for a storage class.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetClassProfile {
    /// The S3 name of the class, such as `GLACIER`.
    pub class: String,
    /// Data and parity shard counts, such as `8+3`. Null for the profile of each object's bucket.
    pub profile: Option<String>,
    /// Allow a profile that tolerates fewer failures.
    #[serde(default)]
    pub accept: bool,
    /// Report the effect without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}
