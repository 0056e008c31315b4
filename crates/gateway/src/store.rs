//! The backend of the S3 side over a cluster: buckets by name, streams in and out, one command a write.
//!
//! A bucket that never kept versions is asked as it was before there were any: nodes of earlier releases know nothing else.
//! Of that, memory is no proof; where it would make a difference, the bucket is looked at again.

mod buckets;
mod delete;
mod feed;
mod list;
mod metadata;
mod migration;
mod multipart;
mod notifications;
mod quota;
mod read;
mod replication;
mod write;

use crate::admission::Admission;
use crate::cluster::Cluster;
use crate::failure::translate;
use crate::fairness::ticket;
use crate::md5_lanes::Md5Lanes;
use crate::migration::Settler;
use crate::replication::Linker;
use crate::spool::Spool;
use crate::storage_quota::StorageQuotas;
use crate::transform::Transformer;
use ashlar_auth::Auth;
use ashlar_client::with_principal;
use ashlar_host::Host;
use ashlar_s3::access::{BucketSettings, Grant};
use ashlar_s3::history::PastBucket;
use ashlar_s3::storage::{
    AbortRequest, AttributeRequest, CompleteRequest, CreateBucketRequest, CreateUploadRequest,
    DeleteRequest, DeleteVersionRequest, GetRequest, ListRequest, LockOptions, PartsRequest,
    PutPartRequest, PutRequest, RedescribeRequest, ReplicaRequest, RestrictRequest, SettingRequest,
    Storage, TransformRequest,
};
use ashlar_s3::{
    Content, Deleted, Failure, Found, KeyService, Parts, Place, S3Error, Share, Upload, Written,
};
use ashlar_types::feed::{FeedPage, FeedRequest, Requester};
use ashlar_types::lock::LockCheck;
use ashlar_types::replication::{Bookmark, ReplicaVersion, SourceBucket};
use ashlar_types::search::{SearchPage, SearchQuery};
use ashlar_types::{
    AbortUpload, Attributes, Bucket, BucketName, BucketSetting, ForeignId, ListEntry, ObjectGuard,
    ObjectId, PageWith, RangeOp, SettingKind, UploadEntry, UploadId, VersionEntry, VersionId,
    VersionName, Versioning, bug,
};
use async_trait::async_trait;
use buckets::usable;
use std::sync::{Arc, OnceLock};

/// See the module.
pub(crate) struct Store<C> {
    pub(crate) host: Host,
    pub(crate) cluster: Arc<C>,
    /// If unset, every request reads its bucket's settings from the root.
    pub(crate) auth: Arc<OnceLock<Auth>>,
    pub(crate) settler: Arc<OnceLock<Arc<dyn Settler>>>,
    pub(crate) linker: Arc<OnceLock<Arc<dyn Linker>>>,
    pub(crate) transformer: Arc<OnceLock<Arc<dyn Transformer>>>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) spool: Option<Arc<Spool>>,
    pub(crate) md5: Md5Lanes,
    pub(crate) quotas: Arc<StorageQuotas>,
    /// In the copy that serves one request: the buckets that it may use.
    pub(crate) grant: Option<Arc<Grant>>,
    /// In the copy that serves one write: who sent it.
    pub(crate) requester: Option<Arc<Requester>>,
    /// In the copy that serves one request: the bucket name that stands for a past state.
    pub(crate) past: Option<Arc<PastBucket>>,
}

impl<C> Clone for Store<C> {
    fn clone(&self) -> Self {
        Self {
            auth: Arc::clone(&self.auth),
            host: self.host.clone(),
            cluster: Arc::clone(&self.cluster),
            admission: Arc::clone(&self.admission),
            spool: self.spool.clone(),
            md5: self.md5.clone(),
            quotas: Arc::clone(&self.quotas),
            grant: self.grant.clone(),
            requester: self.requester.clone(),
            past: self.past.clone(),
            settler: Arc::clone(&self.settler),
            linker: Arc::clone(&self.linker),
            transformer: Arc::clone(&self.transformer),
        }
    }
}

fn unexpected(asked: &str) -> Failure {
    Failure::Internal(format!("unexpected response from the cluster to {asked}"))
}

impl<C: Cluster> Store<C> {
    fn object_id(&self) -> ObjectId {
        ObjectId(self.host.random.next_u128())
    }

    fn lock_check(&self, options: LockOptions) -> LockCheck {
        LockCheck { now_ms: self.now_ms(), bypass_governance: options.bypass_governance }
    }

    /// The ARN of the caller who sent this write, or empty.
    fn principal(&self) -> &str {
        self.requester.as_ref().map_or("", |requester| requester.principal.as_str())
    }

    fn now_ms(&self) -> u64 {
        self.host.clock.wall_ms()
    }

    /// The time of a write. Lifecycle ages count from it, so a slow local clock must not set it.
    fn write_time_ms(&self) -> u64 {
        self.now_ms().max(self.cluster.majority_clock_ms())
    }
}

#[async_trait]
impl<C: Cluster> Storage for Store<C> {
    async fn memory(&self, bytes: u64) -> Result<Share, Failure> {
        ticket::hold_turn().await;
        Ok(Box::new(self.admission.admit(bytes).await?))
    }

    fn restricted(&self, request: RestrictRequest<'_>) -> Result<Box<dyn Storage>, Failure> {
        let (grant, requester) = (Some(Arc::clone(request.grant)), request.requester.cloned());
        Ok(Box::new(Self { grant, requester, past: request.past.cloned(), ..self.clone() }))
    }

    fn key_service(&self) -> Option<&dyn KeyService> {
        Some(self.auth.get()?)
    }

    async fn create_bucket(&self, request: CreateBucketRequest<'_>) -> Result<(), Failure> {
        let CreateBucketRequest { bucket, owner, settings, .. } = request;
        let created =
            self.cluster.create_bucket(bucket, owner, settings).await.map_err(translate)?;
        if let Some(linker) = self.linker.get() {
            linker.created(&created).await;
        }
        Ok(())
    }

    async fn bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.bucket_now(name).await
    }

    async fn existing_bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        if bug!("bucket-looked-up-in-memory") {
            return self.bucket_seen(name).await;
        }
        usable(self.granted(self.cluster.existing_bucket(self.real_name(name)).await).await?)
    }

    async fn find_bucket(&self, name: &BucketName, fresh: bool) -> Result<Bucket, Failure> {
        let name = self.real_name(name);
        let found = if fresh { self.cluster.bucket_now(name) } else { self.cluster.bucket(name) };
        self.granted(found.await).await
    }

    async fn account_buckets(&self, account: &str) -> Result<Vec<Bucket>, Failure> {
        self.cluster.account_buckets(account).await.map_err(translate)
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        self.cluster.buckets().await.map_err(translate)
    }

    async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure> {
        self.cluster.delete_bucket(self.find_bucket(name, true).await?).await.map_err(translate)
    }

    async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<(), Failure> {
        let bucket = self.bucket_now(name).await?;
        let change = self.cluster.set_versioning(&bucket, versioning);
        with_principal(self.principal(), change).await.map(|_| ()).map_err(translate)
    }

    async fn bucket_setting(
        &self,
        name: &BucketName,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure> {
        let settings = match self.bucket_settings(&self.bucket_seen(name).await?).await {
            Err(Failure::NoSuchBucket) => self.bucket_settings(&self.bucket_now(name).await?).await,
            settings => settings,
        };
        Ok(settings?.get(kind).cloned())
    }

    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure> {
        if let Some(auth) = self.auth.get() {
            return auth.bucket_settings(bucket).await.map_err(translate);
        }
        let settings = self.cluster.bucket_settings(bucket).await.map_err(translate)?;
        Ok(Arc::new(settings.into_iter().collect()))
    }

    async fn change_setting(&self, request: SettingRequest<'_>) -> Result<(), Failure> {
        with_principal(self.principal(), self.write_setting(request)).await
    }

    async fn put(&self, request: PutRequest<'_>, body: Upload) -> Result<Written, Failure> {
        self.write_object(request, body).await
    }

    async fn get(&self, request: GetRequest<'_>) -> Result<(Found, Attributes), Failure> {
        self.read(request).await
    }

    async fn foreign_id(
        &self,
        place: &Place,
        version: VersionId,
    ) -> Result<Option<ForeignId>, Failure> {
        self.read_foreign_id(place, version).await
    }

    async fn inspect(
        &self,
        place: &Place,
        version: Option<VersionName>,
    ) -> Result<(Attributes, ObjectGuard), Failure> {
        self.read_attributes(place, version).await
    }

    async fn delete(&self, request: DeleteRequest<'_>) -> Result<Deleted, Failure> {
        self.delete_current(request).await
    }

    async fn delete_version(&self, request: DeleteVersionRequest<'_>) -> Result<Deleted, Failure> {
        self.remove_version(request).await
    }

    async fn redescribe(&self, request: RedescribeRequest<'_>) -> Result<Written, Failure> {
        self.write_description(request).await
    }

    async fn change_attribute(
        &self,
        request: AttributeRequest<'_>,
    ) -> Result<Option<VersionName>, Failure> {
        self.write_attribute(request).await
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<PageWith<ListEntry>, Failure> {
        self.settled_page(request, || self.scan_objects(request)).await
    }

    async fn list_versions(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        self.settled_page(request, || self.scan_versions(request)).await
    }

    async fn list_uploads(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<UploadEntry>, Failure> {
        self.scan_uploads(request).await
    }

    async fn search(&self, name: &BucketName, query: SearchQuery) -> Result<SearchPage, Failure> {
        self.search_page(name, query).await
    }

    async fn transform(
        &self,
        request: TransformRequest<'_>,
    ) -> Result<http::Response<Content>, Failure> {
        let missing = || S3Error::not_implemented("transforming an object at this gateway");
        // A slow webhook must not delay the account's other requests.
        ticket::end_turn();
        self.transformer.get().ok_or_else(missing)?.transform(request).await
    }

    async fn read_feed(
        &self,
        name: &BucketName,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        self.feed_page(name, request).await
    }

    async fn accept_source(
        &self,
        name: &BucketName,
        source: SourceBucket,
        site: u16,
    ) -> Result<(), Failure> {
        let (linker, bucket) = (self.linker()?, self.bucket_now(name).await?);
        with_principal(self.principal(), linker.accept(&bucket, source, site)).await
    }

    async fn put_replica(&self, request: ReplicaRequest<'_>) -> Result<bool, Failure> {
        self.write_replica(request).await
    }

    async fn list_replicas(
        &self,
        name: &BucketName,
        from: Bookmark,
    ) -> Result<(Vec<(Vec<u8>, ReplicaVersion)>, Option<Bookmark>), Failure> {
        self.read_replicas(name, from).await
    }

    async fn create_upload(&self, request: CreateUploadRequest<'_>) -> Result<UploadId, Failure> {
        self.start_upload(request).await
    }

    async fn put_part(
        &self,
        request: PutPartRequest<'_>,
        body: Upload,
    ) -> Result<Written, Failure> {
        self.write_part(request, body).await
    }

    async fn parts(&self, request: PartsRequest<'_>) -> Result<(Parts, Attributes), Failure> {
        self.read_parts(request).await
    }

    async fn complete_upload(&self, request: CompleteRequest<'_>) -> Result<Written, Failure> {
        self.finish_upload(request).await
    }

    async fn abort_upload(&self, request: AbortRequest<'_>) -> Result<(), Failure> {
        let AbortRequest { place, upload, .. } = request;
        let execute = self.execute(place, |bucket, at| {
            RangeOp::AbortUpload(AbortUpload { at, bucket_epoch: bucket.row.epoch, upload })
        });
        execute.await.map(|_| ())
    }
}
