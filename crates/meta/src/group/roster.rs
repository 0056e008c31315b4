//! Lists the replicas that are awake, so that periodic work can skip the others.

use super::Group;
use super::replicas::Replicas;
use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) struct Roster(Mutex<State>);

struct State {
    /// May include closed replicas until the next call of [`Roster::awake`].
    awake: BTreeSet<RangeId>,
    /// The stored bytes of each sleeping replica.
    asleep: BTreeMap<RangeId, u64>,
    asleep_bytes: u64,
    revision: u64,
}

impl Roster {
    pub(crate) fn new(awake: BTreeSet<RangeId>) -> Self {
        Self(Mutex::new(State { awake, asleep: BTreeMap::new(), asleep_bytes: 0, revision: 0 }))
    }

    /// Must be called after the replica has been registered.
    pub(crate) fn note_opened(&self, range: RangeId) {
        self.note_woken(range);
        self.0.lock().revision += 1;
    }

    pub(super) fn note_asleep(&self, range: RangeId) {
        let mut state = self.0.lock();
        state.awake.remove(&range);
        state.asleep.entry(range).or_default();
    }

    /// Records the size of a replica if it sleeps.
    pub(crate) fn note_size(&self, range: RangeId, bytes: u64) {
        let mut state = self.0.lock();
        let Some(known) = state.asleep.get_mut(&range) else { return };
        let before = std::mem::replace(known, bytes);
        state.asleep_bytes = state.asleep_bytes - before + bytes;
    }

    /// The size of all replicas, without visiting those that sleep.
    pub(crate) fn stored_bytes(&self, replicas: &Replicas) -> u64 {
        let state = self.0.lock();
        let (awake, asleep_bytes) = (state.awake.clone(), state.asleep_bytes);
        drop(state);
        let groups = awake.into_iter().filter_map(|range| replicas.group(range));
        groups.map(|group| group.size_bytes()).fold(asleep_bytes, u64::saturating_add)
    }

    pub(super) fn note_woken(&self, range: RangeId) {
        let mut state = self.0.lock();
        let bytes = state.asleep.remove(&range).unwrap_or(0);
        state.asleep_bytes -= bytes;
        state.awake.insert(range);
    }

    pub(crate) fn awake(&self, replicas: &Replicas) -> Vec<Arc<Group>> {
        let mut state = self.0.lock();
        let groups: Vec<_> =
            state.awake.iter().filter_map(|&range| replicas.group(range)).collect();
        if groups.len() < state.awake.len() {
            state.awake = groups.iter().map(|group| group.range).collect();
            state.revision += 1;
        }
        groups
    }

    /// The next sleeping ranges after `cursor`, continuing with the first.
    pub(crate) fn asleep_after(&self, cursor: RangeId, count: usize) -> Vec<RangeId> {
        let state = self.0.lock();
        let later = state.asleep.range((Bound::Excluded(cursor), Bound::Unbounded));
        later.chain(state.asleep.range(..=cursor)).take(count).map(|(&range, _)| range).collect()
    }

    pub(crate) fn asleep_count(&self) -> usize {
        self.0.lock().asleep.len()
    }

    /// Whether all data ranges sleep.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.lock().awake.iter().all(|&range| range == RangeId::ROOT)
    }

    /// Changes when a replica is opened, and within one heartbeat after one is closed.
    pub(crate) fn revision(&self) -> u64 {
        self.0.lock().revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_size_follows_sleeping_replicas() {
        let replicas = Replicas::new(BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let roster = Roster::new(BTreeSet::new());
        for range in [RangeId(1), RangeId(2)] {
            roster.note_asleep(range);
            roster.note_size(range, 100);
        }
        roster.note_size(RangeId(1), 30);
        assert_eq!(roster.stored_bytes(&replicas), 130);
        roster.note_woken(RangeId(2));
        roster.note_size(RangeId(2), 500);
        assert_eq!(roster.stored_bytes(&replicas), 30);
    }
}
