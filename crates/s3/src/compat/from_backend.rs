//! Runs the S3 service on an implementation of [`Backend`].
//!
//! Requests are destructured in full, so that a new field has to be forwarded or refused here.

use super::backend::{
    Backend, CompleteUpload, List, ListUploads, ListVersions, PutObject, Redescribe,
};
use crate::config::S3Config;
use crate::pipeline::S3Service;
use crate::protocol::error::S3Error;
use crate::storage::bucket::BucketSettings;
use crate::storage::keys::KeyService;
use crate::storage::upload::Upload;
use crate::storage::{
    AbortRequest, AttributeRequest, CompleteRequest, CreateBucketRequest, CreateUploadRequest,
    DeleteRequest, DeleteVersionRequest, Deleted, Failure, Found, GetRequest, ListRequest,
    LockOptions, Parts, PartsRequest, Place, PutPartRequest, PutRequest, RedescribeRequest,
    RestrictRequest, SettingCondition, SettingRequest, Share, Storage, Written,
};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    Attributes, Bucket, BucketName, BucketSetting, ListEntry, ObjectGuard, PageWith, SettingKind,
    Span, UploadEntry, UploadId, VersionEntry, VersionName, Versioning,
};
use async_trait::async_trait;
use std::sync::{Arc, OnceLock};

/// [`S3Service::new`] for a [`Backend`].
pub fn service(backend: Arc<dyn Backend>, config: S3Config) -> S3Service {
    S3Service::new(Arc::new(FromBackend { backend, only_account: Arc::default() }), config)
}

struct FromBackend {
    backend: Arc<dyn Backend>,
    /// Set by the first request that runs unrestricted. No other account may then use or create a bucket.
    only_account: Arc<OnceLock<String>>,
}

impl FromBackend {
    /// Enforces the limits of a backend without [`Backend::restricted`].
    fn admit_unrestricted(&self, request: RestrictRequest<'_>) -> Result<(), Failure> {
        let RestrictRequest { grant, account, is_root, .. } = request;
        let account = account.ok_or_else(needs_restriction)?;
        let mut buckets = grant.target.iter().chain(&grant.source);
        let is_safe = buckets.all(|bucket| {
            bucket.account() == account && (is_root || bucket.settings.policy().is_none())
        });
        if is_safe && self.only_account.get_or_init(|| account.to_owned()) == account {
            Ok(())
        } else {
            Err(needs_restriction())
        }
    }
}

#[async_trait]
impl Storage for FromBackend {
    async fn memory(&self, bytes: u64) -> Result<Share, Failure> {
        self.backend.memory(bytes).await
    }

    fn restricted(&self, request: RestrictRequest<'_>) -> Result<Box<dyn Storage>, Failure> {
        if request.past.is_some() {
            return Err(S3Error::not_implemented("reading a past state from this backend").into());
        }
        let backend = if let Some(restricted) = self.backend.restricted(request.grant) {
            restricted.into()
        } else {
            self.admit_unrestricted(request)?;
            Arc::clone(&self.backend)
        };
        Ok(Box::new(Self { backend, only_account: Arc::clone(&self.only_account) }))
    }

    fn key_service(&self) -> Option<&dyn KeyService> {
        self.backend.key_service()
    }

    async fn create_bucket(&self, request: CreateBucketRequest<'_>) -> Result<(), Failure> {
        let CreateBucketRequest { bucket, owner, settings } = request;
        if self.only_account.get().is_some_and(|only| only != account_of_owner(owner)) {
            return Err(needs_restriction());
        }
        self.backend.create_bucket_with(bucket, owner, settings).await
    }

    async fn bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.backend.bucket(name).await
    }

    async fn existing_bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.backend.existing_bucket(name).await
    }

    async fn find_bucket(&self, name: &BucketName, fresh: bool) -> Result<Bucket, Failure> {
        self.backend.find_bucket(name, fresh).await
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        self.backend.buckets().await
    }

    async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure> {
        self.backend.delete_bucket(name).await
    }

    async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<(), Failure> {
        self.backend.set_versioning(name, versioning).await
    }

    async fn bucket_setting(
        &self,
        name: &BucketName,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure> {
        self.backend.bucket_setting(name, kind).await
    }

    async fn bucket_settings(&self, bucket: &Bucket) -> Result<Arc<BucketSettings>, Failure> {
        self.backend.bucket_settings(bucket).await
    }

    async fn change_setting(&self, request: SettingRequest<'_>) -> Result<(), Failure> {
        let SettingRequest { bucket, change, condition } = request;
        if condition != SettingCondition::Always {
            let feature = "a conditional change of settings in this backend";
            return Err(S3Error::not_implemented(feature).into());
        }
        self.backend.change_bucket_setting(bucket, change).await
    }

    async fn put(&self, request: PutRequest<'_>, body: Upload) -> Result<Written, Failure> {
        let PutRequest { place, condition, description, attributes, token } = request;
        let put = PutObject { place: place.clone(), condition, description, token };
        self.backend.put_with(put, attributes, body).await
    }

    async fn get(&self, request: GetRequest<'_>) -> Result<(Found, Attributes), Failure> {
        let GetRequest { place, version, span, all_parts, for_copy } = request;
        match (all_parts, for_copy) {
            (false, false) => self.backend.get_with(place, version, span).await,
            (false, true) => self.backend.get_to_copy_with(place, version, span).await,
            (true, false) if span == Span::Nothing => {
                self.backend.get_part_list(place, version).await
            }
            (true, _) => {
                Err(S3Error::not_implemented("reading content with all parts in this backend")
                    .into())
            }
        }
    }

    async fn inspect(
        &self,
        place: &Place,
        version: Option<VersionName>,
    ) -> Result<(Attributes, ObjectGuard), Failure> {
        self.backend.inspect(place, version).await
    }

    async fn delete(&self, request: DeleteRequest<'_>) -> Result<Deleted, Failure> {
        let DeleteRequest { place, condition, token } = request;
        self.backend.delete(place, condition, token).await
    }

    async fn delete_version(&self, request: DeleteVersionRequest<'_>) -> Result<Deleted, Failure> {
        let DeleteVersionRequest { place, version, lock } = request;
        match lock {
            Some(LockOptions { bypass_governance }) => {
                self.backend.delete_lockable_version(place, version, bypass_governance).await
            }
            None => self.backend.delete_version(place, version).await,
        }
    }

    async fn redescribe(&self, request: RedescribeRequest<'_>) -> Result<Written, Failure> {
        let RedescribeRequest {
            place,
            generation,
            description,
            checksums,
            attributes,
            condition,
            token,
        } = request;
        let place = place.clone();
        let redescribe = Redescribe { place, condition, generation, description, checksums, token };
        self.backend.redescribe_with(redescribe, attributes).await
    }

    async fn change_attribute(
        &self,
        request: AttributeRequest<'_>,
    ) -> Result<Option<VersionName>, Failure> {
        let AttributeRequest { place, version, change, guard, lock } = request;
        match lock {
            Some(LockOptions { bypass_governance }) => {
                self.backend
                    .change_retention(place, version, change, guard, bypass_governance)
                    .await
            }
            None if guard.is_some() => {
                self.backend.change_attribute_if(place, version, change, guard).await
            }
            None => self.backend.change_attribute(place, version, change).await,
        }
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<PageWith<ListEntry>, Failure> {
        self.backend.list_with(list_of(request), request.kinds).await
    }

    async fn list_versions(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<VersionEntry>, Failure> {
        let list = ListVersions { list: list_of(request), after_version: request.after_version };
        self.backend.list_versions_with(list, request.kinds).await
    }

    async fn list_uploads(
        &self,
        request: ListRequest<'_>,
    ) -> Result<PageWith<UploadEntry>, Failure> {
        let list = ListUploads { list: list_of(request), after_upload: request.after_upload };
        self.backend.list_uploads_with(list, request.kinds).await
    }

    async fn create_upload(&self, request: CreateUploadRequest<'_>) -> Result<UploadId, Failure> {
        let CreateUploadRequest { place, record, attributes } = request;
        self.backend.create_upload_with(place, record, attributes).await
    }

    async fn put_part(
        &self,
        request: PutPartRequest<'_>,
        body: Upload,
    ) -> Result<Written, Failure> {
        let PutPartRequest { place, upload, number, .. } = request;
        self.backend.put_part(place, upload, number, body).await
    }

    async fn parts(&self, request: PartsRequest<'_>) -> Result<(Parts, Attributes), Failure> {
        let PartsRequest { place, upload, after, limit } = request;
        self.backend.parts_with(place, upload, after, limit).await
    }

    async fn complete_upload(&self, request: CompleteRequest<'_>) -> Result<Written, Failure> {
        let CompleteRequest { place, upload, parts, etag, checksums, retention, condition, token } =
            request;
        let place = place.clone();
        let complete = CompleteUpload { place, upload, condition, parts, etag, checksums, token };
        self.backend.complete_upload_with(complete, retention).await
    }

    async fn abort_upload(&self, request: AbortRequest<'_>) -> Result<(), Failure> {
        let AbortRequest { place, upload } = request;
        self.backend.abort_upload(place, upload).await
    }
}

fn list_of(request: ListRequest<'_>) -> List {
    let ListRequest {
        bucket,
        limit,
        prefix,
        delimiter,
        after,
        after_version: _,
        after_upload: _,
        kinds: _,
    } = request;
    List {
        bucket: bucket.clone(),
        prefix: prefix.to_owned(),
        delimiter: delimiter.map(str::to_owned),
        after: after.to_vec(),
        limit,
    }
}

fn needs_restriction() -> Failure {
    S3Error::not_implemented("shared access to a backend without Backend::restricted").into()
}
