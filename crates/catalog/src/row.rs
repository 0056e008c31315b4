//! The values of rows, each with its format byte (`ashlar_types::encode`).
//!
//! A current object's row begins with the fields that a listing shows, so that a listing decodes
//! only those. The row holds the content's first extents. Further extents and the inline tail have
//! rows of their own.

use crate::CatalogError;
use crate::history::{Author, HiddenRow, Recording};
use crate::key::{self, VersionKey, family};
use ashlar_types::encryption::Scheme;
use ashlar_types::history::Stamp;
use ashlar_types::migration::{Mode, Phase};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, BucketId, BucketRow, Checksum,
    ChecksumAlgorithm, ChecksumType, DecodeError, Description, Etag, Extent, ExtentOwner,
    ForeignId, Generation, KeyPoint, MergeDone, ObjectGuard, ObjectId, ObjectRecord, Outcome,
    PartRecord, PartSummary, RangeDescriptor, RequestToken, SessionId, SliceChanged, SplitAt,
    SplitDone, Summary, UploadId, UploadRecord, VersionId, VersionName, Versioned, decode, encode,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

/// The most extents in a record or an extent row, which keeps a row to about 3 KiB.
pub(crate) const EXTENTS_PER_ROW: usize = 64;

/// Where the bytes of a plain object or a part lie.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StoredContent {
    /// The first [`EXTENTS_PER_ROW`] extents; the others are in extent rows.
    pub(crate) extents: Vec<Extent>,
    /// How many extents are in extent rows.
    pub(crate) extents_apart: u32,
    /// The length of the tail in the inline row; 0: there is none.
    pub(crate) tail_bytes: u32,
}

/// Where the bytes of an object lie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ObjectContent {
    /// One content, under the object's id.
    Plain(StoredContent),
    /// The parts of this upload, where they have been since they were uploaded; the manifest row lists them.
    Parts(UploadId),
}

/// `c`: the current object of a key; in `v`, an older version. The fields of [`SummaryRow`] come first.
///
/// Format 1 is the version `null`, format 2 one that has an id: their fields are the same, and end
/// with `content`. Format 3 ends with `attributes`; it is used only if the object has or had some.
/// Formats 4 and 5 add the stamps. Format 4 omits `revision` and `attributes`, so that lists need not decode it.
/// Format 6 has all fields.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct ObjectRow {
    pub(crate) size: u64,
    pub(crate) modified_ms: u64,
    pub(crate) etag: Etag,
    pub(crate) checksums: Vec<Checksum>,
    pub(crate) object: ObjectId,
    pub(crate) generation: Generation,
    pub(crate) token: Option<RequestToken>,
    pub(crate) description: Description,
    pub(crate) content: ObjectContent,
    /// Whether it has a version id.
    pub(crate) has_id: bool,
    /// Counts attribute changes. The generation cannot, because it is part of the version id.
    pub(crate) revision: u64,
    pub(crate) attributes: Attributes,
    /// When it was committed, if the range recorded that.
    pub(crate) since: Stamp,
    /// When its content was committed, if a copy onto itself has changed `since`.
    pub(crate) content_since: Option<Stamp>,
    pub(crate) author: Option<Box<Author>>,
    /// Whether a content row owns its content. A plain `content` is then empty.
    pub(crate) is_shared: bool,
}

// postcard writes a struct and nested tuples alike: as the fields in order.
impl Serialize for ObjectRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let summary = (self.size, self.modified_ms, self.etag, &self.checksums);
        let rest = (self.object, self.generation, self.token, &self.description, &self.content);
        let (attributes, stamps) =
            ((self.revision, &self.attributes), (self.since, self.content_since));
        match self.version() {
            1 | 2 => (summary, rest).serialize(serializer),
            3 => (summary, rest, self.has_id, attributes).serialize(serializer),
            4 => (summary, rest, self.has_id, stamps).serialize(serializer),
            5 => (summary, rest, self.has_id, attributes, stamps).serialize(serializer),
            _ => (summary, rest, self.has_id, attributes, stamps, &self.author, self.is_shared)
                .serialize(serializer),
        }
    }
}

impl Versioned for ObjectRow {
    const NAME: &'static str = "object row";
    const VERSION: u8 = 6;

    fn version(&self) -> u8 {
        let has_attributes = self.revision > 0 || !self.attributes.is_empty();
        match (self.since != Stamp::default(), has_attributes) {
            _ if self.author.is_some() || self.is_shared => 6,
            (true, true) => 5,
            (true, false) => 4,
            (false, true) => 3,
            (false, false) => 1 + u8::from(self.has_id),
        }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let plain = |(summary, rest), has_id| {
            let SummaryRow { size, modified_ms, etag, checksums } = summary;
            let (object, generation, token, description, content) = rest;
            Self {
                size,
                modified_ms,
                etag,
                checksums,
                object,
                generation,
                token,
                description,
                content,
                has_id,
                revision: 0,
                attributes: Attributes::default(),
                since: Stamp::default(),
                content_since: None,
                author: None,
                is_shared: false,
            }
        };
        Some(match version {
            1 | 2 => whole(Self::NAME, version, body).map(|fields| plain(fields, version == 2)),
            3 => whole(Self::NAME, version, body).map(|(fields, has_id, revision, attributes)| {
                Self { revision, attributes, ..plain(fields, has_id) }
            }),
            4 => whole(Self::NAME, version, body).map(|(fields, has_id, since, content_since)| {
                Self { since, content_since, ..plain(fields, has_id) }
            }),
            5 => whole(Self::NAME, version, body).map(
                |(fields, has_id, (revision, attributes), (since, content_since))| Self {
                    revision,
                    attributes,
                    since,
                    content_since,
                    ..plain(fields, has_id)
                },
            ),
            _ => return None,
        })
    }
}

/// The body of an earlier format, to its last byte.
pub(crate) fn whole<T: DeserializeOwned>(
    name: &'static str,
    version: u8,
    body: &[u8],
) -> Result<T, DecodeError> {
    let malformed = |detail: String| DecodeError::Malformed { name, version, detail };
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(malformed(format!("{} unexpected trailing bytes", rest.len()))),
        Err(error) => Err(malformed(error.to_string())),
    }
}

/// The fields of format 1, and the optional field that format 2 appends to them.
pub(crate) fn with_optional_field<T: DeserializeOwned, U: DeserializeOwned>(
    name: &'static str,
    version: u8,
    body: &[u8],
) -> Option<Result<(T, Option<U>), DecodeError>> {
    match version {
        1 => Some(whole(name, version, body).map(|fields| (fields, None))),
        2 => Some(whole(name, version, body)),
        _ => None,
    }
}

impl Completed {
    /// Which version of its key the object is.
    pub(crate) fn name(&self, has_id: bool) -> VersionName {
        name_of(has_id, self.object.generation, self.object.object)
    }
}

fn name_of(has_id: bool, generation: Generation, object: ObjectId) -> VersionName {
    match has_id {
        true => VersionName::Id(VersionId::of_object(generation, object)),
        false => VersionName::Null,
    }
}

impl ObjectRow {
    /// The fields that a listing shows.
    pub(crate) fn summary(self) -> Summary {
        let Self { size, modified_ms, etag, checksums, .. } = self;
        SummaryRow { size, modified_ms, etag, checksums }.shown()
    }

    /// The description, unless reading it needs the customer's key.
    pub(crate) fn listed_description(&self) -> Option<&Description> {
        let needs_key =
            self.attributes.encryption().is_some_and(|it| it.scheme == Scheme::Customer);
        (!needs_key).then_some(&self.description)
    }

    /// Removes the attributes, and adds the listed description to them.
    pub(crate) fn take_with_description(&mut self) -> Attributes {
        let change = match self.listed_description() {
            Some(_) => {
                let description = std::mem::take(&mut self.description);
                AttributeChange::Put(Attribute::Description(Box::new(description)))
            }
            None => AttributeChange::Delete(AttributeKind::Description),
        };
        self.attributes.change(change);
        std::mem::take(&mut self.attributes)
    }

    /// Which version of its key it is.
    pub(crate) fn name(&self) -> VersionName {
        let native = || name_of(self.has_id, self.generation, self.object);
        self.attributes.foreign_id().map_or_else(native, ForeignId::name)
    }

    pub(crate) fn guard(&self) -> ObjectGuard {
        ObjectGuard { object: self.object, generation: self.generation, revision: self.revision }
    }

    /// The record, with the parts that the manifest lists.
    pub(crate) fn into_record(self, parts: Vec<PartSummary>) -> ObjectRecord {
        ObjectRecord {
            object: self.object,
            generation: self.generation,
            size: self.size,
            modified_ms: self.modified_ms,
            etag: self.etag,
            checksums: self.checksums,
            description: self.description,
            parts,
            token: self.token,
        }
    }
}

#[derive(Deserialize)]
struct SummaryRow {
    size: u64,
    modified_ms: u64,
    etag: Etag,
    checksums: Vec<Checksum>,
}

impl SummaryRow {
    fn shown(self) -> Summary {
        let checksums = self.checksums.iter().map(|sum| (sum.algorithm, sum.kind)).collect();
        Summary { size: self.size, modified_ms: self.modified_ms, etag: self.etag, checksums }
    }
}

/// A stored [`Checksum`] whose value is not copied.
#[derive(Deserialize)]
struct BorrowedChecksum<'a> {
    algorithm: ChecksumAlgorithm,
    kind: ChecksumType,
    _value: &'a [u8],
}

/// Decodes the listed fields from the start of a current row.
pub(crate) fn summary(row: &[u8]) -> Result<Summary, CatalogError> {
    // The fields of `SummaryRow`.
    let (size, modified_ms, etag, sums): (_, _, _, Vec<BorrowedChecksum<'_>>) =
        leading_fields(row)?;
    let checksums = sums.into_iter().map(|sum| (sum.algorithm, sum.kind)).collect();
    Ok(Summary { size, modified_ms, etag, checksums })
}

/// The size and the modification time, from the start of a current row.
pub(crate) fn size_and_time(row: &[u8]) -> Result<(u64, u64), CatalogError> {
    leading_fields(row)
}

fn leading_fields<'a, T: Deserialize<'a>>(row: &'a [u8]) -> Result<T, CatalogError> {
    let malformed = |detail: String| {
        CatalogError::Row(DecodeError::Malformed {
            name: ObjectRow::NAME,
            version: row.first().copied().unwrap_or_default(),
            detail,
        })
    };
    let [1..=6, body @ ..] = row else {
        return Err(malformed("unsupported row format".to_owned()));
    };
    let (fields, _rest) =
        postcard::take_from_bytes(body).map_err(|error| malformed(error.to_string()))?;
    Ok(fields)
}

/// `v`: an older version of a key, or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VersionRow {
    /// The row that it had in `c`.
    Object(ObjectRow),
    /// The key was deleted.
    Marker(MarkerRow),
}

/// A delete marker.
///
/// Format 1: without a token. Format 2: with one. Format 3: with a foreign id. Format 4: with a stamp. Format 5: with an author.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct MarkerRow {
    pub(crate) generation: Generation,
    pub(crate) modified_ms: u64,
    pub(crate) version: VersionName,
    /// The request that made it.
    pub(crate) token: Option<RequestToken>,
    pub(crate) foreign_id: Option<ForeignId>,
    /// When it was committed, if the range recorded that.
    pub(crate) since: Stamp,
    pub(crate) author: Option<Box<Author>>,
}

impl MarkerRow {
    pub(crate) fn attributes(self) -> Attributes {
        self.foreign_id.into_iter().map(Attribute::ForeignId).collect()
    }
}

impl Serialize for MarkerRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let first = (self.generation, self.modified_ms, self.version);
        match self.version() {
            1 => first.serialize(serializer),
            2 => (first, self.token).serialize(serializer),
            3 => (first, self.token, &self.foreign_id).serialize(serializer),
            4 => (first, self.token, &self.foreign_id, self.since).serialize(serializer),
            _ => (first, self.token, &self.foreign_id, self.since, &self.author)
                .serialize(serializer),
        }
    }
}

impl Versioned for MarkerRow {
    const NAME: &'static str = "delete marker row";
    const VERSION: u8 = 5;

    fn version(&self) -> u8 {
        if self.author.is_some() {
            return 5;
        }
        if self.since != Stamp::default() {
            return 4;
        }
        if self.foreign_id.is_some() {
            return 3;
        }
        if self.token.is_some() { 2 } else { 1 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row = |((generation, modified_ms, version), token)| Self {
            generation,
            modified_ms,
            version,
            token,
            foreign_id: None,
            since: Stamp::default(),
            author: None,
        };
        if version == 4 {
            let stamped = |(fields, foreign_id, since)| Self { foreign_id, since, ..row(fields) };
            return Some(whole(Self::NAME, version, body).map(stamped));
        }
        if version == 3 {
            let with_id = |(fields, foreign_id)| Self { foreign_id, ..row(fields) };
            return Some(whole(Self::NAME, version, body).map(with_id));
        }
        with_optional_field(Self::NAME, version, body).map(|fields| fields.map(row))
    }
}

/// `v`, the last row of a key: the generation of its version `null`, if that is stored in `v`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NullRow(pub(crate) Generation);

/// The first byte of a value in `v`.
const OLDER_OBJECT: u8 = 1;
const MARKER: u8 = 2;

impl VersionRow {
    pub(crate) fn read(value: &[u8]) -> Result<Self, CatalogError> {
        match value {
            [OLDER_OBJECT, row @ ..] => Ok(Self::Object(decode(row)?)),
            [MARKER, row @ ..] => Ok(Self::Marker(decode(row)?)),
            _ => Err(CatalogError::Inconsistent("unknown kind of version row")),
        }
    }

    /// This row as stored in `v`.
    pub(crate) fn as_older(&self) -> Version<'_> {
        match self {
            Self::Object(row) => Version::Noncurrent(row),
            Self::Marker(row) => Version::Marker(row),
        }
    }

    pub(crate) fn name(&self) -> VersionName {
        self.as_older().name()
    }

    pub(crate) fn generation(&self) -> Generation {
        self.as_older().generation()
    }
}

/// A version of a key, and where it is stored.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Version<'a> {
    /// In `c`.
    Current(&'a ObjectRow),
    /// In `v`.
    Noncurrent(&'a ObjectRow),
    /// In `v`, even if it is the newest version.
    Marker(&'a MarkerRow),
}

impl<'a> Version<'a> {
    pub(crate) fn object(self) -> Option<&'a ObjectRow> {
        match self {
            Self::Current(row) | Self::Noncurrent(row) => Some(row),
            Self::Marker(_) => None,
        }
    }

    pub(crate) fn name(self) -> VersionName {
        match self {
            Self::Current(row) | Self::Noncurrent(row) => row.name(),
            Self::Marker(row) => row.version,
        }
    }

    pub(crate) fn foreign_id(self) -> Option<&'a ForeignId> {
        match self {
            Self::Current(row) | Self::Noncurrent(row) => row.attributes.foreign_id(),
            Self::Marker(row) => row.foreign_id.as_ref(),
        }
    }

    pub(crate) fn key(self, at: &KeyPoint) -> VersionKey {
        match self {
            Self::Current(_) => key::current(at),
            Self::Noncurrent(_) | Self::Marker(_) => key::version(at, self.generation()),
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let (kind, row) = match self {
            Self::Current(row) => return encode(row),
            Self::Noncurrent(row) => (OLDER_OBJECT, encode(row)),
            Self::Marker(row) => (MARKER, encode(row)),
        };
        [&[kind], &row[..]].concat()
    }

    pub(crate) fn generation(self) -> Generation {
        match self {
            Self::Current(row) | Self::Noncurrent(row) => row.generation,
            Self::Marker(row) => row.generation,
        }
    }

    pub(crate) fn since(self) -> Stamp {
        match self {
            Self::Current(row) | Self::Noncurrent(row) => row.since,
            Self::Marker(row) => row.since,
        }
    }

    /// The bytes that its row adds to usage.
    pub(crate) fn owned_bytes(self) -> u64 {
        self.object().filter(|row| !row.is_shared).map_or(0, |row| row.size)
    }
}

/// The usage that a row of an object family adds.
pub(crate) fn counted(row: &[u8], value: &[u8]) -> Result<UsageRow, CatalogError> {
    Ok(UsageRow { saved: crate::saved::saved_in_row(row, value)?, ..counted_sizes(row, value)? })
}

/// Only object versions and open uploads with counted parts have a size.
fn counted_sizes(row: &[u8], value: &[u8]) -> Result<UsageRow, CatalogError> {
    let object = |bytes| UsageRow { objects: 1, bytes, ..UsageRow::default() };
    let owned_bytes = |value: &[u8]| match value {
        [6, ..] => Ok(Version::Current(&decode(value)?).owned_bytes()),
        _ => summary(value).map(|it| it.size),
    };
    match (row.first(), value) {
        (Some(&family::CURRENT), _) => Ok(object(owned_bytes(value)?)),
        (Some(&family::VERSION), _) if key::is_null_pointer(row) => Ok(UsageRow::default()),
        (Some(&family::VERSION), [OLDER_OBJECT, older @ ..]) => Ok(object(owned_bytes(older)?)),
        (Some(&family::VERSION), _) => Ok(object(0)),
        (Some(&family::HIDDEN), _) => Ok(HiddenRow::read(value)?.usage()),
        (Some(&family::UPLOAD_STATE), _) => {
            let uploading = match decode(value)? {
                UploadStateRow::Counted { bytes, .. } => bytes,
                UploadStateRow::Open(_)
                | UploadStateRow::Completed(_)
                | UploadStateRow::CompletedVersion(_) => 0,
            };
            Ok(UsageRow { uploading, ..UsageRow::default() })
        }
        _ => Ok(UsageRow::default()),
    }
}

/// `j`: the generation of an imported version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForeignIdRow {
    pub(crate) id: ForeignId,
    pub(crate) generation: Generation,
    /// Set when the version is removed.
    pub(crate) expires_ms: Option<u64>,
}

/// `x`: extents of one content that follow each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentsRow {
    /// Where in the content the first of them begins.
    pub(crate) offset: u64,
    pub(crate) extents: Vec<Extent>,
}

/// `m`: the parts of a completed object, or a page of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestRow {
    pub(crate) parts: Vec<PartSummary>,
}

/// `m`, format 2: the index of a manifest that is stored in pages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestIndexRow {
    /// The position after each page.
    pub(crate) ends: Vec<PartStart>,
}

impl Versioned for ManifestIndexRow {
    const NAME: &'static str = "manifest index row";
    const VERSION: u8 = 2;
}

/// A boundary between two parts of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PartStart {
    /// The number of the preceding part, or 0.
    pub(crate) after: u16,
    pub(crate) offset: u64,
    /// Differs from `offset` if the object is encrypted.
    pub(crate) stored_offset: u64,
}

/// `p`: a part, of an open upload or of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartRow {
    pub(crate) record: PartRecord,
    pub(crate) content: StoredContent,
}

/// `u`: an open upload.
///
/// Format 1: without attributes. Format 2: with them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadRow {
    pub(crate) upload: UploadId,
    pub(crate) record: UploadRecord,
    #[serde(skip_serializing_if = "Attributes::is_empty")]
    pub(crate) attributes: Attributes,
}

impl Versioned for UploadRow {
    const NAME: &'static str = "upload row";
    const VERSION: u8 = 2;

    fn version(&self) -> u8 {
        if self.attributes.is_empty() { 1 } else { 2 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row = |(upload, record)| Self { upload, record, attributes: Attributes::default() };
        (version == 1).then(|| whole(Self::NAME, version, body).map(row))
    }
}

/// `w`: the state of an upload, by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UploadStateRow {
    /// It is open; its row lies under this generation.
    Open(Generation),
    /// It became an object, of the version `null`.
    Completed(Box<Completed>),
    /// It became an object that has a version id.
    CompletedVersion(Box<Completed>),
    /// It is open, and the bytes of its parts count towards usage.
    Counted { generation: Generation, bytes: u64 },
}

impl UploadStateRow {
    /// For an open upload: the generation in its row key, and its bytes if usage counts them.
    pub(crate) fn open(&self) -> Option<(Generation, Option<u64>)> {
        match self {
            Self::Open(generation) => Some((*generation, None)),
            Self::Counted { generation, bytes } => Some((*generation, Some(*bytes))),
            Self::Completed(_) | Self::CompletedVersion(_) => None,
        }
    }
}

/// The result of a completed upload, kept for a while so that a repeated Complete returns it (C10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Completed {
    pub(crate) upload: UploadRecord,
    /// The object as it was then; its list of parts is left out.
    pub(crate) object: ObjectRecord,
    /// Hash of the chosen parts' numbers and content ids.
    pub(crate) parts: u128,
}

/// `g`: an extent that waits to be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentRow {
    pub(crate) extent: Extent,
    /// The range's generation when the extent was queued. The collector relies on it exceeding the
    /// generation seen by any read of the extent.
    pub(crate) generation: Generation,
}

/// `r`: an extent that misses a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MissingRow {
    pub(crate) extent: Extent,
    pub(crate) owner: ExtentOwner,
}

/// `b`: a bucket as this range knows it.
///
/// Format 1: without a slice. Format 2: with one. Format 3: with a mode. Format 4: with a change feed.
/// Format 5: with replication. Format 6: with history.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct KnownBucket {
    pub(crate) row: BucketRow,
    /// `None`: the bucket never had a quota.
    pub(crate) slice: Option<Slice>,
    /// `None` if the bucket was never migrated.
    pub(crate) mode: Option<Mode>,
    /// Whether the range records the bucket's changes.
    pub(crate) has_feed: bool,
    /// The revision of the replication setting. Once there is one, new versions get positions.
    pub(crate) replication: Option<u64>,
    /// `None` if the bucket never kept its history.
    pub(crate) history: Option<Recording>,
}

impl KnownBucket {
    pub(crate) fn new(row: BucketRow) -> Self {
        Self { row, slice: None, mode: None, has_feed: false, replication: None, history: None }
    }

    /// The history state, if the range records changes.
    pub(crate) fn recording(&self) -> Option<Recording> {
        self.history.filter(|history| history.is_on())
    }

    pub(crate) fn is_migrating(&self) -> bool {
        self.mode.is_some_and(|mode| mode.phase != Phase::Ended)
    }
}

impl Serialize for KnownBucket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.version() {
            1 => self.row.serialize(serializer),
            2 => (&self.row, self.slice).serialize(serializer),
            3 => (&self.row, self.slice, self.mode).serialize(serializer),
            4 => (&self.row, self.slice, self.mode, self.has_feed).serialize(serializer),
            5 => (&self.row, self.slice, self.mode, self.has_feed, self.replication)
                .serialize(serializer),
            _ => (&self.row, self.slice, self.mode, self.has_feed, self.replication, self.history)
                .serialize(serializer),
        }
    }
}

/// This range's slice of the bucket's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// The bytes that the bucket may have in this range; `None` if the limit was removed.
    pub(crate) bytes: Option<u64>,
    /// Whether the range must request a grant before it grows, even if the slice has unused bytes.
    pub(crate) asks: bool,
    /// The number of the latest applied step. `changed` is its result.
    pub(crate) number: u64,
    pub(crate) changed: SliceChanged,
}

impl Versioned for KnownBucket {
    const NAME: &'static str = "bucket row of a range";
    const VERSION: u8 = 6;

    fn version(&self) -> u8 {
        if self.history.is_some() {
            return 6;
        }
        if self.replication.is_some() {
            return 5;
        }
        if self.has_feed {
            return 4;
        }
        if self.mode.is_some() {
            return 3;
        }
        if self.slice.is_some() { 2 } else { 1 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let known = |(row, slice, mode)| Self { slice, mode, ..Self::new(row) };
        if version == 5 {
            let all =
                |(fields, has_feed, replication)| Self { has_feed, replication, ..known(fields) };
            return Some(whole(Self::NAME, version, body).map(all));
        }
        if version == 4 {
            let with_feed = |(fields, has_feed)| Self { has_feed, ..known(fields) };
            return Some(whole(Self::NAME, version, body).map(with_feed));
        }
        if version == 3 {
            return Some(whole(Self::NAME, version, body).map(known));
        }
        let fields = with_optional_field(Self::NAME, version, body)?;
        Some(fields.map(|(row, slice)| known((row, slice, None))))
    }
}

/// `n`: the usage of a bucket in this range.
///
/// Format 1: no part of an open upload is counted. Format 2: some are. Format 3: with hidden
/// versions. Format 4: with compressed extents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
pub(crate) struct UsageRow {
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
    /// Bytes of parts of open uploads.
    pub(crate) uploading: u64,
    /// The part of `objects` and `bytes` that only the history keeps.
    pub(crate) hidden_objects: u64,
    pub(crate) hidden_bytes: u64,
    /// See [`crate::saved`].
    pub(crate) saved: u64,
}

impl Serialize for UsageRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.version() {
            1 => (self.objects, self.bytes).serialize(serializer),
            2 => (self.objects, self.bytes, self.uploading).serialize(serializer),
            3 => {
                let [counts @ .., _] = self.counts();
                counts.serialize(serializer)
            }
            _ => self.counts().serialize(serializer),
        }
    }
}

impl From<[u64; 6]> for UsageRow {
    fn from([objects, bytes, uploading, hidden_objects, hidden_bytes, saved]: [u64; 6]) -> Self {
        Self { objects, bytes, uploading, hidden_objects, hidden_bytes, saved }
    }
}

impl UsageRow {
    /// All fields, in order.
    pub(crate) fn counts(&self) -> [u64; 6] {
        [
            self.objects,
            self.bytes,
            self.uploading,
            self.hidden_objects,
            self.hidden_bytes,
            self.saved,
        ]
    }

    /// The bytes that count against a quota.
    pub(crate) fn used(&self) -> u64 {
        self.bytes.saturating_add(self.uploading)
    }
}

impl Versioned for UsageRow {
    const NAME: &'static str = "usage row";
    const VERSION: u8 = 4;

    fn version(&self) -> u8 {
        if self.saved > 0 {
            return 4;
        }
        if self.hidden_objects > 0 || self.hidden_bytes > 0 {
            return 3;
        }
        if self.uploading > 0 { 2 } else { 1 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row =
            |(objects, bytes, uploading)| Self { objects, bytes, uploading, ..Self::default() };
        Some(match version {
            1 => whole(Self::NAME, version, body).map(|(objects, bytes)| row((objects, bytes, 0))),
            2 => whole(Self::NAME, version, body).map(row),
            3 => whole(Self::NAME, version, body).map(|(counts, hidden_objects, hidden_bytes)| {
                Self { hidden_objects, hidden_bytes, ..row(counts) }
            }),
            _ => return None,
        })
    }
}

/// `t`: the result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResultRow {
    /// The log index at which it was applied.
    pub(crate) index: u64,
    /// The session's `answered_below` and floor at that time. The highest values among its rows are
    /// current.
    pub(crate) answered_below: u64,
    pub(crate) floor: u64,
    pub(crate) outcome: Outcome,
}

/// `s 1`: the state that changes with nearly every entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeadRow {
    pub(crate) generation: Generation,
    pub(crate) apply_version: u32,
    /// The latest proposer's clock seen: never backwards.
    pub(crate) time_ms: u64,
    /// When the first row expires; `u64::MAX`: none does.
    pub(crate) next_expiry_ms: u64,
    /// Fenced buckets whose open uploads are still being aborted.
    pub(crate) sweeping: Vec<BucketId>,
}

/// `l`: the numbers of the parts that a completed upload did not use, which are to be freed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnusedPartsRow(pub(crate) Vec<u16>);

impl Versioned for UnusedPartsRow {
    const NAME: &'static str = "unused parts row";
    /// Format 1 has no numbers, and frees all parts.
    const VERSION: u8 = 2;
}

impl UnusedPartsRow {
    /// `None` if the row lists no numbers, so that all parts are freed.
    pub(crate) fn read(row: &[u8]) -> Result<Option<Self>, CatalogError> {
        if matches!(row, [1]) {
            return Ok(None);
        }
        Ok(Some(decode(row)?))
    }
}

/// `s 2`: which sessions are refused.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct FloorRow {
    /// Sessions below are refused,
    pub(crate) floor: SessionId,
    /// except these, in order.
    pub(crate) living: Vec<SessionId>,
}

/// `s 3`: the state hash, which covers every other row of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HashRow(pub(crate) u128);

/// `s 0`: the current descriptor. Reads and commands are validated against the epoch and interval
/// in their own view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DescriptorRow(pub(crate) RangeDescriptor);

/// `s 4`: splits that are under way. There is no row where none is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SplitRow {
    pub(crate) prepared: Option<Prepared>,
    /// Splits of which the root may not know yet, the oldest first.
    pub(crate) untold: Vec<SplitDone>,
    /// The row key up to which the other side's rows have been removed; `None` if none remain.
    pub(crate) trimmed: Option<Vec<u8>>,
}

/// `s 5`: merges. There is no row before the first one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct MergeRow {
    /// The range as it was when it ended.
    pub(crate) ended: Option<RangeDescriptor>,
    /// The first keys of the intervals gained by merges, in key order and hence in log order. Each
    /// interval extends to the next.
    pub(crate) joined: Vec<JoinedRow>,
    /// The merge of which the root may not know yet.
    pub(crate) untold: Option<MergeDone>,
}

/// An interval gained by a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinedRow {
    /// Its first key.
    pub(crate) from: KeyPoint,
    /// The log index of the merge.
    pub(crate) index: u64,
}

/// A prepared split. Every entry keeps the right side's hash, usage and copied rows current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prepared {
    pub(crate) split: SplitAt,
    /// The rows before this key have been counted or copied; `None`: all have.
    pub(crate) cursor: Option<Vec<u8>>,
    /// The hash sum of the counted rows and the copies: the right side's state hash without its
    /// head.
    pub(crate) hash: u128,
}

macro_rules! rows {
    ($($type:ty: $name:literal),* $(,)?) => {
        $(impl Versioned for $type {
            const NAME: &'static str = $name;
            const VERSION: u8 = 1;
        })*
    };
}
pub(crate) use rows;

rows! {
    ExtentsRow: "extents row",
    ManifestRow: "manifest row",
    PartRow: "part row",
    ForeignIdRow: "foreign id row",
    UploadStateRow: "upload state row",
    ExtentRow: "extent row",
    MissingRow: "missing row",
    ResultRow: "result row",
    NullRow: "null version row",
    HeadRow: "range head row",
    FloorRow: "session floor row",
    HashRow: "state hash row",
    DescriptorRow: "range descriptor row",
    SplitRow: "split row",
    MergeRow: "merge row",
}
