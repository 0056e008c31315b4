//! Enforces an account's limits on stored bytes, objects and open uploads.
//!
//! A gateway adds its own writes to a recent sample of the account's usage. It does not see what other gateways have written since,
//! so the limits are approximate. Unless sampling is slow, a write is refused only on a new sample, so deletions count at once.

use crate::failure::is_stale_bucket;
use ashlar_auth::Auth;
use ashlar_client::{Deadline, Failure, ListUploads};
use ashlar_host::Monotonic;
use ashlar_types::account_quota::{Resource, UNLIMITED};
use ashlar_types::{Bucket, RootRefusal, UploadEntry};
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const RESOURCES: [Resource; 2] = [Resource::StoredBytes, Resource::Objects];
/// A sample is used for this long, or for [`REST_FACTOR`] times as long as it took.
const SAMPLE_LIFE: Duration = Duration::from_secs(1);
const REST_FACTOR: u32 = 10;
/// A sample that takes longer is not repeated early for a write that does not fit.
const SLOW_SAMPLE: Duration = Duration::from_millis(500);
/// How long a write waits for the samples of other writes.
const SAMPLE_WAIT: Duration = Duration::from_secs(10);
/// Uploads are counted by listing them, so this also bounds the work of a sample.
const OPEN_UPLOADS_MAX: u64 = 10_000;
const CONCURRENT_BUCKETS: usize = 16;

/// What is counted. Each has its own samples, so that only a new upload waits for a count of uploads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Counted {
    Stored,
    /// Counted in the place of objects.
    OpenUploads,
}

/// An amount of each of [`RESOURCES`].
type Usage = [u64; 2];

/// The accounts that have such a limit and have written through this gateway.
#[derive(Default)]
pub(crate) struct StorageQuotas(Mutex<BTreeMap<(String, Counted), Arc<Account>>>);

#[derive(Default)]
struct Account {
    sampling: tokio::sync::Mutex<()>,
    estimate: Mutex<Estimate>,
}

#[derive(Default)]
struct Estimate {
    sample: Option<Usage>,
    /// Writes that arrive earlier do not cause another sample.
    resample_from: Monotonic,
    sample_expires: Monotonic,
    in_progress: Usage,
    /// Writes that the sample may have missed. Failed ones count too, because their outcome may be unknown.
    ended: Usage,
}

/// Counts a write as in progress until it is dropped.
pub(crate) struct Reservation(Arc<Account>, Usage);

impl StorageQuotas {
    /// Reserves `growth`, in bytes and objects. Returns `None` for an account without limits.
    pub(crate) async fn reserve(
        &self,
        auth: &Auth,
        id: &str,
        counted: Counted,
        growth: Usage,
    ) -> Result<Option<Reservation>, Failure> {
        let Some(mut limits) = limits_of(auth, id) else { return Ok(None) };
        if counted == Counted::OpenUploads {
            limits[1] = limits[1].min(OPEN_UPLOADS_MAX);
        }
        let account = Arc::clone(self.0.lock().entry((id.to_owned(), counted)).or_default());
        let arrived = auth.host().clock.now();
        let is_usable = arrived < account.estimate.lock().sample_expires
            || account.sampling.try_lock().is_err();
        if is_usable && let Ok(reservation) = account.reserve(growth, limits) {
            return Ok(Some(reservation));
        }
        let sampled = Box::pin(account.sample(auth, id, counted, arrived)).await;
        // During an outage, writes continue within the last estimate.
        account
            .reserve(growth, limits)
            .map(Some)
            .map_err(|refusal| sampled.err().unwrap_or(refusal))
    }
}

impl Account {
    fn reserve(self: &Arc<Self>, growth: Usage, limits: Usage) -> Result<Reservation, Failure> {
        let mut estimate = self.estimate.lock();
        let sample = estimate.sample.ok_or_else(unmeasured)?;
        let total = [estimate.in_progress, estimate.ended, growth].into_iter().fold(sample, add);
        if let Some(at) = (0..RESOURCES.len()).find(|&at| growth[at] > 0 && total[at] > limits[at])
        {
            return Err(Failure::Root(RootRefusal::AccountQuota {
                resource: RESOURCES[at],
                limit: limits[at],
            }));
        }
        estimate.in_progress = add(estimate.in_progress, growth);
        Ok(Reservation(Arc::clone(self), growth))
    }

    /// Takes a sample, unless the last one is recent enough.
    async fn sample(
        &self,
        auth: &Auth,
        id: &str,
        counted: Counted,
        arrived: Monotonic,
    ) -> Result<(), Failure> {
        let clock = &auth.host().clock;
        let _turn =
            clock.timeout(SAMPLE_WAIT, self.sampling.lock()).await.map_err(|_| unmeasured())?;
        if self.estimate.lock().resample_from > arrived {
            return Ok(());
        }
        let (started, included) = (clock.now(), self.estimate.lock().ended);
        // An unavailable range must not use up the time of the write.
        let used = Deadline::new(Arc::clone(clock)).scope(measure(auth, id, counted)).await?;
        let (now, mut estimate) = (clock.now(), self.estimate.lock());
        estimate.sample = Some(used);
        estimate.sample_expires = now + SAMPLE_LIFE.max((now - started) * REST_FACTOR);
        estimate.resample_from =
            if now - started > SLOW_SAMPLE { estimate.sample_expires } else { started };
        estimate.ended = subtract(estimate.ended, included);
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut estimate = self.0.estimate.lock();
        estimate.in_progress = subtract(estimate.in_progress, self.1);
        estimate.ended = add(estimate.ended, self.1);
    }
}

/// The account's limits, if it has any.
pub(crate) fn limits_of(auth: &Auth, id: &str) -> Option<Usage> {
    let limits = RESOURCES.map(|resource| auth.last_known().limit(id, resource));
    (limits != [UNLIMITED; 2]).then_some(limits)
}

async fn measure(auth: &Auth, id: &str, counted: Counted) -> Result<Usage, Failure> {
    if counted == Counted::Stored {
        let used = auth.client().account_storage(id).await?;
        return Ok(RESOURCES.map(|resource| used[&resource]));
    }
    let mut buckets = auth.client().account_buckets(id).await?;
    buckets.retain(Bucket::is_open);
    let mut counts = futures::stream::iter(buckets)
        .map(|bucket| open_uploads(auth, bucket))
        .buffered(CONCURRENT_BUCKETS);
    let mut total = 0;
    while let Some(count) = counts.try_next().await? {
        total += count;
    }
    Ok([0, total])
}

async fn open_uploads(auth: &Auth, bucket: Bucket) -> Result<u64, Failure> {
    let (mut count, mut after_key, mut after_upload) = (0, Vec::new(), None);
    loop {
        let list = ListUploads {
            bucket: bucket.row.bucket,
            bucket_epoch: bucket.row.epoch,
            prefix: Vec::new(),
            delimiter: None,
            after_key,
            after_upload,
            limit: 1000,
        };
        let mut page = match auth.client().list_uploads(list).await {
            Err(failure) if is_stale_bucket(&failure) => return Ok(count),
            page => page?,
        };
        count += page.entries.len() as u64;
        match page.entries.pop() {
            Some(UploadEntry::Upload { key, upload, .. })
                if page.more && count < OPEN_UPLOADS_MAX =>
            {
                (after_key, after_upload) = (key, Some(upload));
            }
            _ => return Ok(count),
        }
    }
}

fn unmeasured() -> Failure {
    Failure::Unavailable { reason: "cannot measure the account's usage of its quota".to_owned() }
}

fn add(left: Usage, right: Usage) -> Usage {
    [0, 1].map(|at| left[at].saturating_add(right[at]))
}

fn subtract(left: Usage, right: Usage) -> Usage {
    [0, 1].map(|at| left[at].saturating_sub(right[at]))
}
