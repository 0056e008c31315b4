//! An unversioned mirror that gets no deletes keeps every key, whatever is deleted in its versioned source.

use super::state::Side;
use super::{setup, writer};
use crate::options::Options;
use crate::world::World;
use anyhow::{Context as _, Result};
use std::collections::BTreeSet;
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// This writer's number. The writers of the two-way mirror use the lower numbers.
const WRITER: u64 = 4;

pub(super) async fn link(first: &World, second: &World) -> Result<[Side; 2]> {
    let from = setup::create(first, "archived", true).await?;
    let to = setup::create(second, "archive", false).await?;
    setup::mirror(&from, &to, false).await.context("cannot add a mirror without deletes")?;
    Ok([from, to])
}

/// Runs until the faults are over. Returns the first key that the mirror has lost.
pub(super) async fn run([from, to]: [Side; 2], options: Options) -> Option<String> {
    futures::future::join(writer::write(from, WRITER, options), watch(&to)).await.1
}

async fn watch(mirror: &Side) -> Option<String> {
    let mut seen = BTreeSet::<String>::new();
    while !mirror.world.is_safety_over() {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let Some(versions) = mirror.versions().await else { continue };
        let keys = BTreeSet::from_iter(versions.into_keys().map(|(key, _)| key));
        if let Some(lost) = seen.difference(&keys).next() {
            return Some(lost.clone());
        }
        seen = keys;
    }
    None
}
