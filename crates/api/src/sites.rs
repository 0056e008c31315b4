//! The pairing of two clusters as a primary and a secondary site.

use crate::iam::Secret;
use crate::replication::Comparison;
use crate::targets::Backlog;
use crate::{Empty, Operation, Scope, action};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MANAGE: &str = "admin:ManageSites";

/// It contacts the other site.
pub const STATUS: Operation<Empty, SiteStatus> = Operation::get(
    "/site",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "Show the role of this site and how far the other is behind",
);
/// Only the root can, because the other cluster receives all secrets. Repeating it replaces the URLs and the shared key.
pub const PAIR: Operation<Pair, SiteStatus> = Operation::post(
    "/site/pair",
    MANAGE,
    Scope::Cluster,
    "Make an empty cluster the secondary site of this one",
);
/// A reachable primary first hands over its last changes. On the primary, it changes nothing without `force`.
pub const PROMOTE: Operation<Force, Promotion> =
    Operation::post("/site/promote", MANAGE, Scope::Cluster, "Make this site the primary");
/// Both clusters keep their data.
pub const UNPAIR: Operation<Force, Unpairing> =
    Operation::post("/site/unpair", MANAGE, Scope::Cluster, "End the pairing");
/// For a bucket that [`SiteStatus::conflicts`] names. It runs on the secondary.
pub const MERGE: Operation<MergeBucket, Empty> = Operation::post(
    "/site/merge",
    MANAGE,
    Scope::Cluster,
    "Send a bucket that the primary has deleted back to it",
);
/// The result has the object names of all accounts.
pub const COMPARE: Operation<CompareSites, SiteComparison> = Operation::get(
    "/site/compare",
    action::AUDIT,
    Scope::Cluster,
    "Compare the next versions of both sites",
);

/// The addresses of both sites.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Pair {
    /// The S3 endpoint of the other cluster.
    pub url: String,
    /// The S3 endpoint at which the other cluster reaches this one.
    pub own_url: String,
    /// The root key of the other cluster. It is not stored.
    pub access_key: String,
    /// Its secret.
    pub secret_key: Option<Secret>,
    /// Further certificate authorities that both sites trust, as PEM.
    pub ca_pem: Option<String>,
    /// Limits the objects that each site sends. At least 65,536.
    pub bandwidth_bytes_per_second: Option<u64>,
    /// Allows `http` URLs beyond loopback. Secret keys and decrypted objects then travel as plaintext.
    pub allow_http: bool,
}

/// Whether to accept a loss.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Force {
    /// Proceeds although changes have not reached the other site.
    pub force: bool,
}

/// Selects a bucket of any account.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct MergeBucket {
    /// Its name.
    pub bucket: String,
}

/// The role of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    /// It has no other site.
    #[default]
    Unpaired,
    /// It accepts changes of identities, buckets and settings.
    Primary,
    /// It copies them from the primary.
    Secondary,
}

/// The state of a pair, as one site sees it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiteStatus {
    /// The role of this site.
    pub role: Role,
    /// Each promotion raises it.
    pub term: u64,
    /// The S3 endpoint of the other site.
    pub peer_url: Option<String>,
    /// Its role; absent if it did not answer.
    pub peer_role: Option<Role>,
    /// Whether nothing is waiting in either direction, and there is no conflict.
    pub is_in_sync: bool,
    /// Whether the secondary has all identities, buckets and settings; absent if that is unknown.
    pub is_configuration_current: Option<bool>,
    /// When the secondary last confirmed that it has them. An idle secondary does so every minute.
    pub synced_ms: Option<u64>,
    /// The objects that wait for the other site.
    pub outgoing: Backlog,
    /// The objects that wait there for this site; absent if it did not answer.
    pub incoming: Option<Backlog>,
    /// Why the other site did not answer, or why the configuration is not being copied.
    pub error: Option<String>,
    /// Up to 100 buckets that are not replicated.
    pub conflicts: Vec<Conflict>,
    /// Up to 100 configuration changes that this site had not sent when it lost the primary role, for seven days.
    pub discarded: Vec<String>,
}

/// A bucket of the secondary that cannot be linked to the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Conflict {
    /// Its name.
    pub bucket: String,
    /// The cause and the remedy.
    pub problem: String,
    /// When it was first seen.
    pub since_ms: u64,
}

/// The result of [`PROMOTE`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Promotion {
    /// The term of this site.
    pub term: u64,
    /// Whether it was already the primary, and nothing has changed.
    pub was_primary: bool,
    /// Why the other site did not hand over. Its configuration changes after `synced_ms` are then discarded.
    pub handover_error: Option<String>,
    /// When this site last had the other's configuration.
    pub synced_ms: Option<u64>,
}

/// The result of [`UNPAIR`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Unpairing {
    /// `false` if the other site must be unpaired separately.
    pub is_peer_unpaired: bool,
}

/// The position in a comparison of all buckets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct CompareSites {
    /// `next` of the previous page.
    pub cursor: Option<String>,
}

/// A page of one bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SiteComparison {
    /// The bucket; absent after the last.
    pub bucket: Option<String>,
    /// Why the bucket could not be compared.
    pub error: Option<String>,
    /// The differences. Its `next` continues with the following bucket.
    #[serde(flatten)]
    pub page: Comparison,
}
