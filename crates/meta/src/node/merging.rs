//! Merges on this node (`docs/adr/0025`): the keys of a range that has ended become its neighbour's here only when nothing
//! here claims them any more.
//!
//! Both lie in one map, and each is replayed from its own log when that is lost: one over the other, in no order. So an
//! entry that takes the keys gets into this node's log, and a snapshot that has them into its map, only behind the record
//! that the range which had them has left (`Dropped`). From then on no start, no split that is replayed, and no
//! directory brings it back. Until then the leader asks again; the root has said before that nobody is to hold the range.

use super::inner::Inner;
use super::turnover::Replica;
use crate::error::MetaError;
use crate::storage::snapshot::SnapshotFile;
use ashlar_types::{Interval, RangeDescriptor, RangeId};
use ashlar_wal::Record;

/// What is due of the merges of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueMerge {
    /// It has ended: the root is to know what it leaves.
    TellEnd,
    /// It has taken keys: the root is to know.
    TellJoin,
    /// The range behind it has ended: it is to take its keys.
    Join(RangeId),
}

fn overlap(one: &Interval, other: &Interval) -> bool {
    !one.is_empty() && one.without(other) != [one.clone()]
}

impl super::MetaNode {
    /// How many ended ranges of the cluster wait for a neighbour to take their keys, as far as this node knows.
    pub fn pending_merges(&self) -> usize {
        self.0.directory.pending_merges()
    }
}

impl Inner {
    pub(super) fn due_merge(&self, range: RangeId) -> Option<DueMerge> {
        let state = self.group(range)?.state.clone();
        let own = state.descriptor();
        if own.interval.is_empty() {
            return Some(DueMerge::TellEnd).filter(|_| !self.directory.has_ended(range));
        }
        if state.has_untold_merge() {
            return Some(DueMerge::TellJoin);
        }
        self.directory.ended_behind(&own).map(DueMerge::Join)
    }

    /// Whether a range has ended, and never comes back to this node.
    pub(super) fn has_made_room(&self, range: RangeId) -> bool {
        self.made_room.lock().contains(&range)
    }

    /// Sees to it that nothing here claims the keys of a range that has ended, now or ever; an error says what still does.
    pub(crate) async fn make_room(
        &self,
        heir: RangeId,
        ended: &RangeDescriptor,
    ) -> Result<(), String> {
        if self.has_made_room(ended.id) {
            return Ok(());
        }
        let busy = "this node is opening replicas";
        let _unopened = self.opening_due.try_lock().map_err(|_| busy.to_owned())?;
        let _unborn = self.opening.nursery.deciding.lock().await;
        self.check_claims(heir, ended.id, &ended.interval)?;
        if !self.wal.state(ended.id).dropped {
            // it was never here; and a split that is still to be applied must not make it
            let left = self.wal.submit_all_durable(ended.id, vec![Record::Dropped]).await;
            left.map_err(|error| error.to_string())?;
        }
        self.made_room.lock().insert(ended.id);
        Ok(())
    }

    /// As `make_room`, for a snapshot of a range that has taken keys: those who had them must have left before.
    pub(crate) fn check_room(&self, file: &SnapshotFile) -> Result<(), String> {
        match file.descriptor.as_ref().filter(|_| file.has_joined) {
            Some(whole) => self.check_claims(whole.id, whole.id, &whole.interval),
            None => Ok(()),
        }
    }

    fn check_claims(&self, heir: RangeId, ended: RangeId, keys: &Interval) -> Result<(), String> {
        let here = self.here().map_err(|error: MetaError| error.to_string())?;
        let claims = |other: &&Replica| {
            let id = other.now.id;
            id != heir && (id == ended || overlap(&other.now.interval, keys))
        };
        match here.iter().find(claims) {
            Some(other) => Err(format!("{} has not been removed from this node yet", other.now.id)),
            None => Ok(()),
        }
    }
}
