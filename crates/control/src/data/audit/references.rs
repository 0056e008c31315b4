//! Finds out which of some extents are still needed. A shard does not record its key, so this reads all references.

use super::walk::{Cursor, Stage, extents};
use anyhow::Result;
use ashlar_client::Client;
use ashlar_types::ExtentId;
use std::collections::BTreeSet;

const PAGE_ENTRIES: u32 = 500;

/// The `candidates` that the metadata references. It includes those that a hold may cover.
pub(crate) async fn referenced(
    client: &Client,
    candidates: &BTreeSet<ExtentId>,
) -> Result<BTreeSet<ExtentId>> {
    let held_below = client.holds().await?.sessions_below();
    let mut found: BTreeSet<_> =
        candidates.iter().copied().filter(|extent| extent.session < held_below).collect();
    // References move in this order, so none can pass the scan.
    for stage in [Stage::Parts, Stage::Objects, Stage::Garbage] {
        if stage == Stage::Garbage && client.holds().await?.all().is_empty() {
            break;
        }
        let mut cursors =
            Vec::from_iter(Cursor::partition(client.ranges_now().await?, stage)?.into_values());
        while let Some(cursor) = cursors.pop() {
            let page = cursor.read(client, PAGE_ENTRIES).await?;
            let ids = page.entries.iter().flat_map(extents).map(|extent| extent.id);
            found.extend(ids.filter(|id| candidates.contains(id)));
            cursors.extend(page.next);
        }
    }
    Ok(found)
}
