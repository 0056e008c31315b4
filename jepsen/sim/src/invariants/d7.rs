//! D7 and R4 (`docs/internals/invariants.md`): the usage counters and state hash of every replica
//! match its rows.
//!
//! Both are maintained incrementally, so only a recount detects a row that was changed outside
//! apply.

use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;

/// Recounts every replica.
pub(crate) fn check(world: &World, recorder: &Recorder) {
    let rows: u64 = (0..world.count()).map(|index| check_node(world, recorder, index)).sum();
    recorder.note(&format!("{rows} rows of all replicas were counted"));
}

/// Recounts the replicas of one node, each from a consistent snapshot. Returns the number of rows.
pub(crate) fn check_node(world: &World, recorder: &Recorder, index: usize) -> u64 {
    let recount = |node: &RunningNode| node.meta().map(|meta| meta.recount());
    let counted = match world.look(index, |machine| machine.node().and_then(recount)).flatten() {
        None => return 0,
        Some(Ok(counted)) => counted,
        Some(Err(error)) => {
            recorder.find("R4", format!("node-{} cannot be counted: {error}", index + 1));
            return 0;
        }
    };
    let mut rows = 0;
    for (range, recount) in counted {
        rows += recount.rows;
        let (told, is) = (recount.told, recount.counted);
        if told != is {
            let what = format!("{range} on node-{}: hash {told:x}, its rows {is:x}", index + 1);
            recorder.find("R4", what);
        }
        for wrong in recount.usage {
            recorder.find("D7", format!("{range} on node-{}: {wrong:?}", index + 1));
        }
    }
    rows
}
