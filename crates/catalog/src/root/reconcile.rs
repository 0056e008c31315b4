//! The root's part of `crate::reconcile`.

use super::Root;
use super::rows::{field, row_key};
use crate::txn::Txn;
use crate::{CatalogError, View, Writes};
use ashlar_types::notification::Notifications;
use ashlar_types::setting_history::SettingId;
use ashlar_types::{
    Bucket, BucketId, BucketName, BucketQuota, BucketRow, BucketSetting, BucketState,
    RangeDescriptor, RangeId, SettingChange, SettingKind,
};
use std::collections::BTreeMap;

/// The state that a restore changes because it may have lost writes.
#[derive(Clone, Copy)]
pub(crate) struct Precautions {
    is_paused: bool,
}

impl Root {
    /// Whether the range was merged, or is being merged, into its neighbour.
    pub fn has_ended(&self, range: RangeId) -> bool {
        self.ended.contains_key(&range)
    }

    pub(crate) fn buckets_with_quota(&self) -> impl Iterator<Item = &BucketRow> {
        let rows = self.buckets.values().map(|bucket| &bucket.row);
        rows.filter(|row| self.quota(row.bucket).limit.is_some())
    }

    /// The open buckets that have notification rules.
    pub(crate) fn buckets_with_rules(&self) -> impl Iterator<Item = &Bucket> {
        self.buckets.values().filter(|Bucket { row, .. }| {
            row.state == BucketState::Open
                && self.notifications(row.bucket).is_some_and(|setting| !setting.rules.is_empty())
        })
    }

    pub(crate) fn has_replication(&self, bucket: BucketId) -> bool {
        self.settings.get(&bucket).is_some_and(|all| all.contains_key(&SettingKind::Replication))
    }

    pub(crate) fn notifications(&self, bucket: BucketId) -> Option<&Notifications> {
        match self.settings.get(&bucket)?.get(&SettingKind::Notifications)? {
            BucketSetting::Notifications(setting) => Some(setting),
            _ => None,
        }
    }

    /// `buckets` and `used` describe the buckets that are not empty. Also returns the names of the buckets that it creates.
    pub(crate) fn follow_ranges(
        &mut self,
        view: &dyn View,
        ranges: Vec<RangeDescriptor>,
        buckets: &BTreeMap<BucketId, BucketRow>,
        used: &BTreeMap<BucketId, u64>,
        owner: &str,
    ) -> Result<(Writes, Vec<String>), CatalogError> {
        let mut txn = Txn::new(view);
        self.replace_directory(&mut txn, ranges);
        self.clear_transfers(&mut txn);
        let created = self.follow_buckets(&mut txn, buckets.clone(), owner);
        for quota in self.quotas.clone().into_values() {
            let granted = quota.limit.and_then(|_| used.get(&quota.bucket)).copied().unwrap_or(0);
            self.put_quota(&mut txn, BucketQuota { granted, step: None, walks: false, ..quota });
        }
        Ok((self.finish(txn)?, created))
    }

    /// Makes each history account for the snapshots that only ranges know of. Pruning would otherwise wait for them.
    pub(crate) fn follow_snapshots(
        &mut self,
        view: &dyn View,
        numbers: &BTreeMap<BucketId, u64>,
    ) -> Result<Writes, CatalogError> {
        let mut txn = Txn::new(view);
        let ids: Vec<_> = self.buckets.values().map(|bucket| bucket.row.bucket).collect();
        for (id, &number) in ids.into_iter().filter_map(|id| Some((id, numbers.get(&id)?))) {
            let mut history =
                match self.settings.get(&id).and_then(|all| all.get(&SettingKind::History)) {
                    Some(BucketSetting::History(history)) => history.clone(),
                    _ => Box::default(),
                };
            if history.last_number < number {
                history.last_number = number;
                self.write_setting(
                    &mut txn,
                    id,
                    &SettingChange::Put(BucketSetting::History(history)),
                );
            }
        }
        self.finish(txn)
    }

    pub(crate) fn precautions(&self) -> Precautions {
        Precautions { is_paused: self.is_access_paused() }
    }

    pub(crate) fn set_precautions(
        &mut self,
        view: &dyn View,
        to: Precautions,
    ) -> Result<Writes, CatalogError> {
        let mut txn = Txn::new(view);
        if !to.is_paused {
            self.resume_access(&mut txn);
        }
        self.finish(txn)
    }

    fn replace_directory(&mut self, txn: &mut Txn<'_>, ranges: Vec<RangeDescriptor>) {
        for id in std::mem::take(&mut self.ranges).into_keys() {
            txn.remove(row_key(field::RANGE, &id.0.to_be_bytes()));
            if self.has_ended(id) {
                self.put_ended(txn, id, None);
            }
        }
        for range in ranges {
            if self.ended.remove(&range.id).is_some() {
                txn.remove(row_key(field::ENDED, &range.id.0.to_be_bytes()));
            }
            self.put_range(txn, range);
        }
    }

    fn follow_buckets(
        &mut self,
        txn: &mut Txn<'_>,
        mut rows: BTreeMap<BucketId, BucketRow>,
        owner: &str,
    ) -> Vec<String> {
        for mut bucket in self.buckets.clone().into_values() {
            if let Some(row) =
                rows.remove(&bucket.row.bucket).filter(|row| row.epoch > bucket.row.epoch)
            {
                bucket.row = BucketRow { state: bucket.row.state, ..row };
                let before = self.setting_before(&bucket.name, SettingId::Versioning);
                self.put_bucket(txn, bucket);
                self.record_setting(txn, before, None);
            }
        }
        let mut created = Vec::new();
        for row in rows.into_values() {
            let text = format!("recovered-{:016x}", row.bucket.0);
            let name = BucketName::parse(&text).expect("letters, digits and one hyphen");
            if !self.buckets.contains_key(&text) {
                let row = BucketRow { state: BucketState::Open, ..row };
                self.put_bucket(
                    txn,
                    Bucket { name, owner: owner.to_owned(), created_ms: self.head.time_ms, row },
                );
                created.push(text);
            }
        }
        created
    }
}
