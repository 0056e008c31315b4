//! Writes planned settings through the calls that ordinary requests use.

use super::plan::Step;
use crate::replicate::Replicator;
use anyhow::{Context as _, Result, bail, ensure};
use ashlar_auth::Auth;
use ashlar_types::access::PublicAccessBlock;
use ashlar_types::bucket_inventory::Inventories;
use ashlar_types::lifecycle::{Lifecycle, TagOrder};
use ashlar_types::replication::Replication;
use ashlar_types::setting_history::{SettingId, SettingValue};
use ashlar_types::{Bucket, BucketSetting, SettingChange, SettingKind};
use futures::FutureExt as _;

pub(super) struct Writer<'a> {
    pub(super) auth: &'a Auth,
    pub(super) replicator: Option<&'a Replicator>,
    pub(super) bucket: &'a Bucket,
}

impl Writer<'_> {
    /// Returns a result for each step.
    pub(super) async fn run(&self, steps: &[Step]) -> Vec<Result<()>> {
        for kind in [SettingKind::Lifecycle, SettingKind::PublicAccessBlock] {
            let step = steps.iter().find(|step| step.is_for(kind) && step.changes_value());
            // The loop below writes the setting again, and reports the result.
            if let Some(step) = step
                && let Err(error) = self.protect(step).await
            {
                tracing::warn!(bucket = %self.bucket.name, ?kind, %error, "cannot restore a setting ahead of the others");
            }
        }
        let (mut results, mut is_access_restored) = (Vec::new(), true);
        for step in steps {
            let result = self.restore(step, is_access_restored).await;
            if SettingKind::GOVERNING_ACCESS.iter().any(|&kind| step.is_for(kind)) {
                is_access_restored &= result.is_ok() && step.wanted.is_some();
            }
            results.push(result);
        }
        results
    }

    /// Stops unwanted lifecycle rules, or adds the restrictions of the past public access block.
    async fn protect(&self, step: &Step) -> Result<()> {
        if step.is_for(SettingKind::Lifecycle) {
            // A full quota or disk refuses the past rules, but never a removal.
            if self.restore(step, true).await.is_err() {
                self.change(SettingChange::Delete(SettingKind::Lifecycle)).await?;
            }
            return Ok(());
        }
        let [current, wanted] = blocks(step);
        let both = current.union(wanted);
        if both != current {
            self.change(SettingChange::Put(BucketSetting::PublicAccessBlock(both))).await?;
        }
        Ok(())
    }

    async fn restore(&self, step: &Step, may_unblock: bool) -> Result<()> {
        let Some(value) = step.wanted.clone() else { return Ok(()) };
        let [current, wanted] = blocks(step);
        ensure!(
            may_unblock || current.union(wanted) == wanted,
            "public access stays blocked because the policy, ACL or ownership was not restored"
        );
        self.write(step.found.setting, value).boxed().await
    }

    async fn write(&self, setting: SettingId, value: SettingValue) -> Result<()> {
        match (setting, value) {
            (_, SettingValue::Versioning(versioning)) => {
                self.auth.client().set_versioning_of(self.bucket, versioning).boxed().await?;
                Ok(())
            }
            (_, SettingValue::Lifecycle(rules, order)) => self.lifecycle(rules, order).await,
            (_, SettingValue::Stored(BucketSetting::Inventory(all))) => self.inventories(all).await,
            (_, SettingValue::Stored(BucketSetting::Replication(it))) => {
                self.replication(&it).await
            }
            (_, SettingValue::Stored(other)) => self.change(SettingChange::Put(other)).await,
            (SettingId::Stored(SettingKind::Replication), SettingValue::Absent) => {
                self.replication(&Replication::default()).await
            }
            (SettingId::Stored(kind), SettingValue::Absent) => {
                self.change(SettingChange::Delete(kind)).await
            }
            _ => bail!("the setting cannot be given its past value"),
        }
    }

    async fn lifecycle(&self, rules: Lifecycle, order: TagOrder) -> Result<()> {
        let rules = BucketSetting::Lifecycle(rules);
        self.change(SettingChange::Put(rules.clone())).await?;
        if !order.is_empty() {
            let order = SettingChange::Put(BucketSetting::LifecycleTagOrder(order));
            self.auth.client().replace_bucket_setting(self.bucket, Some(rules), order).await?;
        }
        Ok(())
    }

    /// An unchanged configuration keeps its revision, because a new one starts a report.
    async fn inventories(&self, mut all: Inventories) -> Result<()> {
        let current = self.auth.client().bucket_inventories(self.bucket).await?;
        for (id, inventory) in &mut all {
            inventory.revision = current.get(id).map_or(0, |it| it.revision);
            if current.get(id) != Some(&*inventory) {
                inventory.revision = self.auth.host().random.next_u64();
            }
        }
        self.change(SettingChange::Put(BucketSetting::Inventory(all))).await
    }

    async fn replication(&self, wanted: &Replication) -> Result<()> {
        let replicator = self.replicator.context("this node cannot change replication")?;
        Ok(replicator.restore(self.bucket, wanted).boxed().await?)
    }

    async fn change(&self, change: SettingChange) -> Result<()> {
        Ok(self.auth.client().change_bucket_setting(self.bucket, change).boxed().await?)
    }
}

/// The current and the wanted public access block. Both are empty for any other setting.
fn blocks(step: &Step) -> [PublicAccessBlock; 2] {
    [Some(&step.found.current), step.wanted.as_ref()].map(|value| match value {
        Some(SettingValue::Stored(BucketSetting::PublicAccessBlock(block))) => *block,
        _ => PublicAccessBlock::default(),
    })
}
