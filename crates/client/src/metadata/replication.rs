//! Stores the replication setting of a bucket in the root and then in its ranges, and lists versions for a comparison.

use super::fan_out::keys_of;
use crate::{Client, Failure};
use ashlar_types::replication::{
    Bookmark, ReplicaVersion, Replication, ReplicationAnswer, ReplicationOp, ReplicationQuery,
};
use ashlar_types::{
    Bucket, BucketId, BucketSetting, KeyPoint, REPLICATION_VERSIONS, RangeAnswer, RangeOp,
    RangeQuery, SettingChange, SettingKind,
};

impl Client {
    /// The replication setting of a bucket. Its revision is 0 if the bucket never had one.
    pub async fn replication(&self, bucket: &Bucket) -> Result<Replication, Failure> {
        match self.bucket_setting(bucket, SettingKind::Replication).await? {
            Some(BucketSetting::Replication(setting)) => Ok(*setting),
            _ => Ok(Replication::default()),
        }
    }

    /// Stores `new` under the next revision, unless the setting is no longer `old`. Once this returns `true`, it applies to
    /// every later change.
    pub async fn replace_replication(
        &self,
        bucket: &Bucket,
        old: &Replication,
        mut new: Replication,
    ) -> Result<bool, Failure> {
        self.0.await_versions(REPLICATION_VERSIONS).await?;
        new.revision = old.revision + 1;
        let stored = |setting: &Replication| BucketSetting::Replication(Box::new(setting.clone()));
        let expected = (old.revision > 0).then(|| stored(old));
        if !self.replace_bucket_setting(bucket, expected, SettingChange::Put(stored(&new))).await? {
            return Ok(false);
        }
        self.configure_replication(bucket, &new).await.map(|()| true).map_err(|failure| {
            Failure::unknown(format!(
                "the replication setting is not yet in effect in every range; repeat the request: {failure}"
            ))
        })
    }

    /// Applies a stored replication setting in every range of the bucket. It can be repeated.
    pub async fn configure_replication(
        &self,
        bucket: &Bucket,
        setting: &Replication,
    ) -> Result<(), Failure> {
        let (id, config) = (bucket.row.bucket, Box::new(setting.config(bucket)));
        let op = ReplicationOp::Configure {
            row: bucket.row.clone(),
            revision: setting.revision,
            config,
        };
        self.0.execute_everywhere(&keys_of(id), |_| RangeOp::Replication(id, op.clone())).await
    }

    /// The next versions of a bucket, and the start of the rest. The page is empty only at the end.
    pub async fn replica_versions(
        &self,
        bucket: BucketId,
        mut from: Bookmark,
    ) -> Result<(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>), Failure> {
        self.0.await_versions(REPLICATION_VERSIONS).await?;
        loop {
            let at = KeyPoint::new(bucket, &from.key[..]);
            let query = RangeQuery::Replication(ReplicationQuery::Versions(bucket, from));
            match self.query(&at, query).await? {
                RangeAnswer::Replication(ReplicationAnswer::Versions(page, next)) => match next {
                    Some(next) if page.is_empty() => from = next,
                    next => return Ok((page, next)),
                },
                _ => return Err(Failure::other_answer("a list of replicated versions")),
            }
        }
    }
}
