//! Translates object reads, writes, deletes, listings and part uploads into S3 requests.
//!
//! Their results have no times, checksums, metadata or internal ids. All other operations call the storage directly, including
//! the completion of uploads, whose simulated parts are smaller than S3 allows.

use super::{DELETE_MARKER, ENCRYPTION, S3Port, VERSION_ID, document, field, header};
use crate::options::{Feature, Part};
use ashlar_outbound::Body;
use ashlar_s3::{
    Backend, CompleteUpload, Deleted, Failure, Found, List, ListUploads, ListVersions, Parts,
    Place, PutObject, Redescribe, Upload, Written,
};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, Bucket, BucketName, BucketSetting,
    Description, Generation, ListEntry, ObjectGuard, ObjectId, ObjectRecord, Page, RequestToken,
    SettingChange, SettingKind, Span, Summary, UploadEntry, UploadId, UploadRecord, VersionEntry,
    VersionName, Versioning, WriteCondition,
};
use async_trait::async_trait;
use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _};
use hyper::http::request::Builder;
use std::io;

/// Longer bodies are streamed with an unsigned payload.
const SIGNED_BYTES_MAX: u64 = 16 << 10;

impl S3Port {
    fn object(&self, method: &str, place: &Place, version: Option<VersionName>) -> Builder {
        match version {
            Some(version) => {
                self.request(method, &path(place), &[("versionId", &version.to_string())])
            }
            None => self.request(method, &path(place), &[]),
        }
    }

    async fn write(&self, request: Builder, upload: Upload) -> Result<Written, Failure> {
        let length = upload.length();
        let chunks = futures::stream::try_unfold(upload, |mut upload| async move {
            upload.next().await.map(|chunk| chunk.map(|chunk| (chunk, upload)))
        });
        let body = match length {
            ..=SIGNED_BYTES_MAX => chunks.try_collect::<BytesMut>().await?.freeze().into(),
            _ => Body::stream(length, chunks.map_err(io::Error::other)),
        };
        let (headers, _) = self.send(request, body).await?;
        assert_eq!(headers.contains_key(ENCRYPTION), self.encrypts, "encrypted as requested");
        Ok(Written {
            etag: header(&headers, "etag").expect("a write returns its ETag"),
            modified_ms: 0,
            checksums: Vec::new(),
            version: header(&headers, VERSION_ID),
        })
    }

    async fn remove(&self, request: Builder) -> Result<Deleted, Failure> {
        let (headers, _) = self.send(request, Body::default()).await?;
        let marker = header(&headers, DELETE_MARKER) == Some(true);
        Ok(Deleted { version: header(&headers, VERSION_ID), marker })
    }
}

#[async_trait]
impl Backend for S3Port {
    async fn put(&self, put: PutObject, body: Upload) -> Result<Written, Failure> {
        self.put_with(put, Attributes::default(), body).await
    }

    async fn put_with(
        &self,
        put: PutObject,
        attributes: Attributes,
        body: Upload,
    ) -> Result<Written, Failure> {
        let tags = attributes.get(AttributeKind::Tags).cloned();
        if attributes != Attributes::from_iter(tags.clone())
            || put.description != Description::default()
        {
            return self.direct.put_with(put, attributes, body).await;
        }
        let mut request = conditional(self.object("PUT", &put.place, None), &put.condition);
        if let Some(Attribute::Tags(tags)) = tags {
            let pairs: Vec<_> = tags.iter().map(|(name, value)| (&**name, &**value)).collect();
            request = request.header("x-amz-tagging", ashlar_sign::query(&pairs));
        }
        self.write(self.encrypted(request, &put.place), body).await
    }

    async fn get(
        &self,
        place: &Place,
        version: Option<VersionName>,
        span: Span,
    ) -> Result<Found, Failure> {
        let request = self.object("GET", place, version);
        let (request, from) = match span {
            Span::All => (request, 0),
            Span::Between { first, last } => {
                (request.header("range", format!("bytes={first}-{last}")), first)
            }
            _ => return self.direct.get(place, version, span).await,
        };
        let (headers, body) = self.send(request, Body::default()).await?;
        if headers.contains_key(ENCRYPTION) {
            self.recorder.took_effect(Part::Feature(Feature::Encryption), 1);
        }
        let length: u64 = header(&headers, "content-length").expect("a read returns its length");
        let range: Option<String> = header(&headers, "content-range");
        let record = ObjectRecord {
            object: ObjectId(0),
            generation: Generation(0),
            size: range.and_then(|range| range.rsplit_once('/')?.1.parse().ok()).unwrap_or(length),
            modified_ms: 0,
            etag: header(&headers, "etag").expect("a read returns its ETag"),
            checksums: Vec::new(),
            description: Description::default(),
            parts: Vec::new(),
            token: None,
        };
        let content =
            body.into_stream().map_err(|error| Failure::Unknown(error.to_string())).boxed();
        Ok(Found {
            record,
            version: header(&headers, VERSION_ID),
            from,
            to: from + length,
            content,
        })
    }

    async fn delete(
        &self,
        place: &Place,
        condition: WriteCondition,
        _token: Option<RequestToken>,
    ) -> Result<Deleted, Failure> {
        self.remove(conditional(self.object("DELETE", place, None), &condition)).await
    }

    async fn delete_version(
        &self,
        place: &Place,
        version: VersionName,
    ) -> Result<Deleted, Failure> {
        self.remove(self.object("DELETE", place, Some(version))).await
    }

    async fn delete_lockable_version(
        &self,
        place: &Place,
        version: VersionName,
        bypass: bool,
    ) -> Result<Deleted, Failure> {
        let request = self.object("DELETE", place, Some(version));
        self.remove(request.header("x-amz-bypass-governance-retention", bypass.to_string())).await
    }

    async fn list(&self, list: List) -> Result<Page<ListEntry>, Failure> {
        if list.delimiter.is_some() {
            return self.direct.list(list).await;
        }
        let (after, limit) = (String::from_utf8_lossy(&list.after), list.limit.to_string());
        let query = [
            ("list-type", "2"),
            ("prefix", &*list.prefix),
            ("start-after", &*after),
            ("max-keys", &*limit),
        ];
        let request = self.request("GET", &format!("/{}", list.bucket), &query);
        let page = document(self.send(request, Body::default()).await?.1).await?;
        let objects = page.children.iter().filter(|child| child.name == "Contents");
        let entries = objects.map(|object| {
            let (size, etag) = (field(object, "Size"), field(object, "ETag"));
            let summary = Summary { size, modified_ms: 0, etag, checksums: Vec::new() };
            ListEntry::Key { key: field::<String>(object, "Key").into(), summary }
        });
        Ok(Page { entries: entries.collect(), more: field(&page, "IsTruncated") })
    }

    async fn create_upload(
        &self,
        place: &Place,
        _record: UploadRecord,
    ) -> Result<UploadId, Failure> {
        let request = self.encrypted(self.request("POST", &path(place), &[("uploads", "")]), place);
        Ok(field(&document(self.send(request, Body::default()).await?.1).await?, "UploadId"))
    }

    async fn put_part(
        &self,
        place: &Place,
        upload: UploadId,
        number: u16,
        body: Upload,
    ) -> Result<Written, Failure> {
        let (upload, number) = (upload.to_string(), number.to_string());
        let query = [("uploadId", &*upload), ("partNumber", &*number)];
        self.write(self.request("PUT", &path(place), &query), body).await
    }

    async fn parts(
        &self,
        place: &Place,
        upload: UploadId,
        after: u16,
        limit: u32,
    ) -> Result<Parts, Failure> {
        self.direct.parts(place, upload, after, limit).await
    }

    async fn complete_upload(&self, complete: CompleteUpload) -> Result<Written, Failure> {
        self.direct.complete_upload(complete).await
    }

    async fn abort_upload(&self, place: &Place, upload: UploadId) -> Result<(), Failure> {
        self.direct.abort_upload(place, upload).await
    }

    async fn list_uploads(&self, list: ListUploads) -> Result<Page<UploadEntry>, Failure> {
        self.direct.list_uploads(list).await
    }

    async fn list_versions(&self, list: ListVersions) -> Result<Page<VersionEntry>, Failure> {
        self.direct.list_versions(list).await
    }

    async fn redescribe(&self, redescribe: Redescribe) -> Result<Written, Failure> {
        self.direct.redescribe(redescribe).await
    }

    async fn get_with(
        &self,
        place: &Place,
        version: Option<VersionName>,
        span: Span,
    ) -> Result<(Found, Attributes), Failure> {
        self.direct.get_with(place, version, span).await
    }

    async fn change_attribute(
        &self,
        place: &Place,
        version: Option<VersionName>,
        change: AttributeChange,
    ) -> Result<Option<VersionName>, Failure> {
        self.direct.change_attribute(place, version, change).await
    }

    async fn change_retention(
        &self,
        place: &Place,
        version: Option<VersionName>,
        change: AttributeChange,
        guard: Option<ObjectGuard>,
        bypass_governance: bool,
    ) -> Result<Option<VersionName>, Failure> {
        self.direct.change_retention(place, version, change, guard, bypass_governance).await
    }

    async fn create_bucket(&self, name: &BucketName, owner: &str) -> Result<(), Failure> {
        self.direct.create_bucket(name, owner).await
    }

    async fn create_bucket_with(
        &self,
        name: &BucketName,
        owner: &str,
        settings: Vec<BucketSetting>,
    ) -> Result<(), Failure> {
        self.direct.create_bucket_with(name, owner, settings).await
    }

    async fn bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.direct.bucket(name).await
    }

    async fn existing_bucket(&self, name: &BucketName) -> Result<Bucket, Failure> {
        self.direct.existing_bucket(name).await
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, Failure> {
        self.direct.buckets().await
    }

    async fn delete_bucket(&self, name: &BucketName) -> Result<(), Failure> {
        self.direct.delete_bucket(name).await
    }

    async fn set_versioning(
        &self,
        name: &BucketName,
        versioning: Versioning,
    ) -> Result<(), Failure> {
        self.direct.set_versioning(name, versioning).await
    }

    async fn bucket_setting(
        &self,
        name: &BucketName,
        kind: SettingKind,
    ) -> Result<Option<BucketSetting>, Failure> {
        self.direct.bucket_setting(name, kind).await
    }

    async fn change_bucket_setting(
        &self,
        name: &BucketName,
        change: SettingChange,
    ) -> Result<(), Failure> {
        self.direct.change_bucket_setting(name, change).await
    }
}

fn path(place: &Place) -> String {
    ashlar_sign::path(place.bucket.as_str(), place.key.as_str())
}

fn conditional(request: Builder, condition: &WriteCondition) -> Builder {
    match condition {
        WriteCondition::Always => request,
        WriteCondition::Absent => request.header("if-none-match", "*"),
        WriteCondition::Present => request.header("if-match", "*"),
        WriteCondition::MatchesNothing => request.header("if-match", "\"none\""),
        WriteCondition::Matches(etags) => {
            let quoted: Vec<_> = etags.iter().map(|etag| format!("\"{etag}\"")).collect();
            request.header("if-match", quoted.join(","))
        }
    }
}
