//! The interface between the S3 protocol and the storage behind it.
//!
//! A storage stores, finds and lists objects, and evaluates write conditions at commit (C3). It never
//! sees a header: the rules of the protocol stay in this crate.

pub(crate) mod bucket;
pub(crate) mod buffer;
pub(crate) mod failure;
pub(crate) mod grant;
pub(crate) mod keys;
mod requests;
pub(crate) mod response_memory;
mod results;
pub(crate) mod upload;

pub use failure::Failure;
pub use requests::{
    AbortRequest, AttributeRequest, CompleteRequest, CreateBucketRequest, CreateUploadRequest,
    DeleteRequest, DeleteVersionRequest, GetRequest, ListRequest, LockOptions, PartsRequest, Place,
    PutPartRequest, PutRequest, RedescribeRequest, ReplicaData, ReplicaRequest, RestrictRequest,
    SettingCondition, SettingRequest, TransformRequest,
};
pub use results::{Content, Deleted, Found, Parts, Share, Written};

use ashlar_types::feed::{FeedPage, FeedRequest};
use ashlar_types::identity::account_of_owner;
use ashlar_types::replication::{Bookmark, ReplicaVersion, SourceBucket};
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{
    Attributes, Bucket, BucketName, BucketSetting, ForeignId, ListEntry, ObjectGuard, PageWith,
    SettingKind, UploadEntry, UploadId, VersionEntry, VersionId, VersionName, Versioning,
};
use async_trait::async_trait;
use bucket::BucketSettings;
use keys::KeyService;
use std::sync::Arc;
use upload::Upload;

/// Buckets, objects and multipart uploads.
///
/// Each operation has one method, and a new option becomes a field of its request. An implementation
/// must refuse a setting, attribute or condition that it does not support. A method that is added
/// after a release needs a default, which must also refuse.
#[async_trait]
pub trait Storage: Send + Sync + 'static {
    /// Reserves memory for a request. A request may ask again while it holds some, so the wait must be bounded.
    async fn memory(&self, bytes: u64) -> Result<Share, Failure>;
    /// This storage for one S3 request. It must not use a bucket that
    /// [`Grant::verify`](crate::access::Grant::verify) rejects.
    fn restricted(&self, request: RestrictRequest<'_>) -> Result<Box<dyn Storage>, Failure>;
    /// The keys for server-side encryption; without them, requests for it are refused. A storage that
    /// has them must use [`Upload::take_encryptor`] and [`Upload::etag`].
    fn key_service(&self) -> Option<&dyn KeyService>;

    /// Creates a bucket.
    async fn create_bucket(&self, request: CreateBucketRequest<'_>) -> Result<(), Failure>;
    /// The current state of a bucket that accepts operations.
    async fn bucket(&self, name: &BucketName) -> Result<Bucket, Failure>;
    /// Like [`Storage::bucket`], but the versioning state may be out of date.
    async fn existing_bucket(&self, name: &BucketName) -> Result<Bucket, Failure>;
    /// A bucket, even one that is being deleted. Unless `fresh` is set, it may come from a cache.
    async fn find_bucket(&self, name: &BucketName, fresh: bool) -> Result<Bucket, Failure>;
    /// All buckets, ordered by name.
    async fn buckets(&self) -> Result<Vec<Bucket>, Failure>;
    /// The buckets of one account, ordered by name.
    async fn account_buckets(&self, account: &str) -> Result<Vec<Bucket>, Failure> {
        let mut buckets = self.buckets().await?;
        buckets.retain(|bucket| account_of_owner(&bucket.owner) == account);
        Ok(buckets)
    }
    /// Deletes an empty bucket.
    async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure>;
    /// Sets the versioning state for all writes that start after this call returns.
    async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<(), Failure>;
    /// One setting of a bucket; `None` if it is not set.
    async fn bucket_setting(
        &self,
        name: &BucketName,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure>;
    /// All settings of a bucket. Every S3 request calls this, so the result should be cached.
    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure>;
    /// Changes a setting. Fails with [`Failure::ConditionFailed`] if the condition does not hold.
    async fn change_setting(&self, request: SettingRequest<'_>) -> Result<(), Failure>;

    /// Stores an object. Commits only after `body` has been read and [`Upload::finish`] has verified it.
    async fn put(&self, request: PutRequest<'_>, body: Upload) -> Result<Written, Failure>;
    /// A version and its attributes, from one read. The content of an encrypted object is the
    /// ciphertext of [`Attributes::stored_span`]. An unversioned object is the version `null`.
    async fn get(&self, request: GetRequest<'_>) -> Result<(Found, Attributes), Failure>;
    /// The attributes of a version, and the guard for a change that depends on them.
    async fn inspect(
        &self,
        place: &Place,
        version: Option<VersionName>,
    ) -> Result<(Attributes, ObjectGuard), Failure>;
    /// The id that an imported version had at its source; `None` for any other version.
    async fn foreign_id(
        &self,
        _place: &Place,
        _version: VersionId,
    ) -> Result<Option<ForeignId>, Failure> {
        Ok(None)
    }
    /// Removes an object or, in a versioned bucket, adds a delete marker. A retry gets the same result.
    async fn delete(&self, request: DeleteRequest<'_>) -> Result<Deleted, Failure>;
    /// Removes a version unless it is locked. Succeeds if the version does not exist.
    async fn delete_version(&self, request: DeleteVersionRequest<'_>) -> Result<Deleted, Failure>;
    /// Replaces metadata. Fails with [`Failure::Changed`] if the generation differs or the bucket is versioned.
    async fn redescribe(&self, request: RedescribeRequest<'_>) -> Result<Written, Failure>;
    /// Changes an attribute unless a lock forbids it, and returns the version as in [`Found::version`].
    /// Fails with [`Failure::Changed`] if the guard does not match.
    async fn change_attribute(
        &self,
        request: AttributeRequest<'_>,
    ) -> Result<Option<VersionName>, Failure>;

    /// A page of keys in byte order.
    async fn list(&self, request: ListRequest<'_>) -> Result<PageWith<ListEntry>, Failure>;
    /// A page of versions, ordered by key and then from newest to oldest.
    async fn list_versions(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, Failure>;
    /// A page of open uploads, ordered by key and then by age.
    async fn list_uploads(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<UploadEntry>, Failure>;

    /// The next matches of a search in the bucket `name`.
    async fn search(&self, _name: &BucketName, _query: SearchQuery) -> Result<SearchPage, Failure> {
        Err(crate::S3Error::not_implemented("search").into())
    }

    /// Sends an object to a webhook, and returns its response if that has the status 200.
    async fn transform(
        &self,
        _request: TransformRequest<'_>,
    ) -> Result<http::Response<Content>, Failure> {
        Err(crate::S3Error::not_implemented("transforming an object").into())
    }

    /// The next events of a bucket's change feed.
    async fn read_feed(
        &self,
        _name: &BucketName,
        _request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        Err(crate::S3Error::not_implemented("the change feed").into())
    }

    /// Accepts replicas from another bucket, whose site number is `site`. The bucket must be empty or already linked to it.
    async fn accept_source(
        &self,
        _name: &BucketName,
        _source: SourceBucket,
        _site: u16,
    ) -> Result<(), Failure> {
        Err(crate::S3Error::not_implemented("replication").into())
    }
    /// Merges a change from such a bucket. Returns `false` if it must be sent again with its content.
    async fn put_replica(&self, _request: ReplicaRequest<'_>) -> Result<bool, Failure> {
        Err(crate::S3Error::not_implemented("replication").into())
    }
    /// Keys and versions with their positions, and the start of the rest.
    async fn list_replicas(
        &self,
        _name: &BucketName,
        _from: Bookmark,
    ) -> Result<(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>), Failure> {
        Err(crate::S3Error::not_implemented("replication").into())
    }

    /// Starts an upload.
    async fn create_upload(&self, request: CreateUploadRequest<'_>) -> Result<UploadId, Failure>;
    /// Stores a part, and verifies `body` as [`Storage::put`] does.
    async fn put_part(&self, request: PutPartRequest<'_>, body: Upload)
    -> Result<Written, Failure>;
    /// An upload with a page of its parts, and the upload's attributes.
    async fn parts(&self, request: PartsRequest<'_>) -> Result<(Parts, Attributes), Failure>;
    /// Creates an object from parts. Fails with [`Failure::Changed`] if a part was replaced.
    async fn complete_upload(&self, request: CompleteRequest<'_>) -> Result<Written, Failure>;
    /// Discards an upload and its parts.
    async fn abort_upload(&self, request: AbortRequest<'_>) -> Result<(), Failure>;
}
