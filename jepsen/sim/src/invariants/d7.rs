//! D7 and R4 (`docs/internals/invariants.md`): in the end the sums of every replica are those of its rows. Hashes that replicas tell are kept
//! up by difference: a row that was changed past apply would differ, and nobody would tell.

use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;

/// Visits every row of every replica.
pub(crate) fn check(world: &World, recorder: &Recorder) {
    let rows: u64 = (0..world.count()).map(|index| check_node(world, recorder, index)).sum();
    recorder.note(&format!("{rows} rows of all replicas were counted"));
}

/// Visits those of one node; gives how many there are. Each range is counted as it is at one moment, whoever writes meanwhile.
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
