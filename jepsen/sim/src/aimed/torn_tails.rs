//! `tear-tails`: tears the last log batch of every voter, one after another (L1).
//!
//! The torn batch may have held a vote. A node that finds one therefore does not vote until a
//! leader has caught it up, or the range has been leaderless for a few seconds. A node that never
//! resumed voting would go unnoticed at first, but once most were affected no new leader could be
//! elected.

use super::{comes_true, cut_off};
use crate::invariants::standings;
use crate::machines::Machine;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_host::{Fault, Operation, Trouble};
use std::time::Duration;

/// Matches the path of every metadata log file.
const LOG: &str = "/meta/wal/";
/// A short batch may fit into the half that is written, so that nothing is torn.
const TRIES: usize = 8;
/// How long to wait for the log's next write.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// Longer than a node waits for a leader that catches it up.
const MENDED_MAX: Duration = Duration::from_secs(8);

/// Runs the scenario.
pub(crate) async fn tear_tails(world: &World, recorder: &Recorder, options: &Options) {
    let voters = usize::from(options.voters);
    let strike = recorder.strike("tear-tails", format!("{voters} voters"));
    let (at, mut torn) = (recorder.now_us(), 0);
    for index in 0..voters {
        for _ in 0..TRIES {
            if tear(world, index).await {
                torn += 1;
                break;
            }
        }
        // Continue with the next voter even after a timeout.
        comes_true(MENDED_MAX, || !lacks_votes(world, index)).await;
    }
    match torn {
        0 => recorder.missed(strike, "no log has ended in half a batch"),
        _ => recorder.healed(strike, at, &format!("{torn} nodes have found a torn tail")),
    }
}

/// Makes the node's next log write stop halfway, which is fatal to it. Restarts it in isolation,
/// and returns whether it found a torn tail.
async fn tear(world: &World, index: usize) -> bool {
    let running = |machine: &Machine| machine.node().and_then(|_| machine.host.faulty());
    let Some(disk) = world.look(index, running).flatten() else { return false };
    disk.add(Fault::always(Operation::Write, Trouble::Short).on(LOG));
    let failure = |machine: &Machine| machine.node().and_then(RunningNode::failure);
    let has_failed = || world.look(index, failure).flatten().is_some();
    if !comes_true(WRITE_MAX, has_failed).await {
        disk.heal();
        return false;
    }
    world.kill(index).await;
    cut_off(world, index + 1);
    world.start(index).await;
    let is_torn = lacks_votes(world, index);
    world.fabric().heal();
    is_torn
}

/// Whether a node has a replica that may not vote.
fn lacks_votes(world: &World, index: usize) -> bool {
    let all = standings(world);
    all.iter().any(|(node, group)| *node == index + 1 && !group.may_vote)
}
