//! Aborts multipart uploads that have received no part for too long.
//!
//! A range's leader lists its open uploads once, and again when the least recently used one can be stale. It sends the same
//! command as a client, so the log orders an abort and a completion.
//!
//! An upload is dated by one gateway, whose clock may be wrong. It is therefore aborted only after this node has also seen it
//! as old for a day. A new leader starts that day again.

use super::uploads::page_in_range;
use crate::worker::cluster_time::{TimeNow, millis};
use crate::worker::expiry::ExpiryClock;
use crate::worker::range_scope::{LedRange, PerRange, RangeWorker};
use crate::worker::runner::{Next, Schedule};
use crate::worker::summary::{UNEXPECTED, count_scanned};
use anyhow::{Result, bail};
use ashlar_client::{Client, Failure, ListUploads};
use ashlar_host::{Host, Monotonic};
use ashlar_types::summary::{SummaryAnswer, SummaryQuery};
use ashlar_types::{
    AbortUpload, Bucket, BucketId, Epoch, KeyPoint, RangeAnswer, RangeId, RangeOp, RangeQuery,
    Refusal, UploadEntry, UploadId,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval between checks.
const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// How long an upload must have been seen as old before it is aborted, unless `kept_for` is
/// shorter. An upload that is not seen for this long is presumed to have ended.
const KNOWN_FOR: Duration = Duration::from_secs(24 * 3600);
/// Limits the tracked uploads to a few megabytes. Others wait until an entry is free.
const KNOWN_MAX: usize = 100_000;
const PAGE_UPLOADS: u32 = 1000;
const PAGE_PARTS: u32 = 1000;

pub(crate) struct StaleUploads {
    host: Host,
    client: Client,
    /// How long an open upload may get no part.
    kept_for: Duration,
    known: Known,
    clock: ExpiryClock,
    /// The epoch of each range at its last scan, and the time of the next one.
    scans: BTreeMap<RangeId, (Epoch, Monotonic)>,
}

impl RangeWorker for StaleUploads {
    /// The buckets to scan.
    type Backlog = Vec<BucketId>;
    /// With the date before which an upload is stale.
    type Task = (Vec<BucketId>, u64);
    const NAME: &'static str = "abort stale uploads";
    const SURVEYS_AT_ONCE: usize = 1;
    const ON_CHANGE: bool = true;

    fn schedule(&self) -> Schedule {
        Schedule::every(LOOK_EVERY.min(self.kept_for))
    }

    fn forget(&mut self, range: RangeId) {
        self.scans.remove(&range);
    }

    async fn survey(&self, range: LedRange<'_>) -> Result<Vec<BucketId>> {
        let now = self.host.clock.now();
        if let Some(&(epoch, next)) = self.scans.get(&range.descriptor.id)
            && epoch == range.descriptor.epoch
            && now < next
        {
            range.revisit_after(next - now);
            return Ok(Vec::new());
        }
        match range.summary(SummaryQuery::Uploading).await? {
            SummaryAnswer::Uploading(buckets) => Ok(buckets),
            _ => bail!(UNEXPECTED),
        }
    }

    async fn plan(&mut self, mut ranges: PerRange<Vec<BucketId>>) -> Result<PerRange<Self::Task>> {
        self.known.forget_ended(self.host.clock.now());
        ranges.retain(|(_, buckets)| !buckets.is_empty());
        if ranges.is_empty() {
            return Ok(Vec::new());
        }
        // A new cluster has no time yet. Then nothing is older than 0.
        let (time, kept_ms) = (TimeNow::ask(&self.client).await?, millis(self.kept_for));
        let measured = self.clock.observe(time, self.host.clock.now());
        let cutoff_ms = measured.and_then(|time| time.cutoff_ms(kept_ms)).unwrap_or(0);
        let stale_before_ms = time.for_dates().saturating_sub(kept_ms).max(cutoff_ms);
        Ok(ranges.into_iter().map(|(range, buckets)| (range, (buckets, stale_before_ms))).collect())
    }

    async fn run(&mut self, range: LedRange<'_>, task: Self::Task) -> Result<()> {
        let ((buckets, stale_before_ms), mut oldest_ms) = (task, u64::MAX);
        for id in buckets {
            let Some(bucket) = self.client.bucket_by_id(id).await? else { continue };
            let found_ms = match self.scan(range.start(), &bucket, stale_before_ms).await {
                Ok(found_ms) => found_ms,
                Err(failure) => {
                    tracing::debug!(bucket = %bucket.name, %failure, "cannot list multipart uploads");
                    0
                }
            };
            oldest_ms = oldest_ms.min(found_ms);
        }
        // The rest must end before an upload that begins now can be stale.
        let rest_max = self.kept_for.saturating_sub(LOOK_EVERY);
        let rest = Duration::from_millis(oldest_ms.saturating_sub(stale_before_ms)).min(rest_max);
        self.scans
            .insert(range.descriptor.id, (range.descriptor.epoch, self.host.clock.now() + rest));
        range.revisit_after(rest);
        Ok(())
    }

    fn finish(&mut self, outcome: Result<()>) -> Result<Next> {
        outcome.map(|()| Next::Regular)
    }
}

impl StaleUploads {
    pub(crate) fn new(host: Host, client: Client, kept_for: Duration) -> Self {
        let (known, clock, scans) = Default::default();
        Self { host, client, kept_for, known, clock, scans }
    }

    /// Aborts the stale uploads. Returns a date since which all others have been used.
    async fn scan(
        &mut self,
        start: &KeyPoint,
        bucket: &Bucket,
        stale_before_ms: u64,
    ) -> Result<u64, Failure> {
        let mut oldest_ms = u64::MAX;
        let mut list = ListUploads {
            bucket: bucket.row.bucket,
            bucket_epoch: bucket.row.epoch,
            prefix: Vec::new(),
            delimiter: None,
            after_key: Vec::new(),
            after_upload: None,
            limit: PAGE_UPLOADS,
        };
        loop {
            let page = page_in_range(&self.client, start, list.clone()).await?;
            count_scanned(Self::NAME, page.entries.len() as u64);
            for entry in page.entries {
                let UploadEntry::Upload { key, upload, record } = entry else { continue };
                let at = KeyPoint::new(bucket.row.bucket, &key[..]);
                let is_old = record.created_ms < stale_before_ms
                    && self.known.meet(upload, self.host.clock.now(), self.kept_for.min(KNOWN_FOR));
                let last_part_ms = if is_old { self.last_part_ms(&at, upload).await } else { None };
                if last_part_ms.is_some_and(|last_ms| last_ms < stale_before_ms)
                    && self.abort(bucket, &at, upload).await
                {
                    self.known.0.remove(&upload);
                } else {
                    oldest_ms = oldest_ms.min(last_part_ms.unwrap_or(record.created_ms));
                    // A listing can only continue after an upload that still exists.
                    (list.after_key, list.after_upload) = (key, Some(upload));
                }
            }
            if !page.more {
                return Ok(oldest_ms);
            }
        }
    }

    /// The date of the latest part, or 0 if there is none. `None` if the parts cannot be read.
    async fn last_part_ms(&self, at: &KeyPoint, upload: UploadId) -> Option<u64> {
        let (mut after, mut last_ms) = (0, 0);
        loop {
            let query = RangeQuery::Upload { at: at.clone(), upload, after, limit: PAGE_PARTS };
            let Ok(
                RangeAnswer::Upload { parts, more, .. }
                | RangeAnswer::UploadWith { parts, more, .. },
            ) = self.client.query(at, query).await
            else {
                return None;
            };
            last_ms = parts.iter().map(|part| part.modified_ms).fold(last_ms, u64::max);
            match parts.last() {
                Some(last) if more => after = last.number,
                Some(_) | None => return Some(last_ms),
            }
        }
    }

    /// Returns whether the upload has ended, through this abort or otherwise.
    async fn abort(&self, bucket: &Bucket, at: &KeyPoint, upload: UploadId) -> bool {
        let bucket_epoch = bucket.row.epoch;
        let op = RangeOp::AbortUpload(AbortUpload { at: at.clone(), bucket_epoch, upload });
        match self.client.execute(None, at, op).await {
            Ok(_) => {
                metrics::counter!("ashlar_uploads_expired_total").increment(1);
                tracing::info!(bucket = %bucket.name, %upload, "aborted a stale multipart upload");
                true
            }
            Err(Failure::Refused(Refusal::NoSuchUpload)) => true,
            Err(failure) => {
                tracing::debug!(bucket = %bucket.name, %upload, %failure, "cannot abort a stale multipart upload");
                false
            }
        }
    }
}

/// The uploads that are old by their date, with the times at which this node first and last saw
/// them.
#[derive(Debug, Default)]
struct Known(BTreeMap<UploadId, (Monotonic, Monotonic)>);

impl Known {
    /// Records a sighting, and returns whether the first one was at least `long` ago.
    fn meet(&mut self, upload: UploadId, now: Monotonic, long: Duration) -> bool {
        if self.0.len() >= KNOWN_MAX && !self.0.contains_key(&upload) {
            return false;
        }
        let (first, last) = self.0.entry(upload).or_insert((now, now));
        *last = now;
        now - *first >= long
    }

    fn forget_ended(&mut self, now: Monotonic) {
        self.0.retain(|_, (_, last)| now - *last < KNOWN_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_with_a_wrong_date_has_a_day_all_the_same() {
        let at = |hours: u64| Monotonic(Duration::from_secs(hours * 3600));
        let mut known = Known::default();
        assert!(!known.meet(UploadId(1), at(5), KNOWN_FOR));
        assert!(!known.meet(UploadId(2), at(20), KNOWN_FOR));
        assert!(!known.meet(UploadId(1), at(28), KNOWN_FOR));
        assert!(known.meet(UploadId(1), at(29), KNOWN_FOR));
        known.forget_ended(at(45));
        assert!(known.0.contains_key(&UploadId(1)) && !known.0.contains_key(&UploadId(2)));
    }

    #[test]
    fn no_more_are_remembered_than_there_is_room_for_and_those_have_their_turn() {
        let (start, mut known) = (Monotonic(Duration::ZERO), Known::default());
        for upload in 0..=KNOWN_MAX as u128 {
            known.meet(UploadId(upload), start, KNOWN_FOR);
        }
        assert_eq!(known.0.len(), KNOWN_MAX);
        assert!(known.meet(UploadId(0), start + KNOWN_FOR, KNOWN_FOR));
        assert!(!known.meet(UploadId(KNOWN_MAX as u128), start + KNOWN_FOR, KNOWN_FOR));
    }
}
