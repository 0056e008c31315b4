//! Implements the traits for migration, replication and transforms.

use ashlar_flow::engine::{Origin, Origins};
use ashlar_flow::source::{Body, ListQuery, Listing, Read, Source, SourceError};
use ashlar_gateway::migration::Settler;
use ashlar_gateway::replication::Linker;
use ashlar_gateway::transform::Transformer;
use ashlar_s3::storage::{ListRequest, TransformRequest};
use ashlar_s3::{Content, Failure};
use ashlar_types::lock::Retention;
use ashlar_types::replication::{Replication, SourceBucket};
use ashlar_types::{Bucket, Tags};
use async_trait::async_trait;
use http::HeaderMap;

struct Proxy<T>(T);

#[async_trait]
impl<T: Origins> Origins for Proxy<T> {
    fn is_migrating(&self, bucket: &Bucket) -> bool {
        self.0.is_migrating(bucket)
    }

    async fn origin(&self, bucket: &Bucket) -> Result<Origin, String> {
        self.0.origin(bucket).await
    }

    async fn record_losses(&self, bucket: &Bucket, losses: &[String]) -> Result<(), String> {
        self.0.record_losses(bucket, losses).await
    }
}

#[async_trait]
impl<T: Source> Source for Proxy<T> {
    async fn list_versions(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        self.0.list_versions(list).await
    }

    async fn list_objects(&self, list: ListQuery<'_>) -> Result<Listing, SourceError> {
        self.0.list_objects(list).await
    }

    async fn head(&self, read: Read<'_>) -> Result<HeaderMap, SourceError> {
        self.0.head(read).await
    }

    async fn get(&self, read: Read<'_>) -> Result<(HeaderMap, Body), SourceError> {
        self.0.get(read).await
    }

    async fn tags(&self, read: Read<'_>) -> Result<Tags, SourceError> {
        self.0.tags(read).await
    }

    async fn retention(&self, read: Read<'_>) -> Result<Option<Retention>, SourceError> {
        self.0.retention(read).await
    }

    async fn legal_hold(&self, read: Read<'_>) -> Result<Option<bool>, SourceError> {
        self.0.legal_hold(read).await
    }
}

#[async_trait]
impl<T: Settler> Settler for Proxy<T> {
    fn is_migrating(&self, bucket: &Bucket) -> bool {
        self.0.is_migrating(bucket)
    }

    async fn before_read(&self, bucket: &Bucket, key: &str) -> Result<bool, Failure> {
        self.0.before_read(bucket, key).await
    }

    async fn before_write(&self, bucket: &Bucket, key: &str) -> Result<(), Failure> {
        self.0.before_write(bucket, key).await
    }

    async fn before_list(
        &self,
        bucket: &Bucket,
        list: ListRequest<'_>,
        all_versions: bool,
    ) -> Result<Option<Vec<u8>>, Failure> {
        self.0.before_list(bucket, list, all_versions).await
    }
}

#[async_trait]
impl<T: Linker> Linker for Proxy<T> {
    async fn set_rules(&self, bucket: &Bucket, wanted: Replication) -> Result<(), Failure> {
        self.0.set_rules(bucket, wanted).await
    }

    async fn created(&self, bucket: &Bucket) {
        self.0.created(bucket).await;
    }

    async fn accept(
        &self,
        bucket: &Bucket,
        source: SourceBucket,
        site: u16,
    ) -> Result<(), Failure> {
        self.0.accept(bucket, source, site).await
    }
}

#[async_trait]
impl<T: Transformer> Transformer for Proxy<T> {
    async fn transform(
        &self,
        request: TransformRequest<'_>,
    ) -> Result<http::Response<Content>, Failure> {
        self.0.transform(request).await
    }
}
