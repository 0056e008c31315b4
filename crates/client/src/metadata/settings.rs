//! Reads and changes bucket settings of any kind. Both go to the root and are linearizable.

use crate::{Client, Failure};
use ashlar_types::access::Ownership;
use ashlar_types::{
    ApplyVersions, Bucket, BucketSetting, RootAnswer, RootOp, RootQuery, RootRefusal,
    SettingChange, SettingKind, TENANT_VERSIONS,
};

/// An attempt fails only if another change succeeded.
const EDIT_ATTEMPTS_MAX: usize = 64;

impl Client {
    /// One setting of a bucket; `None` if it is not set.
    pub async fn bucket_setting(
        &self,
        bucket: &Bucket,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure> {
        // Before the upgrade the setting cannot exist, and the root may not understand the query.
        if !self.0.uses_versions(versions_for(kind)).await? {
            return Ok(None);
        }
        let (name, bucket) = (bucket.name.clone(), bucket.row.bucket);
        match self.root_query(RootQuery::Setting { name, bucket, kind }).await? {
            RootAnswer::Setting(setting) => setting.map_err(Failure::Root),
            _ => Err(Failure::other_answer("a bucket setting query")),
        }
    }

    /// Whether the bucket's ACLs are in force.
    pub async fn has_acls(&self, bucket: &Bucket) -> Result<bool, Failure> {
        let setting = self.bucket_setting(bucket, SettingKind::Ownership).await?;
        Ok(
            matches!(setting, Some(BucketSetting::Ownership(it)) if it != Ownership::BucketOwnerEnforced),
        )
    }

    /// Sets or removes one setting, and waits until all gateways have the change.
    /// A later bucket with the same name is never affected.
    pub async fn change_bucket_setting(
        &self,
        bucket: &Bucket,
        change: SettingChange,
    ) -> Result<(), Failure> {
        if change.kind() == SettingKind::Notifications {
            let rules = match change {
                SettingChange::Put(BucketSetting::Notifications(setting)) => setting.rules,
                _ => Vec::new(),
            };
            return Box::pin(self.set_notification_rules(bucket, rules)).await;
        }
        // These have a revision and a copy in each range: see `replace_replication` and `change_history`.
        if matches!(change.kind(), SettingKind::Replication | SettingKind::History) {
            return Err(Failure::Refused(ashlar_types::Refusal::Unsupported));
        }
        // Before the upgrade there is nothing to remove.
        let is_optional = change.value().is_none() || is_only_read_back(change.kind());
        if is_optional && !self.0.uses_versions(versions_for(change.kind())).await? {
            return Ok(());
        }
        self.0.await_versions(versions_for(change.kind())).await?;
        let governs_access = SettingKind::GOVERNING_ACCESS.contains(&change.kind());
        let enables_feed = matches!(change.value(), Some(BucketSetting::ChangeFeed(_)));
        let name = bucket.name.clone();
        self.root_attributed(RootOp::ChangeSetting { name, bucket: bucket.row.bucket, change })
            .await?;
        // The setting comes first, because range leaders disable a feed that has none.
        if enables_feed {
            Box::pin(self.enable_feed(bucket)).await.map_err(|failure| {
                Failure::unknown(format!(
                    "the change feed has not started in every range; repeat the request: {failure}"
                ))
            })?;
        }
        self.await_change(governs_access).await
    }

    /// [`Client::change_bucket_setting`] if the setting is still `expected`. Otherwise returns
    /// `false`, once all gateways have the newer value.
    pub async fn replace_bucket_setting(
        &self,
        bucket: &Bucket,
        expected: Option<BucketSetting>,
        change: SettingChange,
    ) -> Result<bool, Failure> {
        if is_only_read_back(change.kind()) && !self.0.uses_versions(TENANT_VERSIONS).await? {
            return Ok(true);
        }
        self.0.await_versions(TENANT_VERSIONS).await?;
        self.0.await_versions(versions_for(change.kind())).await?;
        let governs_access = SettingKind::GOVERNING_ACCESS.contains(&change.kind());
        let (name, bucket, expected) =
            (bucket.name.clone(), bucket.row.bucket, expected.map(Box::new));
        match self.root_attributed(RootOp::ReplaceSetting { name, bucket, expected, change }).await
        {
            Ok(_) => self.await_change(governs_access).await.map(|()| true),
            Err(conflict @ Failure::Root(RootRefusal::BucketBusy)) => {
                self.await_gateways().await.map(|()| false).map_err(|_| conflict)
            }
            Err(failure) => Err(failure),
        }
    }

    /// The buckets that have transforms, of one account or of all, each with the names of its targets.
    pub async fn transform_targets(
        &self,
        account: Option<&str>,
    ) -> Result<Vec<(Bucket, Vec<String>)>, Failure> {
        if !self.0.uses_versions(versions_for(SettingKind::Transforms)).await? {
            return Ok(Vec::new());
        }
        match self.root_query(RootQuery::TransformTargets(account.map(str::to_owned))).await? {
            RootAnswer::TransformTargets(found) => Ok(found),
            _ => Err(Failure::other_answer("the targets of transforms")),
        }
    }

    /// Replaces a setting with the first result of `edit`, and returns the second. It starts again if another change came first.
    pub async fn edit_bucket_setting<T>(
        &self,
        bucket: &Bucket,
        kind: SettingKind,
        edit: impl Fn(Option<BucketSetting>) -> (Option<BucketSetting>, T),
    ) -> Result<T, Failure> {
        for _ in 0..EDIT_ATTEMPTS_MAX {
            let old = self.bucket_setting(bucket, kind).await?;
            let (new, result) = edit(old.clone());
            if new == old {
                return Ok(result);
            }
            let change = new.map_or(SettingChange::Delete(kind), SettingChange::Put);
            if self.replace_bucket_setting(bucket, old, change).await? {
                return Ok(result);
            }
        }
        Err(Failure::Root(RootRefusal::BucketBusy))
    }
}

/// These only affect how a document reads back, so they are dropped during an upgrade instead of delaying a request.
fn is_only_read_back(kind: SettingKind) -> bool {
    matches!(kind, SettingKind::MfaDeleteDisabled | SettingKind::LifecycleTagOrder)
}

fn versions_for(kind: SettingKind) -> ApplyVersions {
    ApplyVersions { root: kind.apply_version(), ..ApplyVersions::FIRST }
}
