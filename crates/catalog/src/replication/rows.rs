//! The rows of replication and their keys.
//!
//! Tombstones and unsent items lie in an object family, so they follow their key. Only the order of the items is keyed by range.

use crate::key::{self, family};
use crate::row::{ObjectContent, Version, rows, with_optional_field};
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::replication::{
    Bookmark, Config, Item, Lane, LinkId, ReplicaObject, ReplicaVersion, Tombstone,
};
use ashlar_types::{
    BucketId, DecodeError, Generation, KeyPoint, RangeId, VersionId, VersionName, Versioned,
};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// In `o`, the byte after the key.
pub(super) const TOMBSTONE: u8 = 0;
const PENDING: u8 = 1;

/// `L`: the setting of a bucket. There is no row once it has neither destinations nor sources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConfigRow(pub(super) Config);

/// `L`, after the setting: the progress of one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProgressRow {
    /// For each [`Lane`], from its first entry to the next free number. Reads start there, and so skip deleted rows.
    pub(super) lanes: [Range<u64>; 3],
    pub(super) scan: Option<ScanStart>,
    /// An upper bound: both sides of a split inherit it.
    pub(super) queued_deletes: u64,
    pub(super) loss: Option<Loss>,
}

/// Where a scan continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ScanStart {
    Versions(Bookmark),
    /// At this row of `o`.
    Tombstones(Vec<u8>),
    /// Only versions with an ACL, or with a retention that this site has changed, are queued.
    Upgrade(Bookmark),
}

impl Default for ScanStart {
    fn default() -> Self {
        Self::Versions(Bookmark::default())
    }
}

/// Deletes that did not fit into the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loss {
    /// The range that counted them. The right side of a split must not report them again.
    pub(super) range: RangeId,
    pub(super) deletes: u64,
    pub(super) time_ms: u64,
}

/// `q`: the item that has this place in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    pub(crate) key: Vec<u8>,
    pub(super) item: Item,
}

/// `o`: an item that one destination has yet to get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingRow {
    pub(super) lane: Lane,
    pub(super) sequence: u64,
    /// The range's generation at the last change.
    pub(super) revision: Generation,
    /// That of the last unsent change of the content.
    pub(super) content_revision: Option<Generation>,
    /// The times of the first and the last unsent change.
    pub(super) since_ms: u64,
    pub(super) changed_ms: u64,
    pub(super) is_delete: bool,
    /// Whether that delete is sent only with permanent deletes, and not with delete markers.
    pub(super) is_permanent: bool,
    pub(super) is_refused: bool,
    /// A request for an earlier state may still reach the mirror.
    pub(super) needs_recheck: bool,
}

/// `o`: a removed version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TombstoneRow {
    pub(super) tombstone: Tombstone,
    pub(super) time_ms: u64,
    /// Whether it was received from, or is meant for, another bucket.
    pub(super) is_shared: bool,
    pub(super) sender: Option<BucketId>,
    /// `None` while a destination has yet to get it.
    pub(super) expires_ms: Option<u64>,
    /// The position at which the version's governance retention was last bypassed. Only format 2 has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bypass: Option<Generation>,
}

impl Versioned for TombstoneRow {
    const NAME: &'static str = "tombstone row";
    const VERSION: u8 = 2;

    fn version(&self) -> u8 {
        if self.bypass.is_some() { 2 } else { 1 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row = |((tombstone, time_ms, is_shared, sender, expires_ms), bypass)| Self {
            tombstone,
            time_ms,
            is_shared,
            sender,
            expires_ms,
            bypass,
        };
        with_optional_field(Self::NAME, version, body).map(|fields| fields.map(row))
    }
}

rows! {
    ConfigRow: "replication setting row",
    ProgressRow: "replication progress row",
    QueueRow: "replication queue row",
    PendingRow: "unsent item row",
}

pub(crate) fn config_key(range: RangeId, bucket: BucketId) -> Vec<u8> {
    key::of_bucket(family::LINKS, range, bucket)
}

pub(super) fn progress_key(range: RangeId, bucket: BucketId, link: LinkId) -> Vec<u8> {
    [&config_key(range, bucket)[..], &link.0.to_be_bytes()].concat()
}

/// One queue of one destination in one range.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueName {
    pub(super) range: RangeId,
    pub(super) bucket: BucketId,
    pub(super) link: LinkId,
    pub(super) lane: Lane,
}

impl QueueName {
    pub(super) fn key(self, sequence: u64) -> Vec<u8> {
        let mut row = key::of_bucket(family::QUEUE, self.range, self.bucket);
        row.extend(self.link.0.to_be_bytes());
        row.push(self.lane as u8);
        row.extend(sequence.to_be_bytes());
        row
    }
}

/// `null` comes first, and then the highest position.
fn item_bytes(item: Item) -> [u8; 8] {
    match item {
        Item::Null => [0; 8],
        Item::At(position) => (!position.0).to_be_bytes(),
    }
}

pub(super) fn tombstones_of(at: &KeyPoint) -> KeySpan {
    let start = |kind: u8| key::behind_key(family::UNSENT, at, &[&[kind]]);
    (start(TOMBSTONE), Some(start(PENDING)))
}

pub(super) fn tombstone_key(at: &KeyPoint, item: Item) -> Vec<u8> {
    key::behind_key(family::UNSENT, at, &[&[TOMBSTONE], &item_bytes(item)])
}

/// The start of an item's rows for all destinations.
pub(super) fn pending_prefix(at: &KeyPoint, item: Item) -> Vec<u8> {
    key::behind_key(family::UNSENT, at, &[&[PENDING], &item_bytes(item)])
}

pub(super) fn pending_key(at: &KeyPoint, item: Item, link: LinkId) -> Vec<u8> {
    [&pending_prefix(at, item)[..], &link.0.to_be_bytes()].concat()
}

pub(super) fn item_of(name: VersionName, position: Generation) -> Item {
    match name {
        VersionName::Null => Item::Null,
        VersionName::Id(_) => Item::At(position),
    }
}

impl Version<'_> {
    pub(super) fn item(self) -> Item {
        item_of(self.name(), self.generation())
    }

    pub(super) fn to_replica(self) -> ReplicaVersion {
        let position = self.generation();
        match self {
            Self::Current(row) | Self::Noncurrent(row) => ReplicaVersion {
                position,
                tag: row.has_id.then(|| VersionId::of_object(position, row.object).tag),
                modified_ms: row.modified_ms,
                object: Some(ReplicaObject {
                    size: row.size,
                    etag: row.etag,
                    checksums: row.checksums.clone(),
                    description: row.description.clone(),
                    has_parts: matches!(row.content, ObjectContent::Parts(_)),
                }),
                attributes: row.attributes.clone().select(
                    &[ReplicaVersion::ATTRIBUTES, ReplicaVersion::SITE_ATTRIBUTES].concat(),
                ),
            },
            Self::Marker(row) => ReplicaVersion {
                position,
                tag: match row.version {
                    VersionName::Null => None,
                    VersionName::Id(id) => Some(id.tag),
                },
                modified_ms: row.modified_ms,
                object: None,
                attributes: row.clone().attributes(),
            },
        }
    }
}

impl Txn<'_> {
    pub(super) fn config(
        &self,
        range: RangeId,
        bucket: BucketId,
    ) -> Result<Option<Config>, CatalogError> {
        Ok(self.get(&config_key(range, bucket))?.map(|ConfigRow(config)| config))
    }

    pub(super) fn progress(
        &self,
        range: RangeId,
        bucket: BucketId,
        link: LinkId,
    ) -> Result<ProgressRow, CatalogError> {
        Ok(self.get(&progress_key(range, bucket, link))?.unwrap_or_default())
    }

    /// The first entries of a queue within `sequences`. After a split, some may belong to the other side.
    pub(super) fn queue(
        &self,
        name: QueueName,
        sequences: &Range<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, QueueRow)>, CatalogError> {
        let entry = |(row, value): (Vec<u8>, Vec<u8>)| {
            let sequence = row.last_chunk().copied().map(u64::from_be_bytes);
            let sequence = sequence.ok_or(CatalogError::Inconsistent("malformed queue key"))?;
            Ok((sequence, ashlar_types::decode(&value)?))
        };
        let rows = self.rows(&name.key(sequences.start), Some(&name.key(sequences.end)), limit)?;
        rows.into_iter().map(entry).collect()
    }
}
