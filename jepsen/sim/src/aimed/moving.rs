//! `split-moving`: splits a range while two of its three replicas move (L1, `docs/adr/0020`,
//! `docs/adr/0021`).
//!
//! The new range inherits the membership at the split entry. During a membership change it would
//! also need a majority of the old voters. The departing ones may never learn that the split is
//! committed, so the new range could never elect a leader. A split entry must therefore have no
//! effect during a change, and is proposed again afterwards.
//!
//! 1. Some keys are split into their own range. It has no other writers, so a command is logged at
//!    once.
//! 2. Two of its replicas start to move. The leader changes the membership within 250 ms after the
//!    new ones have caught up.
//! 3. Just before that, the split is prepared. The network is then slowed, so the change takes long
//!    and the departing voters miss the commits after its first half.
//! 4. The split is proposed in the middle of the change, as the leader's own worker would.

use super::heir::{ask, part};
use super::move_of_others;
use crate::client::{Client, Etags};
use crate::invariants::standings;
use crate::machines::Machine;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{Life, Weather};
use ashlar_meta::{GroupStatus, MetaNode};
use ashlar_types::{
    Command, KeyPoint, Outcome, RangeId, RangeOp, Refusal, RootOp, RootOutcome, SplitAt,
};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes the keys.
const OWNER: u64 = 75;
const SMALL_BYTES: usize = 100;
/// The number of replicas while two of three move. All of them vote during the change.
const HOLDERS: usize = 5;
/// The timeout of each step. A new cluster does not split in its first seconds.
const STEP_MAX: Duration = Duration::from_secs(15);
/// How long to wait for the membership change to start.
const CHANGE_MAX: Duration = Duration::from_secs(1);
/// The latency during the change, each half of which takes a round trip. Heartbeats stay on time.
const SLOW: Duration = Duration::from_millis(50);
/// An earlier split could be committed with the first half of the change, and all voters would see
/// it.
const BEHIND: Duration = Duration::from_millis(10);
const TICK: Duration = Duration::from_millis(1);

/// Runs the scenario.
pub(crate) async fn split_moving(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    // Sorts after all other keys and earlier strikes, so that the new range has no other writers.
    let name = format!("moving-{at:012}");
    let strike = recorder.strike("split-moving", name.clone());
    let mut owner = Client::new(OWNER, world, recorder, &Etags::default(), options.seed);
    let asked = split_between(world, options, &mut owner, &name).await;
    world.fabric().set_weather(options.weather);
    match asked {
        Ok(Outcome::Refused(Refusal::NotPrepared)) => {
            recorder.missed(strike, "the leader's own duty was sooner");
        }
        Ok(outcome) => recorder.healed(strike, at, &format!("in the middle: {outcome:?}")),
        Err(why) => recorder.missed(strike, why),
    }
}

/// Returns the outcome of the split, or the reason why it was not proposed during the change.
async fn split_between(
    world: &World,
    options: &Options,
    owner: &mut Client,
    name: &str,
) -> Result<Outcome, &'static str> {
    let [left, right] = [0, 1].map(|number| format!("{name}-{number}"));
    for key in [&left, &right] {
        if !owner.put_of(0, key, SMALL_BYTES).await {
            return Err("an object was not written");
        }
    }
    let sides = part(world, &left).await.ok_or("the keys did not become a range")?;
    let range = sides.child;
    let beginning = |client: ashlar_client::Client| begin_move(client, range, right.clone());
    let split = ask(world, STEP_MAX, beginning).await.ok_or("no two replicas could move")?;
    if !until(world, range, STEP_MAX, have_caught_up).await {
        return Err("those that come have not caught up");
    }
    let preparing = vec![RangeOp::PrepareSplit(split.clone()), RangeOp::StepSplit];
    execute(world, range, preparing).await.ok_or("the split was not prepared")?;
    let slow = Weather { latency: SLOW, jitter: Duration::ZERO, ..options.weather };
    world.fabric().set_weather(slow);
    if !until(world, range, CHANGE_MAX, are_changing).await {
        return Err("the members had changed before, or did not change");
    }
    tokio::time::sleep(BEHIND).await;
    let splitting = vec![RangeOp::Split(split)];
    execute(world, range, splitting).await.ok_or("the leader has not answered")
}

/// Starts moving two of the three replicas to the two free nodes, and returns the split to propose.
async fn begin_move(client: ashlar_client::Client, range: RangeId, key: String) -> Option<SplitAt> {
    let Ok(RootOutcome::Range(child)) = client.root(RootOp::ReserveRange).await else {
        return None;
    };
    let directory = client.replicas_now().await.ok()?;
    let held = directory.ranges.into_iter().find(|one| one.range.id == range)?.range;
    let leaders = client.leaders_now().await;
    let (leader, _) = leaders.iter().find(|(_, node)| node.leads.contains(&range))?;
    let step = move_of_others(&client.map(), &held, *leader)?;
    client.begin_replica_move(held.voters.clone(), step).await.ok()?;
    Some(SplitAt { child, at: KeyPoint::new(held.interval.start.bucket, key) })
}

/// Waits until the statuses of a range's replicas satisfy `are_so`. `false` on timeout.
async fn until(
    world: &World,
    range: RangeId,
    timeout: Duration,
    are_so: fn(&[GroupStatus]) -> bool,
) -> bool {
    let began = Instant::now();
    while began.elapsed() < timeout {
        let all = standings(world).into_iter().map(|(_, group)| group);
        let held: Vec<GroupStatus> = all.filter(|group| group.range == range).collect();
        if are_so(&held) {
            return true;
        }
        tokio::time::sleep(TICK).await;
    }
    false
}

fn have_caught_up(held: &[GroupStatus]) -> bool {
    let has_all = |group: &GroupStatus| group.last.is_some() && group.last == held[0].last;
    held.len() == HOLDERS && held.iter().all(has_all)
}

/// Uses the replica with the longest log, because departing voters never see the change end.
fn are_changing(held: &[GroupStatus]) -> bool {
    let newest = held.iter().max_by_key(|group| group.last);
    newest.is_some_and(|group| group.voters.len() == HOLDERS)
}

/// Proposes commands in one entry, from the leader's own process as its workers do. Returns the
/// outcome of the last one.
async fn execute(world: &World, range: RangeId, ops: Vec<RangeOp>) -> Option<Outcome> {
    let (meta, life) = leader_of(world, range)?;
    let epoch = meta.descriptor(range)?.epoch;
    let executing = life.spawn(async move {
        let commands = ops.into_iter().map(|op| Command { caller: None, op });
        join_all(commands.map(|command| meta.execute(range, epoch, command))).await.pop()
    });
    let last = executing.await.ok().flatten()?;
    last.ok().map(|reply| reply.outcome)
}

/// The metadata role and process of a range's leader. It does not assume that node ids match
/// machines.
fn leader_of(world: &World, range: RangeId) -> Option<(Arc<MetaNode>, Life)> {
    let leads = |machine: &Machine| {
        let (node, life) = machine.node().zip(machine.life())?;
        let (meta, own) = (node.meta()?, Some(node.node()));
        let groups = meta.status();
        let is_led = groups.iter().any(|group| group.range == range && group.leader == own);
        is_led.then(|| (meta.clone(), life.clone()))
    };
    (0..world.count()).find_map(|index| world.look(index, leads).flatten())
}
