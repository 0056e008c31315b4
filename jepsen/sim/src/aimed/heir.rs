//! `kill-heir`: during a merge, keeps the ended range's replica on the node that leads the *heir*,
//! the neighbour that takes over its keys. That node is then killed (C6, R4, `docs/adr/0025`).
//!
//! Both ranges share the node's key-value store, and each replays its log separately after a crash.
//! The join entry must therefore not reach the node's log before the ended replica is removed, or
//! the replay of old writes and deletes could overwrite newer data. Two of three nodes suffice to
//! commit the entry, and the third is normally only half a second late. Here it is delayed much
//! longer.
//!
//! 1. Some objects are written, and their keys are split into their own range.
//! 2. The heir takes a snapshot after the split. From an older one it would recreate the other
//!    range without the objects.
//! 3. The objects are deleted and the range ends. The snapshot directory on the heir's leader is
//!    made unreadable, so that the ended replica cannot be removed.
//! 4. If the heir takes the keys anyway, new objects are written to them. The leader is killed, and
//!    must still have these objects after its restart.

use crate::client::{Client, Etags, bucket};
use crate::invariants::{d7, standings};
use crate::machines::Machine;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{Fault, Operation, Trouble};
use ashlar_types::{KeyPoint, NodeId, RangeId, RootAnswer, RootQuery};
use std::future::Future;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes the keys.
const OWNER: u64 = 70;
const KEYS: usize = 3;
/// Stored inline, because extents in the garbage queue would keep the range from ending.
const SMALL_BYTES: usize = 100;
/// Objects of this size grow the log until a snapshot is taken.
const LARGE_BYTES: usize = 8_000;
/// Matches the path of the snapshot directory and of the files in it.
const SNAPSHOTS: &str = "/meta/snapshots";
/// The timeout of each step. A new cluster does not split in its first seconds.
const STEP_MAX: Duration = Duration::from_secs(15);
/// For how long the replica's removal is blocked: twice the duration of a merge.
const HELD: Duration = Duration::from_secs(6);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A range that was split off, and its left neighbour.
#[derive(Clone, Copy)]
pub(super) struct Sides {
    pub(super) child: RangeId,
    pub(super) heir: RangeId,
}

/// Runs the scenario.
pub(crate) async fn kill_heir(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    // Sorts after all other keys and earlier strikes, so that the new range holds nothing else.
    let name = format!("yielded-{at:012}");
    let strike = recorder.strike("kill-heir", name.clone());
    let mut owner = Client::new(OWNER, world, recorder, &Etags::default(), options.seed);
    match end_and_kill(world, recorder, options, &mut owner, &name).await {
        Ok(came) => recorder.healed(strike, at, &came),
        Err(why) => recorder.missed(strike, why),
    }
}

/// Returns a description of the outcome, or the reason why no node was killed.
async fn end_and_kill(
    world: &World,
    recorder: &Recorder,
    options: &Options,
    owner: &mut Client,
    name: &str,
) -> Result<String, &'static str> {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("{name}-{number}")).collect();
    let Sides { child, heir } = empty_range(world, owner, name, &keys).await?;
    let leader = leader_of(world, heir).ok_or("nobody leads the heir")?;
    let running = |machine: &Machine| machine.node().and_then(|_| machine.host.faulty());
    let disk = world.look(leader, running).flatten().ok_or("the heir's leader has died")?;
    let unreadable = Trouble::Error(io::ErrorKind::Other);
    disk.add(Fault::always(Operation::Name, unreadable).on(SNAPSHOTS));
    let ending =
        move |client: ashlar_client::Client| async move { client.begin_merge(child).await.ok() };
    if ask(world, STEP_MAX, ending).await.is_none() {
        disk.heal();
        return Err("the range did not end");
    }
    let is_early = is_merged(world, HELD, child).await;
    if is_early {
        let other = (leader + 1) % usize::from(options.gateways);
        // The log records a commit with the next entry, so write two more to the heir.
        for key in keys.iter().map(String::as_str).chain([name, name]) {
            owner.put_of(other, key, SMALL_BYTES).await;
        }
    }
    if !world.kill(leader).await {
        disk.heal();
        return Err("the heir's leader was down, or somebody works on the machine");
    }
    world.start(leader).await;
    // Check now: a later restart rebuilds the store without the ended range, which hides the
    // damage.
    d7::check_node(world, recorder, leader);
    is_merged(world, STEP_MAX, child).await;
    for gateway in 0..usize::from(options.gateways) {
        for key in &keys {
            owner.get(gateway, key).await;
        }
    }
    let when = if is_early { "after" } else { "before" };
    Ok(format!("node-{} died {when} the heir had the keys", leader + 1))
}

/// Steps 1 and 2, then deletes the objects. The key `name` stays in the heir.
async fn empty_range(
    world: &World,
    owner: &mut Client,
    name: &str,
    keys: &[String],
) -> Result<Sides, &'static str> {
    for key in keys {
        if !owner.put_of(0, key, SMALL_BYTES).await {
            return Err("an object was not written");
        }
    }
    let sides = part(world, &keys[0]).await.ok_or("the keys did not become a range")?;
    let began = Instant::now();
    while !has_snapshots_of_behind(world, sides) {
        if began.elapsed() > STEP_MAX {
            return Err("the heir has no snapshot of behind the split");
        }
        owner.put_of(0, name, LARGE_BYTES).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
    for key in keys {
        if !owner.delete(0, key).await {
            return Err("an object was not deleted");
        }
    }
    Ok(sides)
}

/// Splits a range before `key`. `None` on timeout.
pub(super) async fn part(world: &World, key: &str) -> Option<Sides> {
    let beginning = |client: ashlar_client::Client| {
        let key = key.to_owned();
        async move {
            let found = client.root_query(RootQuery::Bucket(bucket())).await;
            let Ok(RootAnswer::Bucket(Some(found))) = found else { return None };
            client.begin_split(&KeyPoint::new(found.row.bucket, key)).await.ok()
        }
    };
    let child = ask(world, STEP_MAX, beginning).await?;
    let looking = move |client: ashlar_client::Client| async move {
        let ranges = client.ranges_now().await.ok()?;
        let begins = &ranges.iter().find(|range| range.id == child)?.interval.start;
        let heir = ranges.iter().find(|range| range.interval.end.as_ref() == Some(begins))?.id;
        Some(Sides { child, heir })
    };
    ask(world, STEP_MAX, looking).await
}

/// Whether every replica of the heir has a snapshot from after the split. The child's initial
/// snapshot has the index of the split entry.
fn has_snapshots_of_behind(world: &World, sides: Sides) -> bool {
    let all = standings(world);
    let newest = |range: RangeId| {
        let replicas = all.iter().filter(move |(_, group)| group.range == range);
        replicas.map(|(_, group)| group.snapshot)
    };
    let parted = newest(sides.child).max().flatten();
    parted.is_some() && newest(sides.heir).all(|snapshot| snapshot >= parted)
}

/// The index of the machine that leads a range.
pub(super) fn leader_of(world: &World, range: RangeId) -> Option<usize> {
    let all = standings(world);
    let leads = all
        .iter()
        .find(|(node, group)| group.range == range && group.leader == Some(NodeId(*node as u64)));
    leads.map(|(node, _)| node - 1)
}

/// Waits until the ended range has left the directory. `false` on timeout.
async fn is_merged(world: &World, timeout: Duration, ended: RangeId) -> bool {
    let looking = move |client: ashlar_client::Client| async move {
        let ranges = client.ranges_now().await.ok()?;
        ranges.iter().all(|range| range.id != ended).then_some(())
    };
    ask(world, timeout, looking).await.is_some()
}

/// Runs `question` on each node in turn until it returns a value or the timeout expires.
pub(super) async fn ask<T, F>(
    world: &World,
    timeout: Duration,
    question: impl Fn(ashlar_client::Client) -> F,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Option<T>> + Send + 'static,
{
    let (began, mut through) = (Instant::now(), 0);
    while began.elapsed() < timeout {
        if let Some((client, process)) = world.client(through).zip(world.process(through))
            && let Ok(Some(answer)) = process.life.spawn(question(client)).await
        {
            return Some(answer);
        }
        through = (through + 1) % world.count();
        tokio::time::sleep(LOOK_EVERY).await;
    }
    None
}
