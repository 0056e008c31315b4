//! Samples the bytes that each account stores, for its daily usage.

use ashlar_client::{Client, Failure};
use ashlar_types::Bucket;
use ashlar_types::identity::account_of_owner;
use ashlar_types::metering::UsageRows;
use futures::{StreamExt as _, TryStreamExt as _};

const CONCURRENT_BUCKETS: usize = 16;

/// The current size of the objects and versions of one account or of all, as rows for `day`.
pub async fn sample(client: &Client, day: u64, only: Option<&str>) -> Result<UsageRows, Failure> {
    let mut buckets = match only {
        Some(account) => client.account_buckets(account).await?,
        None => client.buckets().await?,
    };
    buckets.retain(Bucket::is_open);
    let mut sizes = futures::stream::iter(buckets)
        .map(|bucket| async move {
            client.usage(bucket.row.bucket).await.map(|held| (bucket.owner, held.bytes))
        })
        .buffered(CONCURRENT_BUCKETS);
    let mut rows = UsageRows::new();
    while let Some((owner, bytes)) = sizes.try_next().await? {
        rows.entry((day, account_of_owner(&owner).to_owned())).or_default().stored_bytes += bytes;
    }
    Ok(rows)
}
