//! Records merges in the range directory (`docs/adr/0025`).
//!
//! An ended range has no voters, so nodes remove its replicas. It is recorded permanently, so that
//! this also works on a node that was offline for any length of time. Its merge state is kept only
//! until its neighbour has taken its keys.

use super::rows::{EndedRow, field, row_key};
use super::{Judged, Root, done};
use crate::txn::Txn;
use ashlar_types::{Estate, MergeDone, RangeDescriptor, RangeId, RangeReplicas, RootRefusal};

impl Root {
    /// The directory must already have all earlier splits of the range. Idempotent.
    pub(super) fn end_range(&mut self, txn: &mut Txn<'_>, estate: &Estate) -> Judged {
        let id = estate.range.id;
        if self.ended.contains_key(&id) {
            return Ok(done());
        }
        let known = self.ranges.get(&id).ok_or(RootRefusal::NoSuchRange)?;
        if (known.epoch, &known.interval) != (estate.range.epoch, &estate.range.interval) {
            return Err(RootRefusal::NoSuchRange);
        }
        let held_by_nobody = RangeDescriptor { voters: Vec::new(), ..known.clone() };
        // From now on, ranges can have different voters.
        if self.root_voters.is_none() {
            let voters = self.root_voters();
            self.put_voters(txn, RangeId::ROOT, voters);
        }
        self.put_range(txn, held_by_nobody);
        if self.moves.contains_key(&id) {
            self.remove_move(txn, id);
        }
        self.put_ended(txn, id, Some(Box::new(estate.clone())));
        Ok(done())
    }

    /// Compare-and-set on the epoch of the surviving range, as for splits. Idempotent.
    pub(super) fn merge(&mut self, txn: &mut Txn<'_>, merged: &MergeDone) -> Judged {
        let MergeDone { base, whole, gone } = merged;
        let known = self.ranges.get(&whole.id).ok_or(RootRefusal::NoSuchRange)?;
        if known.epoch >= whole.epoch {
            return Ok(done());
        }
        let ended = self.ranges.get(gone).filter(|ended| ended.voters.is_empty());
        let ended = ended.ok_or(RootRefusal::NoSuchRange)?;
        let is_next = known.epoch == *base
            && known.interval.start == whole.interval.start
            && known.interval.end.as_ref() == Some(&ended.interval.start)
            && ended.interval.end == whole.interval.end
            && ended.epoch < whole.epoch;
        if !is_next {
            return Err(RootRefusal::NoSuchRange);
        }
        let whole = RangeDescriptor { voters: known.voters.clone(), ..whole.clone() };
        self.put_range(txn, whole);
        self.ranges.remove(gone);
        txn.remove(row_key(field::RANGE, &gone.0.to_be_bytes()));
        self.put_ended(txn, *gone, None);
        self.complete_transfer(txn, merged);
        Ok(done())
    }

    pub(super) fn put_ended(
        &mut self,
        txn: &mut Txn<'_>,
        id: RangeId,
        estate: Option<Box<Estate>>,
    ) {
        txn.put(row_key(field::ENDED, &id.0.to_be_bytes()), &EndedRow(estate.clone()));
        self.ended.insert(id, estate);
    }

    /// The ended ranges whose keys a neighbour has taken.
    pub(super) fn merged(&self) -> impl Iterator<Item = RangeReplicas> {
        let merged = self.ended.keys().filter(|id| !self.ranges.contains_key(id));
        merged.filter_map(|&id| self.replicas_of(id))
    }
}
