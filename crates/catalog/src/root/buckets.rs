//! The bucket directory: creation, versioning and the steps of deletion.

use super::rows::{field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::account_quota::Resource;
use ashlar_types::{
    Bucket, BucketId, BucketName, BucketRow, BucketSetting, BucketState, Epoch, RootOutcome,
    RootRefusal, SettingKind, Versioning,
};

impl Root {
    pub(super) fn create_bucket(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
        owner: &str,
        created_ms: u64,
        settings: &[BucketSetting],
    ) -> Judged {
        if let Some(known) = self.buckets.get(name.as_str()) {
            return Err(match known.is_open() {
                true => RootRefusal::BucketExists(Box::new(known.clone())),
                false => RootRefusal::BucketBusy,
            });
        }
        if self.bucket_index.contains(id) {
            return Err(RootRefusal::BucketBusy);
        }
        let setting_bytes = settings.iter().map(BucketSetting::charged_bytes).sum();
        self.check_account_quota(owner, Resource::Buckets, 0, 1)?;
        self.check_account_quota(owner, Resource::SettingBytes, 0, setting_bytes)?;
        let row = BucketRow {
            bucket: id,
            epoch: Epoch(1),
            state: BucketState::Open,
            versioning: Versioning::Off,
        };
        let bucket = Bucket { name: name.clone(), owner: owner.to_owned(), created_ms, row };
        self.put_bucket(txn, bucket.clone());
        self.journal_bucket_row(txn, id);
        self.inherit_quota(txn, &bucket)?;
        self.store_initial_settings(txn, name, id, settings)
    }

    /// A repeated request returns the existing state, because some ranges may not have received it
    /// yet.
    pub(super) fn set_versioning(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
        versioning: Versioning,
    ) -> Judged {
        let mut bucket = self.open_bucket(name, id)?;
        if versioning == Versioning::Off || bucket.row.versioning == versioning {
            return Ok(RootOutcome::Bucket(bucket));
        }
        if self.setting(name, id, SettingKind::ObjectLock)?.is_some() {
            return Err(RootRefusal::LockNeedsVersioning);
        }
        bucket.row.versioning = versioning;
        Ok(self.turn_bucket(txn, bucket, BucketState::Open))
    }

    /// A second deletion is told to wait, and its gateway may continue with the first one's epoch.
    /// A retry is recognised by its nonce.
    pub(super) fn delete_begin(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
    ) -> Judged {
        let bucket = self.open_bucket(name, id)?;
        Ok(self.turn_bucket(txn, bucket, BucketState::Fenced))
    }

    pub(super) fn delete_done(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
        epoch: Epoch,
    ) -> Judged {
        let bucket = self.bucket(name, id)?;
        if bucket.is_open() {
            return Err(RootRefusal::BucketExists(Box::new(bucket)));
        }
        if bucket.row.epoch != epoch {
            return Err(RootRefusal::BucketBusy);
        }
        self.buckets.remove(name.as_str());
        self.bucket_index.remove(&bucket);
        self.charge(&bucket.owner, Resource::Buckets, 1, 0);
        self.charge(&bucket.owner, Resource::SettingBytes, self.setting_bytes(id), 0);
        self.remove_quota(txn, &bucket);
        self.remove_profile(txn, id);
        self.remove_bucket_policy(txn, id);
        self.remove_settings(txn, id);
        txn.remove(row_key(field::BUCKET, name.as_str().as_bytes()));
        Ok(done())
    }

    pub(super) fn delete_roll_back(
        &mut self,
        txn: &mut Txn<'_>,
        name: &BucketName,
        id: BucketId,
        epoch: Epoch,
    ) -> Judged {
        let bucket = self.bucket(name, id)?;
        if bucket.is_open() {
            return Ok(RootOutcome::Bucket(bucket));
        }
        if bucket.row.epoch != epoch {
            return Err(RootRefusal::BucketBusy);
        }
        Ok(self.turn_bucket(txn, bucket, BucketState::Open))
    }

    pub(super) fn bucket(&self, name: &BucketName, id: BucketId) -> Result<Bucket, RootRefusal> {
        let known = self.buckets.get(name.as_str()).filter(|known| known.row.bucket == id);
        known.cloned().ok_or(RootRefusal::NoSuchBucket)
    }

    /// The bucket, unless it is being deleted.
    pub(super) fn open_bucket(
        &self,
        name: &BucketName,
        id: BucketId,
    ) -> Result<Bucket, RootRefusal> {
        Some(self.bucket(name, id)?).filter(Bucket::is_open).ok_or(RootRefusal::BucketBusy)
    }

    fn turn_bucket(
        &mut self,
        txn: &mut Txn<'_>,
        mut bucket: Bucket,
        state: BucketState,
    ) -> RootOutcome {
        bucket.row.state = state;
        bucket.row.epoch = bucket.row.epoch.next();
        self.journal_bucket_row(txn, bucket.row.bucket);
        self.put_bucket(txn, bucket)
    }

    pub(super) fn put_bucket(&mut self, txn: &mut Txn<'_>, bucket: Bucket) -> RootOutcome {
        txn.put(row_key(field::BUCKET, bucket.name.as_str().as_bytes()), &bucket);
        self.bucket_index.put(&bucket);
        if self.buckets.insert(bucket.name.as_str().to_owned(), bucket.clone()).is_none() {
            self.charge(&bucket.owner, Resource::Buckets, 0, 1);
        }
        RootOutcome::Bucket(bucket)
    }
}
