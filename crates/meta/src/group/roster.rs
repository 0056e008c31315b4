//! Lists the replicas that are awake, so that periodic work can skip the others.

use super::Group;
use super::replicas::Replicas;
use ashlar_types::RangeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

pub(crate) struct Roster(Mutex<State>);

struct State {
    /// May include closed replicas until the next call of [`Roster::awake`].
    awake: BTreeSet<RangeId>,
    asleep: BTreeSet<RangeId>,
    revision: u64,
}

impl Roster {
    pub(crate) fn new(awake: BTreeSet<RangeId>) -> Self {
        Self(Mutex::new(State { awake, asleep: BTreeSet::new(), revision: 0 }))
    }

    /// Must be called after the replica has been registered.
    pub(crate) fn note_opened(&self, range: RangeId) {
        self.note_woken(range);
        self.0.lock().revision += 1;
    }

    pub(super) fn note_asleep(&self, range: RangeId) {
        let mut state = self.0.lock();
        state.awake.remove(&range);
        state.asleep.insert(range);
    }

    pub(super) fn note_woken(&self, range: RangeId) {
        let mut state = self.0.lock();
        state.asleep.remove(&range);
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
        later.chain(state.asleep.range(..=cursor)).take(count).copied().collect()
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
