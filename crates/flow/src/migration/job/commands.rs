//! The commands that change the job's record. Each may be repeated.

use super::context::Migrations;
use super::destination::objection;
use super::plan::endpoint_of;
use super::record::{self, Job, Superseded};
use crate::error::api_error;
use anyhow::{Result, bail, ensure};
use ashlar_api::ApiError;
use ashlar_api::migration::{Migration, MigrationRequest, Phase};
use ashlar_auth::{Changes, Directory};
use ashlar_types::journal::CHANGES_MAX;
use ashlar_types::{MIGRATION_VERSIONS, ObjectKey, Role};
use futures::future::join_all;

/// Cluster time advances about once a minute, so a clock that leads it by more than this is wrong.
const CLOCK_LEAD_MAX_MS: u64 = 120_000;

impl Migrations {
    /// Starts a migration, or updates the running one if it has the same source.
    pub async fn start(&self, request: &MigrationRequest) -> Result<Migration, ApiError> {
        Box::pin(self.start_or_update(request)).await.map_err(api_error)?;
        self.status_after_change().await
    }

    /// Requests the switch.
    pub async fn switch(&self) -> Result<Migration, ApiError> {
        let now_ms = Box::pin(self.switch_time_ms()).await;
        self.command(|job| {
            match job.phase {
                Phase::Copying => {
                    job.switched_ms = Some(now_ms);
                    job.enter(Phase::Switching);
                }
                Phase::Switching | Phase::Switched | Phase::Verifying | Phase::Finishing => {}
                other => bail!(refusal(other)),
            }
            Ok(())
        })
        .await
    }

    /// The latest plausible clock of the metadata nodes. Objects of the source with a later date block the end of the
    /// migration, so a clock that is behind must not set this time.
    async fn switch_time_ms(&self) -> u64 {
        let (client, map) = (&self.client, self.client.map());
        let limit_ms = client.cluster_time().await.unwrap_or(0).saturating_add(CLOCK_LEAD_MAX_MS);
        let nodes = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
        let clocks = join_all(nodes.map(|node| client.clock_of(node))).await;
        let plausible = clocks.into_iter().flatten().filter(|&clock_ms| clock_ms <= limit_ms);
        plausible.fold(client.write_time_ms(), u64::max)
    }

    /// Requests the final comparison. With `accept`, its findings do not prevent the end.
    pub async fn finish(&self, accept: bool) -> Result<Migration, ApiError> {
        self.command(|job| {
            match job.phase {
                Phase::Copying | Phase::Switching => {
                    bail!("the migration has not switched yet; run `ashlar migrate switch` first, or `ashlar migrate cancel` if the source is permanently gone")
                }
                Phase::Switched => job.enter(Phase::Verifying),
                Phase::Verifying => {}
                Phase::Finishing | Phase::Finished => return Ok(()),
                other => bail!(refusal(other)),
            }
            job.accepts_findings = accept;
            Ok(())
        })
        .await
    }

    /// Requests an early end. After the switch it requires `accept`.
    pub async fn cancel(&self, accept: bool) -> Result<Migration, ApiError> {
        self.command(|job| {
            match job.phase {
                Phase::Copying => job.enter(Phase::Cancelling),
                Phase::Switching | Phase::Switched | Phase::Verifying => {
                    ensure!(
                        accept,
                        "the migration has switched: keys that are not copied yet would stay missing or outdated here, and the source lacks the writes made since; run `ashlar migrate finish` if the source is still available, or pass --accept"
                    );
                    job.enter(Phase::Cancelling);
                }
                Phase::Cancelling | Phase::Cancelled => {}
                other => bail!(refusal(other)),
            }
            Ok(())
        })
        .await
    }

    async fn command(
        &self,
        change: impl Fn(&mut Job) -> Result<()>,
    ) -> Result<Migration, ApiError> {
        self.change(|job, _, _| change(job)).await.map_err(api_error)?;
        self.status_after_change().await
    }

    async fn status_after_change(&self) -> Result<Migration, ApiError> {
        self.status().await.map_err(ApiError::unknown)
    }

    async fn start_or_update(&self, request: &MigrationRequest) -> Result<()> {
        self.client.await_versions(MIGRATION_VERSIONS).await?;
        let previous = Job::load(&*self.auth.directory().await?)?;
        if previous.phase.is_active() {
            return self.update(request, &previous).await;
        }
        let (mut new, remote) = self.examine(request, &previous).await?;
        for name in &new.buckets {
            if let Some(reason) = objection(&self.client, name).await? {
                bail!(
                    "cannot migrate {name}: {reason}; resolve this, or select others with --bucket"
                );
            }
        }
        check_keys(&new, request)?;
        self.plan_identities(&new, &remote).await?;
        new.sealed_secret = self.sources.seal(&request.secret_key).await?;
        self.forget(&previous).await?;
        self.change(|job, directory, changes| {
            ensure!(job.epoch == previous.epoch, Superseded);
            *job = new.clone();
            job.enter(Phase::Copying);
            set_options(job, request, directory, changes)
        })
        .await
    }

    async fn update(&self, request: &MigrationRequest, running: &Job) -> Result<()> {
        let endpoint = endpoint_of(request, Some(&running.endpoint))?;
        let url = &running.endpoint.url;
        ensure!(
            endpoint.url == *url,
            "a migration from {url} is running; finish or cancel it first"
        );
        ensure!(
            request.buckets.is_empty()
                || running.buckets == request.buckets.iter().cloned().collect(),
            "the buckets of a running migration cannot be changed; omit --bucket"
        );
        check_keys(running, request)?;
        // Clients may depend on the source, so a mistyped key must not replace a working one.
        let remote = self.sources.connect(&endpoint, &request.secret_key)?;
        match running.buckets.first().filter(|_| !running.takes_all) {
            Some(bucket) => match remote.subresource(bucket, "versioning").await {
                Ok(_) | Err(crate::migration::source::SourceError::NoSuchBucket) => {}
                Err(error) => return Err(error.into()),
            },
            None => drop(remote.buckets().await?),
        }
        let secret = self.sources.seal(&request.secret_key).await?;
        self.change(|job, directory, changes| {
            ensure!(job.epoch == running.epoch, Superseded);
            (job.endpoint, job.sealed_secret) = (endpoint.clone(), secret.clone());
            job.identities.are_wanted &= !request.no_identities;
            job.enter(job.phase);
            set_options(job, request, directory, changes)
        })
        .await
    }

    /// Removes the bucket records of a migration that has ended.
    async fn forget(&self, ended: &Job) -> Result<()> {
        for names in Vec::from_iter(&ended.buckets).chunks(CHANGES_MAX / 4) {
            let removal = self.change(|job, _, changes| {
                ensure!(job.epoch == ended.epoch, Superseded);
                for &name in names {
                    job.buckets.remove(name);
                    record::delete_bucket(changes, name);
                }
                Ok(())
            });
            removal.await?;
        }
        Ok(())
    }

    /// Changes the job's record in a transaction.
    pub(super) async fn change<T>(
        &self,
        change: impl Fn(&mut Job, &Directory, &mut Changes) -> Result<T>,
    ) -> Result<T> {
        let update = self.auth.update(|directory, changes| {
            let before = Job::load(directory)?;
            let mut job = before.clone();
            let value = change(&mut job, directory, changes)?;
            if job != before {
                job.store(directory, changes)?;
            }
            Ok(value)
        });
        Box::pin(update).await
    }
}

fn check_keys(job: &Job, request: &MigrationRequest) -> Result<(), ApiError> {
    for (bucket, keys) in &request.keys {
        if !job.buckets.contains(bucket) {
            let message =
                format!("the key list names the bucket {bucket:.64}, which is not migrated");
            return Err(ApiError::invalid(message));
        }
        for key in keys {
            let invalid =
                |error| ApiError::invalid(format!("key \"{key:.64}\" of {bucket}: {error}"));
            ObjectKey::parse(key).map_err(invalid)?;
        }
    }
    Ok(())
}

fn set_options(
    job: &mut Job,
    request: &MigrationRequest,
    directory: &Directory,
    changes: &mut Changes,
) -> Result<()> {
    job.set_tiers(&request.tiers)?;
    let limit = |new: Option<u64>, old| new.or(old).filter(|&rate| rate > 0);
    job.bytes_per_second = limit(request.bytes_per_second, job.bytes_per_second);
    job.objects_per_second = limit(request.objects_per_second, job.objects_per_second);
    for (bucket, keys) in &request.keys {
        changes.put(record::with_keys(directory, bucket, keys)?);
    }
    Ok(())
}

fn refusal(phase: Phase) -> String {
    match phase {
        Phase::None => "no migration was started; see `ashlar migrate start`".to_owned(),
        other => format!("the migration is already {other}"),
    }
}
