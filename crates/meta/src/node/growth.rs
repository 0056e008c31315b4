//! Chooses the split key for a range that is too large or too busy.

use super::inner::Inner;
use crate::group::NotDone;
use crate::group::load::{Busy, even_part};
use ashlar_types::{KeyPoint, RangeId};
use std::collections::BTreeSet;

/// The scan records a key after every `bytes_max / MARKS` bytes. These marks are the candidate
/// split keys.
const MARKS: u64 = 256;
/// An uneven split leaves at most this many marks on the left, so that a few late writes do not split it again.
const LEFT_MARKS_MAX: usize = 240;

impl super::MetaNode {
    /// The ranges that were queried since the last call. Only one consumer may call it.
    pub fn take_read_ranges(&self) -> BTreeSet<RangeId> {
        let ranges = std::mem::take(&mut *self.0.read_ranges.lock());
        for group in ranges.iter().filter_map(|&range| self.0.group(range)) {
            group.load.clear_read();
        }
        ranges
    }

    /// The cluster time from which [`Self::has_expired`] is true, if the range has rows that expire.
    pub fn next_expiry_ms(&self, range: RangeId) -> Option<u64> {
        Some(self.0.group(range)?.state.next_expiry_ms()).filter(|&time| time != u64::MAX)
    }
}

impl Inner {
    pub(super) fn busy_at(&self, range: RangeId, busy: &Busy) -> Option<KeyPoint> {
        let (group, now) = (self.group(range)?, self.host.clock.now());
        let own = group.descriptor();
        let at = group.load.load_split_key(own.epoch, now, busy)?;
        // Misdirected requests may have keys outside the range.
        (own.interval.contains(&at) && own.interval.start != at).then_some(at)
    }

    pub(super) async fn heavy_at(
        &self,
        range: RangeId,
        bytes_max: u64,
    ) -> Result<Option<KeyPoint>, NotDone> {
        let Some(group) = self.group(range) else { return Ok(None) };
        let (epoch, at_most) = (group.descriptor().epoch, group.state.stored_bytes());
        if !group.weighed.is_due(epoch, at_most, bytes_max) {
            return Ok(None);
        }
        let state = group.state.clone();
        let weighing = move || {
            let view = state.map.view();
            ashlar_catalog::weigh(&*view, range, bytes_max / MARKS)
        };
        let weight = self.host.tasks.run_blocking(weighing).await;
        let Some(weight) = weight.map_err(|error| super::serve::view_failed(&error))? else {
            return Ok(None);
        };
        group.weighed.note(epoch, at_most, weight.bytes, bytes_max);
        let lowest_write = group.load.recent_keys.lowest();
        let at =
            split_key(&weight.marks, lowest_write.as_ref()).filter(|_| weight.bytes > bytes_max);
        tracing::debug!(%range, weight.bytes, bytes_max, parts = at.is_some(), "range size measured");
        Ok(at.cloned())
    }
}

/// The middle mark, or a later one if all recent writes are beyond it, as with ascending keys. The right side is copied into a new
/// snapshot and archive, so it should not include rows that would only be split off again.
fn split_key<'k>(marks: &'k [KeyPoint], lowest_write: Option<&KeyPoint>) -> Option<&'k KeyPoint> {
    let middle = even_part(&marks.iter().collect::<Vec<_>>())?;
    let cold = marks.iter().take(LEFT_MARKS_MAX).rfind(|&mark| Some(mark) <= lowest_write);
    cold.max(Some(middle))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::load::Load;
    use ashlar_types::{BucketId, Epoch};

    fn key(number: u64) -> KeyPoint {
        KeyPoint::new(BucketId(1), format!("{number:06}"))
    }

    /// The range has a mark at every hundredth key.
    fn split_after(marks: u64, writes: impl Iterator<Item = u64>) -> Option<KeyPoint> {
        let load = Load::default();
        load.note_commands(Epoch(1), writes.map(key).collect::<Vec<_>>().iter());
        let marks: Vec<_> = (1..=marks).map(|mark| key(mark * 100)).collect();
        split_key(&marks, load.recent_keys.lowest().as_ref()).cloned()
    }

    #[test]
    fn ascending_writes_split_a_range_just_below_them() {
        assert_eq!(split_after(260, 0..26_000), Some(key(24_000)));
        assert_eq!(split_after(260, 0..20_000), Some(key(18_900)));
    }

    #[test]
    fn other_ranges_are_split_in_the_middle() {
        let scattered = (0..26_000).map(|number| number * 7919 % 26_000);
        assert_eq!(split_after(260, scattered), Some(key(13_100)));
        assert_eq!(split_after(260, (0..26_000).rev()), Some(key(13_100)));
        assert_eq!(split_after(260, 25_900..26_000), Some(key(13_100)), "too few writes");
        assert_eq!(split_after(600, 0..60_000), Some(key(30_100)), "far over the limit");
    }
}
