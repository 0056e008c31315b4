//! The interface between a gateway and the code that links buckets. See `docs/internals/bucket-replication.md`.

use ashlar_s3::Failure;
use ashlar_types::Bucket;
use ashlar_types::replication::{Replication, SourceBucket};
use async_trait::async_trait;

/// Changes the replication setting of a bucket, which involves the other side.
#[async_trait]
pub trait Linker: Send + Sync + 'static {
    /// Contacts the new destinations of `wanted`, and stores its role and rules. After a refusal, the old ones stay.
    async fn set_rules(&self, bucket: &Bucket, wanted: Replication) -> Result<(), Failure>;
    /// Called before the creation of a bucket is acknowledged.
    async fn created(&self, bucket: &Bucket);
    /// See [`ashlar_s3::storage::Storage::accept_source`].
    async fn accept(&self, bucket: &Bucket, source: SourceBucket, site: u16)
    -> Result<(), Failure>;
}
