//! Storage class names.

use crate::{Attribute, AttributeKind, Attributes, BucketId};

/// The class of an object without a storage class attribute.
pub const STANDARD_CLASS: &str = "STANDARD";

/// The storage classes of S3 other than [`STANDARD_CLASS`]. Append only: see [`BucketId::of_class`].
pub const STORAGE_CLASSES: &[&str] = &[
    "AWS_BACKUP_LOW_COST_WARM",
    "AWS_BACKUP_WARM",
    "DEEP_ARCHIVE",
    "EXPRESS_ONEZONE",
    "FSX_ONTAP",
    "FSX_OPENZFS",
    "GLACIER",
    "GLACIER_IR",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "OUTPOSTS",
    "REDUCED_REDUNDANCY",
    "SNOW",
    "STANDARD_IA",
];

const FIRST_CLASS_ID: u64 = 0xC1A5_5000_0000_0000;

impl BucketId {
    /// The reserved ID of the cluster's default in a [`crate::storage_policy::StoragePolicy`].
    pub const DEFAULT: Self = Self(FIRST_CLASS_ID - 1);
    /// The reserved ID of the device rule for small extents.
    pub const SMALL: Self = Self(FIRST_CLASS_ID - 2);

    /// Whether this ID stands for content in any bucket.
    pub fn is_reserved(self) -> bool {
        self.is_class() || self == Self::DEFAULT || self == Self::SMALL
    }

    /// The reserved ID under which [`crate::ClusterMap::profiles`] stores the profile of a storage
    /// class. It is derived from the position of the name in [`STORAGE_CLASSES`].
    pub fn of_class(name: &str) -> Option<Self> {
        let index = STORAGE_CLASSES.iter().position(|class| *class == name)?;
        Some(Self(FIRST_CLASS_ID + index as u64))
    }

    /// Whether this ID is reserved for a storage class.
    pub fn is_class(self) -> bool {
        self.0.wrapping_sub(FIRST_CLASS_ID) < STORAGE_CLASSES.len() as u64
    }
}

impl Attributes {
    /// The name of the object's storage class.
    pub fn storage_class(&self) -> &str {
        match self.get(AttributeKind::StorageClass) {
            Some(Attribute::StorageClass(class)) => class,
            _ => STANDARD_CLASS,
        }
    }
}
