//! Overrides every method of `Storage`.

use ashlar_s3::access::BucketSettings;
use ashlar_s3::storage::{
    AbortRequest, AttributeRequest, CompleteRequest, Content, CreateBucketRequest,
    CreateUploadRequest, DeleteRequest, DeleteVersionRequest, Deleted, Failure, Found, GetRequest,
    ListRequest, Parts, PartsRequest, Place, PutPartRequest, PutRequest, RedescribeRequest,
    ReplicaRequest, RestrictRequest, SettingRequest, Share, Storage, TransformRequest, Written,
};
use ashlar_s3::{KeyService, S3Config, S3Service, Upload};
use ashlar_types::feed::{FeedPage, FeedRequest};
use ashlar_types::replication::{Bookmark, ReplicaVersion, SourceBucket};
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{
    Attributes, Bucket, BucketName, BucketSetting, ForeignId, ListEntry, ObjectGuard, PageWith,
    SettingKind, UploadEntry, UploadId, VersionEntry, VersionId, VersionName, Versioning,
};
use async_trait::async_trait;
use std::sync::Arc;

struct Proxy<T>(T);

fn serve(storage: impl Storage, config: S3Config) -> S3Service {
    S3Service::new(Arc::new(Proxy(storage)), config)
}

#[async_trait]
impl<T: Storage> Storage for Proxy<T> {
    async fn memory(&self, bytes: u64) -> Result<Share, Failure> {
        self.0.memory(bytes).await
    }

    fn restricted(&self, request: RestrictRequest<'_>) -> Result<Box<dyn Storage>, Failure> {
        self.0.restricted(request)
    }

    fn key_service(&self) -> Option<&dyn KeyService> {
        self.0.key_service()
    }

    async fn create_bucket(&self, request: CreateBucketRequest<'_>) -> Result<(), Failure> {
        self.0.create_bucket(request).await
    }

    async fn bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.0.bucket(name).await
    }

    async fn existing_bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.0.existing_bucket(name).await
    }

    async fn find_bucket(&self, name: &BucketName, fresh: bool) -> Result<Bucket, Failure> {
        self.0.find_bucket(name, fresh).await
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        self.0.buckets().await
    }

    async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure> {
        self.0.delete_bucket(name).await
    }

    async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<(), Failure> {
        self.0.set_versioning(name, versioning).await
    }

    async fn bucket_setting(
        &self,
        name: &BucketName,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure> {
        self.0.bucket_setting(name, kind).await
    }

    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure> {
        self.0.bucket_settings(bucket).await
    }

    async fn change_setting(&self, request: SettingRequest<'_>) -> Result<(), Failure> {
        self.0.change_setting(request).await
    }

    async fn put(&self, request: PutRequest<'_>, body: Upload) -> Result<Written, Failure> {
        self.0.put(request, body).await
    }

    async fn get(&self, request: GetRequest<'_>) -> Result<(Found, Attributes), Failure> {
        self.0.get(request).await
    }

    async fn inspect(
        &self,
        place: &Place,
        version: Option<VersionName>,
    ) -> Result<(Attributes, ObjectGuard), Failure> {
        self.0.inspect(place, version).await
    }

    async fn foreign_id(
        &self,
        place: &Place,
        version: VersionId,
    ) -> Result<Option<ForeignId>, Failure> {
        self.0.foreign_id(place, version).await
    }

    async fn delete(&self, request: DeleteRequest<'_>) -> Result<Deleted, Failure> {
        self.0.delete(request).await
    }

    async fn delete_version(&self, request: DeleteVersionRequest<'_>) -> Result<Deleted, Failure> {
        self.0.delete_version(request).await
    }

    async fn redescribe(&self, request: RedescribeRequest<'_>) -> Result<Written, Failure> {
        self.0.redescribe(request).await
    }

    async fn change_attribute(
        &self,
        request: AttributeRequest<'_>,
    ) -> Result<Option<VersionName>, Failure> {
        self.0.change_attribute(request).await
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<PageWith<ListEntry>, Failure> {
        self.0.list(request).await
    }

    async fn list_versions(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        self.0.list_versions(request).await
    }

    async fn list_uploads(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<UploadEntry>, Failure> {
        self.0.list_uploads(request).await
    }

    async fn search(&self, name: &BucketName, query: SearchQuery) -> Result<SearchPage, Failure> {
        self.0.search(name, query).await
    }

    async fn transform(
        &self,
        request: TransformRequest<'_>,
    ) -> Result<http::Response<Content>, Failure> {
        self.0.transform(request).await
    }

    async fn read_feed(
        &self,
        name: &BucketName,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        self.0.read_feed(name, request).await
    }

    async fn accept_source(
        &self,
        name: &BucketName,
        source: SourceBucket,
        site: u16,
    ) -> Result<(), Failure> {
        self.0.accept_source(name, source, site).await
    }

    async fn put_replica(&self, request: ReplicaRequest<'_>) -> Result<bool, Failure> {
        self.0.put_replica(request).await
    }

    async fn list_replicas(
        &self,
        name: &BucketName,
        from: Bookmark,
    ) -> Result<(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>), Failure> {
        self.0.list_replicas(name, from).await
    }

    async fn create_upload(&self, request: CreateUploadRequest<'_>) -> Result<UploadId, Failure> {
        self.0.create_upload(request).await
    }

    async fn put_part(
        &self,
        request: PutPartRequest<'_>,
        body: Upload,
    ) -> Result<Written, Failure> {
        self.0.put_part(request, body).await
    }

    async fn parts(&self, request: PartsRequest<'_>) -> Result<(Parts, Attributes), Failure> {
        self.0.parts(request).await
    }

    async fn complete_upload(&self, request: CompleteRequest<'_>) -> Result<Written, Failure> {
        self.0.complete_upload(request).await
    }

    async fn abort_upload(&self, request: AbortRequest<'_>) -> Result<(), Failure> {
        self.0.abort_upload(request).await
    }
}
