//! The in-memory backend of the S3 tests, extended with the settings of one bucket.

use crate::requests::support::memory::Memory;
use ashlar_s3::{
    Backend, CompleteUpload, Deleted, Failure, Found, List, ListUploads, ListVersions, Parts,
    Place, PutObject, Redescribe, Upload, Written,
};
use ashlar_types::{
    Bucket, BucketName, BucketSetting, ListEntry, Page, RequestToken, SettingChange, SettingKind,
    Span, UploadEntry, UploadId, UploadRecord, VersionEntry, VersionName, Versioning,
    WriteCondition,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct WithSettings {
    memory: Memory,
    settings: Mutex<BTreeMap<SettingKind, Option<BucketSetting>>>,
}

/// Implements the settings, and forwards the listed methods.
macro_rules! backend {
    ($($method:ident($($name:ident: $type:ty),*) -> $result:ty;)*) => {
        #[async_trait::async_trait]
        impl Backend for WithSettings {
            async fn bucket_setting(
                &self,
                _: &BucketName,
                kind: SettingKind,
            ) -> Result<Option<BucketSetting>, Failure> {
                Ok(self.settings.lock().get(&kind).cloned().flatten())
            }

            async fn change_bucket_setting(
                &self,
                _: &BucketName,
                change: SettingChange,
            ) -> Result<(), Failure> {
                self.settings.lock().insert(change.kind(), change.value().cloned());
                Ok(())
            }

            $(async fn $method(&self, $($name: $type),*) -> Result<$result, Failure> {
                self.memory.$method($($name),*).await
            })*
        }
    };
}

backend! {
    create_bucket(name: &BucketName, owner: &str) -> ();
    bucket(name: &BucketName) -> Bucket;
    buckets() -> Vec<Bucket>;
    delete_bucket(name: &BucketName) -> ();
    set_versioning(name: &BucketName, versioning: Versioning) -> ();
    put(put: PutObject, body: Upload) -> Written;
    get(place: &Place, version: Option<VersionName>, span: Span) -> Found;
    delete(place: &Place, condition: WriteCondition, token: Option<RequestToken>) -> Deleted;
    delete_version(place: &Place, version: VersionName) -> Deleted;
    redescribe(redescribe: Redescribe) -> Written;
    list(list: List) -> Page<ListEntry>;
    list_versions(list: ListVersions) -> Page<VersionEntry>;
    create_upload(place: &Place, record: UploadRecord) -> UploadId;
    put_part(place: &Place, upload: UploadId, number: u16, body: Upload) -> Written;
    parts(place: &Place, upload: UploadId, after: u16, limit: u32) -> Parts;
    complete_upload(complete: CompleteUpload) -> Written;
    abort_upload(place: &Place, upload: UploadId) -> ();
    list_uploads(list: ListUploads) -> Page<UploadEntry>;
}
