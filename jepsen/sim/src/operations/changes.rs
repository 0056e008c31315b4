//! The steps that free or move the data that a backup or an earlier generation needs.

use super::admin::{Admin, retry};
use super::contents::buckets;
use super::writes::content;
use super::{BUCKET, Operator, topology};
use crate::client::body;
use crate::options::Fault;
use crate::run::all_join;
use anyhow::Result;
use ashlar::bucket_profile::{AskProfile, ProfileWish};
use ashlar_api::history::{CREATE_SNAPSHOT, SelectSnapshot};
use ashlar_s3::{Place, PutObject};
use ashlar_types::lock::LockCheck;
use ashlar_types::replication::{Bookmark, ReplicaVersion};
use ashlar_types::{
    Bucket, Description, ObjectKey, Profile, SettingChange, SettingKind, WriteCondition,
};
use std::time::Duration;

const CHANGES_PER_BUCKET: usize = 4;
/// Lets the expirations that were under way finish.
const LIFECYCLE_DELAY: Duration = Duration::from_secs(2);

impl Operator {
    /// Overwrites and deletes objects of the other workloads.
    pub(super) async fn change_objects(&mut self) -> Result<bool> {
        let mut has_changed = false;
        for bucket in self.other_buckets().await? {
            let id = bucket.row.bucket;
            let page = retry(|| {
                self.admin.ask(move |it| async move {
                    Ok(it.client.replica_versions(id, Bookmark::default()).await?)
                })
            });
            let (mut versions, _) = page.await?;
            for _ in 0..CHANGES_PER_BUCKET.min(versions.len()) {
                let (key, version) = versions.swap_remove(self.dice.index(versions.len()));
                let key = String::from_utf8(key)?;
                self.contents.allow_change(bucket.name.as_str(), Some(&key));
                let place = Place { bucket: bucket.name.clone(), key: ObjectKey::parse(&key)? };
                retry(|| self.change_object(place.clone(), &version)).await?;
                has_changed = true;
            }
        }
        self.check_data().await?;
        Ok(has_changed)
    }

    /// The re-encoding continues during the next steps.
    pub(super) async fn change_profile(&self) -> Result<bool> {
        let mut all = buckets(&self.admin).await?;
        let bucket = all.swap_remove(self.dice.index(all.len())).name;
        let (data, parity) = self.dice.pick(&[(1, 1), (1, 2), (2, 1)]);
        let report = retry(|| {
            let profile = Some(Profile { data, parity });
            let wish = Some(ProfileWish { profile, dry_run: false, accept: true });
            let request = AskProfile { bucket: bucket.clone(), wish };
            self.admin.ask(|it| async move { it.member.bucket_profile(&request).await })
        });
        Ok(report.await?.done)
    }

    pub(super) async fn take_snapshot(&mut self) -> Result<bool> {
        let (all, mut request) = (self.other_buckets().await?, SelectSnapshot::default());
        request.bucket = all[self.dice.index(all.len())].name.to_string();
        request.name = format!("step-{}", self.steps);
        let snapshot = retry(|| self.admin.call(CREATE_SNAPSHOT, request.clone())).await?;
        // The history is one of the bucket's settings.
        self.contents.allow_change(&request.bucket, Some(""));
        self.contents.allow_change(&snapshot.s3_bucket.unwrap_or_default(), None);
        self.check_data().await.map(|()| true)
    }

    pub(super) async fn change_topology(&self, fault: Fault) -> Result<bool> {
        // The hold of a recovery keeps drained disks in the cluster.
        if fault == Fault::RemoveNode && !self.holds.generations.is_empty() {
            return Ok(false);
        }
        let is_changed = retry(|| topology::change(&self.admin, &self.options, fault)).await?;
        let is_removed = topology::finish_removal(&self.admin).await?;
        // An attempt that failed may have left a new machine outside the cluster.
        all_join(&self.world).await?;
        self.admin.await_ready().await?;
        Ok(if fault == Fault::RemoveNode { is_removed } else { is_changed })
    }

    async fn change_object(&self, place: Place, version: &ReplicaVersion) -> Result<()> {
        let deletes = self.dice.percent(60) && !version.attributes.is_locked(LockCheck::default());
        let (name, content) = (version.name(), content(self.dice.u64()));
        let request = self.admin.ask(move |it| async move {
            if deletes {
                it.backend.delete_lockable_version(&place, name, false).await?;
            } else {
                let (condition, description) = (WriteCondition::Always, Description::default());
                let put = PutObject { place, condition, description, token: None };
                it.backend.put(put, body(&content)).await?;
            }
            Ok(())
        });
        request.await
    }

    async fn other_buckets(&self) -> Result<Vec<Bucket>> {
        let mut all = buckets(&self.admin).await?;
        all.retain(|bucket| bucket.name.as_str() != BUCKET);
        Ok(all)
    }
}

/// The model expects that only its own steps change objects.
pub(super) async fn remove_lifecycle_rules(admin: &Admin) -> Result<()> {
    for bucket in buckets(admin).await? {
        let removal = retry(|| {
            let (name, change) =
                (bucket.name.clone(), SettingChange::Delete(SettingKind::Lifecycle));
            admin
                .ask(|it| async move { Ok(it.backend.change_bucket_setting(&name, change).await?) })
        });
        removal.await?;
    }
    tokio::time::sleep(LIFECYCLE_DELAY).await;
    Ok(())
}
