//! The victims that work with the engines of the ordered map: fjall and sled.
//!
//! What a map owes after a crash is judged by [`ashlar_map::crash`]. It may refuse to open: then it is thrown away, as a
//! node does, and begins anew. sled is thrown away after every crash; what it had is looked at first, and only counted.

use crate::dice::Dice;
use crate::script::Script;
use crate::victim::{Orders, say};
use anyhow::{Context, Result};
use ashlar_host::{Disk, RealDisk};
use ashlar_map::crash::{Author, Life, judge};
use ashlar_map::{Engine, discard, is_half_discarded, open_store};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

/// One batch in so many is followed by a sync.
const BATCHES_A_SYNC: u64 = 12;

/// What a map was found to be.
enum Found {
    /// It has so many batches of the last life.
    Kept(u64),
    /// It does not open.
    Refused(String),
    /// It opens, and has what it may not have.
    Wrong(String),
}

/// A life: judge what the last one left, then work until the crash.
pub(crate) fn live(orders: &Orders, engine: Engine, dir: &Path, script: &Script) -> Result<()> {
    let lives: Vec<Life> = script
        .lives()
        .iter()
        .map(|life| Life { seed: life.seed, synced: life.acknowledged, written: life.submitted })
        .collect();
    let is_kept =
        !is_half_discarded(&RealDisk, dir) && (lives.is_empty() || settle(engine, dir, &lives)?);
    if !is_kept {
        discard(&RealDisk, dir).context("throwing the map away")?;
        say("anew")?;
    }
    RealDisk.create_dir_all(dir)?;
    let map = match open_store(Arc::new(RealDisk), engine, dir) {
        Ok(map) => map,
        Err(error) => return say(&format!("broken {engine:?} does not open: {error}")),
    };
    // what was found may lie in the page cache only: it counts as kept from here on
    if let Err(error) = map.sync() {
        return say(&format!("broken {engine:?} does not sync what it has: {error}"));
    }
    let (disk, pulse): (&dyn Disk, _) = (&RealDisk, dir.with_extension("pulse"));
    disk.replace(&pulse, b"")?;
    say(&format!("life {} 0 0", orders.seed))?;
    say("ready")?;
    let (mut author, mut dice) = (Author::new(orders.seed), Dice::new(orders.seed));
    loop {
        let batch = author.batch();
        let count = author.count();
        say(&format!("submit {count}"))?;
        let mut written = map.write(batch);
        let syncs = dice.one_in(BATCHES_A_SYNC);
        if syncs && orders.hasty {
            say(&format!("done {count}"))?;
        } else if syncs {
            // The second call finds the value log idle, and so also collects its active file.
            written = written.and_then(|()| map.tidy()).and_then(|()| map.tidy());
            written = written.and_then(|()| map.sync());
            // a sync that meets the cut itself may end as if it were done: it counts where the file system outlived it. A file
            // that is opened says so, and flushes nothing
            if written.is_ok() && disk.read(&pulse).is_ok() {
                say(&format!("done {count}"))?;
            }
        }
        if let Err(error) = written {
            // after the cut everything fails: the harness is about to end this process
            say(&format!("note the map ends: {error}"))?;
            loop {
                std::thread::park();
            }
        }
    }
}

/// Says what the last life has left; whether it is to be gone on with.
fn settle(engine: Engine, dir: &Path, lives: &[Life]) -> Result<bool> {
    let is_volatile = engine.must_be_clean();
    let found = if is_volatile {
        let looked = catch_unwind(AssertUnwindSafe(|| find(engine, dir, lives)));
        looked.unwrap_or_else(|_| Found::Refused("it panics".to_owned()))
    } else {
        // a panic is no refusal: it would end a node again and again
        find(engine, dir, lives)
    };
    match found {
        Found::Kept(count) => {
            say("saw kept")?;
            if !is_volatile {
                say(&format!("survived {count}"))?;
            }
            Ok(!is_volatile)
        }
        Found::Refused(why) => {
            say("saw refused")?;
            say(&format!("note {engine:?} does not open: {why}"))?;
            Ok(false)
        }
        Found::Wrong(what) => {
            say("saw wrong")?;
            let verb = if is_volatile { "note" } else { "broken" };
            say(&format!("{verb} {engine:?}: {what}"))?;
            Ok(false)
        }
    }
}

fn find(engine: Engine, dir: &Path, lives: &[Life]) -> Found {
    match open_store(Arc::new(RealDisk), engine, dir) {
        Ok(map) => judge(&*map, lives).map_or_else(Found::Wrong, Found::Kept),
        Err(error) => Found::Refused(error.to_string()),
    }
}
