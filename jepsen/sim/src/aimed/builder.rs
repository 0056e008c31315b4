//! `kill-builder`: kills a follower right after it has written a snapshot while applying entries
//! (R4, R8).
//!
//! A snapshot must show the state at its start, without entries applied before its rows are read. A
//! simulation rarely applies one in that gap, and the kill must also precede the next snapshot. The
//! scenario therefore stalls one entry on the disk until the node has requested a snapshot. The
//! request queues after that entry and before later ones, so the snapshot starts, the next entry is
//! applied, and only then are the rows read.

use super::{TICK, TICKS_MAX, follower, standing};
use crate::client::{Client, Etags};
use crate::machines::Machine;
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{DiskPace, OpenMode};
use ashlar_types::RangeId;
use futures::future::{join, join_all};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The number of the first client that lets the log grow.
const WRITER: u64 = 90;
/// Stored inline, so that a few objects trigger a snapshot.
const LARGE_BYTES: usize = 8_000;
/// Keeps the range busy without dominating the run.
const PAUSE: Duration = Duration::from_millis(10);
/// The length of the disk stall. A node checks four times a second whether snapshots are due.
const HELD: Duration = Duration::from_millis(400);
/// If the range is still applying entries this long after a stall began, the stall hit another
/// task.
const SOON: Duration = Duration::from_millis(30);

/// Runs the scenario.
pub(crate) async fn kill_builder(world: &World, recorder: &Recorder, options: &Options) {
    let Some((node, range)) = follower(world) else { return };
    let strike = recorder.strike("kill-builder", format!("node-{node}"));
    let (at, is_over) = (recorder.now_us(), AtomicBool::new(false));
    let writing = (0..usize::from(options.gateways)).map(|gateway| {
        let number = WRITER + gateway as u64;
        let writer = Client::new(number, world, recorder, &Etags::default(), options.seed);
        write_on(writer, gateway, &is_over)
    });
    let killing = async {
        let has_built = has_built_late(world, node, range).await;
        is_over.store(true, Ordering::Relaxed);
        has_built && world.kill(node - 1).await
    };
    let (has_died, _written) = join(killing, join_all(writing)).await;
    world.start(node - 1).await;
    match has_died {
        true => recorder.healed(strike, at, "it had written a snapshot while entries came"),
        false => recorder.missed(strike, "no snapshot was begun behind an entry that took long"),
    }
}

/// Writes until `is_over` is set or a write fails.
async fn write_on(mut writer: Client, gateway: usize, is_over: &AtomicBool) {
    let key = format!("large-{gateway}");
    while !is_over.load(Ordering::Relaxed) && writer.put_of(gateway, &key, LARGE_BYTES).await {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Stalls the disk until the replica has a new snapshot right after a long pause in applying.
async fn has_built_late(world: &World, node: usize, range: RangeId) -> bool {
    let told = || standing(world, node, range).map(|group| (group.applied, group.snapshot));
    let Some(mut before) = told() else { return false };
    let (mut held, mut moved) = (Instant::now(), Instant::now());
    hold_up(world, node - 1);
    for _ in 0..TICKS_MAX {
        tokio::time::sleep(TICK).await;
        let Some(now) = told() else { return false };
        if now.1 > before.1 && moved.elapsed() > HELD / 2 {
            return true;
        }
        if now.0 > before.0 {
            moved = Instant::now();
        }
        if moved.duration_since(held) > SOON {
            // The stall hit another task, usually the log. The range is next to use the disk.
            hold_up(world, node - 1);
            held = Instant::now();
        }
        before = now;
    }
    false
}

/// Issues a slow read on the machine, which delays the next disk access by [`HELD`].
fn hold_up(world: &World, index: usize) {
    let conduct = &world.hardware(index).conduct;
    conduct.set_pace(DiskPace { call: HELD, ..DiskPace::default() });
    let read = |machine: &Machine| {
        let (process, file) = machine.process().zip(machine.log_files().pop())?;
        process.host.disk.open(&file, OpenMode::Read).ok()?.read_at(&mut [0], 0).ok()
    };
    world.look(index, read);
    conduct.set_pace(DiskPace::default());
}
