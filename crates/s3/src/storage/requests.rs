//! The arguments of storage operations. Constructors take the required fields; callers assign the others.

use super::grant::Grant;
use super::upload::Upload;
use ashlar_types::lock::DefaultRetention;
use ashlar_types::replication::ReplicaChange;
use ashlar_types::{
    AttributeChange, AttributeKind, Attributes, BucketId, BucketName, BucketSetting, Checksum,
    Description, Etag, Generation, ObjectGuard, ObjectId, ObjectKey, PartSummary, RequestToken,
    SettingChange, Span, UploadId, UploadRecord, VersionName, WriteCondition,
};
use std::sync::Arc;

/// Where an object lies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The bucket.
    pub bucket: BucketName,
    /// The key.
    pub key: ObjectKey,
}

/// Limits a storage to the buckets of one authorised S3 request.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct RestrictRequest<'a> {
    /// The buckets.
    pub grant: &'a Arc<Grant>,
    /// The caller's account; `None` if the request is unsigned.
    pub account: Option<&'a str>,
    /// Whether the caller is the root of that account.
    pub is_root: bool,
    /// Describes the request in the change feed, except for its time. `None` for a read.
    pub requester: Option<&'a Arc<ashlar_types::feed::Requester>>,
    /// A name that stands for a past state. Reads under that name must return that state.
    pub past: Option<&'a Arc<crate::history::PastBucket>>,
}

impl<'a> RestrictRequest<'a> {
    /// A request with no options set.
    pub fn new(grant: &'a Arc<Grant>) -> Self {
        Self { grant, account: None, is_root: false, requester: None, past: None }
    }
}

/// Creates a bucket.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CreateBucketRequest<'a> {
    /// The bucket.
    pub bucket: &'a BucketName,
    /// The owner to record.
    pub owner: &'a str,
    /// Stored atomically with the bucket.
    pub settings: Vec<BucketSetting>,
}

impl<'a> CreateBucketRequest<'a> {
    /// A request with no options set.
    pub fn new(bucket: &'a BucketName, owner: &'a str) -> Self {
        Self { bucket, owner, settings: Vec::new() }
    }
}

/// Sets or removes one setting of a bucket.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SettingRequest<'a> {
    /// The bucket.
    pub bucket: &'a BucketName,
    /// The change.
    pub change: SettingChange,
    /// Evaluated atomically with the change.
    pub condition: SettingCondition,
}

impl<'a> SettingRequest<'a> {
    /// A request with no options set.
    pub fn new(bucket: &'a BucketName, change: SettingChange) -> Self {
        Self { bucket, change, condition: SettingCondition::Always }
    }
}

/// The condition of a [`SettingRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingCondition {
    /// No condition.
    Always,
    /// The setting to be changed is not set.
    Absent,
    /// The bucket has this setting, which may be of another kind than the changed one.
    Matches(BucketSetting),
}

/// Writes an object.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PutRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// Evaluated when the change commits (C3).
    pub condition: WriteCondition,
    /// Content headers and user metadata.
    pub description: Description,
    /// Committed atomically with the content.
    pub attributes: Attributes,
    /// Identifies retries of the same call (C7).
    pub token: Option<RequestToken>,
}

impl<'a> PutRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place) -> Self {
        Self {
            place,
            condition: WriteCondition::Always,
            description: Description::default(),
            attributes: Attributes::default(),
            token: None,
        }
    }
}

/// Reads an object.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct GetRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The version; `None` selects the newest.
    pub version: Option<VersionName>,
    /// The bytes to read.
    pub span: Span,
    /// Whether the record must list every part. Otherwise it may list only those in the span.
    pub all_parts: bool,
    /// Also reserves the memory for writing the content, so that the write needs no more.
    pub for_copy: bool,
}

impl<'a> GetRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place, version: Option<VersionName>, span: Span) -> Self {
        Self { place, version, span, all_parts: false, for_copy: false }
    }
}

/// Deletes the current object of a key.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeleteRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// Evaluated when the change commits (C3).
    pub condition: WriteCondition,
    /// Identifies retries of the same call (C7).
    pub token: Option<RequestToken>,
}

impl<'a> DeleteRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place) -> Self {
        Self { place, condition: WriteCondition::Always, token: None }
    }
}

/// Deletes one version permanently.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DeleteVersionRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The version.
    pub version: VersionName,
    /// Set in a bucket with object lock. Omitting it never lifts a lock.
    pub lock: Option<LockOptions>,
}

impl<'a> DeleteVersionRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place, version: VersionName) -> Self {
        Self { place, version, lock: None }
    }
}

/// Lets an operation disregard a retention period that has expired.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct LockOptions {
    /// Also disregards retention in governance mode. The caller must have authorised this.
    pub bypass_governance: bool,
}

/// Replaces an object's metadata and keeps its content.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RedescribeRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The generation that the object must still have.
    pub generation: Generation,
    /// The new content headers and user metadata.
    pub description: Description,
    /// The new checksums.
    pub checksums: Vec<Checksum>,
    /// The new attributes; `None` keeps the stored ones.
    pub attributes: Option<Attributes>,
    /// Evaluated when the change commits (C3).
    pub condition: WriteCondition,
    /// Identifies retries of the same call (C7).
    pub token: Option<RequestToken>,
}

impl<'a> RedescribeRequest<'a> {
    /// A request with no options set.
    pub fn new(
        place: &'a Place,
        generation: Generation,
        description: Description,
        checksums: Vec<Checksum>,
    ) -> Self {
        Self {
            place,
            generation,
            description,
            checksums,
            attributes: None,
            condition: WriteCondition::Always,
            token: None,
        }
    }
}

/// Sets or removes one attribute of a version.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AttributeRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The version; `None` selects the newest.
    pub version: Option<VersionName>,
    /// The change.
    pub change: AttributeChange,
    /// The state that the version must still have.
    pub guard: Option<ObjectGuard>,
    /// Set for a change of retention. Omitting it never lifts a lock.
    pub lock: Option<LockOptions>,
}

impl<'a> AttributeRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place, version: Option<VersionName>, change: AttributeChange) -> Self {
        Self { place, version, change, guard: None, lock: None }
    }
}

/// Lists a page of objects, versions or uploads.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ListRequest<'a> {
    /// The bucket.
    pub bucket: &'a BucketName,
    /// The maximum number of entries; never 0.
    pub limit: u32,
    /// Selects the keys that start with it.
    pub prefix: &'a str,
    /// Groups keys into common prefixes.
    pub delimiter: Option<&'a str>,
    /// The key or common prefix after which the page starts.
    pub after: &'a [u8],
    /// Starts a list of versions within the key `after`, after this version.
    pub after_version: Option<VersionName>,
    /// Starts a list of uploads within the key `after`, after this upload.
    pub after_upload: Option<UploadId>,
    /// The attributes to return with each entry.
    pub kinds: &'a [AttributeKind],
}

impl<'a> ListRequest<'a> {
    /// A request with no options set.
    pub fn new(bucket: &'a BucketName, limit: u32) -> Self {
        Self {
            bucket,
            limit,
            prefix: "",
            delimiter: None,
            after: &[],
            after_version: None,
            after_upload: None,
            kinds: &[],
        }
    }
}

/// Starts a multipart upload.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CreateUploadRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The upload. The storage sets its creation time.
    pub record: UploadRecord,
    /// The attributes of the completed object.
    pub attributes: Attributes,
}

impl<'a> CreateUploadRequest<'a> {
    /// A request with no options set.
    pub fn new(place: &'a Place, record: UploadRecord) -> Self {
        Self { place, record, attributes: Attributes::default() }
    }
}

/// Writes a part of an upload.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct PutPartRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The upload.
    pub upload: UploadId,
    /// The part number.
    pub number: u16,
    /// The storage class of the upload, if it is known and not `STANDARD`.
    pub class: Option<BucketId>,
}

impl<'a> PutPartRequest<'a> {
    /// Creates the request.
    pub fn new(place: &'a Place, upload: UploadId, number: u16) -> Self {
        Self { place, upload, number, class: None }
    }

    /// Takes the storage class from the attributes of the upload.
    pub(crate) fn in_class_of(self, attributes: &Attributes) -> Self {
        Self { class: BucketId::of_class(attributes.storage_class()), ..self }
    }
}

/// Reads an upload and a page of its parts.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct PartsRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The upload.
    pub upload: UploadId,
    /// The part number after which the page starts.
    pub after: u16,
    /// The maximum number of parts.
    pub limit: u32,
}

impl<'a> PartsRequest<'a> {
    /// Creates the request.
    pub fn new(place: &'a Place, upload: UploadId, after: u16, limit: u32) -> Self {
        Self { place, upload, after, limit }
    }
}

/// Completes an upload.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CompleteRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The upload.
    pub upload: UploadId,
    /// The chosen parts in ascending order, each with the content id that was read.
    pub parts: Vec<(PartSummary, ObjectId)>,
    /// The object's entity tag.
    pub etag: Etag,
    /// The object's checksums.
    pub checksums: Vec<Checksum>,
    /// Applies if the upload specified no retention.
    pub retention: Option<DefaultRetention>,
    /// Evaluated when the change commits (C3).
    pub condition: WriteCondition,
    /// Identifies retries of the same call (C7).
    pub token: Option<RequestToken>,
}

impl<'a> CompleteRequest<'a> {
    /// A request with no options set.
    pub fn new(
        place: &'a Place,
        upload: UploadId,
        parts: Vec<(PartSummary, ObjectId)>,
        etag: Etag,
    ) -> Self {
        Self {
            place,
            upload,
            parts,
            etag,
            checksums: Vec::new(),
            retention: None,
            condition: WriteCondition::Always,
            token: None,
        }
    }
}

/// Aborts an upload.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct AbortRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The upload.
    pub upload: UploadId,
}

impl<'a> AbortRequest<'a> {
    /// Creates the request.
    pub fn new(place: &'a Place, upload: UploadId) -> Self {
        Self { place, upload }
    }
}

/// Merges a change from another bucket.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReplicaRequest<'a> {
    /// The object.
    pub place: &'a Place,
    /// The sending bucket.
    pub source: BucketId,
    /// [`ashlar_types::replication::Replicate::resync_ms`].
    pub resync_ms: u64,
    /// The change. The storage adds the content.
    pub change: ReplicaChange,
    /// The content of an object.
    pub data: Option<ReplicaData>,
}

/// See [`ReplicaRequest::data`].
#[derive(Debug)]
pub enum ReplicaData {
    /// To be stored and verified as in [`super::Storage::put`].
    Body(Box<Upload>),
    /// All parts of a staged upload.
    Parts(UploadId, Vec<(PartSummary, ObjectId)>),
}

/// Streams an object through a webhook.
#[non_exhaustive]
pub struct TransformRequest<'a> {
    /// The name of the transform.
    pub name: &'a str,
    /// The id of the bucket's account.
    pub account: &'a str,
    /// The name of a target of that account.
    pub target: &'a str,
    /// The bucket.
    pub bucket: &'a BucketName,
    /// The key.
    pub key: &'a ObjectKey,
    /// The object's content type.
    pub content_type: &'a str,
    /// The object's content encoding.
    pub content_encoding: Option<&'a str>,
    /// The object's size.
    pub length: u64,
    /// The object's plaintext.
    pub content: super::Content,
}
