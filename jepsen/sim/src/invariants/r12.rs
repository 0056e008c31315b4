//! R12 (`docs/internals/invariants.md`): epochs only grow.
//!
//! In a newer cluster map, each placement group is unchanged or has a higher epoch. The cluster as
//! a whole never falls back to a map older than one that a node has seen.

use crate::record::Recorder;
use crate::world::World;
use ashlar_types::ClusterMap;
use std::sync::Arc;

/// The newest map that any node has had.
#[derive(Default)]
pub(crate) struct Maps(Arc<ClusterMap>);

impl Maps {
    /// Compares each newer map of a node with the newest seen so far.
    pub(crate) fn look(&mut self, world: &World, recorder: &Recorder) {
        for map in maps(world) {
            if map.epoch > self.0.epoch {
                compare(recorder, &self.0, &map);
                self.0 = map;
            }
        }
    }

    /// At the end of the run, some node must have the newest map seen, or a later one.
    pub(crate) fn check(&self, world: &World, recorder: &Recorder) {
        let (had, has) = (self.0.epoch, maps(world).map(|map| map.epoch).max());
        if let Some(has) = has.filter(|has| *has < had) {
            recorder.find("R12", format!("the cluster map was of {had}, and is of {has}"));
        }
    }
}

fn maps(world: &World) -> impl Iterator<Item = Arc<ClusterMap>> {
    (0..world.count()).filter_map(move |index| world.client(index)).map(|client| client.map())
}

fn compare(recorder: &Recorder, old: &ClusterMap, new: &ClusterMap) {
    for (id, before) in &old.groups {
        // The group was removed, and its id is not reused.
        let Some(now) = new.groups.get(id) else { continue };
        if now.epoch < before.epoch || (now.epoch == before.epoch && now != before) {
            let what = format!("{} has {now:?}, and {} had {before:?}", new.epoch, old.epoch);
            recorder.find("R12", what);
        }
    }
}
