//! Reads the parts of the cluster's state that a plan or an export needs.

use super::declaration::{Compression, Declaration};
use crate::api::services::{Services, failed};
use ashlar_api::ApiError;
use ashlar_api::targets::AddTarget;
use ashlar_auth::Directory;
use ashlar_control::ops::bucket_usage;
use ashlar_iam::accounts;
use ashlar_s3::SecretKey;
use ashlar_types::identity::{AccessKey, FIRST_ACCOUNT, account_of_owner};
use ashlar_types::notification::{Target, TargetName};
use ashlar_types::replication::Rule;
use ashlar_types::{Bucket, BucketId, BucketName, BucketSetting, Profile, SettingKind, Versioning};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::BTreeMap;

const CONCURRENT_BUCKETS: usize = 16;

#[derive(Default)]
pub(super) struct State {
    pub(super) now_ms: u64,
    /// When the first attempt to apply the set-up began.
    pub(super) started_ms: u64,
    pub(super) directory: Directory,
    pub(super) buckets: BTreeMap<BucketName, StoredBucket>,
    /// By access key. Empty in an export.
    pub(super) secrets: BTreeMap<String, SecretKey>,
    /// By [`Target::id`], with their secrets.
    pub(super) targets: BTreeMap<String, AddTarget>,
}

#[derive(Clone)]
pub(super) struct StoredBucket {
    pub(super) id: BucketId,
    pub(super) account: String,
    pub(super) created_ms: u64,
    pub(super) versioning: Versioning,
    pub(super) settings: Vec<BucketSetting>,
    pub(super) quota_bytes: Option<u64>,
    pub(super) profile: Option<Profile>,
    pub(super) compression: Compression,
    pub(super) has_device_rule: bool,
    pub(super) is_empty: bool,
}

impl StoredBucket {
    /// A bucket as CreateBucket leaves it. No bucket has its id.
    pub(super) fn new(account: &str) -> Self {
        Self {
            id: BucketId(BucketId::SMALL.0 - 1),
            account: account.to_owned(),
            created_ms: u64::MAX,
            versioning: Versioning::Off,
            settings: Vec::new(),
            quota_bytes: None,
            profile: None,
            compression: Compression(None),
            has_device_rule: false,
            is_empty: true,
        }
    }

    pub(super) fn setting(&self, kind: SettingKind) -> Option<&BucketSetting> {
        self.settings.iter().find(|setting| setting.kind() == kind)
    }

    /// In ascending order of priority. Among equals, the first stored rule wins.
    pub(super) fn replication_rules(&self) -> Vec<Rule> {
        let Some(BucketSetting::Replication(setting)) = self.setting(SettingKind::Replication)
        else {
            return Vec::new();
        };
        let mut rules = Vec::from_iter(setting.rules.iter().rev().cloned());
        rules.sort_by_key(|rule| rule.priority);
        rules
    }
}

impl State {
    /// Whether the policy names a user or role that has since been replaced by one of the same name. It does not apply
    /// to the new one until it is stored again.
    pub(super) fn has_replaced_principal(&self, principals: &BTreeMap<String, String>) -> bool {
        principals
            .iter()
            .any(|(arn, id)| self.directory.principal_id(arn).is_some_and(|now| now != id))
    }

    /// What `declaration` names.
    pub(super) async fn of(
        services: &Services,
        declaration: &Declaration,
    ) -> Result<Self, ApiError> {
        let mut state = Self::identities(services).await?;
        let mut buckets = Vec::new();
        for account in &declaration.accounts {
            for bucket in &account.buckets {
                for name in [&bucket.name].into_iter().chain(bucket.destinations()) {
                    buckets.extend(services.client.bucket_now(name).await.map_err(failed)?);
                }
            }
            for key in account.all_keys() {
                let Some(stored) = state.directory.get::<AccessKey>(&key.id) else { continue };
                let secret = services.auth.secret_of(stored).await.map_err(failed)?;
                state.secrets.extend(secret.map(|secret| (key.id.clone(), secret)));
            }
            let name = account.name.as_deref().unwrap_or(FIRST_ACCOUNT);
            let Ok(owner) = accounts::find(&state.directory, name) else { continue };
            for target in &account.targets {
                let id = TargetName::new(&owner.id, &target.request.name).to_string();
                if let Some(stored) = state.directory.get::<Target>(&id) {
                    state.targets.insert(id, services.targets.request_of(stored).await?);
                }
            }
        }
        if let Some(Bucket { name, .. }) = buckets.iter().find(|bucket| !bucket.is_open()) {
            let message = format!("the bucket {name} is being created or deleted; try again");
            return Err(ApiError::unavailable(message));
        }
        Ok(Self { buckets: describe(services, buckets).await?, ..state })
    }

    /// All buckets and targets.
    pub(super) async fn whole(services: &Services) -> Result<Self, ApiError> {
        let mut state = Self::identities(services).await?;
        for target in state.directory.all::<Target>() {
            if TargetName::is_valid(&target.name) {
                state.targets.insert(target.id.clone(), services.targets.request_of(target).await?);
            }
        }
        let mut buckets = services.client.buckets().await.map_err(failed)?;
        buckets.retain(Bucket::is_open);
        Ok(Self { buckets: describe(services, buckets).await?, ..state })
    }

    async fn identities(services: &Services) -> Result<Self, ApiError> {
        let directory = services.auth.directory().await.map_err(failed)?;
        let now_ms = services.host.clock.wall_ms();
        Ok(Self { now_ms, directory: Directory::clone(&directory), ..Self::default() })
    }
}

async fn describe(
    services: &Services,
    buckets: Vec<Bucket>,
) -> Result<BTreeMap<BucketName, StoredBucket>, ApiError> {
    let client = &services.client;
    let buckets = BTreeMap::from_iter(buckets.into_iter().map(|it| (it.name.clone(), it)));
    client.confirmed_map().await.map_err(failed)?;
    let report = bucket_usage::count(client, buckets.values().cloned().collect());
    let (report, policy) = (Box::pin(report).await.map_err(failed)?, client.storage_policy());
    let (buckets, profiles, policy) = (&buckets, &report.profiles, &policy);
    let described = stream::iter(report.buckets).map(|usage| async move {
        let bucket @ Bucket { row, .. } = &buckets[&usage.name];
        let stored = StoredBucket {
            id: row.bucket,
            account: account_of_owner(&bucket.owner).to_owned(),
            created_ms: bucket.created_ms,
            versioning: row.versioning,
            settings: client.bucket_settings_at(bucket).await.map_err(failed)?.1,
            quota_bytes: usage.limit,
            profile: profiles.get(&usage.name).copied(),
            compression: Compression(policy.compression.get(&row.bucket).copied()),
            has_device_rule: policy.rules.contains_key(&row.bucket),
            is_empty: usage.held.objects == 0,
        };
        Ok((usage.name, stored))
    });
    described.buffered(CONCURRENT_BUCKETS).try_collect().await
}

pub(crate) async fn has_objects(services: &Services) -> Result<bool, ashlar_client::Failure> {
    let buckets = services.client.buckets().await?;
    let report = Box::pin(bucket_usage::count(&services.client, buckets)).await?;
    Ok(report.buckets.iter().any(|usage| usage.held.objects > 0))
}
