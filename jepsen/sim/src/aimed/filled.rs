//! `kill-filled` and `cut-filled`: kills a node, or cuts its power, right after one of its replicas
//! has installed a snapshot from the leader (C6, R4, R8).
//!
//! The snapshot must replace all the replica's rows, including those deleted meanwhile. It must
//! also be durable, because the log continues after it and nothing else holds the earlier state.
//!
//! 1. A follower is isolated. One object is deleted and another is rewritten until all other
//!    replicas have purged the entries that the follower lacks.
//! 2. The follower reconnects and installs a snapshot. Its rows are checked.
//! 3. It crashes and restarts in isolation, where it gets no new snapshot. It must have the whole
//!    range.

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
/// Stored inline, so that a few objects trigger a snapshot.
const LARGE_BYTES: usize = 8_000;
/// How long the cluster may take for a step.
const STEP_MAX: Duration = Duration::from_secs(15);

/// Runs the scenario. `fault` selects a kill or a power cut.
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

/// Returns a description of the outcome, or the reason why no node was crashed.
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
    // Node numbers start at 1, so this is the next node's gateway.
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

/// Writes until all other logs have purged the replica's next entry. Returns its last index.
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

/// Waits until the replica's log starts after index `had`, which shows that it installed a
/// snapshot.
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
