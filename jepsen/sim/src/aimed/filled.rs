//! A replica lacks what no log has any more, so that its leader fills it with a snapshot, and its node is killed right behind that,
//! or loses its power (C6, R4, R8).
//!
//! The rows of the snapshot take the place of all that the replica had: what has been removed meanwhile may not stay. And its log
//! goes on behind them: until it writes a snapshot of its own, the one that came is all that it has of before.
//!
//! 1. A node that follows is cut off. An object is deleted, and another one is written again and again, until the logs of all
//!    others begin behind what that node has.
//! 2. It hears them again, and is filled. All its rows are counted.
//! 3. It dies. Before it hears of others, who would fill it once more, it has to have the whole range.

use super::{TICK, cut_off, follower, standing};
use crate::client::{Client, Etags};
use crate::invariants::{d7, r8, standings};
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::CutStyle;
use ashlar_types::RangeId;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes.
const WRITER: u64 = 95;
const SMALL_BYTES: usize = 100;
/// Such an object lies in the metadata, too, and a few of them are worth a snapshot.
const LARGE_BYTES: usize = 8_000;
/// How long the cluster may take for a step.
const STEP_MAX: Duration = Duration::from_secs(15);

/// See the module. `fault` says how it dies.
pub(crate) async fn end_filled(
    world: &World,
    recorder: &Recorder,
    options: &Options,
    fault: Fault,
) {
    let is_cut = fault == Fault::CutFilled;
    let at = recorder.now_us();
    let key = format!("removed-{at:012}");
    let strike = recorder.strike(if is_cut { "cut-filled" } else { "kill-filled" }, key.clone());
    let mut writer = Client::new(WRITER, world, recorder, &Etags::default(), options.seed);
    match fill_and_end(world, recorder, options, &mut writer, &key, is_cut).await {
        Ok(came) => recorder.healed(strike, at, &came),
        Err(why) => recorder.missed(strike, why),
    }
}

/// What came of it; an error says why nobody died.
async fn fill_and_end(
    world: &World,
    recorder: &Recorder,
    options: &Options,
    writer: &mut Client,
    key: &str,
    is_cut: bool,
) -> Result<String, &'static str> {
    if !writer.put_of(0, key, SMALL_BYTES).await {
        return Err("the object was not written");
    }
    let (node, range) = follower(world).ok_or("nobody follows a leader")?;
    // on the next node
    let gateway = node % usize::from(options.gateways);
    cut_off(world, node);
    let behind = leave_behind(world, (node, range), writer, gateway, key).await;
    world.fabric().heal();
    let had = behind?;
    if !is_filled(world, (node, range), had).await {
        return Err("the replica got no snapshot");
    }
    d7::check_node(world, recorder, node - 1);
    let was_up = if is_cut {
        world.cut(node - 1, CutStyle::DropAll).await
    } else {
        world.kill(node - 1).await
    };
    if !was_up {
        return Err("its node was down, or somebody works on the machine");
    }
    cut_off(world, node);
    world.start(node - 1).await;
    r8::look(world, recorder, options);
    world.fabric().heal();
    Ok(format!("node-{node} was filled, and died"))
}

/// Writes until no other log has what comes next for a replica; gives the last entry that it has.
async fn leave_behind(
    world: &World,
    (node, range): (usize, RangeId),
    writer: &mut Client,
    gateway: usize,
    key: &str,
) -> Result<Option<u64>, &'static str> {
    writer.delete(gateway, key).await;
    let (began, other_key) = (Instant::now(), format!("{key}-not"));
    while began.elapsed() < STEP_MAX {
        let had = standing(world, node, range).ok_or("its node has died")?.last;
        let all = standings(world).into_iter();
        let mut others = all.filter(|(other, group)| *other != node && group.range == range);
        if others.all(|(_, group)| group.purged > had) {
            return Ok(had);
        }
        writer.put_of(gateway, &other_key, LARGE_BYTES).await;
        tokio::time::sleep(TICK).await;
    }
    Err("the others still have what the replica lacks")
}

/// Whether the log of a replica begins behind what it had, within a time: only a snapshot makes that so.
async fn is_filled(world: &World, (node, range): (usize, RangeId), had: Option<u64>) -> bool {
    let began = Instant::now();
    while began.elapsed() < STEP_MAX {
        if standing(world, node, range).is_some_and(|group| group.purged > had) {
            return true;
        }
        tokio::time::sleep(TICK).await;
    }
    false
}
