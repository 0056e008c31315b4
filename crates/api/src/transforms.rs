//! The transforms of a bucket.

use crate::buckets::SelectBucket;
use crate::{Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// List the transforms of a bucket.
pub const LIST_TRANSFORMS: Operation<SelectBucket, Transforms> = Operation::get(
    "/buckets/transforms",
    "s3:GetBucketTransforms",
    Scope::Resource,
    "List the transforms of a bucket",
);
/// Setting one also needs the rights to read all of the bucket's objects and to use the target.
pub const SET_TRANSFORM: Operation<SetTransform, Transforms> = Operation::post(
    "/buckets/transforms",
    "s3:PutBucketTransforms",
    Scope::Resource,
    "Set or remove a transform of a bucket",
);

/// Changes one transform.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SetTransform {
    /// The name of the bucket.
    pub bucket: String,
    /// The name in `?transform=NAME`.
    pub name: String,
    /// A webhook target of the bucket's account. Null removes the transform.
    pub target: Option<String>,
}

/// All transforms of a bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Transforms {
    /// The target of each transform, by the transform's name.
    pub transforms: BTreeMap<String, String>,
}
