//! Deletes the old copy of a slot that has moved away: the last step of a move (D4).
//!
//! Only the committed map permits deletion (D2): the slot is assigned to another disk, and no slot
//! of its group is moving. The assignment proves that the other disk had the whole slot, because it
//! was copied, verified and recounted before the switch. Nothing is inferred from a shard's absence
//! elsewhere. A rebuild that cannot reconstruct a shard fetches the old copy before it completes
//! (`copy.rs`).
//!
//! - **Stale map.** The slot may have returned to this disk, but its new shards then have a later
//!   epoch than this node knows. A shard is therefore deleted only if its epoch is older than the
//!   group's, no write is open, and none was accepted under a later epoch (`gate.rs`).
//! - **Damaged shards** are kept. The slot may have moved without one that could not be
//!   reconstructed, and most of its blocks may still be readable here.
//! - **Returning slot.** This disk missed the deletions while the slot was assigned elsewhere, so
//!   old shards would stay forever (D3). They are deleted before the copy, except those that the
//!   assigned disk also has: its copy may have been corrupted, leaving this as the last good one
//!   (D4).
//! - **Removed group.** The map no longer shows the assignment, so the recorded departure decides.
//! - **Restore from backup.** The restored map may assign slots to disks that no longer have them,
//!   so an old copy may be the only one. Nothing is deleted until an operator releases the recovery
//!   hold, which is checked with the root each time
//!   (`docs/adr/0024-metadata-backup.md`).

use crate::copy::{CopyError, MoveSource};
use crate::gate::SlotPlace;
use crate::pace::Priority;
use crate::wanted::Wanted;
use crate::{DataNode, Stores};
use ashlar_host::{Backoff, Monotonic};
use ashlar_store::{ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{ClusterMap, DiskId, Epoch, ExtentId, bug};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a moved slot stays readable on its old disk, so that readers with an old map need not
/// decode. Later readers fall back to other disks.
const GRACE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The delays between attempts to delete a slot.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The shards deleted in one batch, during which the slot is closed to writes.
const DROPPED_AT_ONCE: usize = 1000;
/// The size of one read when a shard is verified.
const PIECE_BYTES: u64 = 256 << 10;

/// The schedule for deleting a slot.
struct Leaving {
    due: Monotonic,
    backoff: Backoff,
}

impl Leaving {
    fn since(now: Monotonic) -> Self {
        Self { due: now + GRACE, backoff: BACKOFF }
    }

    fn put_off(&mut self, now: Monotonic) {
        self.due = now + self.backoff.fail();
    }
}

/// A disk, and whether each attempted slot was deleted from it.
type GivenUp = (DiskId, Vec<(SlotPlace, bool)>);

/// Shards with their content CRCs, and the start of the next page.
type Page = (Vec<(ShardMeta, u32)>, Option<ExtentId>);

impl DataNode {
    /// Deletes the slots that have moved away. Runs until it is dropped. Disks proceed
    /// independently, because work on a hung one may never end. `source` reports recovery holds.
    pub async fn give_up_slots(&self, source: &dyn MoveSource) {
        let mut leaving: BTreeMap<SlotPlace, Leaving> = BTreeMap::new();
        let mut seen = (Epoch(0), Stores::default());
        let mut dropping: FuturesUnordered<BoxFuture<'_, GivenUp>> = FuturesUnordered::new();
        let mut busy: BTreeSet<DiskId> = BTreeSet::new();
        loop {
            let mut pause = self.host.clock.sleep(LOOK_EVERY);
            loop {
                let (disk, slots) = tokio::select! {
                    biased;
                    () = &mut pause => break,
                    Some(ended) = dropping.next() => ended,
                };
                busy.remove(&disk);
                for (at, is_given_up) in slots {
                    if is_given_up {
                        leaving.remove(&at);
                    } else if let Some(leaving) = leaving.get_mut(&at) {
                        leaving.put_off(self.host.clock.now());
                    }
                }
            }
            let (map, stores) = (self.map(), self.stores());
            let now = self.host.clock.now();
            // A disk that opened late may have slots that left it long ago.
            if map.epoch > seen.0 || !Arc::ptr_eq(&stores, &seen.1) {
                let gone = self.slots_gone(&map).await;
                leaving.retain(|at, _| gone.contains(at));
                for at in gone {
                    leaving.entry(at).or_insert_with(|| Leaving::since(now));
                }
                seen = (map.epoch, stores);
            }
            for (disk, slots) in due(&leaving, &busy, now) {
                busy.insert(disk);
                dropping.push(self.give_up_all(disk, slots, source).boxed());
            }
        }
    }

    /// Deletes slots of one disk in turn, unless a recovery hold is or may be in place.
    pub(crate) async fn give_up_all(
        &self,
        disk: DiskId,
        slots: Vec<SlotPlace>,
        source: &dyn MoveSource,
    ) -> GivenUp {
        let is_spared = source.spares().await.unwrap_or_else(|why| {
            tracing::debug!(why, "cannot determine which shards must be retained; deleting none");
            true
        });
        if is_spared {
            return (disk, slots.into_iter().map(|at| (at, false)).collect());
        }
        let mut ended = Vec::with_capacity(slots.len());
        for at in slots {
            let is_given_up = self.give_up(at).await.unwrap_or_else(|error| {
                tracing::warn!(?at, %error, "cannot delete the old copy of a moved slot; will retry");
                false
            });
            // While another slot of the group moves, nothing is deleted. Keep the slot scheduled,
            // because that move may end before this batch does.
            ended.push((at, is_given_up && self.gone_since(&self.map(), at).is_some()));
        }
        (disk, ended)
    }

    /// The slots that have moved away from a disk that still has shards of them.
    pub(crate) async fn slots_gone(&self, map: &ClusterMap) -> Vec<SlotPlace> {
        let mut gone = Vec::new();
        for (&disk, store) in &*self.stores() {
            let store = store.clone();
            let slots = self.host.tasks.run_blocking(move || store.slots()).await;
            let places = slots.into_iter().map(|(group, slot)| SlotPlace { disk, group, slot });
            for at in places {
                if let Some(epoch) = self.gone_since(map, at) {
                    // The slot may have left before this process started. Check the current map,
                    // because it may also have returned since `map`.
                    if self.gone_since(&self.map(), at).is_some() {
                        self.departures.note(at, epoch);
                    }
                    gone.push(at);
                }
            }
        }
        gone
    }

    /// If the slot has left this disk, the epoch below which its shards may be deleted.
    fn gone_since(&self, map: &ClusterMap, at: SlotPlace) -> Option<Epoch> {
        match map.is_struck_off(at.group) {
            // A group is removed only when its disks are empty, so none of its shards is
            // referenced.
            true => self.departures.of(at).filter(|_| map.is_read(at.disk)),
            false => gone_since(map, at),
        }
    }

    /// Deletes a slot's old shards from this disk. Returns `false` if it must be retried.
    pub(crate) async fn give_up(&self, at: SlotPlace) -> Result<bool, StoreError> {
        let (mut known, mut after) = (Epoch(0), None);
        loop {
            let Some(epoch) = self.gone_since(&self.map(), at) else { return Ok(true) };
            // A read-only disk cannot delete, so do not list its shards.
            let store = self.store(at.disk).filter(|store| store.usage().writable);
            let Some(store) = store else { return Ok(false) };
            if self.awaits_salvage(at).await {
                return Ok(false);
            }
            if epoch != known {
                // Restart the listing, because more shards may qualify under the new epoch.
                (known, after) = (epoch, None);
            }
            let Some(_closed) = self.gate.close(at, epoch) else { return Ok(false) };
            let (older, next) = self.older(&store, at, epoch, after).await?;
            drop_all(&store, &older).await?;
            after = next;
            if after.is_none() {
                return Ok(true);
            }
        }
    }

    /// Before a slot returns, deletes the shards from before its departure, except those that its
    /// assigned disk lists with the same CRC. That disk has every referenced shard, and must not be
    /// lost. Under a recovery hold, shards that it does not list are kept too.
    pub(crate) async fn drop_leftovers(
        &self,
        store: &Store,
        at: SlotPlace,
        wanted: &BTreeMap<ExtentId, Wanted>,
        source: &dyn MoveSource,
    ) -> Result<(), CopyError> {
        let left = self.departures.of(at).filter(|_| !bug!("back-with-what-was-deleted"));
        let Some(epoch) = left else { return Ok(()) };
        let is_spared = source.spares().await.map_err(CopyError::NotSafeToDelete)?;
        let stays = |(meta, crc): &(ShardMeta, u32)| {
            let at_home = wanted.get(&meta.key.extent).filter(|wanted| wanted.is_at_home);
            at_home.map_or(is_spared, |wanted| wanted.shard.crc == *crc)
        };
        let mut after = None;
        loop {
            let (older, next) = self.older(store, at, epoch, after).await?;
            let (kept, surplus): (Vec<_>, Vec<_>) = older.into_iter().partition(stays);
            drop_all(store, &surplus).await?;
            for (meta, _) in kept {
                self.verify(store, &meta).await?;
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        self.departures.forget(at);
        Ok(())
    }

    async fn older(
        &self,
        store: &Store,
        at: SlotPlace,
        epoch: Epoch,
        after: Option<ExtentId>,
    ) -> Result<Page, StoreError> {
        let looked = store.clone();
        self.host.tasks.run_at_disk(move || older(&looked, at, epoch, after)).await
    }

    /// Reads a whole shard, so that any damage is recorded and the shard is copied again.
    async fn verify(&self, store: &Store, meta: &ShardMeta) -> Result<(), StoreError> {
        let map = self.map();
        let priority =
            map.groups.get(&meta.pg).map_or(Priority::Yielding, |group| Priority::of(&map, group));
        let mut from = 0;
        while from < meta.length {
            let length = PIECE_BYTES.min(meta.length - from);
            self.pace.take(&*self.host.clock, store.disk_id(), length, priority).await;
            match store.read(meta.key, from, length).await {
                Ok(_) => from += length,
                Err(StoreError::Corrupt | StoreError::NotFound) => return Ok(()),
                // One bad sector must not count as a target that refuses writes.
                Err(StoreError::Io(_)) if is_damaged(store, meta.key) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether a shard is listed as damaged or unreadable.
fn is_damaged(store: &Store, key: ShardKey) -> bool {
    store.damaged_shards().iter().any(|(damaged, _)| *damaged == key)
}

async fn drop_all(store: &Store, shards: &[(ShardMeta, u32)]) -> Result<(), StoreError> {
    let keys: Vec<ShardKey> = shards.iter().map(|(meta, _)| meta.key).collect();
    for dropped in store.delete_many(&keys).await {
        dropped?;
    }
    metrics::counter!("ashlar_moved_shards_dropped_total").increment(keys.len() as u64);
    Ok(())
}

/// The slots that are due for deletion, by disk, without the `busy` disks.
fn due(
    leaving: &BTreeMap<SlotPlace, Leaving>,
    busy: &BTreeSet<DiskId>,
    now: Monotonic,
) -> BTreeMap<DiskId, Vec<SlotPlace>> {
    let mut due: BTreeMap<DiskId, Vec<SlotPlace>> = BTreeMap::new();
    for (at, leaving) in leaving {
        if now >= leaving.due && !busy.contains(&at.disk) {
            due.entry(at.disk).or_default().push(*at);
        }
    }
    due
}

/// The group's epoch, if the slot has left this disk and the group has no move. `None` also if this
/// disk or the assigned one is lost.
fn gone_since(map: &ClusterMap, at: SlotPlace) -> Option<Epoch> {
    let group = map.groups.get(&at.group)?;
    let home = *group.homes.get(usize::from(at.slot.0))?;
    let is_gone = home != at.disk
        && (group.moving.is_none() || bug!("dropped-while-it-comes-back"))
        && map.is_read(at.disk)
        && map.is_read(home);
    is_gone.then_some(group.epoch)
}

/// A page of the shards with an epoch below `epoch`, without those known to be damaged.
fn older(
    store: &Store,
    at: SlotPlace,
    epoch: Epoch,
    after: Option<ExtentId>,
) -> Result<Page, StoreError> {
    let (mut shards, next) = store.try_list_slot(at.group, at.slot, after, DROPPED_AT_ONCE)?;
    let damaged = store.damaged_shards().into_iter().map(|(key, _)| key);
    let damaged: BTreeSet<ShardKey> = damaged.collect();
    shards.retain(|(meta, _)| meta.pg_epoch < epoch && !damaged.contains(&meta.key));
    Ok((shards, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_cannot_be_given_up_is_tried_ever_more_seldom() {
        let mut now = Monotonic(Duration::from_secs(100));
        let mut leaving = Leaving::since(now);
        assert_eq!(leaving.due - now, GRACE);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            now = leaving.due;
            leaving.put_off(now);
            pauses.push((leaving.due - now).as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
    }
}
