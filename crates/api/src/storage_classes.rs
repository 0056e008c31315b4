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
/// [`LIST_STORAGE_CLASSES`] with all fields of its response.
pub const LIST_CLASS_DETAILS: Operation<Empty, Vec<ClassDetails>> = Operation::get(
    LIST_STORAGE_CLASSES.spec.path,
    LIST_STORAGE_CLASSES.spec.action,
    LIST_STORAGE_CLASSES.spec.scope,
    LIST_STORAGE_CLASSES.spec.summary,
);
/// Change the erasure-coding profile of a storage class.
pub const SET_CLASS_PROFILE: Operation<SetClassProfile, ProfileInfo> = Operation::post(
    "/storage-classes/profile",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Change the erasure-coding profile of a storage class",
);

/// A storage class. `STANDARD` and `SMALL` are listed only while they have a device rule.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageClass {
    /// The S3 name.
    pub name: String,
    /// The erasure-coding profile. Null if objects use the profile of their bucket.
    pub profile: Option<String>,
}

/// A storage class and its device rule.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ClassDetails {
    /// The name and profile.
    #[serde(flatten)]
    pub class: StorageClass,
    /// The device rule.
    #[serde(flatten)]
    pub devices: crate::devices::Devices,
}

impl ClassDetails {
    /// Combines the two.
    pub fn new(class: StorageClass, devices: crate::devices::Devices) -> Self {
        Self { class, devices }
    }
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
