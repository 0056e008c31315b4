//! Remembers the epoch at which each slot left a disk of this node.
//!
//! Shards from before that epoch are surplus, because the committed map shows that another disk
//! took over the complete slot. While the slot is assigned elsewhere, `leave.rs` derives this from
//! the map. Once the slot is moving back, the map no longer separates old shards from new ones, so
//! the epoch is kept here.
//!
//! A disk acknowledges the epoch of a move before its slot can leave (`lists.rs`). The last map
//! that assigned the slot here therefore bounds the epochs of the old shards, however many maps the
//! node has missed since.

use crate::gate::SlotPlace;
use ashlar_types::{ClusterMap, DiskId, Epoch, NodeId, PlacementGroup};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The slots that have left this node's disks and not returned. Not persisted.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<BTreeMap<SlotPlace, Epoch>>);

impl Departures {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<SlotPlace, Epoch>> {
        self.0.lock()
    }

    /// Records that the slot's shards with an epoch below `epoch` predate its departure.
    pub(crate) fn note(&self, at: SlotPlace, epoch: Epoch) {
        let mut slots = self.slots();
        let known = slots.entry(at).or_default();
        *known = epoch.max(*known);
    }

    /// Records the slots that left this node's disks between two maps.
    pub(crate) fn compare(&self, node: NodeId, old: &ClusterMap, new: &ClusterMap) {
        let is_here = |disk: DiskId| old.disks.get(&disk).is_some_and(|disk| disk.node == node);
        for (id, known) in &old.groups {
            let now = new.groups.get(id).filter(|now| now.homes != known.homes);
            for at in now.into_iter().flat_map(|now| left(known, now)) {
                if is_here(at.disk) {
                    self.note(at, known.epoch.next());
                }
            }
        }
    }

    /// The epoch below which the slot's shards predate its departure, if it is known to have left.
    pub(crate) fn of(&self, at: SlotPlace) -> Option<Epoch> {
        self.slots().get(&at).copied()
    }

    /// Simulates a restart.
    #[cfg(test)]
    pub(crate) fn forget_all(&self) {
        self.slots().clear();
    }

    /// Call this once the old shards have been dealt with.
    pub(crate) fn forget(&self, at: SlotPlace) {
        self.slots().remove(&at);
    }
}

/// The assignments of `known` that `now` no longer has.
fn left(known: &PlacementGroup, now: &PlacementGroup) -> impl Iterator<Item = SlotPlace> {
    let (group, homes) = (known.id, known.homes.iter().zip(&now.homes));
    let changed = known.profile.slots().zip(homes).filter(|(_, (before, now))| before != now);
    changed.map(move |(slot, (&disk, _))| SlotPlace { disk, group, slot })
}
