//! The job's state, stored as JSON in root entities: `job`, `bucket/NAME`, `keys/NAME` and `losses/NAME`.
//!
//! A field that is added later needs a default.

use super::findings::{Findings, LIST_BYTES_MAX};
use anyhow::{Context, Result, ensure};
use ashlar_api::migration::{Phase, Stage};
use ashlar_auth::{Changes, Directory};
use ashlar_types::BucketId;
use ashlar_types::identity::{EntityKind, MigrationRecord};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const BUCKETS_MAX: usize = 2000;
const JOB: &str = "job";
/// Every node caches the records, so the buckets share this much for each of their lists.
const FINDINGS_BYTES_MAX: usize = 4 << 20;
const LOSSES_MAX: usize = 16;
const TIERS_MAX: usize = 100;
const TIER_BYTES_MAX: usize = 255;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Job {
    /// Raised by each command and each change of phase, across migrations.
    pub(super) epoch: u64,
    pub(super) phase: Phase,
    pub(super) started_ms: u64,
    pub(super) switched_ms: Option<u64>,
    pub(super) endpoint: Endpoint,
    /// Has its own field in the entity. Erased when the migration ends.
    #[serde(skip)]
    pub(super) sealed_secret: Vec<u8>,
    pub(super) is_minio: bool,
    /// No buckets were selected, so new ones at the source are added.
    pub(super) takes_all: bool,
    pub(super) buckets: BTreeSet<String>,
    pub(super) bytes_per_second: Option<u64>,
    pub(super) objects_per_second: Option<u64>,
    pub(super) accepts_findings: bool,
    pub(super) identities: Identities,
    /// Sources whose identities were imported at a switch and are now managed here.
    pub(super) adopted_sources: BTreeSet<String>,
    /// The first URL of each MinIO deployment, by its id. Kept across migrations.
    #[serde(default)]
    pub(super) deployments: BTreeMap<String, String>,
    /// See [`ashlar_api::migration::MigrationRequest::tiers`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) tiers: BTreeMap<String, String>,
    pub(super) error: Option<String>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) region: String,
    pub(super) access_key: String,
    pub(super) ca_pem: Option<String>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Identities {
    pub(super) are_wanted: bool,
    pub(super) imported_in: Phase,
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) findings: Findings,
    /// The id of the source in [`Job::deployments`].
    #[serde(default)]
    pub(super) deployment: Option<String>,
    /// What the imports found changed at the source.
    #[serde(default)]
    pub(super) changes: Findings,
    /// Differences from a source that no import of this migration removes.
    #[serde(default)]
    pub(super) differences: Findings,
}

impl Job {
    /// An empty mapping keeps the present one.
    pub(super) fn set_tiers(&mut self, tiers: &BTreeMap<String, String>) -> Result<()> {
        let classes = ashlar_types::lifecycle::TRANSITION_CLASSES;
        anyhow::ensure!(
            tiers.len() <= TIERS_MAX
                && tiers.keys().all(|tier| (1..=TIER_BYTES_MAX).contains(&tier.len())),
            "at most {TIERS_MAX} tiers can be mapped, with names of 1 to {TIER_BYTES_MAX} bytes"
        );
        anyhow::ensure!(
            tiers.values().all(|class| classes.contains(&class.as_str())),
            "a tier must be mapped to one of {}",
            classes.join(", ")
        );
        if !tiers.is_empty() {
            self.tiers.clone_from(tiers);
        }
        Ok(())
    }

    /// The URL under which the source's identities are recorded. An earlier migration may have chosen it.
    pub(super) fn origin(&self) -> &str {
        let first = self.identities.deployment.as_ref().and_then(|id| self.deployments.get(id));
        first.unwrap_or(&self.endpoint.url)
    }

    pub(super) fn has_adopted_identities(&self) -> bool {
        self.adopted_sources.contains(self.origin())
    }

    pub(super) fn load(directory: &Directory) -> Result<Self> {
        let secret = directory.get::<MigrationRecord>(JOB).map(|one| one.sealed_secret.clone());
        Ok(Self { sealed_secret: secret.unwrap_or_default(), ..load(directory, JOB)? })
    }

    /// Changes whenever the job's record does.
    pub(super) fn revision(directory: &Directory) -> u64 {
        revision(directory, JOB)
    }

    pub(super) fn store(&self, directory: &Directory, changes: &mut Changes) -> Result<()> {
        ensure!(
            self.buckets.len() <= BUCKETS_MAX,
            "a migration takes at most {BUCKETS_MAX} buckets; select some with --bucket"
        );
        let mut record = record(directory, JOB, self)?;
        record.sealed_secret.clone_from(&self.sealed_secret);
        changes.put(record);
        Ok(())
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        (self.phase, self.error) = (phase, None);
        self.epoch += 1;
        if !phase.is_active() {
            self.sealed_secret.clear();
        }
    }

    pub(super) fn list_bytes_max(&self) -> usize {
        LIST_BYTES_MAX.min(FINDINGS_BYTES_MAX / self.buckets.len().max(1))
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct BucketJob {
    pub(super) stage: Stage,
    /// Stored before the destination's mode is set, so that the mode is always ended.
    pub(super) claim: Option<Claim>,
    /// The job's epoch when the bucket was skipped, or when its verification began.
    pub(super) epoch: u64,
    /// The settings that came from the source. A refresh removes no others.
    pub(super) settings: BTreeSet<String>,
    #[serde(default)]
    pub(super) is_source_versioned: bool,
    /// The claimed bucket was emptied, and must be deleted.
    #[serde(default)]
    pub(super) is_discarded: bool,
    pub(super) quota: Option<u64>,
    pub(super) passes: u64,
    pub(super) pass: PassState,
    pub(super) last_pass: Option<PassState>,
    /// Findings about the bucket and its settings.
    pub(super) findings: Findings,
    /// Keys that were copied with a difference.
    pub(super) altered: Findings,
    /// The versions and bytes in the destination at the end.
    pub(super) stored: (u64, u64),
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) bucket: BucketId,
    /// The job's epoch, which is greater than that of any earlier claim.
    pub(super) migration: u64,
}

/// A pass covers the operator's key list and then the source's listing.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PassState {
    pub(super) keys_done: usize,
    pub(super) after: String,
    pub(super) versions: u64,
    pub(super) bytes: u64,
    pub(super) unresolved: Findings,
}

impl BucketJob {
    pub(super) fn load(directory: &Directory, name: &str) -> Result<Self> {
        load(directory, &bucket_id(name))
    }

    pub(super) fn record(&self, directory: &Directory, name: &str) -> Result<MigrationRecord> {
        record(directory, &bucket_id(name), self)
    }

    pub(super) fn unresolved(&self) -> &Findings {
        &self.last_pass.as_ref().unwrap_or(&self.pass).unresolved
    }

    pub(super) fn blocks_finish(&self) -> bool {
        self.stage != Stage::Verified || self.findings.blocking + self.unresolved().blocking > 0
    }
}

/// A command or another leader has changed the record that a step began with.
#[derive(Debug, thiserror::Error)]
#[error("the migration was changed at the same time; try again")]
pub(super) struct Superseded;

pub(super) fn load_keys(directory: &Directory, bucket: &str) -> Result<Vec<String>> {
    load(directory, &keys_id(bucket))
}

/// Appends the new keys, so that a pass keeps its position in the list.
pub(super) fn with_keys(
    directory: &Directory,
    bucket: &str,
    new: &[String],
) -> Result<MigrationRecord> {
    let mut keys = load_keys(directory, bucket)?;
    let mut known: BTreeSet<_> = keys.iter().cloned().collect();
    keys.extend(new.iter().filter(|&key| known.insert(key.clone())).cloned());
    record(directory, &keys_id(bucket), &keys)
}

/// The distinct ways in which objects of a bucket were altered.
pub(super) fn load_losses(directory: &Directory, bucket: &str) -> Result<BTreeSet<String>> {
    load(directory, &losses_id(bucket))
}

/// `None` if the record already has these losses, or is full.
pub(super) fn with_losses(
    directory: &Directory,
    bucket: &str,
    new: &[String],
) -> Result<Option<MigrationRecord>> {
    let mut losses = load_losses(directory, bucket)?;
    let known = losses.len();
    losses.extend(new.iter().map(|loss| format!("{loss:.300}")));
    let has_grown = known < LOSSES_MAX && losses.len() > known;
    has_grown.then(|| record(directory, &losses_id(bucket), &losses)).transpose()
}

pub(super) fn delete_bucket(changes: &mut Changes, name: &str) {
    changes.delete(EntityKind::MigrationRecord, &losses_id(name));
    changes.delete(EntityKind::MigrationRecord, &bucket_id(name));
    changes.delete(EntityKind::MigrationRecord, &keys_id(name));
}

/// An error as a record holds it.
pub(super) fn cause(error: &anyhow::Error) -> String {
    format!("{error:#}").chars().take(2000).collect()
}

fn bucket_id(name: &str) -> String {
    format!("bucket/{name}")
}

fn losses_id(name: &str) -> String {
    format!("losses/{name}")
}

fn keys_id(name: &str) -> String {
    format!("keys/{name}")
}

fn revision(directory: &Directory, id: &str) -> u64 {
    directory.get::<MigrationRecord>(id).map_or(0, |record| record.revision)
}

fn load<T: DeserializeOwned + Default>(directory: &Directory, id: &str) -> Result<T> {
    let Some(record) = directory.get::<MigrationRecord>(id) else { return Ok(T::default()) };
    serde_json::from_slice(&record.state)
        .with_context(|| format!("cannot read the migration record {id:?}"))
}

fn record(directory: &Directory, id: &str, state: &impl Serialize) -> Result<MigrationRecord> {
    let (state, limit) = (serde_json::to_vec(state)?, MigrationRecord::BYTES_MAX);
    ensure!(state.len() <= limit, "the migration record {id:?} would exceed {limit} bytes");
    let revision = revision(directory, id) + 1;
    Ok(MigrationRecord { id: id.to_owned(), revision, sealed_secret: Vec::new(), state })
}
