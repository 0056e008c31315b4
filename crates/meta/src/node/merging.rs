//! Keeps a merge from taking keys that another local replica still claims (`docs/adr/0025`).
//!
//! Both ranges share one store and replay their logs in no particular order, so they could
//! overwrite each other. This node therefore accepts a merge entry, or a snapshot that includes
//! one, only after the ended range's `Dropped` record is durable. No restart, replayed split or
//! stale directory can then recreate that range.
//!
//! Until then, the leader retries. The root has already unassigned the ended range from all nodes.

use super::inner::Inner;
use super::lifecycle::Replica;
use crate::error::MetaError;
use crate::storage::snapshot::SnapshotFile;
use ashlar_types::{Interval, RangeDescriptor, RangeId};
use ashlar_wal::Record;

/// The next step in a range's merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueMerge {
    /// The range has ended. Report its merge state to the root.
    TellEnd,
    /// The range has absorbed its neighbour. Report that to the root.
    TellJoin,
    /// This following range has ended. Absorb its keys.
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
            return (!self.directory.has_ended(range)).then_some(DueMerge::TellEnd);
        }
        if state.has_unreported_merge() {
            return Some(DueMerge::TellJoin);
        }
        self.directory.ended_successor(&own).map(DueMerge::Join)
    }

    /// Whether a range has ended, and never comes back to this node.
    pub(super) fn has_released_keys(&self, range: RangeId) -> bool {
        self.released_keys.lock().contains(&range)
    }

    /// Ensures that no local replica claims the keys of an ended range, now or later. The error
    /// names the obstacle.
    pub(crate) async fn release_keys(
        &self,
        successor: RangeId,
        ended: &RangeDescriptor,
    ) -> Result<(), String> {
        if self.has_released_keys(ended.id) {
            return Ok(());
        }
        let busy = "this node is opening replicas";
        let _unopened = self.opening_due.try_lock().map_err(|_| busy.to_owned())?;
        let _pending = self.opening.creation_queue.deciding.lock().await;
        self.check_claims(successor, ended.id, &ended.interval)?;
        if !self.wal.state(ended.id).dropped {
            // The range was never on this node. Keep a split that is not yet applied from creating
            // it.
            let left = self.wal.submit_all_durable(ended.id, vec![Record::Dropped]).await;
            left.map_err(|error| error.to_string())?;
        }
        self.released_keys.lock().insert(ended.id);
        Ok(())
    }

    /// Checks that no other local replica claims the keys in the snapshot of a merged range.
    pub(crate) fn check_snapshot_keys(&self, file: &SnapshotFile) -> Result<(), String> {
        match file.descriptor.as_ref().filter(|_| file.has_joined) {
            Some(whole) => self.check_claims(whole.id, whole.id, &whole.interval),
            None => Ok(()),
        }
    }

    fn check_claims(
        &self,
        successor: RangeId,
        ended: RangeId,
        keys: &Interval,
    ) -> Result<(), String> {
        let here = self.here().map_err(|error: MetaError| error.to_string())?;
        let claims = |other: &&Replica| {
            let id = other.now.id;
            id != successor && (id == ended || overlap(&other.now.interval, keys))
        };
        match here.iter().find(claims) {
            Some(other) => Err(format!("{} has not been removed from this node yet", other.now.id)),
            None => Ok(()),
        }
    }
}
