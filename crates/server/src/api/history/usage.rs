//! Measures the histories of many buckets. The node's cache of settings tells which buckets ever had one, and only
//! their ranges are queried.

use crate::api::services::Services;
use ashlar_client::Failure;
use ashlar_control::ops::bucket_usage::BucketUsage;
use ashlar_types::{Bucket, BucketShare};
use futures::{StreamExt as _, TryStreamExt as _};

const CONCURRENT_BUCKETS: usize = 16;

/// What only the history of a bucket keeps.
pub(in crate::api) struct HistoryUsage {
    pub(in crate::api) bucket: Bucket,
    pub(in crate::api) versions: u64,
    pub(in crate::api) bytes: u64,
}

/// The histories that are not empty, in the order of `buckets`. `counted` is sorted by name.
pub(in crate::api) async fn measure(
    services: &Services,
    buckets: Vec<Bucket>,
    counted: &[BucketUsage],
) -> Result<Vec<HistoryUsage>, Failure> {
    let mut used: Vec<(Bucket, BucketShare)> = Vec::new();
    for bucket in buckets {
        let Ok(at) = counted.binary_search_by(|one| one.name.cmp(&bucket.name)) else { continue };
        if counted[at].held.objects > 0 {
            used.push((bucket, counted[at].held));
        }
    }
    let queries = used.into_iter().map(|(bucket, total)| measure_one(services, bucket, total));
    let found: Vec<Option<HistoryUsage>> =
        futures::stream::iter(queries).buffered(CONCURRENT_BUCKETS).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

async fn measure_one(
    services: &Services,
    bucket: Bucket,
    total: BucketShare,
) -> Result<Option<HistoryUsage>, Failure> {
    match services.auth.bucket_settings(&bucket).await {
        Ok(settings) if settings.history().is_some() => {}
        // The root refuses if the bucket has just been deleted.
        Ok(_) | Err(Failure::Root(_)) => return Ok(None),
        Err(failure) => return Err(failure),
    }
    let (versions, bytes) = services.client.history_usage(bucket.row.bucket).await?;
    // The total was counted earlier, and its part must not exceed it.
    let (versions, bytes) = (versions.min(total.objects), bytes.min(total.bytes));
    Ok((versions > 0).then_some(HistoryUsage { bucket, versions, bytes }))
}
