//! The protocol by which a bucket sends replicas to another cluster, and the parts of S3 that a sender needs.
//!
//! All requests go to `/BUCKET?replica`: GET describes or lists the bucket, PUT links a source to it, and POST carries
//! [`Message`]s. `docs/formats/replication.md` has the encoding. The enums can gain variants.

pub(crate) mod frame;
mod mirror;
mod source;

pub use crate::access::replication::authorize_rule;
pub use crate::resources::replication::setting_of;
pub use frame::{BATCH_BYTES_MAX, append_frame, streamed_frame};
pub use mirror::{mirror_headers, tagging_document};
pub use source::{Reader, without_secrets};

use ashlar_types::lock::Retention;
use ashlar_types::replication::{Bookmark, ReplicaVersion, SourceBucket, Tombstone};
use ashlar_types::{
    Attribute, AttributeKind, BucketId, Checksum, Generation, UploadId, Versioned, encode,
};
use serde::{Deserialize, Serialize};

/// The query parameter of every request.
pub const PARAMETER: &str = "replica";
/// Asks a GET for [`Response::SiteVersions`]. Releases that do not replicate ACLs ignore it.
pub const SITE_PARAMETER: &str = "site";
/// The content type of every response. Other stores ignore the parameter, and answer with a listing.
pub const MEDIA_TYPE: &str = "application/vnd.ashlar.replica";

/// The body of a PUT.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The sending bucket.
    pub source: SourceBucket,
    /// Its site number, which the destination must not use.
    pub site: u16,
    /// Whether it has or had versioning.
    pub is_versioned: bool,
    /// Whether it has object lock.
    pub has_lock: bool,
}

/// One frame in the body of a POST.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The object's key.
    pub key: String,
    /// [`ashlar_types::replication::Replicate::resync_ms`].
    pub resync_ms: u64,
    /// What to do.
    pub action: Action,
}

/// See [`Message::action`]. Content is plaintext, except that of SSE-C objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Adds a delete marker, or merges the attributes of an object. The reply says if the object is missing.
    Describe(ReplicaVersion),
    /// Adds an object. The frame has its content.
    Object(ReplicaVersion),
    /// Removes a version.
    Remove(Tombstone),
    /// Starts or resumes the upload of an object in parts.
    Begin(ReplicaVersion),
    /// Stores a part with this number. The frame has its content.
    Part(UploadId, u16, Option<Checksum>),
    /// Adds the object that consists of all parts.
    Complete(UploadId, ReplicaVersion),
    /// Discards an upload.
    Abort(UploadId),
    /// Removes a version whose governance retention was bypassed at this position.
    RemoveBypassed(Tombstone, Generation),
}

/// The result of one [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The destination has the change, or a later one.
    Done,
    /// It lacks the object.
    ContentNeeded,
    /// The upload, and the numbers of the parts that it already has.
    Staged(UploadId, Vec<u16>),
    /// It failed for a reason that may pass.
    Failed(String),
    /// It was refused.
    Refused(String),
}

/// The body of every successful response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// To a PUT, and to a GET without `from`: the bucket's id.
    Bucket(BucketId),
    /// To a GET with `from`: versions in listing order, and the start of the rest.
    Versions(Vec<Fingerprint>, Option<Bookmark>),
    /// To a POST: one reply for each message.
    Replies(Vec<Reply>),
    /// To a GET of the other site with [`SITE_PARAMETER`]. Without `from`, it is empty.
    SiteVersions(Vec<(Fingerprint, SiteFingerprint)>, Option<Bookmark>),
}

/// The attributes that must be equal only between paired sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SiteFingerprint {
    /// A hash of the owner and the ACL.
    pub acl: u64,
    /// A hash of the storage class.
    pub class: u64,
}

impl SiteFingerprint {
    /// That of a version.
    pub fn of(version: &ReplicaVersion) -> Self {
        let of = |kind| hash(&version.attributes.get(kind));
        Self { acl: of(AttributeKind::Acl), class: of(AttributeKind::StorageClass) }
    }
}

/// What a comparison needs to know about a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The key.
    pub key: Vec<u8>,
    /// The position.
    pub position: Generation,
    /// The version id as clients see it.
    pub version: String,
    /// A hash of the time, size, ETag and metadata.
    pub content: u64,
    /// A hash of the tags.
    pub tags: u64,
    /// Whether a legal hold is on.
    pub is_held: bool,
    /// The retention.
    pub retention: Option<Retention>,
}

impl Fingerprint {
    /// That of a version.
    pub fn of(key: Vec<u8>, version: &ReplicaVersion) -> Self {
        let attributes = &version.attributes;
        let object = version.object.as_ref().map(|it| (it.size, it.etag, &it.description));
        let id = attributes.foreign_id().map(|id| id.as_str().to_owned());
        Self {
            key,
            position: version.position,
            version: id.unwrap_or_else(|| version.name().to_string()),
            content: hash(&(version.modified_ms, object)),
            tags: hash(&attributes.get(AttributeKind::Tags)),
            is_held: attributes.get(AttributeKind::LegalHold) == Some(&Attribute::LegalHold(true)),
            retention: match attributes.get(AttributeKind::Retention) {
                Some(Attribute::Retention(retention)) => Some(*retention),
                _ => None,
            },
        }
    }
}

fn hash(value: &impl Serialize) -> u64 {
    let bytes = postcard::to_vec(value).expect("serialising into memory cannot fail");
    xxhash_rust::xxh3::xxh3_64(&bytes)
}

impl Versioned for Offer {
    const NAME: &'static str = "replication offer";
    const VERSION: u8 = 1;
}

impl Versioned for Message {
    const NAME: &'static str = "replication message";
    const VERSION: u8 = 1;
}

impl Versioned for Response {
    const NAME: &'static str = "replication response";
    const VERSION: u8 = 1;
}

impl Response {
    pub(crate) fn into_answer(self) -> crate::protocol::response::Answer {
        crate::protocol::response::binary(MEDIA_TYPE, encode(&self))
    }
}
