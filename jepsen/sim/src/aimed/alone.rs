//! Kills all followers of a range, then sends commands that only the leader logs.
//!
//! Their fate depends on which nodes return first. Until then the commands must be reported neither
//! as applied nor as not applied.
//!
//! | fault | recovery | the commands |
//! |---|---|---|
//! | `lone-leader` | the followers rejoin the leader after its clients gave up | commit late (C7) |
//! | `late-leader` | the followers elect a new leader before the old one returns | are lost (R5, R6) |
//!
//! Clients use the leader's own gateway, the only one left. A gateway reports an unknown outcome on
//! its own if a node is silent for a second, which would hide the leader's reply. The scenario
//! therefore needs a leader that does not lead the root: it keeps answering searches for the root,
//! so the gateway waits for it.

use super::comes_true;
use super::heir::{ask, leader_of};
use crate::client::{Client, Etags, bucket};
use crate::invariants::standings;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_types::{KeyPoint, RangeId};
use futures::future::{join, join_all};
use std::time::Duration;

/// The number of the first client.
const OWNER: u64 = 110;
/// Their commands share one log entry. Each times out at a different moment, and a client whose
/// last attempt was interrupted gets an unknown outcome.
const OWNERS: u64 = 8;
/// Small enough to be inline, since no other node is left to store shards.
const BYTES: usize = 100;
/// How long the cluster may take for a step.
const STEP_MAX: Duration = Duration::from_secs(15);
/// A gateway caches the bucket for one second, and cannot refresh it without the root.
const REST_MAX: Duration = Duration::from_millis(500);
/// Long enough for a faulty leader to reply before the commit.
const DIES_AFTER: Duration = Duration::from_millis(1_500);

/// A client, and the key of its own object.
type Owner = (Client, String);

/// The surviving leader and its killed followers, as machine indexes.
struct Alone {
    range: RangeId,
    leader: usize,
    others: Vec<usize>,
}

/// Runs `lone-leader`: the followers return, and the leader's writes commit late.
pub(crate) async fn lone_leader(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    let name = format!("alone-{at:012}");
    let strike = recorder.strike("lone-leader", name.clone());
    let mut owners = owners(world, recorder, options, &name);
    let Alone { leader, others, .. } = match leave_alone(world, options, &mut owners, &name).await {
        Ok(alone) => alone,
        Err(why) => return recorder.missed(strike, why),
    };
    let writing = owners.iter_mut().map(|(owner, key)| owner.put_of(leader, key, BYTES));
    join_all(writing).await;
    // One at a time, so that they find the leader instead of electing one that lacks the writes.
    for &other in &others {
        world.start(other).await;
    }
    read_all(options, &mut owners).await;
    recorder.healed(strike, at, &format!("node-{} was alone with writes", leader + 1));
}

/// Runs `late-leader`: the leader dies with uncommitted deletes, and returns after its replacement.
pub(crate) async fn late_leader(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    let name = format!("alone-{at:012}");
    let strike = recorder.strike("late-leader", name.clone());
    let mut owners = owners(world, recorder, options, &name);
    let alone = match leave_alone(world, options, &mut owners, &name).await {
        Ok(alone) => alone,
        Err(why) => return recorder.missed(strike, why),
    };
    let Alone { range, leader, others } = alone;
    let deleting = owners.iter_mut().map(|(owner, key)| owner.delete(leader, key));
    let dying = async {
        tokio::time::sleep(DIES_AFTER).await;
        world.kill(leader).await;
    };
    join(join_all(deleting), dying).await;
    join_all(others.iter().map(|&other| world.start(other))).await;
    let is_replaced = comes_true(STEP_MAX, || leader_of(world, range).is_some()).await;
    world.start(leader).await;
    read_all(options, &mut owners).await;
    if !is_replaced {
        return recorder.missed(strike, "nobody else led before it came back");
    }
    let came = format!("node-{} came back with deletes after another one led", leader + 1);
    recorder.healed(strike, at, &came);
}

fn owners(world: &World, recorder: &Recorder, options: &Options, name: &str) -> Vec<Owner> {
    let owner = |number| Client::new(number, world, recorder, &Etags::default(), options.seed);
    (OWNER..OWNER + OWNERS).map(|number| (owner(number), format!("{name}-{number}"))).collect()
}

/// Writes each owner's object, then kills the followers while no entry is in flight. An uncommitted
/// entry would keep later ones out of the log. An error explains why no node was killed.
async fn leave_alone(
    world: &World,
    options: &Options,
    owners: &mut [Owner],
    name: &str,
) -> Result<Alone, &'static str> {
    let range = range_of(world, name).await.ok_or("nobody says which range has the keys")?;
    let leader = leader_of(world, range).ok_or("nobody leads the range")?;
    if leader >= usize::from(options.gateways) {
        return Err("the leader is no gateway");
    }
    if leader_of(world, RangeId::ROOT) == Some(leader) {
        return Err("the leader leads the root, too");
    }
    let writing = owners.iter_mut().map(|(owner, key)| owner.put_of(leader, key, BYTES));
    if join_all(writing).await.contains(&false) {
        return Err("an object was not written");
    }
    if !comes_true(REST_MAX, || is_at_rest(world, range, leader)).await {
        return Err("the range is too busy");
    }
    let voters = 0..usize::from(options.voters);
    let others: Vec<usize> = voters.filter(|other| *other != leader).collect();
    for &other in &others {
        world.kill(other).await;
    }
    Ok(Alone { range, leader, others })
}

/// The range in which a key of the bucket lies.
async fn range_of(world: &World, key: &str) -> Option<RangeId> {
    let looking = |client: ashlar_client::Client| {
        let key = key.to_owned();
        async move {
            let found = client.bucket(&bucket()).await.ok()??;
            let at = KeyPoint::new(found.row.bucket, key);
            let ranges = client.ranges_now().await.ok()?;
            ranges.iter().find(|range| range.interval.contains(&at)).map(|range| range.id)
        }
    };
    ask(world, STEP_MAX, looking).await
}

/// Whether the leader's whole log is committed.
fn is_at_rest(world: &World, range: RangeId, leader: usize) -> bool {
    let all = standings(world);
    let mut own = all.iter().filter(|(node, group)| *node == leader + 1 && group.range == range);
    own.any(|(_, group)| group.last == group.committed)
}

/// Reads each object through every gateway, so that the history records the outcome.
async fn read_all(options: &Options, owners: &mut [Owner]) {
    for gateway in 0..usize::from(options.gateways) {
        join_all(owners.iter_mut().map(|(owner, key)| owner.get(gateway, key))).await;
    }
}
