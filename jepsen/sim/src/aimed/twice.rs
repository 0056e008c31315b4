//! `cut-twice`: cuts the power of all machines, and again right after the first new write (D1).
//!
//! The first write after a restart goes to new files, whose directory entries must also be durable.
//! A missing directory sync is normally hidden moments later by the sync for another file.

use super::cut_all;
use crate::client::{Client, Etags};
use crate::options::Options;
use crate::record::Recorder;
use crate::world::World;
use std::time::Duration;
use tokio::time::Instant;

/// The number of the client that writes.
const WRITER: u64 = 91;
/// Too large to be inline.
const OBJECT_BYTES: usize = 20_000;
/// How long the cluster may take to serve again.
const WRITTEN_WITHIN: Duration = Duration::from_secs(20);
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Runs the scenario. No other client writes the key, so the final check detects its loss.
pub(crate) async fn cut_twice(world: &World, recorder: &Recorder, options: &Options) {
    let at = recorder.now_us();
    let key = format!("newborn-{at:012}");
    let strike = recorder.strike("cut-twice", key.clone());
    let mut writer = Client::new(WRITER, world, recorder, &Etags::default(), options.seed);
    cut_all(world).await;
    let began = Instant::now();
    while !writer.put_of(0, &key, OBJECT_BYTES).await {
        if began.elapsed() > WRITTEN_WITHIN {
            return recorder.missed(strike, "nothing could be written behind the first cut");
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
    cut_all(world).await;
    recorder.healed(strike, at, "it was written between two cuts");
}
