//! Enables a change feed in the ranges that lack it although the bucket has the setting: after an interrupted request, or a recovery.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::{Client, Failure};
use ashlar_types::feed::{FeedRequest, FeedStart};
use ashlar_types::{Bucket, SettingKind};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);
/// Between checks whether this node leads the root, so that a new leader starts soon.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct FeedStarts {
    pub(crate) client: Client,
}

impl Worker for FeedStarts {
    type State = ();
    const NAME: &'static str = "start change feeds";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(IDLE_INTERVAL)
    }

    async fn step(&mut self, (): &mut (), _: Step) -> anyhow::Result<Next> {
        for bucket in self.client.buckets().await? {
            if let Err(failure) = self.start(&bucket).await {
                tracing::debug!(bucket = %bucket.name, %failure, "cannot check a change feed");
            }
        }
        Ok(Next::After(INTERVAL))
    }
}

impl FeedStarts {
    async fn start(&self, bucket: &Bucket) -> Result<(), Failure> {
        if self.client.bucket_setting(bucket, SettingKind::ChangeFeed).await?.is_some() {
            // A read without a cursor sends a command only if some range is not recording.
            self.client.read_feed(bucket, &FeedRequest::new(FeedStart::Latest(Vec::new()))).await?;
        }
        Ok(())
    }
}
