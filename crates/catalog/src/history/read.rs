//! Answers the queries that compare states, find versions to prune and report usage.

use super::entries::{Entries, Entry, Place};
use super::restore::state_of;
use super::rows::{HiddenRow, Role, needed_since, parse_key};
use crate::key::{self, family};
use crate::merged::Cursor;
use crate::row::{KnownBucket, ObjectContent, ObjectRow, UsageRow, VersionRow};
use crate::split::bucket_of;
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::history::{
    Compare, Difference, DifferencePage, Erasure, HiddenId, KeyState, Past, Point, PrunablePage,
    RangeHistory, Retention, Selection, Side,
};
use ashlar_types::{
    AttributeKind, BucketId, KeyPoint, PAGE_ENTRIES_MAX, QueryRefusal, RangeDescriptor,
    UNDO_VERSIONS, Versioned as _, decode,
};
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_128;

/// A query ends after examining this many rows, or for a comparison at the next key.
pub(super) const EXAMINED_MAX: usize = if cfg!(test) { 3 } else { 10_000 };
/// A comparison steps over this many versions of a key, and then seeks.
const STEPPED_MAX: usize = if cfg!(test) { 2 } else { 64 };
/// The rows, parts and extents that one command should free.
const PRUNED_WEIGHT_MAX: usize = 1024;
const ALL_KEYS: Selection = Selection::Prefix(String::new());

pub(crate) struct HistoryReader<'a, 'v> {
    pub(crate) txn: &'a Txn<'v>,
    pub(crate) range: &'a RangeDescriptor,
    pub(crate) apply_version: u32,
}

impl HistoryReader<'_, '_> {
    /// Refuses a point of which this view may lack versions.
    pub(crate) fn check(
        &self,
        bucket: BucketId,
        past: Past,
    ) -> Result<Result<(), QueryRefusal>, CatalogError> {
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.range.id, bucket))?;
        let Some(state) = known.and_then(|known| known.recording()) else {
            return Ok(Err(QueryRefusal::NoSuchPast));
        };
        Ok(match past.point {
            Point::Snapshot(_) | Point::Pinned { .. } if state.removals > past.removals => {
                Err(QueryRefusal::SnapshotsChanged)
            }
            Point::Snapshot(number) | Point::Pinned { number, .. } if number <= state.snapshot => {
                Ok(())
            }
            Point::Time(time_ms) if state.has_time(time_ms) => Ok(()),
            _ => Err(QueryRefusal::NoSuchPast),
        })
    }

    pub(crate) fn compare(
        &self,
        query: &Compare,
    ) -> Result<Result<DifferencePage, QueryRefusal>, CatalogError> {
        let Compare { bucket, sides, selection, from, .. } = query;
        for side in sides {
            if let Side::Past(past) = side
                && let Err(refusal) = self.check(*bucket, *past)?
            {
                return Ok(Err(refusal));
            }
        }
        let mut entries =
            Entries::within(self.txn, |family| self.selected(family, *bucket, selection, from));
        let (mut page, mut examined) = (DifferencePage::default(), 0);
        let mut next = entries.next()?;
        while let Some(at) = next.as_ref().map(|entry| entry.at.clone()) {
            if examined >= EXAMINED_MAX || page.differences.len() >= PAGE_ENTRIES_MAX as usize {
                page.next = Some(at.key.to_vec());
                return Ok(Ok(page));
            }
            // The outer option says whether the side is decided.
            let mut states = sides.map(|side| (side == Side::Empty).then_some(None));
            let seeks_from = examined + STEPPED_MAX;
            while let Some(entry) = next.take_if(|entry| entry.at == at) {
                examined += 1;
                for (state, side) in states.iter_mut().zip(sides) {
                    if state.is_none() && is_in(*side, &entry) {
                        *state = Some(self.key_state(&entry.row));
                    } else if state.is_none() && examined >= seeks_from {
                        *state = Some(self.seek(&at, *side)?.and_then(|row| self.key_state(&row)));
                    }
                }
                if states.iter().all(Option::is_some) {
                    entries.skip_key(&at);
                }
                next = entries.next()?;
            }
            let [old, new] = states.map(Option::flatten);
            page.differences.extend(Difference::between(&at.key, old, new));
        }
        page.next = self.next_range(*bucket, selection, from);
        Ok(Ok(page))
    }

    /// The newest version of a key on one side.
    fn seek(&self, at: &KeyPoint, side: Side) -> Result<Option<VersionRow>, CatalogError> {
        match side {
            Side::Empty => Ok(None),
            Side::Present => Ok(self.txn.current(at)?.map(VersionRow::Object)),
            Side::Past(past) => Ok(self.txn.newest_at(at, past.point)?.map(|entry| entry.row)),
        }
    }

    fn key_state(&self, version: &VersionRow) -> Option<KeyState> {
        let row = version.as_older().object()?;
        let attributes =
            [AttributeKind::Encryption, AttributeKind::Tags].map(|kind| row.attributes.get(kind));
        let copied = (row.size, row.etag, &row.checksums, &row.description, attributes);
        let mut fingerprint = xxh3_128(&to_bytes(&copied)).to_le_bytes();
        // A client can choose metadata that collides in XXH3, and a restore would then skip its object.
        if self.apply_version >= UNDO_VERSIONS.ranges {
            fingerprint[..8].copy_from_slice(&Sha256::digest(to_bytes(&state_of(row)))[..8]);
        }
        Some(KeyState::new(row.size, row.modified_ms, row.etag, u128::from_le_bytes(fingerprint)))
    }

    /// The range's rows of the selected keys in a family.
    pub(super) fn selected(
        &self,
        family: u8,
        bucket: BucketId,
        selection: &Selection,
        from: &[u8],
    ) -> KeySpan {
        let end = match selection {
            Selection::Prefix(_) => key::successor(&key::point(family, bucket, selection.start())),
            Selection::Key(_) | Selection::Keys(_) => {
                key::key_interval(family, &KeyPoint::new(bucket, selection.start())).1
            }
        };
        let range_end = key::object_interval(family, &self.range.interval).1;
        (
            key::point(family, bucket, selection.start().max(from)),
            end.into_iter().chain(range_end).min(),
        )
    }

    /// The first key of the next range, if that is selected.
    pub(super) fn next_range(
        &self,
        bucket: BucketId,
        selection: &Selection,
        from: &[u8],
    ) -> Option<Vec<u8>> {
        let end = self.range.interval.end.as_ref()?;
        (end.bucket == bucket && *end.key > *from && selection.contains(&end.key))
            .then(|| end.key.to_vec())
    }

    pub(crate) fn prunable(
        &self,
        bucket: BucketId,
        retention: Option<&Retention>,
        from: &HiddenId,
        is_one_key: bool,
    ) -> Result<PrunablePage, CatalogError> {
        let selection = match is_one_key {
            true => Selection::Key(String::from_utf8_lossy(&from.key).into_owned()),
            false => ALL_KEYS,
        };
        self.unneeded((bucket, &selection, from), retention, &|_| false)
    }

    pub(crate) fn erasable(
        &self,
        bucket: BucketId,
        erasure: &Erasure,
        from: &HiddenId,
    ) -> Result<PrunablePage, CatalogError> {
        match erasure {
            Erasure::Unneeded(retention, points) => {
                self.unneeded((bucket, &ALL_KEYS, from), Some(retention), &|hidden| {
                    points.iter().any(|point| hidden.is_needed_at(*point))
                })
            }
            Erasure::Purge(selection, after_ms) => {
                self.unneeded((bucket, selection, from), None, &|hidden| {
                    Some(needed_since(hidden.row.as_older()).time_ms) <= *after_ms
                })
            }
        }
    }

    fn unneeded(
        &self,
        (bucket, selection, from): (BucketId, &Selection, &HiddenId),
        retention: Option<&Retention>,
        is_kept: &dyn Fn(&HiddenRow) -> bool,
    ) -> Result<PrunablePage, CatalogError> {
        let at = KeyPoint::new(bucket, &from.key[..]);
        let (start, end) = self.selected(family::HIDDEN, bucket, selection, &from.key);
        let mut rows = Cursor::new((start.max(key::hidden(&at, from.generation, from.id)), end));
        let (mut page, mut examined, mut weight) = (PrunablePage::default(), 0, 0);
        while let Some((row, value)) = rows.pop(self.txn)? {
            let ((at, id), hidden) = (parse_key(&row)?, HiddenRow::read(&value)?);
            let version = HiddenId::new(at.key.to_vec(), hidden.row.generation(), id);
            if examined >= EXAMINED_MAX || weight >= PRUNED_WEIGHT_MAX {
                page.next = Some(version);
                return Ok(page);
            }
            examined += 1;
            match retention {
                _ if matches!(hidden.role, Role::Content { .. }) || is_kept(&hidden) => {}
                Some(retention) if hidden.is_in_snapshot(retention) => {}
                Some(retention) if hidden.is_in_window(retention) => page.has_expiring = true,
                _ => {
                    weight += 1 + hidden.row.as_older().object().map_or(0, content_weight);
                    page.versions.push(version);
                }
            }
        }
        page.next = self.next_range(bucket, selection, &from.key).map(HiddenId::start_of);
        Ok(page)
    }

    pub(crate) fn buckets(
        &self,
        only: Option<BucketId>,
    ) -> Result<Vec<RangeHistory>, CatalogError> {
        let id = self.range.id;
        let prefix = only
            .map_or_else(|| key::of_range(family::BUCKET, id), |bucket| key::bucket(id, bucket));
        let (mut rows, mut found) =
            (Cursor::new((prefix.clone(), key::successor(&prefix))), Vec::new());
        while let Some((row, value)) = rows.pop(self.txn)? {
            let bucket = bucket_of(&row)?;
            // Only the newest format has a history state.
            if value.first() < Some(&KnownBucket::VERSION)
                || !self.range.interval.overlaps_bucket(bucket)
            {
                continue;
            }
            let state = decode::<KnownBucket>(&value)?.history.unwrap_or_default();
            let usage: UsageRow = self.txn.get(&key::usage(id, bucket))?.unwrap_or_default();
            let (versions, bytes) = (usage.hidden_objects, usage.hidden_bytes);
            if state.is_on() || versions > 0 {
                let (revision, frozen) = (state.revision, state.frozen());
                found.push(RangeHistory::new(bucket, revision, frozen, versions, bytes));
            }
        }
        Ok(found)
    }
}

fn is_in(side: Side, entry: &Entry) -> bool {
    match side {
        Side::Empty => false,
        Side::Present => !matches!(entry.place, Place::Hidden(_)),
        Side::Past(past) => entry.exists_at(past.point),
    }
}

fn to_bytes(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("writing to a vector cannot fail")
}

/// An estimate of the rows and extents that freeing the object's content touches.
fn content_weight(row: &ObjectRow) -> usize {
    match &row.content {
        ObjectContent::Plain(content) if !row.is_shared => {
            content.extents.len() + content.extents_apart as usize
        }
        _ => {
            let extents = usize::try_from(row.size / ashlar_types::EXTENT_BYTES_MAX)
                .unwrap_or(PRUNED_WEIGHT_MAX);
            2 * row.etag.parts as usize + extents
        }
    }
}
