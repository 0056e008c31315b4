//! Examines a source without changing anything.

use super::context::Migrations;
use super::destination::objection;
use super::record::{BUCKETS_MAX, Endpoint, Job};
use super::settings::Settings;
use super::status::general_findings;
use crate::error::api_error;
use crate::migration::identities::{self, ImportError, Outcome};
use crate::migration::remote::Remote;
use crate::migration::source::{ListQuery, Source, SourceError};
use anyhow::{Context, Result, bail, ensure};
use ashlar_api::ApiError;
use ashlar_api::migration::{BucketPlan, Finding, MigrationPlan, MigrationRequest};
use ashlar_host::Monotonic;
use ashlar_types::{INCIDENT_VERSIONS, Versioning};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After this time, only the first page of each bucket is counted.
const COUNTING_TIME: Duration = Duration::from_secs(20);
const FIELD_BYTES_MAX: usize = 512;
const CA_BYTES_MAX: usize = 64 << 10;

/// Counts by kind, and findings.
type IdentitySummary = (BTreeMap<String, u64>, Vec<Finding>);

impl Migrations {
    /// Reports what a migration would carry over.
    pub async fn plan(&self, request: &MigrationRequest) -> Result<MigrationPlan, ApiError> {
        Box::pin(self.build_plan(request)).await.map_err(api_error)
    }

    async fn build_plan(&self, request: &MigrationRequest) -> Result<MigrationPlan> {
        let previous = Job::load(&*self.auth.directory().await?)?;
        let (mut job, remote) = self.examine(request, &previous).await?;
        job.set_tiers(&request.tiers)?;
        let mut plan = MigrationPlan::default();
        plan.minio = job.is_minio;
        (plan.identities, plan.findings) = self.plan_identities(&job, &remote).await?;
        let deadline = self.host.clock.now() + COUNTING_TIME;
        for name in &job.buckets {
            let blocking = |reason| Finding::new(Some(name), "bucket", reason).blocking();
            plan.findings.extend(objection(&self.client, name).await?.map(blocking));
            let read = async {
                let settings = Settings::read(self, &remote, &job, name).await?;
                anyhow::Ok((settings, self.count_versions(&remote, name, deadline).await?))
            };
            let (settings, mut bucket) = read.await.with_context(|| format!("bucket {name}"))?;
            let is_versioned = settings.versioning != Versioning::Off;
            bucket.settings.extend(is_versioned.then(|| "versioning".to_owned()));
            bucket.settings.extend(settings.values.into_keys());
            bucket.settings.extend(settings.quota.map(|_| "quota".to_owned()));
            plan.buckets.push(bucket);
            plan.findings.extend(settings.findings);
        }
        plan.findings.extend(general_findings(&job));
        Ok(plan)
    }

    /// Checks the source, and describes a job that follows `previous`.
    pub(super) async fn examine(
        &self,
        request: &MigrationRequest,
        previous: &Job,
    ) -> Result<(Job, Remote)> {
        let endpoint = endpoint_of(request, None)?;
        let remote = self.sources.connect(&endpoint, &request.secret_key)?;
        let takes_all = request.buckets.is_empty();
        let buckets = if takes_all { remote.buckets().await? } else { request.buckets.clone() };
        ensure!(buckets.len() <= BUCKETS_MAX, "select at most {BUCKETS_MAX} buckets with --bucket");
        for name in &request.buckets {
            let found = remote.subresource(name, "versioning").await;
            found.with_context(|| format!("bucket {name:.64}"))?;
        }
        let is_minio = remote.is_minio().await?;
        ensure!(is_minio || !self.is_this_cluster(&remote).await?, "the source is this cluster");
        let mut job = Job {
            epoch: previous.epoch,
            started_ms: self.host.clock.wall_ms(),
            endpoint,
            is_minio,
            takes_all,
            buckets: buckets.into_iter().collect(),
            deployments: previous.deployments.clone(),
            adopted_sources: previous.adopted_sources.clone(),
            ..Job::default()
        };
        if is_minio && !request.no_identities {
            if let Some(id) = remote.deployment_id().await? {
                job.deployments.entry(id.clone()).or_insert_with(|| job.endpoint.url.clone());
                job.identities.deployment = Some(id);
            }
            job.identities.are_wanted = !job.has_adopted_identities();
        }
        Ok((job, remote))
    }

    pub(super) async fn plan_identities(
        &self,
        job: &Job,
        remote: &Remote,
    ) -> Result<IdentitySummary> {
        if !job.identities.are_wanted {
            return Ok(IdentitySummary::default());
        }
        match Box::pin(identities::run(&self.auth, remote, job.origin(), true)).await {
            Ok(outcome) => Ok(summarize(outcome)),
            Err(ImportError::Cluster(failure)) => Err(failure.into()),
            Err(error) => bail!(
                "cannot read MinIO's identities: {error}; use its root key, or pass --no-identities"
            ),
        }
    }

    /// Addresses prove nothing behind a load balancer, so this looks for our own key and buckets.
    async fn is_this_cluster(&self, remote: &Remote) -> Result<bool> {
        if !self.auth.last_known().is_key_taken(remote.access_key()) {
            return Ok(false);
        }
        let list = match remote.bucket_list().await {
            Err(SourceError::Denied(_)) => return Ok(false),
            list => list?,
        };
        let ours = self.client.buckets().await?;
        if self.client.apply_versions().await?.root >= INCIDENT_VERSIONS.root {
            let theirs = BTreeSet::from_iter(ashlar_s3::foreign::bucket_ids(&list)?);
            return Ok(ours.iter().any(|bucket| theirs.contains(&bucket.row.bucket.to_string())));
        }
        // A gateway of an older release reports no ids, and times in whole seconds.
        let theirs = ashlar_s3::foreign::creation_times(&list)?;
        Ok(ours.iter().any(|bucket| {
            theirs.get(bucket.name.as_str()).is_some_and(|ms| ms / 1000 == bucket.created_ms / 1000)
        }))
    }

    async fn count_versions(
        &self,
        remote: &Remote,
        bucket: &str,
        deadline: Monotonic,
    ) -> Result<BucketPlan> {
        let (mut plan, mut resume) = (BucketPlan::default(), None);
        plan.name = bucket.to_owned();
        loop {
            let query =
                ListQuery { bucket, resume: resume.as_ref(), limit: 1000, ..ListQuery::default() };
            let page = remote.list_versions(query).await?;
            plan.objects += page.entries.len() as u64;
            plan.bytes =
                page.entries.iter().fold(plan.bytes, |sum, one| sum.saturating_add(one.size));
            resume = page.next;
            plan.truncated = resume.is_some();
            if !plan.truncated || self.host.clock.now() > deadline {
                return Ok(plan);
            }
        }
    }
}

/// Options that the request omits come from `running`.
pub(super) fn endpoint_of(
    request: &MigrationRequest,
    running: Option<&Endpoint>,
) -> Result<Endpoint, ApiError> {
    let MigrationRequest { url, access_key, secret_key, region, ca_pem, .. } = request;
    let default_region = running.map_or(ashlar_s3::DEFAULT_REGION, |one| &one.region);
    let region = region.as_deref().unwrap_or(default_region).to_owned();
    for (name, text) in
        [("URL", url), ("access key", access_key), ("secret", secret_key), ("region", &region)]
    {
        if !(1..=FIELD_BYTES_MAX).contains(&text.len()) || text.contains(char::is_control) {
            return Err(ApiError::invalid(format!(
                "the source's {name} must have 1 to {FIELD_BYTES_MAX} bytes and no control characters"
            )));
        }
    }
    if ca_pem.as_ref().is_some_and(|pem| pem.len() > CA_BYTES_MAX) {
        return Err(ApiError::invalid(format!("the CA file exceeds {CA_BYTES_MAX} bytes")));
    }
    Ok(Endpoint {
        url: url.trim_end_matches('/').to_ascii_lowercase(),
        region,
        access_key: access_key.clone(),
        ca_pem: ca_pem.clone().or_else(|| running?.ca_pem.clone()),
    })
}

pub(super) fn summarize(
    Outcome { users, groups, policies, keys, findings, .. }: Outcome,
) -> IdentitySummary {
    let counts = [("users", users), ("groups", groups), ("policies", policies), ("keys", keys)];
    let findings = findings.into_iter().map(|one| Finding::new(None, &one.subject, one.reason));
    (counts.map(|(kind, count)| (kind.to_owned(), count)).into(), findings.collect())
}
