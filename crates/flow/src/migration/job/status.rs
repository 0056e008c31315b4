//! Builds the status and the report from the records.

use super::context::Migrations;
use super::findings::Findings;
use super::record::{BucketJob, Job, load_losses};
use crate::error::api_error;
use crate::migration::engine::UNNAMED_KEYS;
use crate::migration::source::SourceError;
use anyhow::Result;
use ashlar_api::ApiError;
use ashlar_api::migration::{BucketProgress, Finding, Migration, Phase, Stage};
use ashlar_auth::Directory;
use ashlar_types::WorkKind;
use futures::future::try_join_all;

const QUERIES_AT_ONCE: usize = 16;

impl Migrations {
    /// The progress and report of the current or last migration.
    pub async fn status(&self) -> Result<Migration, ApiError> {
        Box::pin(self.read_status()).await.map_err(api_error)
    }

    async fn read_status(&self) -> Result<Migration> {
        let directory = self.auth.directory().await?;
        let mut status = recorded(&directory)?;
        for buckets in status.buckets.chunks_mut(QUERIES_AT_ONCE) {
            try_join_all(buckets.iter_mut().map(|bucket| self.count(&directory, bucket))).await?;
        }
        status.objects = status.buckets.iter().map(|bucket| bucket.objects).sum();
        status.bytes = status.buckets.iter().map(|bucket| bucket.bytes).sum();
        if !status.phase.is_active() {
            return Ok(status);
        }
        if directory.is_paused() {
            status.paused = Some("waiting for `ashlar cluster confirm-restore`".to_owned());
        } else if self.client.pauses().await?.hold(WorkKind::Migration, None) {
            status.paused.get_or_insert_with(|| "waiting for `ashlar job resume migration`".into());
        }
        Ok(status)
    }

    /// The ranges' own counters stay exact when a page is interrupted or repeated.
    async fn count(&self, directory: &Directory, bucket: &mut BucketProgress) -> Result<()> {
        if let Some(claim) = BucketJob::load(directory, &bucket.name)?.claim {
            let usage = self.client.usage(claim.bucket).await?;
            (bucket.objects, bucket.bytes) = (usage.objects, usage.bytes);
        }
        Ok(())
    }
}

/// The part of the status that needs no query.
pub(super) fn recorded(directory: &Directory) -> Result<Migration> {
    let (job, mut status) = (Job::load(directory)?, Migration::default());
    status.phase = job.phase;
    status.source.clone_from(&job.endpoint.url);
    (status.started_ms, status.switched_ms) = (job.started_ms, job.switched_ms);
    status.bytes_per_second = job.bytes_per_second;
    status.objects_per_second = job.objects_per_second;
    status.identities.clone_from(&job.identities.counts);
    status.paused.clone_from(&job.error);
    add_findings(&mut status, &job.identities.findings);
    add_findings(&mut status, &job.identities.differences);
    status.identity_changes.clone_from(&job.identities.changes.listed);
    status.findings_omitted += job.identities.changes.omitted;
    for name in &job.buckets {
        let bucket = BucketJob::load(directory, name)?;
        for findings in [&bucket.findings, bucket.unresolved(), &bucket.altered] {
            add_findings(&mut status, findings);
        }
        let mut losses = load_losses(directory, name)?;
        if !losses.remove(UNNAMED_KEYS) && bucket.altered.omitted == 0 {
            losses.retain(|loss| bucket.altered.listed.iter().all(|named| named.reason != *loss));
        }
        for loss in losses {
            status.findings.push(Finding::new(Some(name), "one or more objects", loss));
        }
        if let Some(error) = &bucket.error {
            status.paused.get_or_insert_with(|| format!("bucket {name}: {error}"));
        }
        status.buckets.push(progress(name, bucket));
    }
    // Records hold only the text of an error.
    let unreachable = SourceError::Unreachable(String::new()).to_string();
    if let Some(cause) = status.paused.as_mut().filter(|cause| cause.contains(&unreachable)) {
        let flag = if job.switched_ms.is_some() { " --accept" } else { "" };
        *cause += &format!(
            "; if the source is permanently gone, `ashlar migrate cancel{flag}` ends the migration and keeps all that is stored here"
        );
    }
    if job.phase != Phase::None {
        status.findings.extend(general_findings(&job));
    }
    let mut copied = status.buckets.iter().filter(|bucket| bucket.state != Stage::Skipped);
    status.caught_up = match job.phase {
        Phase::Copying => copied.all(|bucket| bucket.passes > 0),
        Phase::Switched => copied.all(|one| matches!(one.state, Stage::Settled | Stage::Verified)),
        other => !other.is_active(),
    };
    Ok(status)
}

/// What this kind of source may hold without the job noticing.
pub(super) fn general_findings(job: &Job) -> Vec<Finding> {
    let finding = |subject, reason| Finding::new(None, subject, reason);
    let mut findings = vec![if job.is_minio {
        let reason = "MinIO may omit a/b from listings while an object a exists; such keys are copied only if --keys names them or a client uses them before the finish";
        finding("unlisted keys", reason)
    } else {
        finding("object ACLs", "not copied")
    }];
    if job.switched_ms.is_some() {
        let reason = "changes at the source after the switch are not detected";
        findings.push(finding("object tags and locks", reason));
    }
    if !job.identities.are_wanted {
        let reason = if !job.is_minio {
            "not copied, because the source is not MinIO"
        } else if job.has_adopted_identities() {
            "not copied again, because an earlier migration imported them"
        } else {
            "not copied, because of --no-identities"
        };
        findings.push(finding("identities", reason));
    }
    findings
}

fn add_findings(status: &mut Migration, findings: &Findings) {
    status.findings.extend_from_slice(&findings.listed);
    status.findings_omitted += findings.omitted;
}

fn progress(name: &str, bucket: BucketJob) -> BucketProgress {
    let mut progress = BucketProgress::default();
    progress.name = name.to_owned();
    progress.state = bucket.stage;
    progress.passes = bucket.passes;
    (progress.objects, progress.bytes) = bucket.stored;
    progress.source_objects = bucket.last_pass.as_ref().map(|pass| pass.versions);
    progress.source_bytes = bucket.last_pass.as_ref().map(|pass| pass.bytes);
    progress.scanned = bucket.pass.versions;
    progress.unresolved = bucket.unresolved().blocking;
    progress.error = bucket.error;
    progress
}
