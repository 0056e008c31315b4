//! Quotas of buckets: who finds no room in the slice of a range gets it some (`docs/adr/0027`).
//!
//! The root notes one step a bucket at a time, a range does it, the root learns what it came to. A step that was begun and not
//! ended, because whoever began it is gone, is ended by the next one who comes: each part of it may be done again.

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

/// Beside what it needs a range is granted this part of what is free, so that few writes have to ask: fifty grants fill
/// a bucket to less than a thousandth.
const SPARE_PART: u64 = 8;
/// Every range of the bucket is an entry of its own, and two of the root.
const SET_PATIENCE: Duration = Duration::from_secs(45);

/// What a bucket has in one of its ranges.
struct RangeShare {
    interval: Interval,
    share: BucketShare,
}

fn fits(quota: &BucketQuota, bytes: u64) -> bool {
    let total = quota.granted.checked_add(bytes);
    quota.limit.is_none_or(|limit| total.is_some_and(|total| total <= limit))
}

impl Inner {
    /// Gets the range that holds `at` room for `growth` more bytes of a bucket, after it has refused a command that was sent at
    /// `sent`. `false`: since then there was a moment at which the whole bucket had none.
    ///
    /// What another one was granted since may do, but only the first time: it may be another range's, or used by then, and
    /// who always relied on others would starve.
    pub(crate) async fn find_room(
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
            let found = self.ask_for_room(at, growth, lacking).await?;
            match found {
                true => asked.granted = Some(self.host.clock.now()),
                false => asked.full = Some((began, growth)),
            }
            Ok(found)
        };
        let late = |_| Failure::unavailable("timed out reserving space in the bucket quota");
        self.host.clock.timeout(self.wait().limit, asking).await.map_err(late)?
    }

    async fn ask_for_room(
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
                // unless something went from range to range while they were asked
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
            // the range's own comes last: what is taken there has to be granted again
            shares.retain(|range| range.share.idle() > 0);
            shares
                .sort_by_key(|range| (range.interval.contains(at), u64::MAX - range.share.idle()));
            lacking = self.recall(&shares, quota, at, (growth, lacking)).await?;
        }
    }

    /// Takes what is idle from range after range, until what the range of `at` lacks is free. Gives what that is by then.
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

    /// Has a slice changed, and gives the quota behind that. `None`: something else has changed it since it was seen.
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

    /// Ends what was begun, whoever began it.
    async fn settle(&self, mut quota: BucketQuota) -> Result<BucketQuota, Failure> {
        while let Some(step) = &quota.step {
            quota = self.carry_out(step).await?;
        }
        Ok(quota)
    }

    /// Has the range do a step, and tells the root. Gives the quota as it is then.
    async fn carry_out(&self, step: &SliceStep) -> Result<BucketQuota, Failure> {
        let bucket = step.at.bucket;
        let done = self.execute_duty(&step.at, RangeOp::ChangeSlice(step.clone())).await;
        let (changed, next) = match done {
            Ok((Applied::SliceChanged(changed), range)) => (changed, range.interval.end.clone()),
            // The walk must visit the same range again.
            Ok((Applied::SliceIncomplete(changed), _)) => {
                (changed, Some(KeyPoint::new(bucket, [&step.at.key[..], &[0]].concat())))
            }
            Ok(_) => return Err(Failure::other_answer("the step of a quota")),
            Err(Failure::Refused(Refusal::StaleStep)) => return self.quota(bucket).await,
            // it has never met the bucket
            Err(Failure::Refused(Refusal::BucketEpoch { known })) => {
                return match self.agree_on_bucket(&step.at, known).await? {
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

    /// Whether ranges may have slices of a bucket's quota. Where that is not known, they may.
    pub(crate) async fn may_have_slices(&self, bucket: BucketId) -> bool {
        // a root of before could not be told of a quota, and its leader may not know the question
        match self.root_query(RootQuery::ApplyVersions).await {
            Ok(RootAnswer::ApplyVersions(used)) if used.root < QUOTAS.root => false,
            _ => self.quota(bucket).await.map_or(true, |quota| quota.number > 0),
        }
    }

    /// A bucket is gone for good: its ranges give up their slices, so that the empty ones may end. One that does not hear of it
    /// stays, and does no harm.
    pub(crate) async fn end_slices(&self, bucket: BucketId) -> Result<(), Failure> {
        let end = |at: &KeyPoint| {
            let (number, change) = (LAST_SLICE_STEP, SliceChange::End);
            RangeOp::ChangeSlice(SliceStep { at: at.clone(), number, change })
        };
        self.execute_everywhere(&keys_of(bucket), end).await
    }

    /// What a bucket has in each of its ranges, by key.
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
    /// What a bucket has, in all its ranges. Each of them is asked at its own moment.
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

    /// The quota of a bucket.
    pub async fn quota(&self, bucket: BucketId) -> Result<BucketQuota, Failure> {
        self.0.quota(bucket).await
    }

    /// Finishes any change of the quota that has not reached every range.
    pub async fn settle_quota(&self, bucket: BucketId) -> Result<(), Failure> {
        self.0.settled_quota(bucket).await.map(drop)
    }

    /// Limits how many bytes a bucket may hold, or takes the limit back. When this returns every range of it goes by that (D7).
    /// Where it has more already, it keeps that, and takes nothing that makes it larger.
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
            // those who need room wait meanwhile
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
        self.0.host.clock.timeout(SET_PATIENCE, setting).await.map_err(late)?
    }
}
