//! The interface between a gateway and the migration engine. See `docs/internals/migration.md`.

use ashlar_s3::storage::{ListRequest, Storage};
use ashlar_s3::{Failure, Upload};
use ashlar_types::{Applied, Bucket, Checksum, Content, KeyPoint, RangeOp};
use async_trait::async_trait;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Brings keys up to date with the source of a migration before a request uses them.
#[async_trait]
pub trait Settler: Send + Sync + 'static {
    /// Whether the bucket has a migration in any phase. Every write and listing calls this.
    fn is_migrating(&self, bucket: &Bucket) -> bool;
    /// Settles a key. Returns `false`, and leaves the key unsettled, if it exists in neither store.
    async fn before_read(&self, bucket: &Bucket, key: &str) -> Result<bool, Failure>;
    /// Settles a key. Fails if clients may not write to the bucket yet.
    async fn before_write(&self, bucket: &Bucket, key: &str) -> Result<(), Failure>;
    /// Settles the differences in one page. Returns the last key or common prefix up to which a local
    /// listing is now correct, or `None` if it is correct to its end.
    async fn before_list(
        &self,
        bucket: &Bucket,
        list: ListRequest<'_>,
        all_versions: bool,
    ) -> Result<Option<Vec<u8>>, Failure>;
}

/// Stores imported content within the gateway's memory budget and the account's quota.
#[derive(Clone)]
pub struct Importer(pub(crate) Arc<dyn Stage>);

impl Importer {
    /// The local storage. It never calls the [`Settler`].
    pub fn storage(&self) -> &dyn Storage {
        self.0.as_ref()
    }

    /// Writes `body` to the data nodes, and reserves quota for it and for `objects` new objects.
    pub async fn stage(
        &self,
        bucket: &Bucket,
        body: Upload,
        objects: u64,
    ) -> Result<Staged, Failure> {
        self.0.stage(bucket, body, objects).await
    }
}

#[async_trait]
pub(crate) trait Stage: Storage {
    async fn stage(&self, bucket: &Bucket, body: Upload, objects: u64) -> Result<Staged, Failure>;
}

type Commit = BoxFuture<'static, Result<Applied, ashlar_client::Failure>>;

/// Stored content that no record refers to yet. Dropping it frees the content.
pub struct Staged {
    /// Its location.
    pub content: Content,
    /// The MD5 digest of the plaintext.
    pub md5: [u8; 16],
    /// The checksum that the body computed.
    pub checksum: Option<Checksum>,
    pub(crate) commit: Box<dyn FnOnce(KeyPoint, RangeOp) -> Commit + Send>,
}

impl Staged {
    /// Executes the command that refers to the content.
    pub async fn commit(
        self,
        at: KeyPoint,
        op: RangeOp,
    ) -> Result<Applied, ashlar_client::Failure> {
        (self.commit)(at, op).await
    }
}
