//! Enforces bucket quotas, which are divided into one *slice* per range (`docs/adr/0027`).
//!
//! A writer that finds its range's slice exhausted requests a grant from the bucket's free quota,
//! recalling unused slices from other ranges if necessary. Each change of a slice is a *step*: the
//! root records it, the range applies it, and the root records the result. A bucket has at most one
//! step at a time. Each part is idempotent, so the next caller completes a step whose initiator has
//! died.

use super::fan_out::keys_of;
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_host::Monotonic;
use ashlar_types::{
    Applied, BucketId, BucketName, BucketQuota, BucketShare, Interval, KeyPoint, LAST_SLICE_STEP,
    QUOTAS, RangeAnswer, RangeOp, RangeQuery, Refusal, RootAnswer, RootOp, RootOutcome, RootQuery,
    RootRefusal, SliceChange, SliceStep,
};
use std::time::Duration;

/// A grant includes this fraction (1/n) of the remaining free quota, so that few writes need one.
/// After fifty grants, less than a thousandth of the quota is left.
const SPARE_PART: u64 = 8;
/// Setting a quota takes one log entry in each range of the bucket, and two in the root for each
/// range.
const SET_QUOTA_TIMEOUT: Duration = Duration::from_secs(45);

/// A bucket's usage and slice in one range.
struct RangeShare {
    interval: Interval,
    share: BucketShare,
}

fn fits(quota: &BucketQuota, bytes: u64) -> bool {
    let total = quota.granted.checked_add(bytes);
    quota.limit.is_none_or(|limit| total.is_some_and(|total| total <= limit))
}

impl Inner {
    /// Obtains quota for `growth` more bytes in the range of `at`, which has rejected a command
    /// sent at `sent`. Returns `false` if the whole bucket was full at some moment since then.
    ///
    /// A grant that another writer has obtained since `sent` is relied on only for the first retry.
    /// It may belong to another range or be used up, so a writer that always relied on others could
    /// starve.
    pub(crate) async fn acquire_quota(
        &self,
        at: &KeyPoint,
        (growth, lacking): (u64, u64),
        sent: Monotonic,
        is_first: bool,
    ) -> Result<bool, Failure> {
        let asking = async {
            let asker = self.askers.of(at.bucket);
            let mut asked = asker.lock().await;
            if is_first && asked.granted.is_some_and(|granted| granted > sent) {
                return Ok(true);
            }
            if asked.full.is_some_and(|(full, bytes)| full > sent && growth >= bytes) {
                return Ok(false);
            }
            let began = self.host.clock.now();
            let found = self.request_quota(at, growth, lacking).await?;
            match found {
                true => asked.granted = Some(self.host.clock.now()),
                false => asked.full = Some((began, growth)),
            }
            Ok(found)
        };
        let late = |_| Failure::unavailable("timed out reserving space in the bucket quota");
        self.host.clock.timeout(self.wait().limit, asking).await.map_err(late)?
    }

    async fn request_quota(
        &self,
        at: &KeyPoint,
        growth: u64,
        mut lacking: u64,
    ) -> Result<bool, Failure> {
        loop {
            let quota = self.settled_quota(at.bucket).await?;
            let Some(limit) = quota.limit else { return Ok(true) };
            if fits(&quota, lacking) {
                let spare = (quota.free() - lacking) / SPARE_PART;
                let grant = SliceChange::Grant(lacking + spare);
                if self.change_slice(&quota, at, grant).await?.is_some() {
                    return Ok(true);
                }
                continue;
            }
            let mut shares = self.shares_of(at.bucket).await?;
            let used = shares.iter().map(|range| range.share.used()).fold(0, u64::saturating_add);
            if used.saturating_add(growth) > limit {
                // The sum is valid only if no quota moved between ranges while they were read.
                let now = self.quota(at.bucket).await?;
                if now.number == quota.number && now.limit == quota.limit {
                    return Ok(false);
                }
                continue;
            }
            let own = shares.iter().find(|range| range.interval.contains(at));
            lacking = own.map_or(lacking, |own| {
                let needed = own.share.used().saturating_add(growth);
                needed.saturating_sub(own.share.slice.unwrap_or(0))
            });
            // Recall the range's own slice last, because it has to be granted again.
            shares.retain(|range| range.share.idle() > 0);
            shares
                .sort_by_key(|range| (range.interval.contains(at), u64::MAX - range.share.idle()));
            lacking = self.recall(&shares, quota, at, (growth, lacking)).await?;
        }
    }

    /// Recalls unused quota from one range after another, until the free quota covers what the
    /// range of `at` lacks. Returns that amount, which grows if its own slice is recalled.
    async fn recall(
        &self,
        idle: &[RangeShare],
        mut quota: BucketQuota,
        at: &KeyPoint,
        (growth, mut lacking): (u64, u64),
    ) -> Result<u64, Failure> {
        for range in idle {
            let start = range.interval.start.clone().max(KeyPoint::new(at.bucket, []));
            if range.interval.contains(at) {
                lacking = growth;
            }
            match self.change_slice(&quota, &start, SliceChange::Recall).await? {
                Some(now) if !fits(&now, lacking) => quota = now,
                Some(_) | None => break,
            }
        }
        Ok(lacking)
    }

    /// Runs one step and returns the resulting quota. `None` if the quota has changed since `seen`.
    async fn change_slice(
        &self,
        seen: &BucketQuota,
        at: &KeyPoint,
        change: SliceChange,
    ) -> Result<Option<BucketQuota>, Failure> {
        let (bucket, after) = (seen.bucket, seen.number);
        let begin = RootOp::BeginSliceStep { bucket, after, at: at.clone(), change };
        match self.root(begin).await {
            Ok(RootOutcome::Quota(quota)) => self.settle(quota).await.map(Some),
            Ok(_) => Err(Failure::other_answer("the change of a quota's slice")),
            Err(Failure::Root(RootRefusal::StaleQuota { .. })) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn quota(&self, bucket: BucketId) -> Result<BucketQuota, Failure> {
        match self.root_query(RootQuery::Quota(bucket)).await? {
            RootAnswer::Quota(quota) => Ok(quota),
            _ => Err(Failure::other_answer("the quota of a bucket")),
        }
    }

    async fn settled_quota(&self, bucket: BucketId) -> Result<BucketQuota, Failure> {
        let quota = self.quota(bucket).await?;
        self.settle(quota).await
    }

    /// Completes any pending steps, whichever client started them.
    async fn settle(&self, mut quota: BucketQuota) -> Result<BucketQuota, Failure> {
        while let Some(step) = &quota.step {
            quota = self.carry_out(step).await?;
        }
        Ok(quota)
    }

    /// Applies a step in its range and reports the result to the root. Returns the resulting quota.
    async fn carry_out(&self, step: &SliceStep) -> Result<BucketQuota, Failure> {
        let bucket = step.at.bucket;
        let done = self.execute_idempotent(&step.at, RangeOp::ChangeSlice(step.clone())).await;
        let (changed, next) = match done {
            Ok((Applied::SliceChanged(changed), range)) => (changed, range.interval.end.clone()),
            // The walk must visit the same range again.
            Ok((Applied::SliceIncomplete(changed), _)) => {
                (changed, Some(KeyPoint::new(bucket, [&step.at.key[..], &[0]].concat())))
            }
            Ok(_) => return Err(Failure::other_answer("the step of a quota")),
            Err(Failure::Refused(Refusal::StaleStep)) => return self.quota(bucket).await,
            // The range has no row for this bucket yet.
            Err(Failure::Refused(Refusal::BucketEpoch { known })) => {
                return match self.reconcile_bucket(&step.at, known).await? {
                    Some(_) => self.quota(bucket).await,
                    None => Err(Failure::Refused(Refusal::BucketFenced)),
                };
            }
            Err(failure) => return Err(failure),
        };
        let next = next.filter(|end| end.bucket == bucket);
        let end = RootOp::EndSliceStep { bucket, number: step.number, changed, next };
        match self.root(end).await {
            Ok(RootOutcome::Quota(quota)) => Ok(quota),
            Ok(_) => Err(Failure::other_answer("the end of a quota's step")),
            Err(Failure::Root(RootRefusal::StaleQuota { .. })) => self.quota(bucket).await,
            Err(failure) => Err(failure),
        }
    }

    /// Whether any range may hold a slice of the bucket's quota. Returns `true` if that cannot be
    /// determined.
    pub(crate) async fn may_have_slices(&self, bucket: BucketId) -> bool {
        // An older root has no quotas, and its leader may not support the query.
        match self.root_query(RootQuery::ApplyVersions).await {
            Ok(RootAnswer::ApplyVersions(used)) if used.root < QUOTAS.root => false,
            _ => self.quota(bucket).await.map_or(true, |quota| quota.number > 0),
        }
    }

    /// Releases the slices of a deleted bucket, so that empty ranges can be merged away. A range
    /// that misses this merely stays.
    pub(crate) async fn end_slices(&self, bucket: BucketId) -> Result<(), Failure> {
        let end = |at: &KeyPoint| {
            let (number, change) = (LAST_SLICE_STEP, SliceChange::End);
            RangeOp::ChangeSlice(SliceStep { at: at.clone(), number, change })
        };
        self.execute_everywhere(&keys_of(bucket), end).await
    }

    /// The bucket's usage and slice in each range, in key order.
    async fn shares_of(&self, bucket: BucketId) -> Result<Vec<RangeShare>, Failure> {
        let query = RangeQuery::Share { bucket };
        let shares = self.query_bucket(bucket, &query, |answer, interval| match answer {
            RangeAnswer::Share(share) => Ok(RangeShare { interval: interval.clone(), share }),
            _ => Err(Failure::other_answer("a bucket's share of a range")),
        });
        shares.await
    }
}

impl Client {
    /// A bucket's total usage. Each range is read at a different moment.
    pub async fn usage(&self, bucket: BucketId) -> Result<BucketShare, Failure> {
        let mut total = BucketShare::default();
        for RangeShare { share, .. } in self.0.shares_of(bucket).await? {
            total.objects = total.objects.saturating_add(share.objects);
            total.bytes = total.bytes.saturating_add(share.bytes);
            total.uploading = total.uploading.saturating_add(share.uploading);
            let slices = total.slice.unwrap_or(0).checked_add(share.slice.unwrap_or(0));
            total.slice = slices.filter(|_| total.slice.is_some() || share.slice.is_some());
        }
        Ok(total)
    }

    /// The bytes that compression saves in a bucket, before erasure coding. Each range is read at a different moment.
    pub async fn saved_bytes(&self, bucket: BucketId) -> Result<u64, Failure> {
        if !self.0.uses_versions(ashlar_types::STORAGE_POLICY_VERSIONS).await? {
            return Ok(0);
        }
        let query = RangeQuery::SavedBytes(bucket);
        let all = self.0.query_bucket(bucket, &query, |answer, _| match answer {
            RangeAnswer::SavedBytes(bytes) => Ok(bytes),
            _ => Err(Failure::other_answer("the bytes saved by compression")),
        });
        Ok(all.await?.into_iter().fold(0, u64::saturating_add))
    }

    /// The quota of a bucket.
    pub async fn quota(&self, bucket: BucketId) -> Result<BucketQuota, Failure> {
        self.0.quota(bucket).await
    }

    /// Finishes any change of the quota that has not reached every range.
    pub async fn settle_quota(&self, bucket: BucketId) -> Result<(), Failure> {
        self.0.settled_quota(bucket).await.map(drop)
    }

    /// Sets or removes the limit on a bucket's bytes. Once this returns, every range enforces it
    /// (D7). A bucket that is already over the limit keeps its data, but rejects writes that would
    /// enlarge it.
    pub async fn set_quota(
        &self,
        name: &BucketName,
        limit: Option<u64>,
    ) -> Result<BucketQuota, Failure> {
        let Some(bucket) = self.bucket_now(name).await? else {
            return Err(Failure::Root(RootRefusal::NoSuchBucket));
        };
        let bucket = bucket.row.bucket;
        let setting = async {
            // Writers on this client that need more quota wait meanwhile.
            let asker = self.0.askers.of(bucket);
            let _asked = asker.lock().await;
            loop {
                let after = self.0.settled_quota(bucket).await?.number;
                let set = RootOp::SetQuota { name: name.clone(), bucket, after, limit };
                match self.0.root(set).await {
                    Ok(RootOutcome::Quota(quota)) => {
                        let half = |failure| {
                            Failure::unknown(format!(
                                "the change has not reached every metadata range yet: {failure}"
                            ))
                        };
                        return self.0.settle(quota).await.map_err(half);
                    }
                    Ok(_) => return Err(Failure::other_answer("the quota of a bucket")),
                    Err(Failure::Root(RootRefusal::StaleQuota { .. })) => {}
                    Err(failure) => return Err(failure),
                }
            }
        };
        let late = |_| Failure::unknown("timed out waiting for a metadata range");
        self.0.host.clock.timeout(SET_QUOTA_TIMEOUT, setting).await.map_err(late)?
    }
}
