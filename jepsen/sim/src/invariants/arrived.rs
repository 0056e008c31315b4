//! L1 (`docs/internals/invariants.md`): every slot move that is running when the faults end
//! finishes or is cancelled within 60 s.
//!
//! A stuck move loses no data, so no audit detects it, but it blocks other moves in its group and
//! the drain of its disk. Moves that start later are not awaited, since a rebalance can take much
//! longer.

use crate::record::Recorder;
use crate::world::World;
use ashlar_types::PlacementGroup;
use std::time::Duration;
use tokio::time::Instant;

const ARRIVES_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Waits until all current moves have left the map.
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

/// The groups with a moving slot, in the map of the first running node.
fn moving(world: &World) -> Vec<PlacementGroup> {
    let map = (0..world.count()).find_map(|index| world.client(index)).map(|client| client.map());
    let groups = map.iter().flat_map(|map| map.groups.values());
    groups.filter(|group| group.moving.is_some()).cloned().collect()
}
