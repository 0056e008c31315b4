//! Reads a bucket's settings from the source, and applies them here.

use super::context::Migrations;
use super::record::Job;
use crate::migration::remote::Remote;
use crate::migration::source::SourceError;
use anyhow::{Context, Result};
use ashlar_api::migration::Finding;
use ashlar_client::Client;
use ashlar_policy::Policy;
use ashlar_s3::foreign;
use ashlar_types::access::BucketPolicy;
use ashlar_types::encryption::DefaultEncryption;
use ashlar_types::identity::FIRST_ACCOUNT;
use ashlar_types::{Bucket, BucketSetting, SettingChange, SettingKind, Versioning};
use std::collections::{BTreeMap, BTreeSet};

/// Subresources that are reported if the source has them.
const NOT_COPIED: [(&str, &str); 4] = [
    (
        "notification",
        "event notifications are not copied; add the targets, then set the rules again",
    ),
    ("replication", "replication rules are not copied"),
    ("logging", "access logging is not copied"),
    ("acl", "grants to others are not copied; use a bucket policy"),
];
/// The most keys with open uploads that are examined for one bucket before the final comparison.
const UPLOADS_MAX: usize = 200;
/// A listing of this many uploads may be truncated.
const UPLOADS_PER_PAGE: usize = 1000;
pub(super) const OBJECT_LOCK: &str = "object-lock";
/// Losing one of these weakens the protection of the data, so it blocks `finish`.
const PROTECTIVE: [&str; 4] = ["policy", "publicAccessBlock", OBJECT_LOCK, "encryption"];

/// The settings of a source bucket, in the form in which they are stored here.
pub(super) struct Settings {
    bucket: String,
    pub(super) versioning: Versioning,
    /// By subresource.
    pub(super) values: BTreeMap<String, BucketSetting>,
    pub(super) quota: Option<u64>,
    pub(super) findings: Vec<Finding>,
    /// Keys with open uploads, which may belong to other buckets.
    unexamined_uploads: Vec<String>,
}

impl Settings {
    pub(super) async fn read(
        context: &Migrations,
        remote: &Remote,
        job: &Job,
        bucket: &str,
    ) -> Result<Self> {
        let (is_minio, mut notes) = (job.is_minio, Vec::new());
        let body = remote.subresource(bucket, "versioning").await?.unwrap_or_default();
        let mut settings = Self {
            bucket: bucket.to_owned(),
            versioning: foreign::parse_versioning(&body, &mut notes)?,
            values: BTreeMap::new(),
            quota: None,
            findings: Vec::new(),
            unexamined_uploads: Vec::new(),
        };
        settings.note("versioning", notes);
        for (name, kind) in foreign::settings() {
            let body = settings.readable(name, remote.subresource(bucket, name).await)?;
            let mut notes = Vec::new();
            let body = body.unwrap_or_default();
            match settings.translate(context, job, kind, &body, &mut notes) {
                Ok(value) => settings.values.extend(value.map(|value| (name.to_owned(), value))),
                Err(error) => settings.lose(name, &format!("not copied: {error:#}")),
            }
            settings.note(name, notes);
        }
        settings.check_encryption(context, is_minio).await?;
        if is_minio {
            settings.quota = settings.readable("quota", remote.quota(bucket).await)?;
        }
        settings.report_the_rest(remote).await?;
        let uploads = settings.report_uploads(remote, is_minio).await;
        settings.readable("uploads", uploads)?;
        // If the key was revoked meanwhile, the denials above say nothing about single settings.
        remote.subresource(bucket, "versioning").await?;
        Ok(settings)
    }

    /// Applies all but the quota. Settings in `copied` that the source no longer has are removed.
    pub(super) async fn apply(
        &self,
        client: &Client,
        bucket: &Bucket,
        copied: &BTreeSet<String>,
    ) -> Result<()> {
        if self.versioning != Versioning::Off {
            client.set_versioning_of(bucket, self.versioning).await?;
        }
        for (name, kind) in foreign::settings() {
            let change = match self.values.get(name) {
                Some(value) => SettingChange::Put(value.clone()),
                // Object lock cannot be turned off.
                None if copied.contains(name) && kind != SettingKind::ObjectLock => {
                    SettingChange::Delete(kind)
                }
                None => continue,
            };
            if client.bucket_setting(bucket, kind).await?.as_ref() != change.value() {
                let changed = client.change_bucket_setting(bucket, change).await;
                changed.with_context(|| format!("cannot store the setting {name}"))?;
            }
        }
        Ok(())
    }

    /// Whether the source does not have the setting, as opposed to having one that cannot be copied.
    pub(super) fn lacks(&self, name: &str) -> bool {
        !self.values.contains_key(name) && !self.findings.iter().any(|it| it.subject == name)
    }

    /// The settings that have another value in `bucket`.
    pub(super) async fn differences(
        &self,
        client: &Client,
        bucket: &Bucket,
    ) -> Result<Vec<Finding>> {
        let mut names = Vec::new();
        if self.versioning != bucket.row.versioning {
            names.push("versioning");
        }
        for (name, kind) in foreign::settings() {
            if client.bucket_setting(bucket, kind).await?.as_ref() != self.values.get(name) {
                names.push(name);
            }
        }
        let reason = "differs from the source: it was changed here, or there after the switch";
        Ok(names.into_iter().map(|name| Finding::new(Some(&self.bucket), name, reason)).collect())
    }

    fn translate(
        &self,
        context: &Migrations,
        job: &Job,
        kind: SettingKind,
        body: &[u8],
        notes: &mut Vec<String>,
    ) -> Result<Option<BucketSetting>> {
        let mut setting = foreign::parse_setting_with_tiers(kind, body, &job.tiers, notes)?;
        match &mut setting {
            Some(BucketSetting::Lifecycle(rules)) => rules.day_ms = context.lifecycle_day_ms,
            Some(BucketSetting::Policy(BucketPolicy { text, principals })) => {
                if job.is_minio {
                    let translation = ashlar_minio::policy::translate_bucket(text, &self.bucket)?;
                    *text = translation.document;
                    notes.extend(translation.notes);
                } else {
                    *text = ashlar_policy::normalize(text)?.into_owned();
                }
                let policy = Policy::parse_for_bucket(text, &self.bucket)?;
                let directory = context.auth.last_known();
                for arn in policy.principal_arns().chain(policy.session_arns()) {
                    let id = directory.principal_id(arn);
                    let id =
                        id.with_context(|| format!("the principal {arn} does not exist here"))?;
                    principals.insert(arn.to_owned(), id.to_owned());
                }
            }
            _ => {}
        }
        Ok(setting)
    }

    /// Falls back to SSE-S3 if the KMS key is missing, so that objects are still encrypted.
    async fn check_encryption(&mut self, context: &Migrations, is_minio: bool) -> Result<()> {
        if let Some(BucketSetting::Encryption(rule)) = self.values.get_mut("encryption")
            && let Some(default) = &mut rule.default
            && let Err(error) =
                foreign::check_encryption(&context.auth, default, FIRST_ACCOUNT).await
        {
            if error.code.status().is_server_error() {
                return Err(error.into());
            }
            *default = DefaultEncryption::Managed;
            let reason = format!("SSE-S3 replaces the KMS key: {}", error.message);
            if is_minio {
                self.note("encryption", [reason]);
            } else {
                self.lose(
                    "encryption",
                    &format!("{reason}; new objects can be read without KMS permissions"),
                );
            }
        }
        Ok(())
    }

    async fn report_the_rest(&mut self, remote: &Remote) -> Result<()> {
        for (name, reason) in NOT_COPIED {
            let body = remote.subresource(&self.bucket, name).await;
            if self.readable(name, body)?.is_some_and(|body| foreign::is_configured(&body)) {
                self.note(name, [reason.to_owned()]);
            }
        }
        Ok(())
    }

    async fn report_uploads(&mut self, remote: &Remote, is_minio: bool) -> Result<(), SourceError> {
        let uploads = remote.open_uploads(&self.bucket).await?;
        if uploads.len() >= UPLOADS_PER_PAGE {
            self.note(
                "uploads",
                ["the source's list of open uploads may be incomplete".to_owned()],
            );
        }
        let mut keys = Vec::from_iter(BTreeSet::from_iter(uploads));
        if keys.len() > UPLOADS_MAX {
            self.unexamined_uploads = keys.split_off(UPLOADS_MAX);
            let reason = "the source has many open uploads; only `finish` examines all of them";
            self.note("uploads", [reason.to_owned()]);
        }
        self.examine_uploads(remote, is_minio, &keys).await
    }

    /// Reports the open uploads that [`Self::read`] has omitted.
    pub(super) async fn report_remaining_uploads(
        &mut self,
        remote: &Remote,
        is_minio: bool,
    ) -> Result<()> {
        let keys = std::mem::take(&mut self.unexamined_uploads);
        let examined = self.examine_uploads(remote, is_minio, &keys).await;
        self.readable("uploads", examined)
    }

    /// MinIO lists the uploads of all buckets unless the request names a key.
    async fn examine_uploads(
        &mut self,
        remote: &Remote,
        is_minio: bool,
        keys: &[String],
    ) -> Result<(), SourceError> {
        for key in keys {
            if !is_minio || remote.has_upload(&self.bucket, key).await? {
                self.note(key, ["an open multipart upload is not copied".to_owned()]);
            }
        }
        Ok(())
    }

    /// Turns a lasting refusal into a finding. Other errors pause the bucket.
    fn readable<T: Default>(&mut self, name: &str, read: Result<T, SourceError>) -> Result<T> {
        match read {
            Err(SourceError::NotImplemented) => {}
            Err(
                error @ (SourceError::Denied(_) | SourceError::Refused { status: 400 | 405, .. }),
            ) => {
                self.lose(name, &format!("cannot be read: {error}"));
            }
            other => return Ok(other?),
        }
        Ok(T::default())
    }

    fn lose(&mut self, name: &str, reason: &str) {
        let mut finding = Finding::new(Some(&self.bucket), name, reason);
        finding.blocking = PROTECTIVE.contains(&name);
        self.findings.push(finding);
    }

    fn note(&mut self, subject: &str, reasons: impl IntoIterator<Item = String>) {
        let finding = |reason| Finding::new(Some(&self.bucket), subject, reason);
        self.findings.extend(reasons.into_iter().map(finding));
    }
}
