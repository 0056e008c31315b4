//! Stores the notification rules of a bucket in the root, and then in its ranges.

use super::fan_out::keys_of;
use crate::{Client, Failure};
use ashlar_types::feed::FeedOp;
use ashlar_types::notification::{BucketOrigin, ConsumerOp, Notifications, Rule};
use ashlar_types::{
    Bucket, BucketSetting, NOTIFICATION_VERSIONS, RangeOp, SettingChange, SettingKind,
};

const CONFLICTS_MAX: usize = 8;

impl Client {
    /// Applies a stored notification setting in every range of the bucket. It can be repeated.
    pub async fn subscribe(&self, bucket: &Bucket, setting: &Notifications) -> Result<(), Failure> {
        self.0.await_versions(NOTIFICATION_VERSIONS).await?;
        if !setting.rules.is_empty() {
            self.enable_feed(bucket).await?;
        }
        let (id, origin) = (bucket.row.bucket, BucketOrigin::of(bucket));
        let op = FeedOp::Consumer(id, ConsumerOp::Subscribe { origin, setting: setting.clone() });
        self.0.execute_everywhere(&keys_of(id), |_| RangeOp::Feed(op.clone())).await
    }

    /// Once this returns, the rules apply to every later change.
    pub(super) async fn set_notification_rules(
        &self,
        bucket: &Bucket,
        rules: Vec<Rule>,
    ) -> Result<(), Failure> {
        let Some(setting) = self.store_rules(bucket, rules).await? else { return Ok(()) };
        let applied = async {
            // Only a recording range keeps the revision, and so ignores the older rules of a concurrent request.
            if setting.rules.is_empty() {
                self.enable_feed(bucket).await?;
            }
            self.subscribe(bucket, &setting).await
        };
        applied.await.map_err(|failure| {
            Failure::unknown(format!(
                "the notification rules are not yet in effect in every range; repeat the request: {failure}"
            ))
        })
    }

    /// Stores the rules under the next revision. `None` if there neither are nor were any.
    async fn store_rules(
        &self,
        bucket: &Bucket,
        rules: Vec<Rule>,
    ) -> Result<Option<Notifications>, Failure> {
        let mut setting = Notifications::new(0, rules);
        for _ in 0..CONFLICTS_MAX {
            let stored = self.bucket_setting(bucket, SettingKind::Notifications).await?;
            setting.revision = match &stored {
                Some(BucketSetting::Notifications(stored)) => stored.revision + 1,
                _ if setting.rules.is_empty() => return Ok(None),
                _ => 1,
            };
            self.0.await_versions(NOTIFICATION_VERSIONS).await?;
            let change = SettingChange::Put(BucketSetting::Notifications(setting.clone()));
            if self.replace_bucket_setting(bucket, stored, change).await? {
                return Ok(Some(setting));
            }
        }
        Err(Failure::unavailable("other requests keep changing the notification rules"))
    }
}
