//! The row keys of the node-wide key-value store.
//!
//! Two kinds of families share one key space. *Object families* are keyed `family | bucket u64 BE |
//! key | …`, so that a range is the same interval in each of them. *Range families* are keyed
//! `family | range u64 BE | …` and hold a range's own state. An object key is escaped (0x00 becomes
//! 0x00 0xFF) and terminated by 0x00 0x00, so rows sort in key order and the rows of a key are
//! adjacent. Integers are big endian, because the store compares bytes.
//!
//! The tables are in `docs/formats/catalog.md`.

use crate::CatalogError;
use ashlar_types::{
    BucketId, ExtentId, Generation, Interval, KeyPoint, ObjectId, RangeId, RequestToken, SessionId,
    UploadId, VersionId,
};
use std::ops::Deref;

/// The families of rows: the first byte of a key.
pub(crate) mod family {
    /// Range: the replication setting of a bucket, and the progress of its destinations.
    pub(crate) const LINKS: u8 = b'L';
    /// Range: the events that notification targets have refused.
    pub(crate) const KEPT: u8 = b'N';
    /// Range: what background jobs may find in a bucket.
    pub(crate) const SUMMARY: u8 = b'S';
    /// Range: the change feed of a bucket, and its consumers.
    pub(crate) const FEED: u8 = b'a';
    /// Range: the bucket as the range knows it.
    pub(crate) const BUCKET: u8 = b'b';
    /// Object: the live current object.
    pub(crate) const CURRENT: u8 = b'c';
    /// Object: inline payload.
    pub(crate) const INLINE: u8 = b'd';
    /// Object: blocks of versions, by which a read of the past skips them.
    pub(crate) const BLOCK: u8 = b'e';
    /// Range: the events of change feeds.
    pub(crate) const EVENT: u8 = b'f';
    /// Range: extents to delete.
    pub(crate) const GARBAGE: u8 = b'g';
    /// Object: removed versions that the bucket's history keeps.
    pub(crate) const HIDDEN: u8 = b'h';
    /// Object: the migration mark of a key.
    pub(crate) const MARK: u8 = b'i';
    /// Object: the generation of an imported version.
    pub(crate) const FOREIGN_ID: u8 = b'j';
    /// Object: recent conditional delete requests.
    pub(crate) const DELETED: u8 = b'k';
    /// Range: rows that expire, by time.
    pub(crate) const EXPIRY: u8 = b'l';
    /// Object: the parts of a completed object.
    pub(crate) const MANIFEST: u8 = b'm';
    /// Range: usage of a bucket.
    pub(crate) const USAGE: u8 = b'n';
    /// Object: the tombstones and unsent items of a key.
    pub(crate) const UNSENT: u8 = b'o';
    /// Object: a part.
    pub(crate) const PART: u8 = b'p';
    /// Range: unsent items in the order of their changes.
    pub(crate) const QUEUE: u8 = b'q';
    /// Range: extents that miss a slot.
    pub(crate) const REPAIR: u8 = b'r';
    /// Range: its head.
    pub(crate) const STATE: u8 = b's';
    /// Range: remembered results.
    pub(crate) const RESULT: u8 = b't';
    /// Object: an open upload, by age.
    pub(crate) const UPLOAD: u8 = b'u';
    /// Object: older versions and delete markers.
    pub(crate) const VERSION: u8 = b'v';
    /// Object: the state of an upload, by id.
    pub(crate) const UPLOAD_STATE: u8 = b'w';
    /// Object: extents beyond those in the record.
    pub(crate) const EXTENTS: u8 = b'x';
    /// Range: the replica itself; no part of the state.
    pub(crate) const SYSTEM: u8 = b'y';
    /// The root range's rows.
    pub(crate) const ROOT: u8 = b'z';

    /// Keyed by bucket and key, in byte order.
    pub(crate) const OF_OBJECTS: [u8; 14] = [
        CURRENT,
        INLINE,
        BLOCK,
        HIDDEN,
        MARK,
        FOREIGN_ID,
        DELETED,
        MANIFEST,
        UNSENT,
        PART,
        UPLOAD,
        VERSION,
        UPLOAD_STATE,
        EXTENTS,
    ];
    /// Keyed by range, in byte order.
    pub(crate) const OF_RANGES: [u8; 13] = [
        LINKS, KEPT, SUMMARY, FEED, BUCKET, EVENT, GARBAGE, EXPIRY, USAGE, QUEUE, REPAIR, STATE,
        RESULT,
    ];
}

/// An interval of row keys: inclusive start and exclusive end.
pub type KeySpan = (Vec<u8>, Option<Vec<u8>>);

/// The key of a row in `c` or `v`. It is a separate type so that `Txn::put` and `Txn::remove` do not accept it: only
/// [`crate::change`] writes these rows.
#[derive(Debug)]
pub(crate) struct VersionKey(Vec<u8>);

impl VersionKey {
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

impl Deref for VersionKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

const KEY_END: [u8; 2] = [0, 0];

/// The key of a replica-local row (applied index, membership), which the caller writes in the batch
/// of an apply. Such rows are excluded from the state hash, [`crate::export`] and
/// [`crate::owned_intervals`].
pub fn system_key(range: RangeId, field: u8) -> Vec<u8> {
    let mut row = of_range(family::SYSTEM, range);
    row.push(field);
    row
}

/// Whether rows of this kind are read by scans, which removed rows can slow down. Only results are
/// not, and they account for most removals.
pub fn is_scanned(row: &[u8]) -> bool {
    row.first() != Some(&family::RESULT)
}

/// Whether the row holds the content of an inline object.
pub fn is_inline_content(row: &[u8]) -> bool {
    row.first() == Some(&family::INLINE)
}

/// The span of the rows for which [`is_scanned`] is false.
pub fn unscanned_rows() -> KeySpan {
    let start = vec![family::RESULT];
    let end = successor(&start);
    (start, end)
}

/// The start of a range's rows in a range family.
pub(crate) fn of_range(family: u8, range: RangeId) -> Vec<u8> {
    let mut row = Vec::with_capacity(33);
    row.push(family);
    row.extend_from_slice(&range.0.to_be_bytes());
    row
}

/// All rows of a range in a range family.
pub(crate) fn range_interval(family: u8, range: RangeId) -> KeySpan {
    let start = of_range(family, range);
    let end = successor(&start);
    (start, end)
}

/// The lower bound of the rows of this key and all later keys: the escaped key without its
/// terminator.
pub(crate) fn point(family: u8, bucket: BucketId, key: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(key.len() + 45);
    row.push(family);
    row.extend_from_slice(&bucket.0.to_be_bytes());
    for &byte in key {
        row.push(byte);
        if byte == 0 {
            row.push(0xff);
        }
    }
    row
}

/// The row, or the start of the rows, of exactly this key.
pub(crate) fn of_key(family: u8, at: &KeyPoint) -> Vec<u8> {
    let mut row = point(family, at.bucket, &at.key);
    row.extend_from_slice(&KEY_END);
    row
}

pub(crate) fn behind_key(family: u8, at: &KeyPoint, rest: &[&[u8]]) -> Vec<u8> {
    let mut row = of_key(family, at);
    rest.iter().for_each(|part| row.extend_from_slice(part));
    row
}

pub(crate) fn current(at: &KeyPoint) -> VersionKey {
    VersionKey(of_key(family::CURRENT, at))
}

/// The start of a key's older versions and delete markers.
pub(crate) fn versions(at: &KeyPoint) -> Vec<u8> {
    of_key(family::VERSION, at)
}

/// The newest version comes first.
pub(crate) fn version(at: &KeyPoint, generation: Generation) -> VersionKey {
    VersionKey(behind_key(family::VERSION, at, &[&(!generation.0).to_be_bytes()]))
}

/// Sorts after all versions of the key, because no operation has generation 0.
pub(crate) fn null_pointer(at: &KeyPoint) -> VersionKey {
    version(at, Generation(0))
}

/// Whether a row of `v` is such a pointer.
pub(crate) fn is_null_pointer(row: &[u8]) -> bool {
    row.ends_with(&u64::MAX.to_be_bytes())
}

/// The newest version comes first. Replication can add a removed version again, so the generation alone is not unique.
pub(crate) fn hidden(at: &KeyPoint, generation: Generation, id: u128) -> Vec<u8> {
    behind_key(family::HIDDEN, at, &[&(!generation.0).to_be_bytes(), &id.to_be_bytes()])
}

/// All rows of one key in an object family.
pub(crate) fn key_interval(family: u8, at: &KeyPoint) -> KeySpan {
    let start = of_key(family, at);
    let end = successor(&start);
    (start, end)
}

pub(crate) fn inline(at: &KeyPoint, object: ObjectId) -> Vec<u8> {
    behind_key(family::INLINE, at, &[&object.0.to_be_bytes()])
}

pub(crate) fn deleted(at: &KeyPoint, by: RequestToken) -> Vec<u8> {
    behind_key(family::DELETED, at, &[&by.0])
}

pub(crate) fn foreign_id(at: &KeyPoint, id: VersionId) -> Vec<u8> {
    behind_key(family::FOREIGN_ID, at, &[&id.generation.0.to_be_bytes(), &id.tag.to_be_bytes()])
}

pub(crate) fn manifest(at: &KeyPoint, object: ObjectId) -> Vec<u8> {
    behind_key(family::MANIFEST, at, &[&object.0.to_be_bytes()])
}

/// The page of a manifest that ends with this part number.
pub(crate) fn manifest_page(at: &KeyPoint, object: ObjectId, last: u16) -> Vec<u8> {
    behind_key(family::MANIFEST, at, &[&object.0.to_be_bytes(), &last.to_be_bytes()])
}

/// The start of the extent rows of a content.
pub(crate) fn extents(at: &KeyPoint, object: ObjectId) -> Vec<u8> {
    behind_key(family::EXTENTS, at, &[&object.0.to_be_bytes()])
}

/// An extent row is keyed by its end offset, because the store only scans forward: the first row
/// that ends after an offset contains it. `first` distinguishes rows of empty extents.
pub(crate) fn extents_row(at: &KeyPoint, object: ObjectId, end: u64, first: u32) -> Vec<u8> {
    let mut row = extents(at, object);
    row.extend_from_slice(&end.to_be_bytes());
    row.extend_from_slice(&first.to_be_bytes());
    row
}

pub(crate) fn upload(at: &KeyPoint, generation: Generation) -> Vec<u8> {
    behind_key(family::UPLOAD, at, &[&generation.0.to_be_bytes()])
}

pub(crate) fn upload_state(at: &KeyPoint, upload: UploadId) -> Vec<u8> {
    behind_key(family::UPLOAD_STATE, at, &[&upload.0.to_be_bytes()])
}

/// The start of an upload's parts.
pub(crate) fn parts(at: &KeyPoint, upload: UploadId) -> Vec<u8> {
    behind_key(family::PART, at, &[&upload.0.to_be_bytes()])
}

pub(crate) fn part(at: &KeyPoint, upload: UploadId, number: u16) -> Vec<u8> {
    let mut row = parts(at, upload);
    row.extend_from_slice(&number.to_be_bytes());
    row
}

pub(crate) fn of_bucket(family: u8, range: RangeId, bucket: BucketId) -> Vec<u8> {
    let mut row = of_range(family, range);
    row.extend_from_slice(&bucket.0.to_be_bytes());
    row
}

pub(crate) fn bucket(range: RangeId, bucket: BucketId) -> Vec<u8> {
    of_bucket(family::BUCKET, range, bucket)
}

pub(crate) fn usage(range: RangeId, bucket: BucketId) -> Vec<u8> {
    of_bucket(family::USAGE, range, bucket)
}

pub(crate) fn feed(range: RangeId, bucket: BucketId) -> Vec<u8> {
    of_bucket(family::FEED, range, bucket)
}

pub(crate) fn consumers(range: RangeId, bucket: BucketId) -> Vec<u8> {
    let mut row = feed(range, bucket);
    row.push(0);
    row
}

pub(crate) fn event(range: RangeId, bucket: BucketId, sequencer: Generation) -> Vec<u8> {
    let mut row = of_bucket(family::EVENT, range, bucket);
    row.extend_from_slice(&sequencer.0.to_be_bytes());
    row
}

pub(crate) fn events_after(range: RangeId, bucket: BucketId, after: Generation) -> KeySpan {
    let mut from = event(range, bucket, after);
    from.push(0);
    (from, successor(&of_bucket(family::EVENT, range, bucket)))
}

pub(crate) fn garbage(range: RangeId, extent: ExtentId) -> Vec<u8> {
    let mut row = of_range(family::GARBAGE, range);
    row.extend_from_slice(&extent.to_bytes());
    row
}

/// Repair rows sort by remaining fault tolerance (`margin`), lowest first.
pub(crate) fn repair(range: RangeId, margin: u8, extent: ExtentId) -> Vec<u8> {
    let mut row = of_range(family::REPAIR, range);
    row.push(margin);
    row.extend_from_slice(&extent.to_bytes());
    row
}

pub(crate) fn result(range: RangeId, session: SessionId, seq: u64) -> Vec<u8> {
    let mut row = of_range(family::RESULT, range);
    row.extend_from_slice(&session.0.to_be_bytes());
    row.extend_from_slice(&seq.to_be_bytes());
    row
}

pub(crate) fn state(range: RangeId, field: u8) -> Vec<u8> {
    let mut row = of_range(family::STATE, range);
    row.push(field);
    row
}

/// `expiry | time | the row that expires`.
pub(crate) fn expiry(range: RangeId, at_ms: u64, row: &[u8]) -> Vec<u8> {
    let mut key = of_range(family::EXPIRY, range);
    key.extend_from_slice(&at_ms.to_be_bytes());
    key.extend_from_slice(row);
    key
}

/// The first key after all keys that begin with `prefix`, if there is one.
pub(crate) fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=kept].to_vec();
    end[kept] += 1;
    Some(end)
}

/// The interval of a range in an object family.
pub(crate) fn object_interval(family: u8, interval: &Interval) -> KeySpan {
    let start = point(family, interval.start.bucket, &interval.start.key);
    let end = match &interval.end {
        Some(end) => Some(point(family, end.bucket, &end.key)),
        None => successor(&[family]),
    };
    (start, end)
}

/// The part of [`object_interval`] that belongs to one bucket.
pub(crate) fn bucket_interval(family: u8, bucket: BucketId, interval: &Interval) -> KeySpan {
    let (start, end) = object_interval(family, interval);
    let from = point(family, bucket, &[]);
    let to = match (successor(&from), end) {
        (Some(to), Some(end)) => Some(to.min(end)),
        (to, end) => to.or(end),
    };
    (from.max(start), to)
}

/// Splits a row key of an object family into the object key and the suffix after its terminator.
pub(crate) fn split(row: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = row.get(9..)?;
    let mut key = Vec::with_capacity(rest.len());
    loop {
        match rest {
            [0, 0, behind @ ..] => return Some((key, behind)),
            [0, 0xff, behind @ ..] => {
                key.push(0);
                rest = behind;
            }
            [0, ..] | [] => return None,
            [byte, behind @ ..] => {
                key.push(*byte);
                rest = behind;
            }
        }
    }
}

/// The bucket and object key in a row key of an object family, and the remaining suffix.
pub(crate) fn point_of(row: &[u8]) -> Result<(KeyPoint, &[u8]), CatalogError> {
    let bucket = row.get(1..9).and_then(read_u64);
    match (bucket, split(row)) {
        (Some(bucket), Some((key, behind))) => Ok((KeyPoint::new(BucketId(bucket), key), behind)),
        _ => Err(CatalogError::Inconsistent("malformed key in an object row")),
    }
}

/// Decodes eight bytes of a row key as a big-endian integer.
pub(crate) fn read_u64(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn rows_sort_as_keys_do_and_come_apart_again(
            left in proptest::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 0..6),
            right in proptest::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 0..6),
        ) {
            let row = |key: &[u8]| current(&KeyPoint::new(BucketId(1), key)).into_bytes();
            prop_assert_eq!(row(&left).cmp(&row(&right)), left.cmp(&right));
            let whole = row(&left);
            prop_assert_eq!(split(&whole), Some((left.clone(), &[][..])));
            let starts = point(family::CURRENT, BucketId(1), &right);
            prop_assert_eq!(row(&left) >= starts, left >= right);
            prop_assert_eq!(row(&left).starts_with(&starts), left.starts_with(&right));
        }
    }
}
