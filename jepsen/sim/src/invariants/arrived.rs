//! L1 (`docs/internals/invariants.md`): when faults end, each slot that is on its way arrives within 60 s, or its move is given up. One that stands
//! still for ever loses nothing, so no audit sees it; but its group moves no other slot, and its disk is never emptied.
//!
//! Moves that begin meanwhile are not waited for: evening out all disks takes as long as its pace says.

use crate::record::Recorder;
use crate::world::World;
use ashlar_types::PlacementGroup;
use std::time::Duration;
use tokio::time::Instant;

const ARRIVES_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Waits until the map has none of the moves that it has now.
pub(crate) async fn check(world: &World, recorder: &Recorder) {
    let (began, mut left) = (Instant::now(), moving(world));
    while !left.is_empty() {
        if began.elapsed() >= ARRIVES_WITHIN {
            return recorder.find("L1", format!("still moving after {ARRIVES_WITHIN:?}: {left:?}"));
        }
        tokio::time::sleep(LOOK_EVERY).await;
        let now = moving(world);
        left.retain(|group| now.contains(group));
    }
}

/// By the map of the first node that runs.
fn moving(world: &World) -> Vec<PlacementGroup> {
    let map = (0..world.count()).find_map(|index| world.client(index)).map(|client| client.map());
    let groups = map.iter().flat_map(|map| map.groups.values());
    groups.filter(|group| group.moving.is_some()).cloned().collect()
}
