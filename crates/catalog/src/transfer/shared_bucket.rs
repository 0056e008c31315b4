//! Combines what two merging ranges know of the bucket that they share.
//!
//! They differ if a fan-out has reached only one. It continues with the merged range, which usually takes the later state. The
//! exceptions are states that a range may enter only after checking its rows.

use crate::CatalogError;
use crate::key::{self, family};
use crate::row::{KnownBucket, Slice};
use crate::step::Step;
use ashlar_types::migration::{Mode, Phase};
use ashlar_types::{BucketId, BucketState, Interval};
use std::cmp::max_by_key;

impl Step<'_, '_> {
    /// `sides` are the former intervals of this range and of the ended one, whose rows have been copied.
    pub(super) fn combine_bucket(
        &mut self,
        bucket: BucketId,
        sides: [&Interval; 2],
        right: Option<KnownBucket>,
    ) -> Result<(), CatalogError> {
        let row = key::bucket(self.range, bucket);
        let (left, mut right) = match (self.known_bucket(bucket)?, right) {
            (Some(left), Some(right)) => (left, right),
            (None, Some(right)) => {
                self.txn.put(row, &right);
                return Ok(());
            }
            (_, None) => return Ok(()),
        };
        // The fan-out has passed the left side, and would not return to it after a split. All marks come from the transfer.
        if let Some(Mode { migration, phase: Phase::Ended }) = left.mode
            && right.mode == Some(Mode { migration, phase: Phase::Closing })
        {
            while !self.remove_marks(bucket)? {}
            right.mode = left.mode;
        }
        let histories = left.history.into_iter().chain(right.history);
        let mut both = KnownBucket {
            row: max_by_key(&left.row, &right.row, |it| it.epoch).clone(),
            slice: left.slice.into_iter().chain(right.slice).reduce(combined_slice),
            mode: self.combined_mode([(&left, sides[0]), (&right, sides[1])])?,
            has_feed: left.has_feed || right.has_feed,
            replication: left.replication.max(right.replication),
            history: histories.reduce(crate::history::Recording::combined),
        };
        let is_in_use =
            self.usage(bucket)?.objects > 0 || both.is_migrating() || both.recording().is_some();
        // The deletion has yet to ask for the open side's keys, and must be refused then (C11).
        if is_in_use
            && both.row.state == BucketState::Fenced
            && let Some(open) =
                [left.row, right.row].into_iter().find(|it| it.state == BucketState::Open)
        {
            both.row = open;
        }
        self.txn.put(row, &both);
        Ok(())
    }

    fn combined_mode(
        &self,
        mut sides: [(&KnownBucket, &Interval); 2],
    ) -> Result<Option<Mode>, CatalogError> {
        sides.sort_by_key(|(known, _)| known.mode.map(|mode| (mode.migration, mode.phase)));
        let [(earlier, keys), (later, _)] = sides;
        let can_advance = match later.mode {
            Some(Mode { phase: Phase::Copy, .. }) => {
                let mut is_empty = !earlier.is_migrating() && earlier.recording().is_none();
                for kind in [family::CURRENT, family::VERSION, family::HIDDEN, family::UPLOAD] {
                    let (from, to) = key::bucket_interval(kind, earlier.row.bucket, keys);
                    is_empty &= self.txn.rows(&from, to.as_deref(), 1)?.is_empty();
                }
                is_empty
            }
            // Its marks have yet to be removed.
            Some(Mode { phase: Phase::Ended, .. }) => !earlier.is_migrating(),
            _ => true,
        };
        Ok(if can_advance { later.mode } else { earlier.mode })
    }
}

/// Only the later step can be repeated, and it decides whether there is a limit.
fn combined_slice(left: Slice, right: Slice) -> Slice {
    let later = max_by_key(left, right, |it| it.number);
    let sum = left.bytes.unwrap_or(0).saturating_add(right.bytes.unwrap_or(0));
    Slice { bytes: later.bytes.map(|_| sum), asks: left.asks || right.asks, ..later }
}
