//! Finishes interrupted bucket deletions. Until a deletion ends, requests for the name get 409.
//!
//! The root leader periodically lists the buckets that are being deleted, and resumes any deletion
//! that it sees twice at the same epoch. Every step is idempotent, so this is safe even if the node
//! that started the deletion is still running it.

use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_client::Client;
use ashlar_types::{BucketId, Epoch};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval between checks. It is longer than an uninterrupted deletion takes.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The worker that finishes interrupted bucket deletions.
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
    /// Resumes the deletions that were already in `seen`, and returns all pending deletions.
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
