//! Answers the queries that compare states, find versions to prune and report usage.

use super::entries::{Entries, Entry, Place};
use super::rows::{HiddenRow, parse_key};
use crate::key::{self, family};
use crate::merged::Cursor;
use crate::row::{KnownBucket, ObjectContent, ObjectRow, UsageRow, VersionRow};
use crate::split::bucket_of;
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::history::{
    Compare, Difference, DifferencePage, HiddenId, KeyState, Mode, Past, Point, PrunablePage,
    RangeHistory, Retention, Selection, Side,
};
use ashlar_types::{
    AttributeKind, BucketId, KeyPoint, PAGE_ENTRIES_MAX, QueryRefusal, RangeDescriptor,
    Versioned as _, decode,
};
use xxhash_rust::xxh3::xxh3_128;

/// A query ends after examining this many rows, or for a comparison at the next key.
const EXAMINED_MAX: usize = if cfg!(test) { 3 } else { 10_000 };
/// The rows, parts and extents that one command should free.
const PRUNED_WEIGHT_MAX: usize = 1024;

pub(crate) struct HistoryReader<'a, 'v> {
    pub(crate) txn: &'a Txn<'v>,
    pub(crate) range: &'a RangeDescriptor,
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
            Point::Snapshot(_) if state.removals > past.removals => {
                Err(QueryRefusal::SnapshotsChanged)
            }
            Point::Snapshot(number) if number <= state.snapshot => Ok(()),
            Point::Time(time_ms) if state.mode == Mode::All && time_ms >= state.floor_ms => Ok(()),
            Point::Snapshot(_) | Point::Time(_) => Err(QueryRefusal::NoSuchPast),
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
        let mut entries = Entries::within(self.txn, |family| self.selected(family, query));
        let (mut page, mut examined) = (DifferencePage::default(), 0);
        let mut next = entries.next()?;
        while let Some(at) = next.as_ref().map(|entry| entry.at.clone()) {
            if examined >= EXAMINED_MAX || page.differences.len() >= PAGE_ENTRIES_MAX as usize {
                page.next = Some(at.key.to_vec());
                return Ok(Ok(page));
            }
            // The outer option says whether the side is decided.
            let mut states = sides.map(|side| (side == Side::Empty).then_some(None));
            while let Some(entry) = next.take_if(|entry| entry.at == at) {
                examined += 1;
                for (state, side) in states.iter_mut().zip(sides) {
                    *state = state.or_else(|| state_in(*side, &entry));
                }
                if states.iter().all(Option::is_some) {
                    entries.skip_key(&at);
                }
                next = entries.next()?;
            }
            let [old, new] = states.map(Option::flatten);
            page.differences.extend(Difference::between(&at.key, old, new));
        }
        page.next = self.next_range(*bucket).filter(|key| key > from && selection.contains(key));
        Ok(Ok(page))
    }

    /// The range's rows of the selected keys in a family.
    fn selected(&self, family: u8, Compare { bucket, selection, from, .. }: &Compare) -> KeySpan {
        let end = match selection {
            Selection::Prefix(_) => key::successor(&key::point(family, *bucket, selection.start())),
            Selection::Key(_) => {
                key::key_interval(family, &KeyPoint::new(*bucket, selection.start())).1
            }
        };
        let range_end = key::object_interval(family, &self.range.interval).1;
        (
            key::point(family, *bucket, selection.start().max(from)),
            end.into_iter().chain(range_end).min(),
        )
    }

    /// The first key of the next range, if that is in the bucket.
    fn next_range(&self, bucket: BucketId) -> Option<Vec<u8>> {
        let end = self.range.interval.end.as_ref()?;
        (end.bucket == bucket).then(|| end.key.to_vec())
    }

    pub(crate) fn prunable(
        &self,
        bucket: BucketId,
        retention: Option<&Retention>,
        from: &HiddenId,
        is_one_key: bool,
    ) -> Result<PrunablePage, CatalogError> {
        let at = KeyPoint::new(bucket, &from.key[..]);
        let (_, end) = match is_one_key {
            true => key::key_interval(family::HIDDEN, &at),
            false => key::bucket_interval(family::HIDDEN, bucket, &self.range.interval),
        };
        let mut rows = Cursor::new((key::hidden(&at, from.generation, from.id), end));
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
                Some(retention) if hidden.is_in_snapshot(retention) => {}
                Some(retention) if hidden.is_in_window(retention) => page.has_expiring = true,
                _ => {
                    weight += 1 + hidden.into_owner().as_ref().map_or(0, content_weight);
                    page.versions.push(version);
                }
            }
        }
        page.next = self.next_range(bucket).filter(|_| !is_one_key).map(HiddenId::start_of);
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

/// The key's current object on a side, if `entry` decides it. Entries must come from the newest on.
fn state_in(side: Side, entry: &Entry) -> Option<Option<KeyState>> {
    let exists = match side {
        Side::Empty => false,
        Side::Present => !matches!(entry.place, Place::Hidden(_)),
        Side::Past(past) => entry.exists_at(past.point),
    };
    exists.then(|| match &entry.row {
        VersionRow::Object(row) => Some(key_state(row)),
        VersionRow::Marker(_) => None,
    })
}

fn key_state(row: &ObjectRow) -> KeyState {
    let attributes =
        [AttributeKind::Encryption, AttributeKind::Tags].map(|kind| row.attributes.get(kind));
    let copied = (row.size, row.etag, &row.checksums, &row.description, attributes);
    let bytes = postcard::to_extend(&copied, Vec::new()).expect("writing to a vector cannot fail");
    KeyState::new(row.size, row.modified_ms, row.etag, xxh3_128(&bytes))
}

/// An estimate of the rows and extents that freeing the object's content touches.
fn content_weight(row: &ObjectRow) -> usize {
    match &row.content {
        ObjectContent::Plain(content) => content.extents.len() + content.extents_apart as usize,
        ObjectContent::Parts(_) => {
            let extents = usize::try_from(row.size / ashlar_types::EXTENT_BYTES_MAX)
                .unwrap_or(PRUNED_WEIGHT_MAX);
            2 * row.etag.parts as usize + extents
        }
    }
}
