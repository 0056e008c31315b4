//! Bucket lookups, and range calls that are retried if the cached bucket was stale.

use super::Store;
use crate::cluster::Cluster;
use crate::failure::{is_stale_bucket, translate};
use crate::fairness::ticket;
use ashlar_s3::storage::{SettingCondition, SettingRequest};
use ashlar_s3::{Failure, Place, S3Error};
use ashlar_types::history::Past;
use ashlar_types::{
    Applied, Bucket, BucketName, BucketSetting, KeyPoint, ObjectKey, RangeAnswer, RangeOp,
    RangeQuery, Refusal, SettingChange, SettingKind, Versioning,
};

/// How often an operation is begun anew because the bucket was not the one that was remembered.
pub(super) const TRIES_MAX: usize = 3;

impl<C: Cluster> Store<C> {
    /// The bucket as it was seen lately. It is never trusted further than its id: ranges refuse one that was deleted.
    pub(super) async fn bucket_seen(&self, name: &BucketName) -> Result<Bucket, Failure> {
        usable(self.granted(self.cluster.bucket(self.real_name(name)).await).await?)
    }

    pub(super) async fn bucket_now(&self, name: &BucketName) -> Result<Bucket, Failure> {
        usable(self.granted(self.cluster.bucket_now(self.real_name(name)).await).await?)
    }

    /// The past state for which a name stands in this request.
    pub(super) fn past_of(&self, name: &BucketName) -> Option<Past> {
        self.past.as_ref().filter(|it| it.name == *name).map(|it| it.past)
    }

    /// The bucket that a name refers to in this request.
    pub(super) fn real_name<'a>(&'a self, name: &'a BucketName) -> &'a BucketName {
        self.past.as_ref().filter(|it| it.name == *name).map_or(name, |it| &it.bucket)
    }

    /// Every lookup by name passes here, so that a retry cannot reach another account's new bucket.
    pub(super) async fn granted(
        &self,
        found: Result<Option<Bucket>, ashlar_client::Failure>,
    ) -> Result<Bucket, Failure> {
        let bucket = found.map_err(translate)?.ok_or(Failure::NoSuchBucket)?;
        if let Some(grant) = &self.grant {
            grant.verify(&bucket, self).await?;
        }
        Ok(bucket)
    }

    /// Asks a range; where the bucket has changed meanwhile, of the bucket as it is now.
    pub(super) async fn query(
        &self,
        name: &BucketName,
        key: &[u8],
        query: impl Fn(&Bucket, KeyPoint) -> RangeQuery,
    ) -> Result<(Bucket, RangeAnswer), Failure> {
        let query =
            |bucket: &Bucket, at| query(bucket, at).at(bucket.row.bucket, self.past_of(name));
        let mut bucket = self.bucket_seen(name).await?;
        for _ in 1..TRIES_MAX {
            let at = KeyPoint::new(bucket.row.bucket, key);
            let mut answer = self.cluster.query(&at, query(&bucket, at.clone())).await;
            if matches!(answer, Err(ashlar_client::Failure::Refused(Refusal::Unsettled))) {
                Box::pin(self.settle_for_read(&bucket, key, query(&bucket, at.clone()))).await?;
                answer = self.cluster.query(&at, query(&bucket, at.clone())).await;
            }
            match answer {
                Err(failure) if is_stale_bucket(&failure) => bucket = self.bucket_now(name).await?,
                other => match self.turned_meanwhile(&bucket).await {
                    Some(turned) => bucket = turned,
                    None => return other.map(|answer| (bucket, answer)).map_err(translate),
                },
            }
        }
        Err(Failure::BucketBusy)
    }

    /// The bucket, where it began to keep versions after `asked` was remembered: the question was put as to one that does
    /// not. The client agrees with a range on a later row by itself, and remembers that one from then on.
    pub(super) async fn turned_meanwhile(&self, asked: &Bucket) -> Option<Bucket> {
        if asked.row.versioning != Versioning::Off {
            return None;
        }
        let seen = self.bucket_seen(&asked.name).await.ok()?;
        (seen.row.bucket == asked.row.bucket && seen.row.versioning != Versioning::Off)
            .then_some(seen)
    }

    /// Whether a bucket never kept versions, as of now.
    pub(super) async fn never_kept_versions(&self, name: &BucketName) -> Result<bool, Failure> {
        let is_off = |bucket: Bucket| bucket.row.versioning == Versioning::Off;
        Ok(is_off(self.bucket_seen(name).await?) && is_off(self.bucket_now(name).await?))
    }

    /// Does something that names no content: it can be begun anew.
    pub(super) async fn execute(
        &self,
        place: &Place,
        op: impl Fn(&Bucket, KeyPoint) -> RangeOp,
    ) -> Result<Applied, Failure> {
        let mut bucket = self.bucket_seen(&place.bucket).await?;
        self.settle_for_write(&bucket, &place.key).await?;
        let _turn = ticket::take_turn().await;
        for _ in 1..TRIES_MAX {
            let at = point(&bucket, &place.key);
            match self.cluster.execute(None, &at, self.attributed(op(&bucket, at.clone()))).await {
                Err(failure) if is_stale_bucket(&failure) => {
                    bucket = self.bucket_now(&place.bucket).await?;
                }
                other => return other.map_err(translate),
            }
        }
        Err(Failure::BucketBusy)
    }

    pub(super) async fn write_setting(&self, request: SettingRequest<'_>) -> Result<(), Failure> {
        let SettingRequest { bucket, mut change, condition, .. } = request;
        let bucket = self.bucket_now(bucket).await?;
        if let SettingChange::Put(BucketSetting::Notifications(setting)) = &mut change {
            Box::pin(self.resolve_rules(&bucket, setting)).await?;
        }
        if change.kind() == SettingKind::Replication && condition == SettingCondition::Always {
            return Box::pin(self.write_replication(&bucket, change)).await;
        }
        let expected = match condition {
            SettingCondition::Always => {
                return self
                    .cluster
                    .change_bucket_setting(&bucket, change)
                    .await
                    .map_err(translate);
            }
            SettingCondition::Absent => None,
            SettingCondition::Matches(setting) => Some(setting),
            _ => return Err(S3Error::not_implemented("this condition on a setting").into()),
        };
        let replaced = self.cluster.replace_bucket_setting(&bucket, expected, change).await;
        if replaced.map_err(translate)? { Ok(()) } else { Err(Failure::ConditionFailed) }
    }
}

pub(super) fn point(bucket: &Bucket, key: &ObjectKey) -> KeyPoint {
    KeyPoint::new(bucket.row.bucket, key.as_str().as_bytes())
}

pub(super) fn usable(bucket: Bucket) -> Result<Bucket, Failure> {
    if bucket.is_open() { Ok(bucket) } else { Err(Failure::BucketBusy) }
}
