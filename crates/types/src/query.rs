//! What a range is asked to read, and how it answers. Every read sees one view that has applied the read index (R11).

use crate::{
    BucketId, BucketShare, Epoch, ExtentId, Generation, InventoryEntry, InventoryPosition,
    KeyPoint, MergeState, ObjectAnswer, ObjectId, ObjectRecord, PartRecord, Piece, SplitState,
    UploadId, UploadRecord, VersionName, Versioned,
};
use serde::{Deserialize, Serialize};

/// The most entries of a page.
pub const PAGE_ENTRIES_MAX: u32 = 1000;
/// The most extents that one answer names.
pub const PIECES_MAX: usize = 1024;

/// A read of a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeQuery {
    /// The current object of a key, and where the bytes of a span lie.
    Object {
        /// The bucket and key.
        at: KeyPoint,
        /// The bucket's configuration epoch as the gateway knows it.
        bucket_epoch: Epoch,
        /// The requested bytes.
        span: Span,
    },
    /// More pieces of an object whose first answer did not hold all.
    Pieces {
        /// The bucket and key.
        at: KeyPoint,
        /// The content that the first answer named. If it is gone: [`QueryRefusal::NoSuchKey`].
        object: ObjectId,
        /// The offset of the first byte.
        from: u64,
        /// The offset after the last byte.
        to: u64,
    },
    /// A page of the keys of a bucket, in byte order.
    List(ListObjects),
    /// A page of the open uploads of a bucket: by key, then by age.
    ListUploads {
        /// The bucket.
        bucket: BucketId,
        /// The bucket's configuration epoch as the gateway knows it.
        bucket_epoch: Epoch,
        /// Only keys with this prefix.
        prefix: Vec<u8>,
        /// Roll up what follows the prefix to this delimiter.
        delimiter: Option<Vec<u8>>,
        /// The page starts after this key.
        after_key: Vec<u8>,
        /// Within `after_key`, the page starts after this upload.
        after_upload: Option<UploadId>,
        /// The maximum number of entries in the page.
        limit: u32,
    },
    /// An open upload, and a page of its parts.
    Upload {
        /// The bucket and key.
        at: KeyPoint,
        /// The upload.
        upload: UploadId,
        /// The page starts after this part number.
        after: u16,
        /// The maximum number of entries in the page.
        limit: u32,
    },
    /// The gc queue, from its head.
    Collectable {
        /// The page starts after this extent.
        after: Option<ExtentId>,
        /// The maximum number of entries in the page.
        limit: u32,
    },
    /// Which of these extents are in the gc queue: asked by whoever is to delete their shards (D2).
    AreCollectable {
        /// At most [`crate::COLLECT_SHARDS_MAX`].
        extents: Vec<ExtentId>,
    },
    /// The extents with missing shards, most endangered first.
    Missing {
        /// The page starts after this extent.
        after: Option<ExtentId>,
        /// The maximum number of entries in the page.
        limit: u32,
    },
    /// Objects and bytes of a bucket in this range.
    Usage {
        /// The bucket.
        bucket: BucketId,
    },
    /// An audit scan of the range's extent references, in the direction in which references move.
    Inventory {
        /// The scan resumes after this position; `None` starts it.
        after: Option<InventoryPosition>,
        /// The approximate limit on extents in the page. An entry is never divided.
        limit: u32,
    },
    /// The progress of the range's splits.
    SplitState,
    /// The median key.
    Middle,
    /// A version of a key, and where the bytes of a span lie. Answered by [`RangeAnswer::Version`].
    Version {
        /// The bucket and key.
        at: KeyPoint,
        /// The bucket's configuration epoch as the gateway knows it.
        bucket_epoch: Epoch,
        /// The version; `None` for the newest.
        version: Option<VersionName>,
        /// The requested bytes.
        span: Span,
    },
    /// More pieces of a version whose first answer did not hold all.
    VersionPieces {
        /// The bucket and key.
        at: KeyPoint,
        /// The version.
        version: VersionName,
        /// The content that the first answer named. If it is gone: [`QueryRefusal::NoSuchVersion`].
        object: ObjectId,
        /// The offset of the first byte.
        from: u64,
        /// The offset after the last byte.
        to: u64,
    },
    /// A page of the versions of the keys of a bucket: by key, then from the newest on.
    ListVersions(ListVersions),
    /// What a bucket has in this range, and its slice of the quota.
    Share {
        /// The bucket.
        bucket: BucketId,
    },
    /// How far the merges of the range are, and whether it could end.
    MergeState,
    /// A page of objects, versions or uploads with selected attributes.
    ListWith(Box<crate::ListWith>),
    /// The storage classes of the objects that these owners belong to.
    StorageClasses(Vec<crate::ExtentOwner>),
    /// [`RangeQuery::Object`] or [`RangeQuery::Version`] without the parts outside the span. The
    /// answer for a multipart object is [`RangeAnswer::ObjectSpan`].
    ObjectSpan {
        /// The object's key.
        at: KeyPoint,
        /// The bucket's configuration epoch as the gateway knows it.
        bucket_epoch: Epoch,
        /// Whether to read as [`RangeQuery::Version`] does.
        is_versioned: bool,
        /// The version of a versioned read; `None` for the newest.
        version: Option<VersionName>,
        /// The wanted bytes.
        span: Span,
    },
    /// The position of a background worker. A node asks only its own replica.
    Cursor(crate::cursor::CursorId),
    /// Migration state.
    Migration(crate::migration::MigrationQuery),
    /// A read of change feeds.
    Feed(crate::feed::FeedQuery),
    /// A read of replication state.
    Replication(crate::replication::ReplicationQuery),
    /// A read of a bucket's history.
    History(crate::history::HistoryQuery),
    /// A filtered listing.
    Search(Box<crate::search::SearchQuery>),
    /// Whether the range can end with its rows, or has done so.
    Transfer,
    /// What background jobs need to find their work.
    Summary(Box<crate::summary::SummaryQuery>),
    /// The bytes that compression saves in a bucket. Requires [`crate::STORAGE_POLICY_VERSIONS`].
    SavedBytes(BucketId),
}

/// Which bytes of an object a read wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Span {
    /// None: a HEAD.
    Nothing,
    /// All.
    All,
    /// `bytes=first-last`, both included; `last` may lie behind the end.
    Between {
        /// The first byte.
        first: u64,
        /// The last byte.
        last: u64,
    },
    /// `bytes=first-`
    From(u64),
    /// `bytes=-count`
    Last(u64),
    /// The bytes of a part.
    Part(u16),
}

/// See [`RangeQuery::List`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListObjects {
    /// The bucket.
    pub bucket: BucketId,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// Only keys with this prefix.
    pub prefix: Vec<u8>,
    /// Roll up what follows the prefix to this delimiter.
    pub delimiter: Option<Vec<u8>>,
    /// Only keys (and common prefixes) behind this.
    pub after: Vec<u8>,
    /// The maximum number of entries in the page.
    pub limit: u32,
}

/// See [`RangeQuery::ListVersions`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListVersions {
    /// The bucket.
    pub bucket: BucketId,
    /// The bucket's configuration epoch as the gateway knows it.
    pub bucket_epoch: Epoch,
    /// Only keys with this prefix.
    pub prefix: Vec<u8>,
    /// Roll up what follows the prefix to this delimiter.
    pub delimiter: Option<Vec<u8>>,
    /// Only keys (and common prefixes) behind this.
    pub after: Vec<u8>,
    /// And of that very key those behind this version.
    pub after_version: Option<VersionName>,
    /// The maximum number of entries in the page.
    pub limit: u32,
}

/// The answer to a range query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeAnswer {
    /// The object.
    Object {
        /// Its record.
        record: Box<ObjectRecord>,
        /// The offset of the span's first byte. Equal to `to` if no bytes were requested.
        from: u64,
        /// The offset after the last byte.
        to: u64,
        /// Where they lie: at most [`PIECES_MAX`]; the rest is asked for by [`RangeQuery::Pieces`].
        pieces: Vec<Piece>,
    },
    /// More pieces.
    Pieces(Vec<Piece>),
    /// A page of keys.
    Page(Page<ListEntry>),
    /// A page of uploads.
    Uploads(Page<UploadEntry>),
    /// An upload and a page of its parts.
    Upload {
        /// The upload.
        record: UploadRecord,
        /// Its parts, by number.
        parts: Vec<PartRecord>,
        /// Whether there are more.
        more: bool,
        /// What completing it came to, once it was completed.
        completed: Option<Box<ObjectRecord>>,
    },
    /// A page of the gc queue.
    Garbage {
        /// Extents, each with the range's generation when it came.
        extents: Vec<(crate::Extent, Generation)>,
        /// The range's generation at the moment of this read: what is freed later has a greater one.
        generation: Generation,
        /// Whether there are more.
        more: bool,
    },
    /// For each extent, whether it is in the gc queue.
    AreCollectable(Vec<bool>),
    /// A page of the repair index.
    Missing {
        /// The worst first.
        entries: Vec<crate::MissingExtent>,
        /// Whether there are more.
        more: bool,
    },
    /// Usage of a bucket.
    Usage {
        /// Current objects.
        objects: u64,
        /// Their bytes.
        bytes: u64,
    },
    /// The read could not be done.
    Refused(QueryRefusal),
    /// A page of an audit scan.
    Inventory {
        /// Some of it.
        entries: Vec<InventoryEntry>,
        /// Where to go on; `None`: this was the end.
        next: Option<InventoryPosition>,
    },
    /// The progress of the range's splits.
    SplitState(SplitState),
    /// The median key; `None` if there are fewer than two objects.
    Middle(Option<KeyPoint>),
    /// A version of an object.
    Version {
        /// Its record.
        record: Box<ObjectRecord>,
        /// The version.
        version: VersionName,
        /// The offset of the span's first byte. Equal to `to` if no bytes were requested.
        from: u64,
        /// The offset after the last byte.
        to: u64,
        /// Where they lie: at most [`PIECES_MAX`]; the rest is asked for by [`RangeQuery::VersionPieces`].
        pieces: Vec<Piece>,
    },
    /// A page of versions.
    Versions(Page<VersionEntry>),
    /// What a bucket has in this range.
    Share(BucketShare),
    /// To [`RangeQuery::MergeState`].
    MergeState(Box<MergeState>),
    /// Replaces `Object` and `Version` if the object has or had attributes: see [`RangeAnswer::into_object`].
    ObjectWith(Box<ObjectAnswer>),
    /// The answer to [`RangeQuery::ListWith`].
    Listed(crate::ListedPage),
    /// Replaces `Upload` if the upload has attributes.
    UploadWith {
        /// The upload.
        record: Box<UploadRecord>,
        /// Its parts, by number.
        parts: Vec<PartRecord>,
        /// Whether there are more.
        more: bool,
        /// The resulting object, once the upload is complete.
        completed: Option<Box<ObjectRecord>>,
        /// The attributes of the open upload, or of the resulting object while it exists.
        attributes: crate::Attributes,
    },
    /// One class per owner, up to the first owner outside the range or the page limit.
    StorageClasses(Vec<String>),
    /// A span of a multipart object.
    ObjectSpan {
        /// Its record lists only the parts in the span, after a part 0 that stands for any earlier
        /// bytes. The ETag has the number of parts.
        object: Box<ObjectAnswer>,
        /// The stored bytes that are needed to read the span.
        stored: (u64, u64),
    },
    /// The answer to [`RangeQuery::Cursor`].
    Cursor(Option<Vec<u8>>),
    /// Migration state.
    Migration(crate::migration::MigrationAnswer),
    /// The answer to [`RangeQuery::Feed`].
    Feed(crate::feed::FeedAnswer),
    /// The answer to [`RangeQuery::Replication`].
    Replication(crate::replication::ReplicationAnswer),
    /// The answer to [`RangeQuery::History`].
    History(crate::history::HistoryAnswer),
    /// The answer to [`RangeQuery::Search`].
    Search(crate::search::SearchPage),
    /// The answer to [`RangeQuery::Transfer`].
    Transfer(Box<crate::TransferState>),
    /// The answer to [`RangeQuery::Summary`].
    Summary(crate::summary::SummaryAnswer),
    /// The answer to [`RangeQuery::SavedBytes`].
    SavedBytes(u64),
}

/// A page, and where the next one begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The entries, in order.
    pub entries: Vec<T>,
    /// Whether this range has more behind them.
    pub more: bool,
}

/// An entry of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListEntry {
    /// A key.
    Key {
        /// The key's bytes.
        key: Vec<u8>,
        /// The fields that a listing shows.
        summary: Summary,
    },
    /// Keys rolled up.
    CommonPrefix(Vec<u8>),
}

/// The common prefix under which a key is listed: up to and including the first delimiter after the
/// prefix. `None` if the key itself is listed.
pub fn common_prefix<'k>(
    key: &'k [u8],
    prefix: &[u8],
    delimiter: Option<&[u8]>,
) -> Option<&'k [u8]> {
    let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
    let rest = key.strip_prefix(prefix)?;
    let at = rest.windows(delimiter.len()).position(|window| window == delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// An entry of a list of versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionEntry {
    /// An object.
    Object {
        /// The key's bytes.
        key: Vec<u8>,
        /// The version.
        version: VersionName,
        /// Whether it is the newest.
        latest: bool,
        /// The fields that a listing shows.
        summary: Summary,
    },
    /// A delete marker.
    Marker {
        /// The key's bytes.
        key: Vec<u8>,
        /// The version.
        version: VersionName,
        /// Whether it is the newest.
        latest: bool,
        /// When it was committed, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// Keys rolled up.
    CommonPrefix(Vec<u8>),
}

/// What a list shows of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Its length.
    pub size: u64,
    /// When it was committed, in milliseconds since 1970.
    pub modified_ms: u64,
    /// Its entity tag.
    pub etag: crate::Etag,
    /// The algorithms of its checksums, and what they cover.
    pub checksums: Vec<(crate::ChecksumAlgorithm, crate::ChecksumType)>,
}

/// An entry of a list of uploads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadEntry {
    /// An upload.
    Upload {
        /// Its key's bytes.
        key: Vec<u8>,
        /// Its id.
        upload: UploadId,
        /// The upload's record.
        record: UploadRecord,
    },
    /// Keys rolled up.
    CommonPrefix(Vec<u8>),
}

/// Why a read could not be done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QueryRefusal {
    /// 404.
    #[error("the object does not exist")]
    NoSuchKey,
    /// 404.
    #[error("the multipart upload does not exist")]
    NoSuchUpload,
    /// 416. The object's length.
    #[error("the byte range is outside the object, which has {size} bytes")]
    SpanOutside {
        /// The object's length.
        size: u64,
    },
    /// 416. The object has no part of that number.
    #[error("the object has no such part")]
    NoSuchPart,
    /// The bucket is being deleted, or is gone: ask the root.
    #[error("the bucket is being deleted")]
    BucketFenced,
    /// The range does not know this epoch of the bucket: fetch the row from the root, install it.
    #[error("the bucket configuration changed concurrently: retry the request")]
    BucketEpoch {
        /// The epoch that the range knows; `None`: it has no row yet.
        known: Option<Epoch>,
    },
    /// Refresh the range directory.
    #[error("the key belongs to another range: retry the request")]
    OutsideRange,
    /// 404.
    #[error("the object version does not exist")]
    NoSuchVersion,
    /// 404 of the newest version, 405 of one that was asked for.
    #[error("the version is a delete marker")]
    DeleteMarker {
        /// The version.
        version: VersionName,
        /// When it was committed, in milliseconds since 1970.
        modified_ms: u64,
    },
    /// Snapshots were removed after the reader saw its own: check with the root that it still exists.
    #[error("the bucket's snapshots changed concurrently: retry the request")]
    SnapshotsChanged,
    /// The past state cannot be read.
    #[error("the snapshot was removed, or the time is outside the bucket's history")]
    NoSuchPast,
}

impl Versioned for RangeQuery {
    const NAME: &'static str = "range query";
    const VERSION: u8 = 1;
}

impl Versioned for RangeAnswer {
    const NAME: &'static str = "range answer";
    const VERSION: u8 = 1;
}
