//! D4 (`docs/internals/invariants.md`) during a run: every referenced shard is on its assigned
//! disk, unless the metadata records it as missing.
//!
//! The final audit can miss a violation, because most objects are overwritten by then and a later
//! move rebuilds absent shards. This check therefore runs right after moves, while clients write.
//!
//! It needs no pause in the writes. A freed extent is never referenced again, so one that is
//! referenced both before and after the disks are listed cannot have been deleted in between.

use crate::machines::Process;
use crate::options::{Fault, Options};
use crate::record::Recorder;
use crate::world::World;
use ashlar::node::RunningNode;
use ashlar_client::Client;
use ashlar_types::{ClusterMap, DiskId, Extent, ExtentId, InventoryEntry, KeyPoint, Slot};
use std::collections::{BTreeMap, BTreeSet};

const PAGE: u32 = 500;

/// The shards on each disk that is in service.
type Held = BTreeMap<DiskId, BTreeSet<(ExtentId, Slot)>>;

/// Runs the check once, unless the run's faults destroy shards.
pub(crate) async fn check(world: &World, recorder: &Recorder, options: &Options) {
    if options.faults.iter().any(Fault::costs_shards) {
        return;
    }
    match lacking(world).await {
        None => recorder.note("what is named is not compared with what is there: somebody is away"),
        Some(lacking) => {
            if let Some((extent, slot)) = lacking.first() {
                let count = lacking.len();
                let what = format!("{count} shards are not at home, such as {slot} of {extent}");
                recorder.find("D4", what);
            }
        }
    }
}

/// The shards that are certainly absent from their disks. `None` if the metadata cannot be read.
async fn lacking(world: &World) -> Option<Vec<(ExtentId, Slot)>> {
    let (client, Process { life, .. }) = world.client(0).zip(world.process(0))?;
    let asked = client.clone();
    let before = async move { Some((named(&asked).await?, asked.map_now().await.ok()?)) };
    let (before, map) = life.spawn(before).await.ok()??;
    let held = held(world);
    let after = life.spawn(async move { named(&client).await }).await.ok()??;
    let same = before.values().filter(|extent| after.get(&extent.id) == Some(*extent));
    Some(same.flat_map(|extent| lacking_of(&map, &held, extent)).collect())
}

/// All extents of objects and parts.
pub(crate) async fn named(client: &Client) -> Option<BTreeMap<ExtentId, Extent>> {
    let (mut named, mut at, mut after) = (BTreeMap::new(), KeyPoint::least(), None);
    loop {
        let page = client.inventory(&at, after, PAGE).await.ok()?;
        for entry in page.entries {
            if let InventoryEntry::Plain { content, .. } | InventoryEntry::Part { content, .. } =
                entry
            {
                named.extend(content.extents.into_iter().map(|extent| (extent.id, extent)));
            }
        }
        after = page.next;
        if after.is_none() {
            match &page.range.interval.end {
                Some(end) => at.clone_from(end),
                None => return Some(named),
            }
        }
    }
}

fn held(world: &World) -> Held {
    let of_node = |node: &RunningNode| {
        let stores = node.data()?.stores();
        let of_disk = stores.iter().map(|(disk, store)| {
            let shards = store.list(None, usize::MAX).into_iter();
            let shards: BTreeSet<_> = shards.map(|one| (one.key.extent, one.key.slot)).collect();
            (*disk, shards)
        });
        Some(of_disk.collect::<Held>())
    };
    let of_machine = |index| world.look(index, |one| one.node().and_then(of_node)).flatten();
    (0..world.count()).filter_map(of_machine).flatten().collect()
}

/// The shards of an extent that its disks lack. Moving slots and disks out of service are skipped.
fn lacking_of(map: &ClusterMap, held: &Held, extent: &Extent) -> Vec<(ExtentId, Slot)> {
    let mut lacking = Vec::new();
    let Some(group) = map.groups.get(&extent.pg) else { return lacking };
    for (slot, home) in group.profile.slots().zip(&group.homes) {
        let is_expected = group.target(slot).is_none() && !extent.missing.contains(slot);
        let is_there = held.get(home).is_none_or(|held| held.contains(&(extent.id, slot)));
        if is_expected && !is_there {
            lacking.push((extent.id, slot));
        }
    }
    lacking
}
