//! Compression of stored objects.

use crate::{Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Show the compression of a bucket, or the cluster's default.
pub const GET_COMPRESSION: Operation<SelectCompression, CompressionInfo> = Operation::get(
    "/compression",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the compression of a bucket, or the cluster's default",
);
/// Change the compression of a bucket, or the cluster's default.
pub const SET_COMPRESSION: Operation<SetCompression, CompressionInfo> = Operation::post(
    "/compression",
    action::SET_BUCKET_PROFILE,
    Scope::Cluster,
    "Change the compression of a bucket, or the cluster's default",
);

/// Selects a bucket or the default.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SelectCompression {
    /// The name of the bucket. Omit it for the cluster's default.
    pub bucket: Option<String>,
}

/// A new setting.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SetCompression {
    /// The name of the bucket. Null for the cluster's default.
    pub bucket: Option<String>,
    /// `zstd`, `off`, or `default` to follow the cluster's default.
    pub compression: String,
    /// With `zstd`: also compress new encrypted objects. Their stored size can reveal their content.
    #[serde(default)]
    pub encrypted: bool,
}

/// The setting that applies.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CompressionInfo {
    /// `zstd` or `off`.
    pub compression: String,
    /// Whether new encrypted objects are compressed too.
    pub encrypted: bool,
    /// Whether this is the cluster's default.
    pub is_default: bool,
}
