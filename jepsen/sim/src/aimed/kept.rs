//! `rot-kept`: corrupts all shards of one machine, including those of large objects that are never
//! overwritten and so must be repaired (D5).
//!
//! The shards of a small object are identical copies, but those of a large one differ, so a repair
//! can produce the wrong one. The final checks verify that the shards are consistent with each
//! other (D1) and that all are intact (L1).

use super::rot_all;
use crate::client::{Client, Etags};
use crate::machines::Machine;
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes.
const WRITER: u64 = 92;
const OBJECTS: usize = 6;
/// Large enough to have separate data and parity shards.
const OBJECT_BYTES: usize = 200_000;
/// The first scrub pass to finish may have begun before the corruption. The second covers all of
/// it.
const PASSES: u64 = 2;
const HEALED_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs the scenario, on the same machine as the run's other corruption faults.
pub(crate) async fn rot_kept(world: &World, recorder: &Recorder, dice: &Dice, options: &Options) {
    let index = options.victim();
    let strike = recorder.strike("rot-kept", format!("node-{}", index + 1));
    let at = recorder.now_us();
    let mut writer = Client::new(WRITER, world, recorder, &Etags::default(), options.seed);
    for number in 0..OBJECTS {
        let gateway = number % usize::from(options.gateways);
        writer.put_of(gateway, &format!("kept-{number}"), OBJECT_BYTES).await;
    }
    let Some((before, _)) = world.look(index, scrubbed).flatten() else {
        return recorder.missed(strike, "its disks are not served");
    };
    let within_page = dice.between(128, 4_000);
    let rotten = world.look(index, |machine| rot_all(machine, within_page)).unwrap_or(0);
    if rotten == 0 {
        return recorder.missed(strike, "it has no segments, or somebody works on it");
    }
    let is_healed = || {
        let now = world.look(index, scrubbed).flatten();
        now.is_some_and(|(passes, damaged)| passes >= before + PASSES && damaged == 0)
    };
    let began = Instant::now();
    while !is_healed() && began.elapsed() < HEALED_WITHIN {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    recorder.healed(strike, at, &format!("{rotten} segments have rotted"));
}

/// The fewest scrub passes of any of a machine's disks, and its number of known damaged shards.
fn scrubbed(machine: &Machine) -> Option<(u64, u64)> {
    let stores = machine.node()?.data()?.stores();
    let progress = stores.values().map(|store| store.scrub_progress());
    let told = progress.map(|progress| (progress.passes, progress.damaged));
    told.reduce(|(passes, damaged), next| (passes.min(next.0), damaged + next.1))
}
