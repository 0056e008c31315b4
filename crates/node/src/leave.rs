//! Giving up slots that have moved away: the last step of a move, "then drop" (D4).
//!
//! What may go is decided by the committed map alone (D2): the slot's home is another disk, and nothing of its group
//! moves. That another disk became the home is the proof that it had all of the slot: it was copied, verified and counted
//! before the root switched. Nothing is asked of anybody, and nothing follows from what somebody does not have. Where a lost
//! disk had the slot meanwhile, and nobody could compute it, what is left here was asked for first (`copy.rs`).
//!
//! What holds against a map that has grown old: the slot may have come back to this disk. Then whatever came here for it,
//! by a writer or by a copy, came under a later epoch than this node knows. So a shard goes only if its epoch is older
//! than the group's as known here, while no write is open and none has come under a later one (`gate.rs`).
//!
//! What is known to be damaged stays: the slot may have moved without it, because too few others are left to compute it,
//! and all but one block of it may still be read here.
//!
//! A slot may come back before that. What was deleted while it was away nobody has asked this disk to delete, which was no
//! home: it would stay for ever, and move on with the slot (D3). So what is left from before goes first, by the same rule, but
//! for what the home has too: that may have rotted there since, and this be the last good one (D4).
//!
//! Or the group is struck off before that. Then no map says any more whose the slot was, and what is known of its departure does.
//!
//! Where the cluster goes on from a backup, its map may name homes of long ago, which have nothing any more, and what the disks have
//! besides may be the only copy. So nothing is dropped until an operator says that it may (`docs/adr/0024`): the root is asked
//! each time.

use crate::copy::{CopyError, MoveSource};
use crate::gate::SlotPlace;
use crate::pace::Priority;
use crate::wanted::Wanted;
use crate::{DataNode, Stores};
use ashlar_host::Monotonic;
use ashlar_store::{ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{ClusterMap, DiskId, Epoch, ExtentId, bug};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a slot stays readable where it was: readers that have not heard of its move find it there, and need not
/// decode. Nothing is lost for those who are later still: they find out, and read elsewhere.
const GRACE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Between two attempts at a slot that cannot be given up now. It doubles up to [`AGAIN_AFTER_MAX`].
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(60);
/// Shards dropped at once, while the slot takes no writes.
const DROPPED_AT_ONCE: usize = 1000;
/// So much of a shard is read at once, to verify it.
const PIECE_BYTES: u64 = 256 << 10;

/// When a slot is to be given up.
struct Leaving {
    due: Monotonic,
    pause: Duration,
}

impl Leaving {
    fn since(now: Monotonic) -> Self {
        Self { due: now + GRACE, pause: AGAIN_AFTER }
    }

    fn put_off(&mut self, now: Monotonic) {
        self.due = now + self.pause;
        self.pause = (self.pause * 2).min(AGAIN_AFTER_MAX);
    }
}

/// A disk that has looked at some of its slots, and whether it has given up each of them.
type GivenUp = (DiskId, Vec<(SlotPlace, bool)>);

/// Shards, each with the CRC of its content, and where the next page of them begins.
type Page = (Vec<(ShardMeta, u32)>, Option<ExtentId>);

impl DataNode {
    /// Gives up what has moved away, until it is dropped. Each disk does so by itself: what was begun on one that does not answer
    /// may never end. `source` says whether something is spared.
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
            // a disk that took long to open may have slots that left it long ago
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

    /// Gives up slots of one disk, one after the other; none while something is spared.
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
            // while another slot of its group moves nothing of it goes: that may be over before this disk has ended with the others
            ended.push((at, is_given_up && self.gone_since(&self.map(), at).is_some()));
        }
        (disk, ended)
    }

    /// The slots of which a disk has shards and which have moved away from it.
    pub(crate) async fn slots_gone(&self, map: &ClusterMap) -> Vec<SlotPlace> {
        let mut gone = Vec::new();
        for (&disk, store) in &*self.stores() {
            let store = store.clone();
            let slots = self.host.tasks.run_blocking(move || store.slots()).await;
            let places = slots.into_iter().map(|(group, slot)| SlotPlace { disk, group, slot });
            for at in places {
                if let Some(epoch) = self.gone_since(map, at) {
                    // it may have left before this node was started; and be back since this map, with what it left here
                    if self.gone_since(&self.map(), at).is_some() {
                        self.departures.note(at, epoch);
                    }
                    gone.push(at);
                }
            }
        }
        gone
    }

    /// The epoch of a group of which the slot has moved away from this disk: what is older here may go. `None`: nothing may.
    fn gone_since(&self, map: &ClusterMap, at: SlotPlace) -> Option<Epoch> {
        match map.is_struck_off(at.group) {
            // its homes had nothing any more, so nothing of it was named
            true => self.departures.of(at).filter(|_| map.is_read(at.disk)),
            false => gone_since(map, at),
        }
    }

    /// Drops what this disk has of a slot. `false`: not now.
    pub(crate) async fn give_up(&self, at: SlotPlace) -> Result<bool, StoreError> {
        let (mut known, mut after) = (Epoch(0), None);
        loop {
            let Some(epoch) = self.gone_since(&self.map(), at) else { return Ok(true) };
            // one that takes no writes deletes nothing, and need not look for what it would
            let store = self.store(at.disk).filter(|store| store.usage().writable);
            let Some(store) = store else { return Ok(false) };
            if self.awaits_salvage(at).await {
                return Ok(false);
            }
            if epoch != known {
                // what was not older before may be now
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

    /// Drops what a disk still has of a slot from before it left, now that it comes back, but for what its home lists as well. That
    /// has all of it that is named, and must not be lost. While something is spared, what the home does not list stays, too.
    pub(crate) async fn drop_leftovers(
        &self,
        store: &Store,
        at: SlotPlace,
        wanted: &BTreeMap<ExtentId, Wanted>,
        source: &dyn MoveSource,
    ) -> Result<(), CopyError> {
        let left = self.departures.of(at).filter(|_| !bug!("back-with-what-was-deleted"));
        let Some(epoch) = left else { return Ok(()) };
        let is_spared = source.spares().await.map_err(CopyError::NotTold)?;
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

    /// Reads all of a shard, so that its disk knows whether it is damaged: then it is brought again.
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
                // one bad sector is no disk that takes nothing more
                Err(StoreError::Io(_)) if is_damaged(store, meta.key) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether a disk knows that a shard is damaged, or cannot be read.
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

/// What is to be given up now, by disk, but for the disks that are `busy` with what came before.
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

/// The epoch of a group of which the slot has moved away from this disk. `None`: it has not, or the disk is lost and is
/// left as it is.
fn gone_since(map: &ClusterMap, at: SlotPlace) -> Option<Epoch> {
    let group = map.groups.get(&at.group)?;
    let home = *group.homes.get(usize::from(at.slot.0))?;
    let is_gone = home != at.disk
        && (group.moving.is_none() || bug!("dropped-while-it-comes-back"))
        && map.is_read(at.disk)
        && map.is_read(home);
    is_gone.then_some(group.epoch)
}

/// A page of the shards that are older than an epoch, but for those that are known to be damaged.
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
