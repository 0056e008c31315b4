//! Brings one bucket to the stage that the job's phase requires.

mod replace;

use super::batch::{Dispatcher, Keys};
use super::context::Migrations;
use super::destination::objection;
use super::findings::{self, Findings};
use super::record::{self, BucketJob, Claim, Job, PassState};
use super::settings::{OBJECT_LOCK, Settings};
use crate::migration::engine::{Engine, FindingKind, Pass, Progress};
use crate::migration::source::SourceError;
use anyhow::{Context, Result, ensure};
use ashlar_api::migration::{Finding, Phase, Stage};
use ashlar_client::Failure;
use ashlar_gateway::GatewayConfig;
use ashlar_host::Backoff;
use ashlar_types::access::PublicAccessBlock;
use ashlar_types::migration::{MigrationId, Mode, Phase as RangePhase};
use ashlar_types::{Bucket, BucketName, BucketSetting, Refusal, SettingChange, Versioning};
use replace::Recreated;
use std::time::Duration;
use tokio::sync::Semaphore;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// The least time between two copy passes. With many buckets it is one second for each.
const REST_SECONDS_MIN: u64 = 10;
const KEYS_PER_STEP: usize = 200;

/// What the buckets share until the epoch or the pause changes.
pub(super) struct Run<'a> {
    pub(super) context: &'a Migrations,
    pub(super) engine: &'a Engine,
    pub(super) job: &'a Job,
    pub(super) batches: Dispatcher<'a>,
    /// A bucket holds a permit for one step, so buckets take turns.
    pub(super) turns: Semaphore,
    /// A pause stops passes, but not a switch or a cancellation.
    pub(super) is_paused: bool,
}

#[derive(Clone, Copy)]
enum Action {
    Prepare,
    Page(Pass),
    Switch,
    RestartVerification,
    Release,
    DeleteDiscarded,
}

pub(super) struct BucketTask<'a> {
    run: &'a Run<'a>,
    name: String,
    state: BucketJob,
    saved: BucketJob,
    has_fresh_settings: bool,
    has_confirmed_mode: bool,
}

impl<'a> BucketTask<'a> {
    /// Retries failed steps. Fails only if it cannot store its state.
    pub(super) async fn run(run: &'a Run<'a>, name: String) -> Result<()> {
        let saved = BucketJob::load(&run.context.auth.last_known(), &name)?;
        let mut task = Self {
            run,
            name,
            state: saved.clone(),
            saved,
            has_fresh_settings: false,
            has_confirmed_mode: false,
        };
        let (clock, mut backoff) = (&run.context.host.clock, BACKOFF);
        while let Some(action) = task.next_action() {
            if run.is_paused && matches!(action, Action::Page(_)) {
                return std::future::pending().await;
            }
            let (turn, passes) = (run.turns.acquire().await?, task.state.passes);
            let mut result = Box::pin(task.perform(action)).await;
            if result.as_ref().is_err_and(anyhow::Error::is::<Recreated>) {
                result = Box::pin(task.discard()).await;
            }
            task.record(result).await?;
            drop(turn);
            if task.state.error.is_some() {
                clock.sleep(backoff.fail()).await;
                continue;
            }
            backoff.reset();
            if run.job.phase == Phase::Copying && task.state.passes > passes {
                let seconds = REST_SECONDS_MIN.max(run.job.buckets.len() as u64);
                clock.sleep(Duration::from_secs(seconds)).await;
            }
        }
        Ok(())
    }

    fn next_action(&self) -> Option<Action> {
        let Job { phase, epoch, switched_ms, .. } = *self.run.job;
        let is_current = self.state.epoch == epoch;
        Some(match (phase, self.state.stage) {
            _ if self.state.is_discarded => Action::DeleteDiscarded,
            (_, Stage::Skipped) if self.state.claim.is_some() => Action::Release,
            (Phase::Finishing | Phase::Cancelling, Stage::Done | Stage::Skipped) => return None,
            (Phase::Finishing | Phase::Cancelling, _) => Action::Release,
            (_, Stage::Pending) => Action::Prepare,
            (_, Stage::Skipped) if !is_current => Action::Prepare,
            (Phase::Copying, Stage::Copying) => Action::Page(Pass::Copy),
            (_, Stage::Copying) => Action::Switch,
            (Phase::Switched | Phase::Verifying, Stage::Settling) => Action::Page(Pass::Settle),
            (Phase::Verifying, Stage::Settled | Stage::Verified) if !is_current => {
                Action::RestartVerification
            }
            (Phase::Verifying, Stage::Settled) => {
                Action::Page(Pass::Verify { switched_ms: switched_ms? })
            }
            _ => return None,
        })
    }

    async fn perform(&mut self, action: Action) -> Result<()> {
        let result = match action {
            Action::Prepare => self.prepare().await,
            Action::Switch => self.switch().await,
            Action::Page(pass) => return self.page(pass).await,
            Action::Release => return self.release().await,
            Action::DeleteDiscarded => return Box::pin(self.delete_discarded()).await,
            Action::RestartVerification => {
                self.enter(Stage::Settled);
                return Ok(());
            }
        };
        match result {
            Err(error) if error.downcast_ref() == Some(&SourceError::NoSuchBucket) => {
                self.block_public_access().await?;
                self.skip("the source no longer has it; objects that were copied remain here, without public access");
                Ok(())
            }
            other => other,
        }
    }

    async fn block_public_access(&self) -> Result<()> {
        let is_copied = self.state.settings.contains("policy");
        let Some(bucket) = self.claimed().await?.filter(|_| is_copied) else { return Ok(()) };
        let block = BucketSetting::PublicAccessBlock(PublicAccessBlock {
            block_public_acls: true,
            ignore_public_acls: true,
            block_public_policy: true,
            restrict_public_buckets: true,
        });
        self.run.context.client.change_bucket_setting(&bucket, SettingChange::Put(block)).await?;
        Ok(())
    }

    async fn record(&mut self, result: Result<()>) -> Result<()> {
        let cause = result.as_ref().err().map(record::cause);
        if let Some(cause) = &cause {
            metrics::counter!("ashlar_migration_errors_total").increment(1);
            if self.saved.error.as_ref() != Some(cause) {
                tracing::warn!(bucket = self.name, ?cause, "migration of a bucket is paused");
            }
            (self.state, self.has_fresh_settings) = (self.saved.clone(), false);
        }
        self.state.error = cause;
        self.save().await
    }

    async fn prepare(&mut self) -> Result<()> {
        let settings = self.read_settings().await?;
        if self.claimed().await?.is_none() {
            if let Some(reason) = objection(&self.run.context.client, &self.name).await? {
                self.skip(&reason);
                return Ok(());
            }
            self.claim().await?;
        }
        if let Err(error) = self.set_mode(RangePhase::Copy).await {
            return match error.downcast_ref() {
                Some(Failure::Refused(Refusal::BucketNotEmpty)) => {
                    self.skip("the destination bucket has objects or open uploads");
                    Ok(())
                }
                _ => Err(error),
            };
        }
        self.apply_settings(settings).await?;
        self.enter(Stage::Copying);
        Ok(())
    }

    async fn claim(&mut self) -> Result<()> {
        let client = &self.run.context.client;
        let (name, owner) = (BucketName::parse(&self.name)?, GatewayConfig::default().owner);
        let bucket = match client.create_bucket(&name, &owner).await {
            Err(Failure::BucketExists(bucket)) if bucket.owner == owner => *bucket,
            created => created.context("cannot create the bucket")?,
        };
        let claim = Claim { bucket: bucket.row.bucket, migration: self.run.job.epoch };
        let altered = std::mem::take(&mut self.state.altered);
        self.state = BucketJob { claim: Some(claim), altered, ..BucketJob::default() };
        self.save().await
    }

    /// Keeps the claim for the next step: a mode cannot be resumed, so the decision to end it is stored first.
    fn skip(&mut self, reason: &str) {
        let finding = Finding::new(Some(&self.name), "bucket", format!("skipped: {reason}"));
        let findings = Findings::of(vec![finding.blocking()], self.run.job.list_bytes_max());
        let BucketJob { claim, stored, .. } = self.state;
        self.state = BucketJob { claim, findings, stored, ..BucketJob::default() };
        self.enter(Stage::Skipped);
    }

    async fn switch(&mut self) -> Result<()> {
        self.refresh_settings().await?;
        self.set_mode(RangePhase::Switched).await?;
        self.enter(Stage::Settling);
        Ok(())
    }

    /// `ashlar recover` can leave a range in an earlier phase than the job's record.
    async fn confirm_mode(&mut self) -> Result<()> {
        if !self.has_confirmed_mode {
            self.set_mode(RangePhase::Copy).await?;
            if self.state.stage != Stage::Copying {
                self.set_mode(RangePhase::Switched).await?;
            }
            self.has_confirmed_mode = true;
        }
        Ok(())
    }

    async fn page(&mut self, pass: Pass) -> Result<()> {
        self.confirm_mode().await?;
        if self.state.stage == Stage::Copying {
            self.refresh_settings().await?;
        }
        let Run { context, batches, .. } = self.run;
        let id = self.state.claim.context("the destination bucket was deleted")?.bucket;
        let name = BucketName::parse(&self.name)?;
        let keys = record::load_keys(&context.auth.last_known(), &self.name)?;
        let left = keys.get(self.state.pass.keys_done..).unwrap_or_default();
        if let Some(keys) = left.chunks(KEYS_PER_STEP).next() {
            self.count(&batches.run(id, &name, pass, Keys::Named(keys.to_vec())).await?);
            self.state.pass.keys_done += keys.len();
            return Ok(());
        }
        let page = Keys::After(self.state.pass.after.clone());
        let progress = batches.run(id, &name, pass, page).await?;
        self.count(&progress);
        self.state.pass.versions += progress.versions;
        self.state.pass.bytes = self.state.pass.bytes.saturating_add(progress.bytes);
        match progress.next {
            Some(after) => self.state.pass.after = after,
            None => self.end_pass(&name).await?,
        }
        Ok(())
    }

    fn count(&mut self, progress: &Progress) {
        metrics::counter!("ashlar_migration_versions_total").increment(progress.copied_versions);
        metrics::counter!("ashlar_migration_bytes_total").increment(progress.copied_bytes);
        let bytes_max = self.run.job.list_bytes_max();
        for found in &progress.findings {
            let finding = Finding::new(Some(&self.name), &found.key, &found.reason);
            let omitted = if found.kind == FindingKind::Altered {
                self.state.altered.add(finding, bytes_max)
            } else {
                // Every copy pass finds these again.
                let is_repeat = self.state.stage == Stage::Copying && self.state.passes > 0;
                self.state.pass.unresolved.add(finding.blocking(), bytes_max).filter(|_| !is_repeat)
            };
            omitted.into_iter().for_each(findings::log);
        }
    }

    async fn end_pass(&mut self, name: &BucketName) -> Result<()> {
        if self.state.stage == Stage::Settled {
            Box::pin(self.compare_settings()).await?;
        }
        self.state.last_pass = Some(std::mem::take(&mut self.state.pass));
        self.state.passes += 1;
        match self.state.stage {
            Stage::Settling => {
                // A MinIO bucket can be above its quota, which would stop the copy if it were set earlier.
                if self.state.quota.is_some() {
                    self.run.context.client.set_quota(name, self.state.quota).await?;
                }
                self.enter(Stage::Settled);
            }
            Stage::Settled => self.enter(Stage::Verified),
            _ => self.has_fresh_settings = false,
        }
        Ok(())
    }

    async fn compare_settings(&mut self) -> Result<()> {
        let mut settings = self.read_settings().await?;
        let remote = self.run.context.sources.current().await?;
        settings.report_remaining_uploads(&remote, self.run.job.is_minio).await?;
        let (bucket, _) = self.destination().await?;
        let mut found = settings.differences(&self.run.context.client, &bucket).await?;
        if settings.quota != self.state.quota {
            let reason = "it changed at the source after the switch; the change was not copied";
            found.push(Finding::new(Some(&self.name), "quota", reason));
        }
        found.extend(settings.findings);
        let bytes_max = self.run.job.list_bytes_max();
        for finding in found {
            if !self.state.findings.listed.contains(&finding) {
                self.state
                    .pass
                    .unresolved
                    .add(finding, bytes_max)
                    .into_iter()
                    .for_each(findings::log);
            }
        }
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        if let Some(bucket) = self.claimed().await? {
            self.set_mode(RangePhase::Ended).await?;
            let usage = self.run.context.client.usage(bucket.row.bucket).await?;
            self.state.stored = (usage.objects, usage.bytes);
        }
        self.state.claim = None;
        if self.state.stage == Stage::Skipped {
            return Ok(());
        }
        if !matches!(self.state.stage, Stage::Settled | Stage::Verified) {
            let keys = match self.state.pass.after.as_str() {
                after if after.is_empty() || self.state.stage != Stage::Settling => "keys".into(),
                after => format!("keys after {after:?}"),
            };
            let reason =
                format!("cancelled: {keys} may be missing, outdated or without their locks");
            self.state.findings.listed.push(Finding::new(Some(&self.name), "bucket", reason));
        }
        self.state.stage = Stage::Done;
        Ok(())
    }

    async fn refresh_settings(&mut self) -> Result<()> {
        if self.has_fresh_settings {
            return Ok(());
        }
        let settings = self.read_settings().await?;
        self.apply_settings(settings).await
    }

    async fn read_settings(&self) -> Result<Settings> {
        let Run { context, job, .. } = self.run;
        let remote = context.sources.current().await?;
        Box::pin(Settings::read(context, &remote, job, &self.name)).await
    }

    async fn apply_settings(&mut self, settings: Settings) -> Result<()> {
        ensure!(!self.was_recreated(&settings), Recreated);
        // Stored first, so that a setting is known to be the source's after a crash.
        self.state.is_source_versioned = settings.versioning != Versioning::Off;
        self.state.settings.extend(settings.values.keys().cloned());
        self.save().await?;
        let (bucket, _) = self.destination().await?;
        settings.apply(&self.run.context.client, &bucket, &self.state.settings).await?;
        self.state
            .settings
            .retain(|name| name == OBJECT_LOCK || settings.values.contains_key(name));
        self.state.quota = settings.quota;
        self.state.findings = Findings::of(settings.findings, self.run.job.list_bytes_max());
        self.has_fresh_settings = true;
        Ok(())
    }

    /// `None` if there is no claim, or if the bucket was deleted before its mode was set.
    async fn claimed(&self) -> Result<Option<Bucket>> {
        let Some(claim) = self.state.claim else { return Ok(None) };
        let bucket = self.run.context.client.bucket_now(&BucketName::parse(&self.name)?).await?;
        Ok(bucket.filter(|bucket| bucket.row.bucket == claim.bucket))
    }

    async fn destination(&self) -> Result<(Bucket, Claim)> {
        self.claimed().await?.zip(self.state.claim).context("the destination bucket was deleted")
    }

    async fn set_mode(&self, phase: RangePhase) -> Result<()> {
        let (bucket, claim) = self.destination().await?;
        let mode = Mode { migration: MigrationId(claim.migration), phase };
        Ok(self.run.context.client.set_migration_mode(&bucket, mode).await?)
    }

    fn enter(&mut self, stage: Stage) {
        self.state.stage = stage;
        self.state.epoch = self.run.job.epoch;
        self.state.pass = PassState::default();
    }

    async fn save(&mut self) -> Result<()> {
        if self.state == self.saved {
            return Ok(());
        }
        let update = self.run.context.auth.update(|directory, changes| {
            ensure!(
                Job::load(directory)?.epoch == self.run.job.epoch
                    && BucketJob::load(directory, &self.name)? == self.saved,
                record::Superseded
            );
            changes.put(self.state.record(directory, &self.name)?);
            Ok(())
        });
        Box::pin(update).await?;
        self.saved = self.state.clone();
        Ok(())
    }
}
