//! Device classes: those of the disks, and the rules that restrict content to one.

use crate::buckets::ProfileInfo;
use crate::status::{Capacity, Tolerance};
use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// List the device classes of the disks that have one, by disk ID.
pub const DISK_CLASSES: Operation<Empty, BTreeMap<String, String>> = Operation::get(
    "/disks/classes",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List the device classes of the disks that have one",
);
/// Set the device class of a disk.
pub const SET_DISK_CLASS: Operation<SetDiskClass, Empty> = Operation::post(
    "/disks/classes",
    action::CHANGE_TOPOLOGY,
    Scope::Cluster,
    "Set the device class of a disk",
);
/// Restrict a bucket or a storage class to a device class. Setting only a profile removes the restriction.
pub const SET_DEVICE_RULE: Operation<SetDeviceRule, ProfileInfo> = Operation::post(
    "/devices/rule",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Restrict a bucket or a storage class to a device class",
);

/// A new class for a disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetDiskClass {
    /// The ID or the directory of the disk.
    pub disk: String,
    /// `ssd` or `hdd`.
    pub device: String,
    /// Allow the disk's old class to tolerate fewer failures.
    #[serde(default)]
    pub accept: bool,
}

/// A new device rule.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetDeviceRule {
    /// The name of a bucket. Exactly one of `bucket` and `class` is required.
    pub bucket: Option<String>,
    /// The S3 name of a storage class, `STANDARD` for the default, or `SMALL` for small objects.
    pub class: Option<String>,
    /// Data and parity shard counts, such as `8+3`.
    pub profile: String,
    /// `ssd` or `hdd`.
    pub device: String,
    /// The class that takes new data while `device` is full or unavailable.
    pub spill_to: Option<String>,
    /// Allow a rule that tolerates fewer failures.
    #[serde(default)]
    pub accept: bool,
    /// Report the effect without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// The device classes of a bucket or a storage class.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Devices {
    /// Null if it has no device rule of its own.
    pub device: Option<String>,
    /// The class that takes new data while `device` is full or unavailable.
    pub spill_to: Option<String>,
}

/// The state of a device class.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DeviceClassStatus {
    /// `ssd` or `hdd`.
    pub device: String,
    /// The number of disks.
    pub disks: usize,
    /// The space on the online disks. The usable space assumes the profile of the widest rule, or else the default.
    pub capacity: Capacity,
    /// The minimum over the metadata, the stored objects and new writes. Null if the class is unused, or if unknown.
    pub tolerance: Option<Tolerance>,
    /// At the growth rate of the last six hours. Null without growth, or if unknown.
    pub seconds_until_full: Option<u64>,
}
