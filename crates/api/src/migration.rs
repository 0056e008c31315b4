//! Migration from another S3 store.

use crate::{Empty, Operation, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Plan and control a migration. It imports users and policies, so this action can yield any other.
pub const MIGRATE: &str = "admin:Migrate";

/// Reports the current or last migration.
pub const GET_MIGRATION: Operation<Empty, Migration> = Operation::get(
    "/migration",
    "admin:ViewMigration",
    Scope::Cluster,
    "Report the current or last migration",
);
/// Examines a source without changing anything.
pub const PLAN_MIGRATION: Operation<MigrationRequest, MigrationPlan> = Operation::post(
    "/migration/plan",
    MIGRATE,
    Scope::Cluster,
    "Report what a migration would carry over",
);
/// Starts or updates a migration.
pub const START_MIGRATION: Operation<MigrationRequest, Migration> = Operation::post(
    "/migration/start",
    MIGRATE,
    Scope::Cluster,
    "Start a migration, or change its credentials and rates",
);
/// Begins the switch. Clients can be redirected once the phase is `switched`.
pub const SWITCH_MIGRATION: Operation<Empty, Migration> = Operation::post(
    "/migration/switch",
    MIGRATE,
    Scope::Cluster,
    "Open the migrated buckets for writes",
);
/// Begins the final comparison. The phase becomes `finished`, or `switched` if findings block it.
pub const FINISH_MIGRATION: Operation<EndMigration, Migration> = Operation::post(
    "/migration/finish",
    MIGRATE,
    Scope::Cluster,
    "Compare with the source and end the migration",
);
/// Ends a migration early. No object is deleted.
pub const CANCEL_MIGRATION: Operation<EndMigration, Migration> = Operation::post(
    "/migration/cancel",
    MIGRATE,
    Scope::Cluster,
    "End the migration without copying the rest",
);

/// A source and what to copy from it. When a migration is updated, omitted options keep their values.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MigrationRequest {
    /// The source's S3 endpoint.
    pub url: String,
    /// An access key of the source.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The source's region. The default is `us-east-1`.
    pub region: Option<String>,
    /// Certificate authorities to trust for the source, as PEM.
    pub ca_pem: Option<String>,
    /// The buckets to copy. Empty means all.
    #[serde(default)]
    pub buckets: Vec<String>,
    /// Keys to copy even if the source does not list them, by bucket.
    #[serde(default)]
    pub keys: BTreeMap<String, Vec<String>>,
    /// Do not import MinIO's users, groups and policies.
    #[serde(default)]
    pub no_identities: bool,
    /// The storage class that lifecycle transitions use for each tier of the source. Other transitions are not copied.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tiers: BTreeMap<String, String>,
    /// Limits the background copy. Zero means unlimited.
    pub bytes_per_second: Option<u64>,
    /// Limits the background copy. Zero means unlimited.
    pub objects_per_second: Option<u64>,
}

impl fmt::Debug for MigrationRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MigrationRequest").field("buckets", &self.buckets).finish_non_exhaustive()
    }
}

/// A request to finish or cancel.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EndMigration {
    /// Proceed although some data remains only at the source.
    #[serde(default)]
    pub accept: bool,
}

/// The phase of a migration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Phase {
    /// No migration was started.
    #[default]
    None,
    /// Clients use the source. The buckets here refuse writes.
    Copying,
    /// Settings and identities are being refreshed, and the buckets opened.
    Switching,
    /// Clients use this cluster, which fetches missing keys on demand.
    Switched,
    /// The final comparison is running.
    Verifying,
    /// The buckets are being detached from the source.
    Finishing,
    /// The migration is complete.
    Finished,
    /// The buckets are being detached before the copy is complete.
    Cancelling,
    /// The migration was cancelled.
    Cancelled,
}

impl Phase {
    /// Whether a migration is in progress.
    pub fn is_active(self) -> bool {
        !matches!(self, Self::None | Self::Finished | Self::Cancelled)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// How far one bucket has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Stage {
    /// The destination is not prepared yet.
    #[default]
    Pending,
    /// Repeated passes follow the source.
    Copying,
    /// The bucket accepts writes, and each key is compared for the last time.
    Settling,
    /// Every listed key was compared.
    Settled,
    /// The final comparison has ended.
    Verified,
    /// The bucket no longer depends on the source.
    Done,
    /// The bucket is not migrated. A finding gives the reason.
    Skipped,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The progress and report of a migration.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Migration {
    /// The phase.
    pub phase: Phase,
    /// The source's endpoint.
    pub source: String,
    /// The start, in milliseconds since 1970.
    pub started_ms: u64,
    /// When the switch was requested.
    pub switched_ms: Option<u64>,
    /// Every bucket has had a full pass in this phase, or the migration has ended.
    pub caught_up: bool,
    /// Why the job or one of its buckets is waiting.
    pub paused: Option<String>,
    /// The limit on bytes.
    pub bytes_per_second: Option<u64>,
    /// The limit on objects.
    pub objects_per_second: Option<u64>,
    /// The objects stored in the destination buckets.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of imported identities by kind.
    pub identities: BTreeMap<String, u64>,
    /// The identities that changed at the source between imports. Each change applies here unless a finding says otherwise.
    #[serde(default)]
    pub identity_changes: Vec<Finding>,
    /// The buckets, by name.
    pub buckets: Vec<BucketProgress>,
    /// What was not carried over.
    pub findings: Vec<Finding>,
    /// The number of further findings, which are only in the server's log.
    pub findings_omitted: u64,
}

/// The progress of one bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketProgress {
    /// Its name on both sides.
    pub name: String,
    /// How far it has come.
    pub state: Stage,
    /// The number of complete passes.
    pub passes: u64,
    /// The objects stored here.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The versions that the source listed in the last complete pass.
    pub source_objects: Option<u64>,
    /// Their size.
    pub source_bytes: Option<u64>,
    /// The versions examined in the current pass.
    pub scanned: u64,
    /// The number of keys that could not be copied.
    pub unresolved: u64,
    /// Why this bucket is waiting. The job retries by itself.
    pub error: Option<String>,
}

/// Something that is not carried over unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Finding {
    /// The bucket, if it concerns one.
    pub bucket: Option<String>,
    /// The key, setting or identity.
    pub subject: String,
    /// What happened, and why.
    pub reason: String,
    /// The migration finishes only if this is resolved or accepted.
    pub blocking: bool,
}

impl Finding {
    /// A finding that does not block. Both texts are cut to 1,024 characters.
    pub fn new(bucket: Option<&str>, subject: &str, reason: impl fmt::Display) -> Self {
        let cut = |text: &str| text.chars().take(1024).collect();
        let (subject, reason) = (cut(subject), cut(&reason.to_string()));
        Self { bucket: bucket.map(str::to_owned), subject, reason, blocking: false }
    }

    /// Makes the finding block.
    #[must_use]
    pub fn blocking(self) -> Self {
        Self { blocking: true, ..self }
    }
}

/// What a migration would do.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct MigrationPlan {
    /// Whether the source is MinIO.
    pub minio: bool,
    /// The selected buckets.
    pub buckets: Vec<BucketPlan>,
    /// The number of identities to import, by kind.
    pub identities: BTreeMap<String, u64>,
    /// What would not be carried over. Objects are not read, so the copy may find more.
    pub findings: Vec<Finding>,
}

/// A bucket of the source.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketPlan {
    /// Its name.
    pub name: String,
    /// The number of versions and delete markers.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Counting stopped early, so the bucket holds more.
    pub truncated: bool,
    /// The settings that would be copied.
    pub settings: Vec<String>,
}
