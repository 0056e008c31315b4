//! Describes a local bucket for the other site, and makes one equal to the other site's.

use super::handle::Sites;
use super::protocol::{BucketCopy, Link};
use super::state::Pairing;
use crate::replicate::SiteLink;
use anyhow::{Context as _, Result};
use ashlar_types::access::PublicAccessBlock;
use ashlar_types::identity::{Account, account_of_owner};
use ashlar_types::replication::Replication;
use ashlar_types::site::is_shared_setting;
use ashlar_types::{Bucket, BucketSetting, SettingChange, SettingKind, Versioning};

impl BucketCopy {
    pub(super) fn setting(&self, kind: SettingKind) -> Option<&BucketSetting> {
        self.settings.iter().find(|setting| setting.kind() == kind)
    }

    pub(super) fn has_lock(&self) -> bool {
        self.setting(SettingKind::ObjectLock).is_some()
    }

    pub(super) fn link<'a>(&self, own: &'a Pairing) -> SiteLink<'a> {
        SiteLink { pairing: own.id(), peer: self.bucket.row.bucket, peer_site: self.site }
    }
}

impl Sites {
    pub(super) async fn describe(&self, own: &Pairing, bucket: Bucket) -> Result<BucketCopy> {
        let (client, mut settings) = (self.client(), Vec::new());
        let (mut site, mut peer) = (0, None);
        for mut setting in client.bucket_settings_at(&bucket).await?.1 {
            match &mut setting {
                BucketSetting::Replication(stored) => {
                    (site, peer) = (
                        stored.site,
                        SiteLink::destination_in(stored, own.id()).and_then(|it| it.remote),
                    );
                }
                BucketSetting::Notifications(stored) if stored.rules.is_empty() => continue,
                // Each site counts its own.
                BucketSetting::Notifications(stored) => stored.revision = 0,
                _ => {}
            }
            settings.extend(is_shared_setting(setting.kind()).then_some(setting));
        }
        let quota = client.quota(bucket.row.bucket).await?.limit;
        let directory = self.auth().directory().await?;
        let account = directory.get::<Account>(account_of_owner(&bucket.owner)).cloned();
        Ok(BucketCopy { bucket, account, settings, quota, site, peer })
    }

    /// Creates the bucket together with its access rules and its link.
    pub(super) async fn create_copy(&self, own: &Pairing, wanted: &BucketCopy) -> Result<Bucket> {
        let mut replication = Replication::default();
        self.replicator.add_site_link(&mut replication, &wanted.bucket.name, wanted.link(own));
        replication.revision = 1;
        let mut settings = wanted.settings.clone();
        // These need their own commands to the ranges.
        settings.retain(|it| {
            !matches!(it.kind(), SettingKind::Notifications | SettingKind::ChangeFeed)
        });
        settings.push(BucketSetting::Replication(Box::new(replication.clone())));
        let bucket = Box::pin(self.client().copy_bucket(&wanted.bucket, settings)).await?;
        Box::pin(self.client().configure_replication(&bucket, &replication)).await?;
        Ok(bucket)
    }

    /// Changes what differs, except that versioning and object lock cannot be turned off.
    pub(super) async fn copy_settings(
        &self,
        local: &BucketCopy,
        wanted: &BucketCopy,
    ) -> Result<()> {
        let (client, bucket) = (self.client(), &local.bucket);
        let versioning = wanted.bucket.row.versioning;
        if ![Versioning::Off, bucket.row.versioning].contains(&versioning) && !local.has_lock() {
            Box::pin(client.set_versioning_of(bucket, versioning)).await?;
        }
        for change in setting_changes(local, wanted) {
            Box::pin(client.change_bucket_setting(bucket, change)).await?;
        }
        if local.quota != wanted.quota {
            Box::pin(client.set_quota(&bucket.name, wanted.quota)).await?;
        }
        Ok(())
    }

    /// On the primary, starts sending a bucket to the secondary's.
    pub(super) async fn accept_link(&self, own: &Pairing, link: &Link) -> Result<()> {
        let client = self.client();
        let found = client.bucket_now(&link.name).await?.filter(|it| it.row.bucket == link.bucket);
        let bucket = found.context("the bucket was deleted")?;
        let needs_lock = link.has_lock
            && client.bucket_setting(&bucket, SettingKind::ObjectLock).await?.is_none();
        if needs_lock
            || (bucket.row.versioning == Versioning::Off && link.versioning != Versioning::Off)
        {
            tracing::warn!(bucket = %link.name, needs_lock, "taking over versioning from the former primary");
            Box::pin(client.set_versioning_of(&bucket, link.versioning)).await?;
        }
        if needs_lock {
            let lock = SettingChange::Put(BucketSetting::ObjectLock(None));
            Box::pin(client.change_bucket_setting(&bucket, lock)).await?;
        }
        let link = SiteLink { pairing: own.id(), peer: link.peer, peer_site: link.site };
        self.replicator.link_site(&bucket, link).await
    }
}

fn setting_changes(local: &BucketCopy, wanted: &BucketCopy) -> Vec<SettingChange> {
    let differs = |kind| local.setting(kind) != wanted.setting(kind);
    let change = |&kind: &SettingKind| match wanted.setting(kind) {
        // A change of the rules removes the order of their tags.
        Some(order)
            if kind == SettingKind::LifecycleTagOrder && differs(SettingKind::Lifecycle) =>
        {
            Some(SettingChange::Put(order.clone()))
        }
        _ if !differs(kind) => None,
        Some(setting) => Some(SettingChange::Put(setting.clone())),
        None if kind == SettingKind::ObjectLock => None,
        None => Some(SettingChange::Delete(kind)),
    };
    let mut changes = Vec::from_iter(SettingKind::ALL.iter().filter_map(change));
    // Settings change one at a time, so every restriction of either block holds until the last.
    let [old, new] =
        [local, wanted].map(|copy| match copy.setting(SettingKind::PublicAccessBlock) {
            Some(BucketSetting::PublicAccessBlock(block)) => *block,
            _ => PublicAccessBlock::default(),
        });
    if differs(SettingKind::PublicAccessBlock) {
        changes.sort_by_key(|change| change.kind() == SettingKind::PublicAccessBlock);
        changes.insert(0, SettingChange::Put(BucketSetting::PublicAccessBlock(old.union(new))));
    }
    changes
}
