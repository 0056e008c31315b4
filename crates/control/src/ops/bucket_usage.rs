//! Reports the usage and quota of buckets to operators.

use ashlar_client::{Client, Failure};
use ashlar_types::{
    Bucket, BucketName, BucketShare, DecodeError, Profile, Versioned, Versioning, decode,
};
use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Buckets that are counted concurrently. Each count queries every range of the bucket.
const ASKED_AT_ONCE: usize = 16;

/// The usage and quota of one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketUsage {
    /// Its name.
    pub name: BucketName,
    /// Whether it keeps versions.
    pub versioning: Versioning,
    /// Its contents. The ranges are counted at different moments.
    pub held: BucketShare,
    /// How many bytes it may hold; `None`: there is no limit.
    pub limit: Option<u64>,
}

/// The usage of several buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketsReport {
    /// One entry for each bucket.
    pub buckets: Vec<BucketUsage>,
    /// The profiles of the buckets that override the cluster's default.
    pub profiles: BTreeMap<BucketName, Profile>,
}

/// A map without entries, as it is encoded.
const NO_PROFILES: [u8; 1] = [0];

impl Versioned for BucketsReport {
    const NAME: &'static str = "report of buckets";
    const VERSION: u8 = 2;

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        // Version 1 ends before `profiles`.
        (version == 1).then(|| decode(&[&[Self::VERSION], body, &NO_PROFILES].concat()))
    }
}

/// A request to set a bucket's quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetQuota {
    /// The bucket.
    pub bucket: BucketName,
    /// The limit in bytes. `None` removes the quota.
    pub limit: Option<u64>,
}

impl Versioned for SetQuota {
    const NAME: &'static str = "request for a quota";
    const VERSION: u8 = 1;
}

/// Counts all buckets.
pub async fn buckets(client: &Client) -> Result<BucketsReport, Failure> {
    count(client, client.buckets().await?).await
}

/// Counts these buckets.
pub async fn count(client: &Client, buckets: Vec<Bucket>) -> Result<BucketsReport, Failure> {
    let own = client.map_now().await?.profiles;
    let policy = client.storage_policy();
    let profile = |Bucket { name, row, .. }: &Bucket| {
        let of_rule = policy.rules.get(&row.bucket).map(|rule| &rule.profile);
        Some((name.clone(), *of_rule.or_else(|| own.get(&row.bucket))?))
    };
    let profiles = buckets.iter().filter_map(profile).collect();
    // A bucket that is being deleted may disappear before it is counted.
    let open = buckets.into_iter().filter(Bucket::is_open);
    let counted = futures::stream::iter(open.map(|bucket| usage(client, bucket)));
    let buckets = counted.buffered(ASKED_AT_ONCE).try_collect().await?;
    Ok(BucketsReport { buckets, profiles })
}

async fn usage(client: &Client, bucket: Bucket) -> Result<BucketUsage, Failure> {
    let held = client.usage(bucket.row.bucket).await?;
    let limit = client.quota(bucket.row.bucket).await?.limit;
    Ok(BucketUsage { name: bucket.name, versioning: bucket.row.versioning, held, limit })
}
