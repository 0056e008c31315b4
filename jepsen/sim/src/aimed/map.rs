//! `cut-map`: a power cut loses the last batch of a node's key-value store (R4).
//!
//! The store is not synced on each write, so a power cut can lose any number of recent batches. The
//! log is replayed from the applied index in the store, which must therefore be written atomically
//! with the entry's rows. Otherwise an entry could be applied twice. Deduplication of client
//! commands usually hides that, so the state hash is compared before the replica receives any new
//! entry.

use super::{TICK, TICKS_MAX, cut_off, standing};
use crate::invariants::standings;
use crate::machines::Machine;
use crate::options::{Dice, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar_host::{CutStyle, Disk as _, OpenMode};
use ashlar_meta::GroupStatus;
use std::io;

/// Runs the scenario.
pub(crate) async fn cut_map(world: &World, recorder: &Recorder, dice: &Dice, options: &Options) {
    // The first machines hold the metadata.
    let node = 1 + dice.index(options.voters.into());
    let strike = recorder.strike("cut-map", format!("node-{node}"));
    let at = recorder.now_us();
    let Some(before) = before_the_last(world, node).await else {
        return recorder.missed(strike, "no entry came alone");
    };
    world.cut(node - 1, CutStyle::KeepAll).await;
    let is_shorter = world.look(node - 1, shorten).is_some_and(|shortened| shortened.is_ok());
    cut_off(world, node);
    world.start(node - 1).await;
    let now = standing(world, node, before.range).and_then(|group| group.state_hash);
    world.fabric().heal();
    if !is_shorter {
        return recorder.missed(strike, "its map has no journal, or somebody works on the machine");
    }
    let (Some((entry, had)), Some((now, has))) = (before.state_hash, now) else {
        return recorder.missed(strike, "its state was not told");
    };
    if entry != now {
        return recorder.missed(strike, "its state is not that of before the last entry");
    }
    if had != has {
        let range = before.range;
        let what = format!("{range} on node-{node} at {entry}: hash {had:x}, and {has:x} later");
        recorder.find("R4", what);
    }
    recorder.healed(strike, at, "its map lacks the last batch");
}

/// Waits until a node has applied exactly one entry, and returns that range's previous status.
async fn before_the_last(world: &World, node: usize) -> Option<GroupStatus> {
    let groups = || -> Vec<GroupStatus> {
        let here = standings(world).into_iter().filter(|(other, _)| *other == node);
        here.map(|(_, group)| group).collect()
    };
    let mut before = groups();
    for _ in 0..TICKS_MAX {
        tokio::time::sleep(TICK).await;
        let now = groups();
        let both = before.iter().zip(&now);
        let mut moved = both.filter(|(was, is)| was.state_hash != is.state_hash);
        if let (Some((was, is)), None) = (moved.next(), moved.next())
            && is_one_further(was, is)
        {
            return Some(was.clone());
        }
        before = now;
    }
    None
}

/// Whether a replica has applied exactly one more entry, which changed its state and is last in its
/// log. A later entry would record it as committed, and a restart would reapply it at once.
fn is_one_further(was: &GroupStatus, is: &GroupStatus) -> bool {
    let (Some((entry, had)), Some((last, has))) = (was.state_hash, is.state_hash) else {
        return false;
    };
    was.range == is.range && last == entry + 1 && had != has && is.last == Some(last)
}

/// Truncates the store's journal by one byte, so that recovery discards the last batch.
fn shorten(machine: &Machine) -> io::Result<()> {
    let journal = machine.meta_dir().join("map/journal");
    let file = machine.host.disk().open(&journal, OpenMode::ReadWrite)?;
    file.set_len(file.len()?.saturating_sub(1))?;
    file.sync_data()
}
