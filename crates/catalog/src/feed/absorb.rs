//! Keeps cursors and consumers valid when two ranges of a bucket merge. The ended range has no events of that bucket.

use super::{ConsumersRow, FeedRow};
use crate::split::bucket_of;
use crate::step::Step;
use crate::{CatalogError, key};
use ashlar_types::{Generation, RangeDescriptor, RangeId, decode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Beyond this, cursors from before the oldest merge expire. Part of apply.
const SECTIONS_MAX: usize = 64;

/// Keys that came from another range, up to the next section. Cursors for them may still have that range's generations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Section {
    start: Vec<u8>,
    /// The oldest valid position for these keys, until the feed's floor passes `merged`.
    floor: Generation,
    /// All stored events of these keys are later.
    merged: Generation,
}

impl FeedRow {
    /// The oldest valid position for the section that has `key`.
    pub(super) fn floor_at(&self, key: &[u8], head: Generation) -> Generation {
        let floor = self.floor(head);
        let section = self.sections.iter().rfind(|it| it.start.as_slice() <= key);
        section.filter(|it| it.merged >= floor).map_or(floor, |it| it.floor)
    }

    /// The first key after `key` for which `position` must be checked separately.
    pub(super) fn next_section(&self, key: &[u8], position: Generation) -> Option<Vec<u8>> {
        let next =
            self.sections.iter().find(|it| it.start.as_slice() > key && it.merged > position);
        next.map(|it| it.start.clone())
    }

    /// Stops the row from carrying sections that no cursor can use.
    pub(super) fn drop_expired_sections(&mut self) {
        let floor = self.floor;
        self.sections.retain(|it| it.merged >= floor);
    }

    /// `other` is the feed of the keys from `start` on, if it was recording.
    fn add_sections(&mut self, start: &[u8], other: Option<&Self>, now: Generation) {
        // A split leaves all sections on both sides.
        self.sections.retain(|it| it.start.as_slice() < start);
        let inner = other.into_iter().flat_map(|feed| &feed.sections).map(|it| it.start.as_slice());
        for key in std::iter::once(start).chain(inner.filter(|key| *key > start)) {
            let floor = other.map_or(now, |feed| feed.floor_at(key, now));
            self.sections.push(Section { start: key.to_vec(), floor, merged: now });
        }
        let excess = self.sections.len().saturating_sub(SECTIONS_MAX);
        for oldest in self.sections.drain(..excess) {
            self.floor = self.floor.max(oldest.merged);
        }
        self.drop_expired_sections();
    }
}

impl Step<'_, '_> {
    /// Writes a row of a bucket that only the range `gone` had. This range then reports the bucket's lost events.
    pub(crate) fn move_feed_row(
        &mut self,
        gone: RangeId,
        row: Vec<u8>,
        value: &[u8],
    ) -> Result<(), CatalogError> {
        if row == key::consumers(self.range, bucket_of(&row)?) {
            let mut consumers: ConsumersRow = decode(value)?;
            consumers.move_losses(gone, self.range);
            self.txn.put(row, &consumers);
        } else {
            self.txn.put_bytes(row, value.to_vec());
        }
        Ok(())
    }

    /// `rows` has the ended range's rows of the shared bucket, under this range's id.
    pub(crate) fn absorb_feed(
        &mut self,
        gone: &RangeDescriptor,
        was_recording: bool,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Result<(), CatalogError> {
        let (start, now) = (&gone.interval.start, self.head.generation);
        let bucket = start.bucket;
        let row = key::feed(self.range, bucket);
        let other = rows.get(&row).filter(|_| was_recording);
        let other: Option<FeedRow> = other.map(|value| decode(value)).transpose()?;
        let new = || other.as_ref().map(|it| FeedRow::new(it.name.clone(), now));
        let Some(mut feed) = self.feed_row(bucket)?.or_else(new) else { return Ok(()) };
        if !self.known_bucket(bucket)?.is_some_and(|known| known.has_feed) {
            feed.floor = now;
        }
        feed.revision = now;
        feed.add_sections(&start.key, other.as_ref(), now);
        self.txn.put(row, &feed);

        let row = key::consumers(self.range, bucket);
        if let Some(value) = rows.get(&row) {
            let mut consumers = self.txn.consumers(self.range, bucket)?;
            consumers.absorb(self.range, &decode::<ConsumersRow>(value)?, gone.id, now);
            self.txn.put(row, &consumers);
        }
        Ok(())
    }
}
