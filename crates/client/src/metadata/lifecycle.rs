//! Reads lifecycle rules and proposes their actions.

use crate::{Client, Failure};
use ashlar_types::history::HistoryOp;
use ashlar_types::lifecycle::{Lifecycle, LifecycleBatch};
use ashlar_types::{Bucket, BucketSetting, KeyPoint, RangeOp, SettingKind, UNDO_VERSIONS};

impl Client {
    /// The current rules of a bucket.
    pub async fn lifecycle(&self, bucket: &Bucket) -> Result<Option<Lifecycle>, Failure> {
        match self.bucket_setting(bucket, SettingKind::Lifecycle).await? {
            Some(BucketSetting::Lifecycle(rules)) => Ok(Some(rules)),
            _ => Ok(None),
        }
    }

    /// Sends a batch to the range of its first key, which skips the keys of other ranges.
    pub async fn apply_lifecycle(&self, batch: LifecycleBatch) -> Result<(), Failure> {
        self.send_lifecycle(batch, None).await
    }

    /// Like [`Self::apply_lifecycle`], if the bucket still has these rules; otherwise returns
    /// `false`. A snapshot after that check cancels the batch.
    pub async fn apply_lifecycle_rules(
        &self,
        bucket: &Bucket,
        rules: &Lifecycle,
        batch: LifecycleBatch,
    ) -> Result<bool, Failure> {
        let history = self.history(bucket).await?;
        let is_fenced = history.revision > 0 && self.0.uses_versions(UNDO_VERSIONS).await?;
        if self.lifecycle(bucket).await?.as_ref() != Some(rules) {
            return Ok(false);
        }
        self.send_lifecycle(batch, is_fenced.then_some(history.last_number)).await.map(|()| true)
    }

    async fn send_lifecycle(
        &self,
        batch: LifecycleBatch,
        snapshot: Option<u64>,
    ) -> Result<(), Failure> {
        let Some((key, _)) = batch.actions.first() else { return Ok(()) };
        let at = KeyPoint::new(batch.bucket, &key[..]);
        let op = match snapshot {
            Some(number) => RangeOp::History(batch.bucket, HistoryOp::Lifecycle(number, batch)),
            None => RangeOp::Lifecycle(batch),
        };
        self.0.execute_idempotent(&at, op).await.map(drop)
    }
}
