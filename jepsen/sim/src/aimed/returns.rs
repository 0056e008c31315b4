//! `return-slots`: moves slots back to a disk just when it is due to drop their old shards (D4,
//! `docs/adr/0012`).
//!
//! A disk keeps a departed slot's shards for ten seconds. If the slot returns sooner, only the
//! difference is copied. The disk must therefore drop nothing between that comparison and learning
//! that it owns the slot again. This window lasts milliseconds, so random drains hardly ever hit
//! it.
//!
//! Here many slots return one after another around the end of the ten seconds. A slow network
//! widens each window to a third of a second, so some slot is always exposed.

use super::comes_true;
use super::moves::{LOOK_MAX, Way, begin, node_of, write_many};
use crate::invariants::named;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::Weather;
use ashlar_types::{PgId, RootOp, Slot, SlotMove};
use futures::future::join_all;
use std::time::Duration;

/// The delay before the first slot returns. Its shards are compared about a second later.
const AWAY_FOR: Duration = Duration::from_secs(8);
/// The returns are spread over this time, because a disk checks its deadlines once a second.
const RETURN_WITHIN: Duration = Duration::from_secs(3);
/// The one-way network latency during the returns.
const LATENCY: Duration = Duration::from_millis(50);

/// Runs the scenario.
pub(crate) async fn return_slots(world: &World, recorder: &Recorder, options: &Options) {
    let strike = recorder.strike("return-slots", "all of a disk".to_owned());
    let at = recorder.now_us();
    write_many(world, recorder, options).await;
    let Some(way) = begin(world).await else {
        return recorder.missed(strike, "nothing could begin to move");
    };
    comes_true(LOOK_MAX, || !way.is_under_way(world)).await;
    let left_at = world.newest_map().map(|map| map.epoch);
    let has_heard = || node_of(world, way.from).map(|(node, _)| node.map().epoch) >= left_at;
    comes_true(LOOK_MAX, has_heard).await;
    tokio::time::sleep(AWAY_FOR).await;
    world.fabric().set_weather(Weather { latency: LATENCY, ..options.weather });
    let back = Way { from: way.to, to: way.from, slots: way.slots };
    let all = u32::try_from(back.slots.len()).unwrap_or(u32::MAX);
    let returns = (0..all).zip(&back.slots).map(|(number, slot)| {
        let (back, slot) = (&back, *slot);
        async move {
            tokio::time::sleep(RETURN_WITHIN * number / all).await;
            come_back(world, back, slot).await
        }
    });
    let begun = join_all(returns).await.into_iter().filter(|has_begun| *has_begun).count();
    comes_true(LOOK_MAX, || !back.is_under_way(world)).await;
    world.fabric().set_weather(options.weather);
    named::check(world, recorder, options).await;
    match begun {
        0 => recorder.missed(strike, "no slot could come back"),
        _ => recorder.healed(strike, at, &format!("{begun} of {all} slots have come back")),
    }
}

/// Starts the return of one slot. `false` if that fails, for example because it has already
/// returned.
async fn come_back(world: &World, back: &Way, (group, slot): (PgId, Slot)) -> bool {
    let Some((node, process)) = node_of(world, back.to) else { return false };
    let map = node.map();
    let Some(known) = map.groups.get(&group) else { return false };
    let step = SlotMove { group, epoch: known.epoch, slot, to: back.to };
    let beginning = async move {
        let has_begun = node.root(RootOp::BeginMove(step)).await.is_ok();
        // This node does the copying, so it needs the new map.
        node.want_map();
        has_begun
    };
    process.life.spawn(beginning).await.unwrap_or(false)
}
