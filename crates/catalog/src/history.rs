//! The history of a bucket in a range: what it records, and its part in a bucket snapshot.
//!
//! A removed version moves to the family `h` with its content, and keeps the stamps of its commit and its removal.
//! `docs/internals/history.md` describes the protocol.

mod blocks;
mod edit;
mod entries;
mod hide;
mod log;
mod past;
mod read;
mod restore;
mod rows;
mod shared;

pub(crate) use entries::{Entries, Entry, Place};
pub(crate) use past::{Budget, PastRows};
pub(crate) use read::HistoryReader;
pub(crate) use rows::{Author, HiddenRow, Recording};
pub(crate) use shared::CONTENT_GENERATION;

use crate::key;
use crate::row::KnownBucket;
use crate::step::{Step, Stop};
use ashlar_types::history::{HistoryOp, HistoryRefusal, Mode};
use ashlar_types::{Applied, BucketId, BucketState, HISTORY_VERSIONS, Refusal};
use rows::Phase;

const INTERRUPTED: Refusal = Refusal::History(HistoryRefusal::Interrupted);

impl Step<'_, '_> {
    pub(crate) fn history(&mut self, bucket: BucketId, op: &HistoryOp) -> Result<Applied, Stop> {
        if self.head.apply_version < HISTORY_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        self.overlapping(bucket)?;
        if let HistoryOp::Configure { row, .. } = op {
            // Installing a fence would bypass the deletion's check that the bucket is empty (C11).
            if row.state != BucketState::Open || row.bucket != bucket {
                return Err(Refusal::BucketFenced.into());
            }
            self.set_bucket(row)?;
        }
        let known = self.known_bucket(bucket)?.ok_or(INTERRUPTED)?;
        let before = known.history.unwrap_or_default();
        let mut state = before;
        match *op {
            HistoryOp::Configure { revision, .. } if revision <= state.revision => {}
            HistoryOp::Configure { revision, mode, .. } => {
                check_mode(&known, mode)?;
                // Writes resume, so the snapshot must fail.
                if mode == Mode::Off && state.phase == Phase::Frozen {
                    state.phase = Phase::Open;
                }
                (state.revision, state.mode) = (revision, mode);
            }
            HistoryOp::Freeze(number) if number < state.snapshot || !state.is_on() => {
                return Err(INTERRUPTED.into());
            }
            HistoryOp::Freeze(number) if number == state.snapshot => {}
            HistoryOp::Freeze(number) => (state.snapshot, state.phase) = (number, Phase::Frozen),
            HistoryOp::Release(number)
                if number != state.snapshot || state.phase == Phase::Open =>
            {
                return Err(INTERRUPTED.into());
            }
            HistoryOp::Release(_) => state.phase = Phase::Released,
            HistoryOp::Interrupt(number) if state.frozen() == Some(number) => {
                state.phase = Phase::Open;
            }
            HistoryOp::Pin { .. } | HistoryOp::Lifecycle(..) if !self.shares_content() => {
                return Err(Refusal::Unsupported.into());
            }
            HistoryOp::Lifecycle(number, ref batch)
                if state.snapshot <= number || !state.is_on() =>
            {
                return self.lifecycle(batch);
            }
            HistoryOp::Interrupt(_) | HistoryOp::Lifecycle(..) => {}
            HistoryOp::Pin { time_ms, .. } if !state.has_time(time_ms) => {
                return Err(Refusal::History(HistoryRefusal::Erased).into());
            }
            HistoryOp::Pin { removals, .. } => state.removals = state.removals.max(removals),
            HistoryOp::Prune(ref retention, ref versions) => {
                self.history = known.history;
                self.prune(bucket, &mut state, retention.as_ref(), versions)?;
            }
        }
        if state != before {
            let known = KnownBucket { history: Some(state), ..known };
            self.txn.put(key::bucket(self.range, bucket), &known);
        }
        Ok(Applied::Done)
    }
}

fn check_mode(known: &KnownBucket, mode: Mode) -> Result<(), Refusal> {
    match mode {
        Mode::Off => Ok(()),
        _ if known.row.state == BucketState::Fenced => Err(Refusal::BucketFenced),
        // A past state would lack the keys that are not settled yet.
        _ if known.is_migrating() => Err(Refusal::Migrating),
        Mode::Snapshots | Mode::All => Ok(()),
    }
}
