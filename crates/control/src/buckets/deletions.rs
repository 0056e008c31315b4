//! Bucket deletions whose driver has died are brought to their end: until then the bucket's name answers 409.
//!
//! The root's leader looks for buckets that are being deleted. One that is found again under the same epoch has had time
//! enough: its deletion is gone on with. Each step may be repeated, and may be done by a driver that lives after all.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::Client;
use ashlar_types::{BucketId, Epoch};
use std::collections::BTreeSet;
use std::time::Duration;

/// Between two looks: longer than a deletion takes whose driver lives.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Ends what others have begun.
pub(crate) struct Deletions {
    pub(crate) client: Client,
}

impl Worker for Deletions {
    type State = BTreeSet<(BucketId, Epoch)>;
    const NAME: &'static str = "finish bucket deletions";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY)
    }

    async fn step(&mut self, seen: &mut Self::State, _: Step) -> anyhow::Result<Next> {
        *seen = self.look(seen).await;
        Ok(Next::Regular)
    }
}

impl Deletions {
    /// Goes on with the deletions that were under way at the last look too; gives those that are.
    async fn look(&self, seen: &BTreeSet<(BucketId, Epoch)>) -> BTreeSet<(BucketId, Epoch)> {
        let buckets = match self.client.buckets_being_deleted().await {
            Ok(buckets) => buckets,
            Err(failure) => {
                tracing::debug!(%failure, "cannot list pending bucket deletions");
                return BTreeSet::new();
            }
        };
        for bucket in &buckets {
            if !seen.contains(&(bucket.row.bucket, bucket.row.epoch)) {
                continue;
            }
            match self.client.finish_deletion(bucket).await {
                Ok(()) => {
                    tracing::info!(bucket = %bucket.name, "finished an interrupted bucket deletion");
                }
                Err(failure) => {
                    tracing::warn!(bucket = %bucket.name, %failure, "cannot finish an interrupted bucket deletion; retrying");
                }
            }
        }
        buckets.iter().map(|bucket| (bucket.row.bucket, bucket.row.epoch)).collect()
    }
}
