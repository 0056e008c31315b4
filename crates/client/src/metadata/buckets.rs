//! Looks up, creates and deletes buckets, and changes their versioning.
//!
//! The root holds the directory of buckets. An existing bucket is cached for a second, or for as
//! long as the root does not respond. Missing buckets and buckets that are being deleted are never
//! served from the cache. Correctness does not depend on the cache: each range validates requests
//! against the epoch in its own copy of the bucket's row.

use super::bucket_directory::BUCKET_LIST_VERSIONS;
use super::fan_out::keys_of;
use crate::cluster::deadline::{Deadline, note_progress};
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::identity::{FIRST_ACCOUNT, account_of_owner};
use ashlar_types::journal::{JournalAnswer, JournalQuery};
use ashlar_types::{
    ApplyVersions, Bucket, BucketId, BucketName, BucketSetting, BucketState, Epoch, KeyPoint,
    REFUSED_BUCKETS_APPLY_VERSION, RangeAnswer, RangeOp, RangeQuery, Refusal, RootAnswer,
    RootCommand, RootOp, RootOutcome, RootQuery, RootRefusal, Versioning, bug,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The number of buckets per page.
pub(crate) const PAGE_BUCKETS: u32 = 1000;
/// How long a cache miss waits for an earlier one to fill the cache.
pub(super) const MISS_WAIT: Duration = Duration::from_secs(2);
/// How long the root may take to refresh an expired entry before that entry is used.
pub(crate) const REFRESH_WAIT: Duration = Duration::from_millis(250);

impl Inner {
    /// Reads a bucket from the root and updates the cache.
    async fn fetch_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        let asked = self.host.clock.now();
        let RootAnswer::Bucket(bucket) = self.root_query(RootQuery::Bucket(name.clone())).await?
        else {
            return Err(Failure::other_answer("a bucket"));
        };
        match &bucket {
            Some(bucket) => self.buckets.remember(bucket, asked),
            None => self.buckets.forget(name),
        }
        Ok(bucket)
    }

    /// Falls back on an expired entry, so that an outage of the root does not stop requests to other ranges.
    async fn refresh_bucket(
        self: &Arc<Self>,
        name: &BucketName,
    ) -> Result<Option<Bucket>, Failure> {
        let (inner, owned) = (self.clone(), name.clone());
        let fetching = Box::pin(async move { inner.fetch_missed_bucket(&owned).await });
        let expired = self.buckets.recall_expired(name);
        if expired.is_none() || bug!("silent-root-has-no-bucket") {
            return fetching.await;
        }
        if self.root_is_down.load(Ordering::Relaxed) {
            return Ok(expired);
        }
        // The refresh may outlast this call, and must not use up the request's time.
        let mut fetching = Box::pin(Deadline::new(self.host.clock.clone()).scope(fetching));
        match self.host.clock.timeout(REFRESH_WAIT, &mut fetching).await {
            Ok(Err(Failure::Unavailable { .. })) => {}
            Ok(fetched) => return fetched,
            // A root that is merely slow must still refresh the entry.
            Err(_) => self.spawn("refresh bucket", async move { drop(fetching.await) }),
        }
        self.root_is_down.store(true, Ordering::Relaxed);
        Ok(expired)
    }

    /// Handles a cache miss. If every request of a burst queried the root, the responses would expire before they arrived.
    async fn fetch_missed_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        if let Some(bucket) = self.renew_bucket(name).await? {
            return Ok(Some(bucket));
        }
        let (clock, misses) = (&self.host.clock, &self.buckets.misses);
        let mut turn = misses.try_acquire().ok();
        if turn.is_none() {
            let (arrived, wait) = (clock.now(), self.wait());
            turn = clock
                .timeout(MISS_WAIT.min(wait.limit), misses.acquire())
                .await
                .ok()
                .and_then(Result::ok);
            if let Some(bucket) = self.buckets.recall(name, arrived) {
                return Ok(Some(bucket));
            }
        }
        let fetched = self.fetch_bucket(name).await;
        drop(turn);
        fetched
    }

    /// Reads the bucket with this id from the root.
    pub(super) async fn fetch_bucket_by_id(&self, id: BucketId) -> Result<Option<Bucket>, Failure> {
        if let Some(name) = self.buckets.name_of(id) {
            let bucket = self.fetch_bucket(&name).await?;
            if bucket.as_ref().is_some_and(|bucket| bucket.row.bucket == id) {
                return Ok(bucket);
            }
        }
        if self.uses_versions(BUCKET_LIST_VERSIONS).await? {
            return match self.root_query(RootQuery::Journal(JournalQuery::BucketById(id))).await? {
                RootAnswer::Journal(JournalAnswer::BucketById(bucket)) => Ok(bucket),
                _ => Err(Failure::other_answer("a bucket")),
            };
        }
        let mut after = None;
        loop {
            let page = self.bucket_page(after).await?;
            if let Some(bucket) = page.iter().find(|bucket| bucket.row.bucket == id) {
                return Ok(Some(bucket.clone()));
            }
            let Some(last) = page.last() else {
                return Ok(None);
            };
            after = Some(last.name.as_str().to_owned());
        }
    }

    pub(crate) async fn bucket_page(&self, after: Option<String>) -> Result<Vec<Bucket>, Failure> {
        let query = RootQuery::Buckets { after, limit: PAGE_BUCKETS };
        match self.root_query(query).await? {
            RootAnswer::Buckets(page) => {
                note_progress();
                Ok(page)
            }
            _ => Err(Failure::other_answer("a page of buckets")),
        }
    }

    /// Resolves a bucket epoch mismatch with the range of `at`, which has the epoch `known`. Reads
    /// the bucket from the root, and updates the range if its row is older. Returns the epoch to
    /// retry with, or `None` if the bucket is deleted or being deleted.
    pub(crate) async fn reconcile_bucket(
        &self,
        at: &KeyPoint,
        known: Option<Epoch>,
    ) -> Result<Option<Epoch>, Failure> {
        let Some(bucket) = self.fetch_bucket_by_id(at.bucket).await? else {
            return Ok(None);
        };
        if bucket.row.state == BucketState::Fenced {
            return Ok(None);
        }
        let epoch = bucket.row.epoch;
        if known.is_none_or(|known| known < epoch) {
            self.execute_idempotent(at, RangeOp::SetBucket(bucket.row)).await?;
        }
        Ok(Some(epoch))
    }
}

impl Client {
    /// Creates a bucket. If the name is taken, [`Failure::BucketExists`] holds the existing bucket.
    pub async fn create_bucket(&self, name: &BucketName, owner: &str) -> Result<Bucket, Failure> {
        self.create_bucket_with(name, owner, Vec::new()).await
    }

    /// Creates a bucket and its settings in one step.
    pub async fn create_bucket_with(
        &self,
        name: &BucketName,
        owner: &str,
        mut settings: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure> {
        if name.as_str() == "minio" && account_of_owner(owner) != FIRST_ACCOUNT {
            settings.push(BucketSetting::MinioPathsReserved(()));
        }
        self.create_dated_bucket(name, owner, self.0.host.clock.wall_ms(), settings).await
    }

    /// Creates a bucket with the name, owner and creation time of one in another cluster.
    pub async fn copy_bucket(
        &self,
        original: &Bucket,
        settings: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure> {
        let Bucket { name, owner, created_ms, .. } = original;
        self.create_dated_bucket(name, owner, *created_ms, settings).await
    }

    async fn create_dated_bucket(
        &self,
        name: &BucketName,
        owner: &str,
        created_ms: u64,
        settings: Vec<BucketSetting>,
    ) -> Result<Bucket, Failure> {
        let (bucket, owner) = (BucketId(self.0.host.random.next_u64()), owner.to_owned());
        let op = match settings.iter().map(|setting| setting.kind().apply_version()).max() {
            None => RootOp::CreateBucket { name: name.clone(), bucket, owner, created_ms },
            Some(root) => {
                self.0.await_versions(ApplyVersions { root, ..ApplyVersions::FIRST }).await?;
                RootOp::CreateBucketWith { name: name.clone(), bucket, owner, created_ms, settings }
            }
        };
        let asked = self.0.host.clock.now();
        if let Some(known) = self.0.buckets.recall(name, asked)
            && bug!("name-is-taken-in-memory")
        {
            return Err(Failure::BucketExists(Box::new(known)));
        }
        match self.0.root(op).await {
            Ok(RootOutcome::Bucket(bucket)) => {
                self.0.buckets.remember(&bucket, asked);
                Ok(bucket)
            }
            Ok(_) => Err(Failure::other_answer("creating a bucket")),
            Err(Failure::Root(RootRefusal::BucketExists(bucket))) => {
                Err(Failure::BucketExists(bucket))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Looks up a bucket. The result is at most a second old while the root responds. Absence is
    /// never cached.
    pub async fn bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        match self.0.buckets.recall(name, self.0.host.clock.now()) {
            Some(bucket) if !self.0.host.random.rarely("bucket-forgotten") => Ok(Some(bucket)),
            _ => match self.0.refresh_bucket(name).await {
                Err(Failure::Unavailable { .. }) if bug!("silent-root-has-no-bucket") => Ok(None),
                fetched => fetched,
            },
        }
    }

    /// Reads a bucket from the root, bypassing the cache. Use it when a range has reported that the
    /// cached bucket is gone.
    pub async fn bucket_now(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        self.0.fetch_bucket(name).await
    }

    /// Changes a bucket's versioning state. Once this returns, every range has the new state, so it
    /// applies to all later writes through any gateway (C9).
    pub async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<Bucket, Failure> {
        let Some(found) = self.0.fetch_bucket(name).await? else {
            return Err(Failure::Root(RootRefusal::NoSuchBucket));
        };
        self.set_versioning_of(&found, versioning).await
    }

    /// Like [`Self::set_versioning`], but never affects a later bucket with the same name.
    pub async fn set_versioning_of(
        &self,
        found: &Bucket,
        versioning: Versioning,
    ) -> Result<Bucket, Failure> {
        let name = &found.name;
        self.0.buckets.forget(name);
        let op = RootOp::SetVersioning { name: name.clone(), bucket: found.row.bucket, versioning };
        let RootOutcome::Bucket(bucket) = self.root_attributed(op).await? else {
            return Err(Failure::other_answer("the versioning of a bucket"));
        };
        let set = RangeOp::SetBucket(bucket.row.clone());
        let told = self.for_every_range_of(bucket.row.bucket, &set).await;
        // Repeating the request completes the change. A range is also updated by the next command
        // that meets its old row.
        let half = |failure| {
            Failure::unknown(format!(
                "the versioning change has not reached every range; repeat the request: {failure}"
            ))
        };
        told.map_err(half).map(|()| bucket)
    }

    /// Deletes an empty bucket. The root marks it as being deleted; each range that may hold its
    /// keys checks that it has none and fences the bucket; the root then completes the deletion. If
    /// a range has keys, the deletion is rolled back and fails with `Refused(BucketNotEmpty)`.
    ///
    /// Other requests fail while the bucket is marked. Emptiness is therefore checked first, so
    /// that a rollback is needed only if objects arrive in between.
    pub async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure> {
        let Some(found) = self.0.fetch_bucket(name).await? else {
            return Err(Failure::Root(RootRefusal::NoSuchBucket));
        };
        self.delete_found_bucket(found).await
    }

    /// Deletes a bucket that [`Self::bucket_now`] has just returned, and never a later one with the
    /// same name.
    pub async fn delete_found_bucket(&self, found: Bucket) -> Result<(), Failure> {
        let name = &found.name.clone();
        self.0.buckets.forget(name);
        let bucket = found.row.bucket;
        let (fenced, done) = match found.row.state {
            // Another gateway started this deletion and may have died. Every step is idempotent, so
            // continue it.
            BucketState::Fenced => {
                // Use a new nonce, so that only one of two concurrent requests reports success.
                let done = self.0.root_command(last_step(&found).op);
                (found, done)
            }
            BucketState::Open => {
                self.check_empty(bucket).await?;
                match self.0.root(RootOp::DeleteBucketBegin { name: name.clone(), bucket }).await? {
                    RootOutcome::Bucket(fenced) => {
                        let done = last_step(&fenced);
                        (fenced, done)
                    }
                    _ => return Err(Failure::other_answer("the deletion of a bucket")),
                }
            }
        };
        self.end_deletion(&fenced, &done).await
    }

    /// Fails if any range has an object, version or delete marker of the bucket.
    async fn check_empty(&self, bucket: BucketId) -> Result<(), Failure> {
        let query = RangeQuery::Usage { bucket };
        let checks = self.0.query_bucket(bucket, &query, |answer, _| match answer {
            RangeAnswer::Usage { objects: 0, .. } => Ok(()),
            RangeAnswer::Usage { .. } => Err(Failure::Refused(Refusal::BucketNotEmpty)),
            _ => Err(Failure::other_answer("a bucket usage query")),
        });
        checks.await.map(drop)
    }

    /// The buckets whose deletion has begun and not ended.
    pub async fn buckets_being_deleted(&self) -> Result<Vec<Bucket>, Failure> {
        match self.root_query(RootQuery::BucketsBeingDeleted).await? {
            RootAnswer::Buckets(buckets) => Ok(buckets),
            _ => Err(Failure::other_answer("the buckets that are being deleted")),
        }
    }

    /// Completes the deletion that `seen` shows, if it is still in progress. Never starts a new
    /// one.
    pub async fn finish_deletion(&self, seen: &Bucket) -> Result<(), Failure> {
        match self.0.fetch_bucket(&seen.name).await? {
            Some(now) if now.row == seen.row => {
                match self.end_deletion(&now, &last_step(&now)).await {
                    // The deletion was rolled back, which also ends it.
                    Err(Failure::Refused(Refusal::BucketNotEmpty)) => Ok(()),
                    other => other,
                }
            }
            _ => Ok(()),
        }
    }

    /// Fences every range, then sends `done` to the root. Rolls back if a range is not empty.
    async fn end_deletion(&self, fenced: &Bucket, done: &RootCommand) -> Result<(), Failure> {
        let name = &fenced.name;
        let (bucket, epoch) = (fenced.row.bucket, fenced.row.epoch);
        // The next DeleteBucket or a background job continues the deletion, so it must not be reported as not done (C7).
        let unfinished = |failure: Failure| {
            Failure::unknown(format!("the bucket deletion started but did not finish: {failure}"))
        };
        match self.fence(bucket, epoch).await {
            Ok(()) => {
                // Check now, because the root drops the quota with the bucket.
                let may_have_slices = self.0.may_have_slices(bucket).await;
                self.0.send_root(done).await.map_err(|failure| match failure {
                    Failure::Unavailable { .. } => unfinished(failure),
                    other => other,
                })?;
                if may_have_slices && let Err(failure) = self.0.end_slices(bucket).await {
                    tracing::debug!(%bucket, %failure, "could not release the deleted bucket's quota in every range");
                }
                Ok(())
            }
            Err(Failure::Refused(Refusal::BucketNotEmpty)) => {
                self.roll_back_deletion(name, bucket, epoch).await?;
                Err(Failure::Refused(Refusal::BucketNotEmpty))
            }
            Err(failure) => Err(unfinished(failure)),
        }
    }

    /// Fences the bucket in all its ranges. A fence irreversibly aborts open uploads, so a first
    /// pass makes every range refuse the bucket and confirm that it is empty.
    async fn fence(&self, bucket: BucketId, epoch: Epoch) -> Result<(), Failure> {
        // An older root does not support this query.
        let used = self.0.apply_versions().await;
        if used.is_ok_and(|used| used.ranges >= REFUSED_BUCKETS_APPLY_VERSION) {
            let refuse = RangeOp::RefuseBucket { bucket, epoch };
            self.0.execute_in_empty_bucket(bucket, &refuse).await?;
        }
        self.0.execute_in_empty_bucket(bucket, &RangeOp::FenceBucket { bucket, epoch }).await
    }

    async fn roll_back_deletion(
        &self,
        name: &BucketName,
        bucket: BucketId,
        epoch: Epoch,
    ) -> Result<(), Failure> {
        let roll_back = RootOp::DeleteBucketRollBack { name: name.clone(), bucket, epoch };
        let RootOutcome::Bucket(open) = self.0.root(roll_back).await? else {
            return Err(Failure::other_answer("rolling back a bucket deletion"));
        };
        // Send the whole row, or a range that missed a versioning change would keep its old state
        // for ever. A range that is missed here is updated by the next command that meets its old
        // row.
        self.for_every_range_of(bucket, &RangeOp::SetBucket(open.row)).await
    }

    /// Sends `op` to each range that may hold keys of `bucket`.
    async fn for_every_range_of(&self, bucket: BucketId, op: &RangeOp) -> Result<(), Failure> {
        self.0.execute_everywhere(&keys_of(bucket), |_| op.clone()).await
    }
}

/// The command that completes a deletion. Its nonce is deterministic, so the initiator and a
/// background job that takes over send the same command. The initiator then sees success even if
/// the job was faster.
fn last_step(fenced: &Bucket) -> RootCommand {
    let (bucket, epoch) = (fenced.row.bucket, fenced.row.epoch);
    // The bucket id is random, and the epoch is unique to this deletion.
    let nonce = (u128::from(bucket.0) << 64) | u128::from(epoch.0);
    let op = RootOp::DeleteBucketDone { name: fenced.name.clone(), bucket, epoch };
    RootCommand { nonce, op }
}
