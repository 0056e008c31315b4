//! Bucket quotas: the bytes granted to ranges, and the step that changes them (`docs/adr/0027`).
//!
//! Invariant (D7): the granted total is never less than the sum of the slices, and does not exceed
//! the limit unless the limit was set below the usage. A grant counts from the moment it is
//! recorded, because only one step is in progress at a time.

use super::rows::{RetainedQuotaRow, field, row_key};
use super::{Judged, Root};
use crate::txn::Txn;
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    Bucket, BucketId, BucketName, BucketQuota, BucketSetting, ENDED_QUOTAS, KeyPoint, RootOutcome,
    RootRefusal, SettingChange, SettingKind, SliceChange, SliceChanged, SliceStep, TENANT_VERSIONS,
};

impl Root {
    /// The quota of an existing bucket.
    pub(super) fn quota(&self, bucket: BucketId) -> BucketQuota {
        self.quotas.get(&bucket).cloned().unwrap_or_else(|| BucketQuota::none(bucket))
    }

    /// Starts a walk over the ranges if a limit is added or removed, or is now below the granted
    /// total.
    pub(super) fn set_quota(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
        after: u64,
        limit: Option<u64>,
    ) -> Judged {
        if !self.bucket(name, id)?.is_open() {
            return Err(RootRefusal::BucketBusy);
        }
        let mut quota = self.settled_quota(id, after)?;
        let is_heard = quota.limit.is_some() == limit.is_some()
            && limit.is_none_or(|limit| quota.granted <= limit);
        quota.limit = limit;
        self.journal_bucket_row(txn, id);
        if !is_heard {
            let change = if limit.is_some() { SliceChange::Recall } else { SliceChange::End };
            quota.walks = true;
            begin(&mut quota, KeyPoint::new(id, []), change);
        }
        Ok(self.put_quota(txn, quota))
    }

    pub(super) fn begin_slice_step(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: BucketId,
        after: u64,
        at: &KeyPoint,
        change: SliceChange,
    ) -> Judged {
        let mut quota = self.settled_quota(bucket, after)?;
        let goes_with_it = match change {
            SliceChange::Grant(bytes) => {
                let total = quota.granted.checked_add(bytes);
                quota.limit.zip(total).is_some_and(|(limit, total)| total <= limit)
            }
            SliceChange::Recall => quota.limit.is_some(),
            SliceChange::End => false,
        };
        if at.bucket != bucket || !goes_with_it {
            return Err(RootRefusal::StaleQuota { known: quota.number });
        }
        begin(&mut quota, at.clone(), change);
        Ok(self.put_quota(txn, quota))
    }

    /// The caller has the range's result. A second completion of the same step is refused as stale.
    pub(super) fn end_slice_step(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: BucketId,
        number: u64,
        changed: SliceChanged,
        next: Option<&KeyPoint>,
    ) -> Judged {
        let mut quota = self.quota(bucket);
        let Some(step) = quota.step.take().filter(|step| step.number == number) else {
            return Err(RootRefusal::StaleQuota { known: quota.number });
        };
        quota.granted = quota.granted.saturating_add(changed.is).saturating_sub(changed.was);
        match next.filter(|next| quota.walks && next.bucket == bucket && **next > step.at) {
            Some(next) => begin(&mut quota, next.clone(), step.change),
            None => {
                // No range has a slice now, but one that ended before its result arrived never
                // reports that.
                if step.change == SliceChange::End && self.versions.root >= ENDED_QUOTAS.root {
                    quota.granted = 0;
                }
                quota.walks = false;
            }
        }
        Ok(self.put_quota(txn, quota))
    }

    /// The quota, if no step is in progress and `after` was the latest one.
    fn settled_quota(&self, bucket: BucketId, after: u64) -> Result<BucketQuota, RootRefusal> {
        if !self.bucket_index.contains(bucket) {
            return Err(RootRefusal::NoSuchBucket);
        }
        let quota = self.quota(bucket);
        if quota.step.is_some() || quota.number != after {
            return Err(RootRefusal::StaleQuota { known: quota.number });
        }
        Ok(quota)
    }

    pub(super) fn put_quota(&mut self, txn: &mut Txn<'_>, quota: BucketQuota) -> RootOutcome {
        txn.put(row_key(field::QUOTA, &quota.bucket.0.to_be_bytes()), &quota);
        self.quotas.insert(quota.bucket, quota.clone());
        let pending = SettingKind::QuotaPending;
        if !quota.walks
            && self.settings.get(&quota.bucket).is_some_and(|all| all.contains_key(&pending))
        {
            self.write_setting(txn, quota.bucket, &SettingChange::Delete(pending));
        }
        RootOutcome::Quota(quota)
    }

    /// Removes the quota of a deleted bucket, and retains its limit for [`Root::inherit_quota`].
    pub(super) fn remove_quota(&mut self, txn: &mut Txn<'_>, bucket: &Bucket) {
        let Some(quota) = self.quotas.remove(&bucket.row.bucket) else { return };
        txn.remove(row_key(field::QUOTA, &quota.bucket.0.to_be_bytes()));
        if let Some(limit) = quota.limit
            && self.versions.root >= TENANT_VERSIONS.root
        {
            txn.put(retained_key(bucket), &RetainedQuotaRow(limit));
            self.retained_quotas.insert(retained_key(bucket), limit);
        }
    }

    /// Gives a new bucket the limit of the last one with the same name and account.
    ///
    /// Its ranges have no slices yet, and the creator could disconnect before they do. So the bucket is
    /// marked, and a gateway that sees the mark finishes the steps before it writes.
    pub(super) fn inherit_quota(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: &Bucket,
    ) -> Result<(), RootRefusal> {
        let (row, id) = (retained_key(bucket), bucket.row.bucket);
        let Some(limit) = self.retained_quotas.remove(&row) else { return Ok(()) };
        txn.remove(row);
        self.write_setting(txn, id, &SettingChange::Put(BucketSetting::QuotaPending(())));
        self.set_quota(txn, &bucket.name, id, 0, Some(limit)).map(drop)
    }
}

fn retained_key(bucket: &Bucket) -> Vec<u8> {
    let id = [account_of_owner(&bucket.owner), bucket.name.as_str()].concat();
    row_key(field::RETAINED_QUOTA, id.as_bytes())
}

fn begin(quota: &mut BucketQuota, at: KeyPoint, change: SliceChange) {
    quota.number += 1;
    quota.step = Some(SliceStep { at, number: quota.number, change });
}
