//! Bucket settings: one row per bucket id and kind, so that concurrent changes to different settings
//! cannot overwrite each other. Apply interprets only object lock and what the settings history needs.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::account_quota::Resource;
use ashlar_types::bucket_inventory::{Calendar, Inventories, InventoryWork, Runs};
use ashlar_types::history::{History, HistoryWork};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    Bucket, BucketId, BucketName, BucketSetting, RootOutcome, RootRefusal, SettingChange,
    SettingKind, Versioning, decode,
};

impl Root {
    pub(super) fn setting(
        &self,
        name: &BucketName,
        bucket: BucketId,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, RootRefusal> {
        self.open_bucket(name, bucket)?;
        Ok(self.settings.get(&bucket).and_then(|settings| settings.get(&kind)).cloned())
    }

    /// The open buckets that have or had history.
    pub(crate) fn histories(&self) -> impl Iterator<Item = (&Bucket, &History)> {
        self.scheduled_buckets().filter_map(|bucket| {
            match self.settings.get(&bucket.row.bucket)?.get(&SettingKind::History)? {
                BucketSetting::History(history) => Some((bucket, &**history)),
                _ => None,
            }
        })
    }

    pub(super) fn history_work(&self, now_ms: u64) -> Vec<HistoryWork> {
        let work = |(bucket, history)| HistoryWork::of(bucket, history, now_ms, self.head.time_ms);
        self.histories().filter_map(work).collect()
    }

    pub(super) fn inventory_work(&self, calendar: Option<Calendar>) -> Vec<InventoryWork> {
        let none = (Inventories::new(), Runs::new());
        let work = |bucket: &Bucket| {
            let settings = self.settings.get(&bucket.row.bucket)?;
            let inventories = match settings.get(&SettingKind::Inventory) {
                Some(BucketSetting::Inventory(inventories)) => inventories,
                _ => &none.0,
            };
            let runs = match settings.get(&SettingKind::InventoryRuns) {
                Some(BucketSetting::InventoryRuns(runs)) => runs,
                _ => &none.1,
            };
            InventoryWork::of(bucket, inventories, runs, calendar)
        };
        self.scheduled_buckets().filter_map(work).collect()
    }

    pub(super) fn transform_targets(&self, account: Option<&str>) -> Vec<(Bucket, Vec<String>)> {
        let is_selected = |it: &&Bucket| account.is_none_or(|id| id == account_of_owner(&it.owner));
        let targets = |bucket: &Bucket| match self
            .settings
            .get(&bucket.row.bucket)?
            .get(&SettingKind::Transforms)?
        {
            BucketSetting::Transforms(all) => {
                Some((bucket.clone(), all.values().cloned().collect()))
            }
            _ => None,
        };
        self.buckets.values().filter(is_selected).filter_map(targets).collect()
    }

    pub(super) fn change_setting(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        bucket: BucketId,
        change: &SettingChange,
    ) -> Judged {
        let found = self.open_bucket(name, bucket)?;
        let is_versioned = found.row.versioning == Versioning::On;
        if change.kind() == SettingKind::ObjectLock && !(is_versioned && change.value().is_some()) {
            return Err(RootRefusal::LockNeedsVersioning);
        }
        let stored = self.settings.get(&bucket).and_then(|settings| settings.get(&change.kind()));
        let [old, new] =
            [stored, change.value()].map(|one| one.map_or(0, BucketSetting::charged_bytes));
        self.check_account_quota(&found.owner, Resource::SettingBytes, old, new)?;
        self.charge(&found.owner, Resource::SettingBytes, old, new);
        self.write_setting(txn, bucket, change);
        Ok(done())
    }

    /// Neither checks nor charges the change.
    pub(super) fn write_setting(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: BucketId,
        change: &SettingChange,
    ) {
        let (kind, settings) = (change.kind(), self.settings.entry(bucket).or_default());
        let order = SettingKind::LifecycleTagOrder;
        if kind == SettingKind::Lifecycle && settings.remove(&order).is_some() {
            txn.remove(setting_key(bucket, order));
        }
        if let Some(setting) = change.value() {
            txn.put(setting_key(bucket, kind), setting);
            settings.insert(kind, setting.clone());
        } else if settings.remove(&kind).is_some() {
            txn.remove(setting_key(bucket, kind));
        }
        if settings.is_empty() {
            self.settings.remove(&bucket);
        }
        self.index_settings(bucket);
        if kind == SettingKind::History {
            self.update_setting_log(txn, bucket);
        }
        self.journal_bucket(txn, bucket);
    }

    pub(super) fn setting_bytes(&self, bucket: BucketId) -> u64 {
        self.settings
            .get(&bucket)
            .map_or(0, |all| all.values().map(BucketSetting::charged_bytes).sum())
    }

    /// Completes the creation of a bucket. Its row is written, so no setting may be refused here.
    pub(super) fn store_initial_settings(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        bucket: BucketId,
        settings: &[BucketSetting],
    ) -> Judged {
        for setting in settings {
            if setting.kind() == SettingKind::ObjectLock {
                self.set_versioning(txn, name, bucket, Versioning::On)?;
            }
            self.change_setting(txn, name, bucket, &SettingChange::Put(setting.clone()))?;
        }
        self.open_bucket(name, bucket).map(RootOutcome::Bucket)
    }

    /// Removes all settings of a deleted bucket.
    pub(super) fn remove_settings(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        self.journal_bucket(txn, bucket);
        self.setting_logs.remove(txn, bucket);
        for kind in self.settings.remove(&bucket).unwrap_or_default().into_keys() {
            txn.remove(setting_key(bucket, kind));
        }
    }

    pub(super) fn load_setting(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        let setting: BucketSetting = decode(value)?;
        let bucket = row
            .get(2..10)
            .and_then(key::read_u64)
            .map(BucketId)
            .filter(|&bucket| row == setting_key(bucket, setting.kind()))
            .ok_or(CatalogError::Inconsistent("malformed key in a bucket setting row"))?;
        self.settings.entry(bucket).or_default().insert(setting.kind(), setting);
        self.index_settings(bucket);
        Ok(())
    }
}

fn setting_key(bucket: BucketId, kind: SettingKind) -> Vec<u8> {
    let mut row = row_key(field::SETTING, &bucket.0.to_be_bytes());
    row.push(kind as u8);
    row
}
