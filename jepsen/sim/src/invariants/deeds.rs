//! Counts the compactions and snapshots that nodes perform during the faults.
//!
//! This measures coverage and produces no findings. A sweep reports it, because runs without a
//! compaction or snapshot do not test them.

use super::Standing;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_types::{DiskId, RangeId};
use std::collections::BTreeMap;

/// The counts so far, and the previous sample.
#[derive(Default)]
pub(crate) struct Deeds {
    compactions: usize,
    snapshots: usize,
    /// The bytes that compaction has moved on each disk since its node started.
    moved_bytes: BTreeMap<DiskId, u64>,
    /// The log index of each replica's newest snapshot.
    newest: BTreeMap<(usize, RangeId), u64>,
}

impl Deeds {
    /// Takes a sample, and counts the changes since the previous one.
    pub(crate) fn look(&mut self, world: &World, standings: &[Standing]) {
        for (disk, bytes) in (0..world.count()).flat_map(|index| moved(world, index)) {
            let before = self.moved_bytes.insert(disk, bytes).unwrap_or_default();
            self.compactions += usize::from(bytes > before);
        }
        for (node, group) in standings {
            let Some(newest) = group.snapshot else { continue };
            let before = self.newest.insert((*node, group.range), newest);
            self.snapshots += usize::from(before.is_some_and(|before| before < newest));
        }
    }

    /// The counts, under the names that a sweep reports.
    pub(crate) fn counted(&self) -> [(String, usize); 2] {
        [("did compaction", self.compactions), ("did snapshot", self.snapshots)]
            .map(|(name, count)| (name.to_owned(), count))
    }
}

/// The bytes that compaction has moved on each disk of a machine.
fn moved(world: &World, index: usize) -> Vec<(DiskId, u64)> {
    let of_node = |node: &RunningNode| {
        let stores = node.data()?.stores();
        Some(stores.iter().map(|(disk, store)| (*disk, store.space().moved_bytes)).collect())
    };
    world.look(index, |machine| machine.node().and_then(of_node)).flatten().unwrap_or_default()
}
