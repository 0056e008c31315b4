//! Saves the shards that only a returned disk has.
//!
//! A rebuild skips the shards that it cannot reconstruct. So if a slot left a disk while that was dead, the new disk may lack
//! shards that are still referenced. A marker file, written before the disk rejoins, keeps `leave.rs` from deleting anything until
//! those shards have been copied (D2).

use crate::DataNode;
use crate::copy::{MoveSource, list_slot, shards_of};
use crate::gate::SlotPlace;
use crate::redirect::pieces;
use ashlar_client::Column;
use ashlar_host::{Disk, OpenMode};
use ashlar_store::Store;
use ashlar_types::{ClusterMap, DiskId, ExtentId, ListedShard, PlacementGroup};
use ashlar_wire::shard::{ShardFacts, ShardPath};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

const MARKER: &str = "ashlar.returned";

/// The shards of one slot that a returned disk has and the slot's current disk lacks. Most belong to deleted objects.
#[derive(Debug)]
pub struct Leftovers {
    at: SlotPlace,
    shards: BTreeMap<ExtentId, ListedShard>,
}

impl Leftovers {
    /// The extents of the shards.
    pub fn extents(&self) -> impl Iterator<Item = ExtentId> {
        self.shards.keys().copied()
    }
}

impl DataNode {
    /// Protects the old shards of a dead disk. Must succeed before the disk rejoins.
    pub async fn begin_salvage(&self, disk: DiskId) -> Result<(), String> {
        self.salvaged.lock().retain(|at| at.disk != disk);
        self.on_disk(disk, |files, store| files.replace(&store.dir().join(MARKER), &[])).await?;
        // The slots may begin to move back as soon as the disk has rejoined.
        self.departed_slots(&self.map(), disk).await.map(drop)
    }

    /// Whether a disk has returned and its salvage is unfinished. True if that cannot be read.
    pub async fn needs_salvage(&self, disk: DiskId) -> bool {
        let is_absent = |files: &(dyn Disk + 'static), store: &Store| {
            let opened = files.open(&store.dir().join(MARKER), OpenMode::Read);
            Ok(opened.is_err_and(|error| error.kind() == io::ErrorKind::NotFound))
        };
        self.on_disk(disk, is_absent).await != Ok(true)
    }

    /// Whether a working disk has returned, and may still have shards that exist nowhere else.
    pub async fn is_salvaging(&self, disk: DiskId) -> bool {
        let is_marked = |files: &(dyn Disk + 'static), store: &Store| {
            Ok(store.usage().writable && files.exists(&store.dir().join(MARKER)))
        };
        self.on_disk(disk, is_marked).await == Ok(true)
    }

    pub(crate) async fn awaits_salvage(&self, at: SlotPlace) -> bool {
        let is_salvaged = self.salvaged.lock().contains(&at);
        !is_salvaged && self.needs_salvage(at.disk).await
    }

    /// Compares the unsalvaged slots of a disk that has rejoined in `map` with their current disks, as far as those respond. Ends
    /// the salvage if there are no such slots.
    pub async fn leftovers(
        &self,
        map: &ClusterMap,
        disk: DiskId,
        source: &dyn MoveSource,
    ) -> Result<Vec<Leftovers>, String> {
        let (mut slots, mut found) = (self.departed_slots(map, disk).await?, Vec::new());
        slots.retain(|at| !self.salvaged.lock().contains(at));
        if slots.is_empty() {
            self.on_disk(disk, |files, store| files.remove_file(&store.dir().join(MARKER))).await?;
        }
        for at in slots {
            match self.compare_slot(map, at, source).await {
                Ok(shards) if shards.is_empty() => self.salvaged.lock().extend([at]),
                Ok(shards) => found.push(Leftovers { at, shards }),
                Err(why) => tracing::debug!(?at, why, "cannot check a slot of a returned disk yet"),
            }
        }
        Ok(found)
    }

    /// Copies the `referenced` shards to the slot's current disk, and then permits the deletion of the old slot.
    pub async fn salvage(
        &self,
        leftovers: &Leftovers,
        referenced: &BTreeSet<ExtentId>,
        source: &dyn MoveSource,
    ) -> Result<(), String> {
        for (extent, shard) in &leftovers.shards {
            if referenced.contains(extent) {
                self.salvage_shard(leftovers.at, *shard, source).await?;
            }
        }
        self.salvaged.lock().insert(leftovers.at);
        Ok(())
    }

    async fn salvage_shard(
        &self,
        at: SlotPlace,
        shard: ListedShard,
        source: &dyn MoveSource,
    ) -> Result<(), String> {
        let (map, SlotPlace { group: pg, slot, .. }) = (self.map(), at);
        let group = map.groups.get(&pg).ok_or_else(|| format!("{pg} no longer exists"))?;
        let Some(disk) = current_disk(group, at) else { return Ok(()) };
        let store = self.store(at.disk).ok_or("the disk is out of service")?;
        let ListedShard { extent, profile, bucket, length, crc } = shard;
        let facts = ShardFacts { pg, pg_epoch: group.epoch, profile, bucket, length };
        let (column, is_damaged) = (Column { extent, slot, pg, profile }, AtomicBool::new(false));
        let content = pieces(self, &store, source, (column, None), length, &is_damaged);
        match source.hand_shard(ShardPath { disk, extent, slot }, facts, crc, true, content).await {
            // A damaged shard is never deleted.
            Err(error) if !is_damaged.load(Ordering::Relaxed) => Err(format!("{extent}: {error}")),
            _ => Ok(()),
        }
    }

    async fn compare_slot(
        &self,
        map: &ClusterMap,
        at: SlotPlace,
        source: &dyn MoveSource,
    ) -> Result<BTreeMap<ExtentId, ListedShard>, String> {
        let mut present = Vec::new();
        if let Some(group) = map.groups.get(&at.group) {
            let disk = current_disk(group, at).filter(|disk| map.is_read(*disk));
            let disk = disk.ok_or("the slot's current disk is dead")?;
            present = list_slot(source, SlotPlace { disk, ..at }, group.epoch).await?;
        }
        let own = self.on_disk(at.disk, move |_, store| {
            shards_of(store, at.group, at.slot).map_err(io::Error::other)
        });
        let mut own = own.await?;
        for shard in present {
            own.remove(&shard.extent);
        }
        Ok(own)
    }

    /// The slots of which a disk has shards without being their assigned disk. Records their departure.
    async fn departed_slots(
        &self,
        map: &ClusterMap,
        disk: DiskId,
    ) -> Result<Vec<SlotPlace>, String> {
        let mut departed = Vec::new();
        for (group, slot) in self.on_disk(disk, |_, store| Ok(store.slots())).await? {
            let at = SlotPlace { disk, group, slot };
            match map.groups.get(&group) {
                Some(group) if group.homes.get(usize::from(slot.0)) == Some(&disk) => continue,
                // It has new shards too, which the assigned disk lacks.
                Some(group) if group.target(slot) == Some(disk) => {}
                Some(group) => self.departures.note(at, group.epoch),
                // No group's epoch exceeds the map's.
                None if map.is_struck_off(group) => self.departures.note(at, map.epoch),
                None => continue,
            }
            departed.push(at);
        }
        Ok(departed)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        disk: DiskId,
        work: impl FnOnce(&(dyn Disk + 'static), &Store) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let store = self.store(disk).ok_or("the disk is out of service")?;
        let (files, used) = (self.host.disk.clone(), store.clone());
        let working = async { self.host.tasks.run_at_disk(move || work(&*files, &used)).await };
        let result = self.unless_hung(&store, working).await.ok_or("the disk does not respond")?;
        result.map_err(|error| error.to_string())
    }
}

/// The disk that receives the slot's writes, or its assigned disk if the slot is moving back to `at`.
fn current_disk(group: &PlacementGroup, at: SlotPlace) -> Option<DiskId> {
    group.places(at.slot).find(|disk| *disk != at.disk)
}
