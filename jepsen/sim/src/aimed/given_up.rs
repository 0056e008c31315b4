//! `give-up-move`: cancels a replica move just after it has taken effect, then partitions all nodes
//! for a few seconds (L1).
//!
//! The new replicas then vote, but the directory lists the old ones. An unlisted replica may remove
//! itself only when a leader confirms that it is not needed. If it did so merely because no node
//! responds, all new replicas would disappear and the rest could not elect a leader.
//!
//! 1. All replicas of a range but one move at once. The remaining one is not a majority.
//! 2. The move is cancelled after the new replicas have become voters, but before the root learns
//!    that.
//! 3. One old replica is isolated. The old ones become voters again only when all are reachable.
//! 4. Once the new replicas have read the directory, all nodes are isolated for longer than their
//!    search for a leader takes.

use super::heir::ask;
use super::{comes_true, cut_off, move_of_others};
use crate::client::bucket;
use crate::invariants::{Standing, standings};
use crate::machines::Machine;
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_client::Client;
use ashlar_host::Passage;
use ashlar_types::{NodeId, RangeId, RangeReplicas, ReplicaMove, RootOp};
use std::time::Duration;

/// Allows for the cluster's own replica moves to finish.
const BEGIN_MAX: Duration = Duration::from_secs(15);
const MOVED_MAX: Duration = Duration::from_secs(30);
/// The root learns of a completed move within half a second.
const GIVEN_UP_MAX: Duration = Duration::from_secs(1);
/// Each node reads the directory twice in that time.
const READ_AFTER: Duration = Duration::from_secs(1);
/// An unlisted replica searches for a leader after two seconds without contact.
const PARTED_MAX: Duration = Duration::from_secs(6);

/// Runs the scenario.
pub(crate) async fn give_up_move(world: &World, recorder: &Recorder) {
    let at = recorder.now_us();
    let strike = recorder.strike("give-up-move", "all replicas of a range but one".to_owned());
    let came = give_up_and_part(world).await;
    world.fabric().heal();
    match came {
        Ok(step) => recorder.healed(strike, at, &format!("given up: {step}")),
        Err(why) => recorder.missed(strike, why),
    }
}

/// Returns the cancelled move, or the reason why the partition was not reached.
async fn give_up_and_part(world: &World) -> Result<ReplicaMove, &'static str> {
    let is_led_root =
        |(_, group): &Standing| group.range == RangeId::ROOT && group.leader.is_some();
    let root = standings(world).into_iter().find(is_led_root);
    let leader = root.and_then(|(_, group)| group.leader);
    let begun = ask(world, BEGIN_MAX, |client| begin(client, leader)).await;
    let (step, voters) = begun.ok_or("no replicas could move")?;
    let range = step.range;
    if !comes_true(MOVED_MAX, || is_voted_by(world, range, &voters)).await {
        return Err("the replicas did not move in time");
    }
    let giving_up = |client: Client| {
        let op = RootOp::CancelReplicaMove(step.clone());
        async move { client.root(op).await.ok() }
    };
    ask(world, GIVEN_UP_MAX, giving_up).await.ok_or("the root knew already that they had moved")?;
    let away = step.from.first().and_then(|&old| machine_of(world, old));
    cut_off(world, away.ok_or("an old replica is down")? + 1);
    tokio::time::sleep(READ_AFTER).await;
    if !is_voted_by(world, range, &voters) {
        return Err("the old replicas vote again");
    }
    let all = world.addresses();
    for from in all {
        for to in all.iter().filter(|to| *to != from) {
            world.fabric().set_passage(*from, *to, Passage::Refused);
        }
    }
    // Ends early if the new replicas have removed themselves.
    comes_true(PARTED_MAX, || !is_voted_by(world, range, &voters)).await;
    Ok(step)
}

/// Starts moving all replicas but one of the bucket's range, and returns the move and the new
/// voters. The root leader keeps its replica, because one of the others will be isolated.
async fn begin(client: Client, root: Option<NodeId>) -> Option<(ReplicaMove, Vec<NodeId>)> {
    let directory = client.replicas_now().await.ok()?;
    let bucket = client.bucket(&bucket()).await.ok()??.row.bucket;
    let rests = |one: &&RangeReplicas| {
        let range = &one.range;
        range.id != RangeId::ROOT && range.interval.overlaps_bucket(bucket) && one.moving.is_none()
    };
    let range = &directory.ranges.iter().find(rests)?.range;
    let voters = &range.voters;
    let stays = *voters.iter().find(|voter| Some(**voter) == root).or_else(|| voters.first())?;
    let step = move_of_others(&client.map(), range, stays)?;
    client.begin_replica_move(voters.clone(), step.clone()).await.ok()?;
    let then = step.done_to(voters);
    Some((step, then))
}

/// Whether enough replicas to form a majority of `voters` report exactly these voters.
fn is_voted_by(world: &World, range: RangeId, voters: &[NodeId]) -> bool {
    let all = standings(world);
    let know = all.iter().filter(|(_, group)| group.range == range && group.voters == voters);
    2 * know.count() > voters.len()
}

/// The machine that runs a node. The id of a node that joined later differs from its machine's
/// number.
fn machine_of(world: &World, id: NodeId) -> Option<usize> {
    let node = |machine: &Machine| machine.node().map(RunningNode::node);
    (0..world.count()).find(|&index| world.look(index, node).flatten() == Some(id))
}
