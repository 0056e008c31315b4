//! Imports identities at the start and at the switch, and reports the differences that remain.

use super::MigrationWorker;
use crate::migration::identities::{self, Change, ImportError, Outcome};
use crate::migration::job::findings::{self, Findings, LIST_BYTES_MAX};
use crate::migration::job::plan::summarize;
use crate::migration::job::record::Job;
use anyhow::Result;
use ashlar_api::migration::{Finding, Phase};
use ashlar_auth::Directory;
use ashlar_types::identity::ImportRecord;

/// Two lists of this size share the job's record with the findings and the bucket names.
const SHORT_LIST_BYTES_MAX: usize = LIST_BYTES_MAX / 2;

impl MigrationWorker {
    pub(super) async fn import_identities(&self, job: &Job) -> Result<()> {
        let is_due = matches!(job.phase, Phase::Copying | Phase::Switching)
            && job.identities.imported_in != job.phase;
        if !is_due || !job.identities.are_wanted {
            return Ok(());
        }
        // Recorded first, because an import that is repeated after a crash finds no changes.
        let planned = self.merge(job, true).await?.changes;
        self.record_changes(job, &planned).await?;
        let outcome = self.merge(job, false).await?;
        if outcome.changes != planned {
            self.record_changes(job, &outcome.changes).await?;
        }
        let (counts, findings) = summarize(outcome);
        let findings = Findings::of(findings, LIST_BYTES_MAX);
        self.change(job, |job, _| {
            job.identities.imported_in = job.phase;
            job.identities.counts.clone_from(&counts);
            job.identities.findings.clone_from(&findings);
            if job.phase == Phase::Switching {
                let origin = job.origin().to_owned();
                job.adopted_sources.insert(origin);
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn compare_identities(&self, job: &Job) -> Result<()> {
        if !matches!(job.phase, Phase::Copying | Phase::Verifying) {
            return Ok(());
        }
        let mut found = leftovers(job, &self.context.auth.last_known());
        if job.is_minio && job.has_adopted_identities() {
            found.extend(self.late_changes(job).await?);
        }
        let differences = Findings::of(found, SHORT_LIST_BYTES_MAX);
        self.change(job, |job, _| {
            job.identities.differences.clone_from(&differences);
            Ok(())
        })
        .await
    }

    async fn late_changes(&self, job: &Job) -> Result<Vec<Finding>> {
        let describe = |(subject, change): &(String, Change)| {
            let reason = format!("{} at the source; the change was not copied", change.text());
            Finding::new(None, subject, reason)
        };
        match self.merge(job, true).await {
            Ok(outcome) => Ok(outcome.changes.iter().map(describe).collect()),
            Err(error) => match error.downcast_ref::<ImportError>() {
                Some(ImportError::Source(cause)) if cause.is_transient() => Err(error),
                // The key of a later migration need not be allowed to read identities.
                Some(cause @ (ImportError::Source(_) | ImportError::Archive(_))) => {
                    Ok(vec![Finding::new(None, "identities", format!("not compared: {cause}"))])
                }
                _ => Err(error),
            },
        }
    }

    async fn merge(&self, job: &Job, is_dry_run: bool) -> Result<Outcome> {
        let remote = self.context.sources.current().await?;
        Ok(Box::pin(identities::run(&self.context.auth, &remote, job.origin(), is_dry_run)).await?)
    }

    async fn record_changes(&self, job: &Job, changes: &[(String, Change)]) -> Result<()> {
        let is_first = job.identities.imported_in == Phase::None;
        self.change(job, |job, _| {
            for (subject, change) in changes {
                if !is_first || *change != Change::Added {
                    let finding = Finding::new(None, subject, change.text());
                    let omitted = job.identities.changes.add(finding, SHORT_LIST_BYTES_MAX);
                    omitted.into_iter().for_each(findings::log);
                }
            }
            Ok(())
        })
        .await
    }
}

/// The identities that were imported but never switched, and that this job does not refresh.
fn leftovers(job: &Job, directory: &Directory) -> Vec<Finding> {
    let mut found = Vec::new();
    for ImportRecord { source, name, entity, .. } in directory.all::<ImportRecord>() {
        let is_covered = job.adopted_sources.contains(source)
            || (job.identities.are_wanted && source == job.origin());
        if !is_covered && directory.entity(entity).is_some() {
            let reason = format!(
                "imported earlier from {source}, and not refreshed; remove it if it is no longer valid"
            );
            found.push(Finding::new(None, &identities::subject(entity.0, name), reason));
        }
    }
    found
}
