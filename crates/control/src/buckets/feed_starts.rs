//! Brings the ranges of a bucket in line with its change feed and notification settings, after an interrupted request or a recovery.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_auth::Auth;
use ashlar_client::Failure;
use ashlar_types::feed::{FeedRequest, FeedStart};
use ashlar_types::{Bucket, BucketId, BucketSetting, BucketState, SettingKind};
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);
/// Between checks whether this node leads the root, so that a new leader starts soon.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct FeedStarts {
    pub(crate) auth: Auth,
}

impl Worker for FeedStarts {
    /// The revision of each bucket's notification setting that this leader has sent to all ranges.
    type State = BTreeMap<BucketId, u64>;
    const NAME: &'static str = "start change feeds";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(IDLE_INTERVAL)
    }

    async fn step(&mut self, sent: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        let buckets = self.auth.client().buckets().await?;
        let earlier = std::mem::take(sent);
        for bucket in buckets.iter().filter(|bucket| bucket.row.state == BucketState::Open) {
            let id = bucket.row.bucket;
            match Box::pin(self.start(bucket, earlier.get(&id).copied())).await {
                Ok(revision) => sent.extend(revision.map(|revision| (id, revision))),
                Err(failure) => {
                    tracing::warn!(bucket = %bucket.name, %failure, "cannot verify that all ranges record the bucket's changes; retrying in a minute");
                }
            }
        }
        Ok(Next::After(INTERVAL))
    }
}

impl FeedStarts {
    /// Returns the revision of the notification setting, which every range has then.
    async fn start(&self, bucket: &Bucket, sent: Option<u64>) -> Result<Option<u64>, Failure> {
        let (client, settings) = (self.auth.client(), self.auth.bucket_settings(bucket).await?);
        if settings.get(SettingKind::ChangeFeed).is_some() {
            // A read without a cursor sends a command only if some range is not recording.
            client.read_feed(bucket, &FeedRequest::new(FeedStart::Latest(Vec::new()))).await?;
        }
        let Some(BucketSetting::Notifications(setting)) = settings.get(SettingKind::Notifications)
        else {
            return Ok(None);
        };
        if sent != Some(setting.revision) {
            client.subscribe(bucket, setting).await?;
        }
        Ok(Some(setting.revision))
    }
}
