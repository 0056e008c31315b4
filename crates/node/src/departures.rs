//! Until which epoch a disk of this node was the home of a slot that has left it.
//!
//! Whatever it has from before that is surplus, by the committed map alone: another disk has become the home, and had all
//! of it then. As long as the slot is away, `leave.rs` knows this from the map. Once the slot is on its way back, the map
//! does not say any more what is from before it left, and what belongs to its return: so it is remembered here.
//!
//! The home of a slot acknowledges the epoch under which it leaves before it can have left (`lists.rs`). So the last map
//! in which this node knew itself as the home says how new the newest is that it has from then, however many maps it has
//! missed since.

use crate::gate::SlotPlace;
use ashlar_types::{ClusterMap, DiskId, Epoch, NodeId, PlacementGroup};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The slots that have left this node's disks since its start, and have not come back.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<BTreeMap<SlotPlace, Epoch>>);

impl Departures {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<SlotPlace, Epoch>> {
        self.0.lock()
    }

    /// What of the slot is older than this epoch is from before it left.
    pub(crate) fn note(&self, at: SlotPlace, epoch: Epoch) {
        let mut slots = self.slots();
        let known = slots.entry(at).or_default();
        *known = epoch.max(*known);
    }

    /// Notes what leaves a disk of this node from one map to the next that it has.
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

    /// What of a slot is older than this is from before it left this disk. `None`: nothing is known to be.
    pub(crate) fn of(&self, at: SlotPlace) -> Option<Epoch> {
        self.slots().get(&at).copied()
    }

    /// As after a start.
    #[cfg(test)]
    pub(crate) fn forget_all(&self) {
        self.slots().clear();
    }

    /// Nothing is left from then.
    pub(crate) fn forget(&self, at: SlotPlace) {
        self.slots().remove(&at);
    }
}

/// The places that were homes of a group and are not any more.
fn left(known: &PlacementGroup, now: &PlacementGroup) -> impl Iterator<Item = SlotPlace> {
    let (group, homes) = (known.id, known.homes.iter().zip(&now.homes));
    let changed = known.profile.slots().zip(homes).filter(|(_, (before, now))| before != now);
    changed.map(move |(slot, (&disk, _))| SlotPlace { disk, group, slot })
}
