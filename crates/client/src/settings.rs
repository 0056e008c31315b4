//! Reads and changes bucket settings of any kind. Both go to the root and are linearizable.

use crate::{Client, Failure};
use ashlar_types::{
    ApplyVersions, Bucket, BucketSetting, RootAnswer, RootOp, RootQuery, SettingChange, SettingKind,
};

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

    /// Sets or removes one setting, and waits until all gateways have the change.
    /// A later bucket with the same name is never affected.
    pub async fn change_bucket_setting(
        &self,
        bucket: &Bucket,
        change: SettingChange,
    ) -> Result<(), Failure> {
        // Before the upgrade there is nothing to remove.
        if change.value().is_none() && !self.0.uses_versions(versions_for(change.kind())).await? {
            return Ok(());
        }
        self.0.await_versions(versions_for(change.kind())).await?;
        let (name, bucket) = (bucket.name.clone(), bucket.row.bucket);
        self.root(RootOp::ChangeSetting { name, bucket, change }).await?;
        self.await_gateways().await
    }
}

fn versions_for(kind: SettingKind) -> ApplyVersions {
    ApplyVersions { root: kind.apply_version(), ..ApplyVersions::FIRST }
}
