//! Sending a slot elsewhere when the disk to which it moves takes nothing more: a write has failed there, it does not answer, or
//! it is full (`docs/adr/0012-how-a-slot-moves.md`).
//!
//! What came for the slot since it began to move is here, and at no home: nobody may just forget this disk (D4). So this
//! node, which alone knows what it has, brings all of it to where the slot goes instead, and only then asks the root to
//! send the slot there. As with a copy the map alone says whose work that is, and nothing is kept: whoever is started anew
//! begins again. What was brought to a disk that does not get the slot is dropped there as what has moved away (`leave.rs`).
//!
//! From the last look at what is here until the root has judged, the slot takes no writes here. A later start of this node
//! does not know of that: the root refuses the word of an earlier one, and until the root has taken the later one, that takes
//! no writes for a slot that moves to it (`DataNode::may_have_handed_on`).

use crate::DataNode;
use crate::copy::{BLOCK_BYTES, MoveSource, shards_of};
use crate::gate::{Closed, SlotPlace};
use ashlar_client::{Column, Failure};
use ashlar_host::Monotonic;
use ashlar_store::{ShardKey, Store, StoreError};
use ashlar_types::{DiskId, ExtentId, ListedShard, RootRefusal, SlotMove};
use ashlar_wire::shard::{ShardFacts, ShardPath};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// So long a disk takes nothing before a slot that moves to it goes elsewhere: one that hangs may answer again, and one
/// that is full may get room.
const HAND_ON_AFTER: Duration = Duration::from_secs(30);
/// Shards that are on their way at once.
const HANDED_AT_ONCE: usize = 4;
/// So much of a shard is read at once: what is verified before it is given out.
const PIECE_BYTES: u64 = 256 << 10;
/// How long it is tried to find a moment in which no write of the slot is open.
const CLOSE_PATIENCE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// So often slots are sent on from a disk without a pause: hardly more of them move there when it fails.
const TRIES_AT_ONCE: u32 = 4;
/// Behind these the pause doubles so often, to most of a day.
const DOUBLED_MAX: u32 = 11;

/// Since when a disk has refused what comes for a slot.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Option<Monotonic>);

impl Refusals {
    /// The disk has refused something: whether it has for so long that the slot goes elsewhere.
    pub(crate) fn are_enough(&mut self, now: Monotonic) -> bool {
        now - *self.0.get_or_insert(now) >= HAND_ON_AFTER
    }

    /// A round has failed for another reason. Only where the disk has taken something does that say that it takes writes: others
    /// may not have answered, and it was not asked.
    pub(crate) fn note_taken(&mut self, bytes: u64) {
        if bytes > 0 {
            self.0 = None;
        }
    }
}

/// How often slots were sent on from each disk since one has arrived there, and from when on the next one may be. Where no disk
/// has room for a slot, it would else be copied to and fro for ever.
#[derive(Debug, Default)]
pub(crate) struct Tries(Mutex<BTreeMap<DiskId, (u32, Monotonic)>>);

impl Tries {
    fn of_disks(&self) -> MutexGuard<'_, BTreeMap<DiskId, (u32, Monotonic)>> {
        self.0.lock()
    }

    fn may_begin(&self, disk: DiskId, now: Monotonic) -> bool {
        self.of_disks().get(&disk).is_none_or(|(_, next)| now >= *next)
    }

    fn ended(&self, disk: DiskId, now: Monotonic) {
        let mut disks = self.of_disks();
        let (count, next) = disks.entry(disk).or_default();
        *count = count.saturating_add(1);
        let pause = match count.checked_sub(TRIES_AT_ONCE) {
            None => Duration::ZERO,
            Some(more) => HAND_ON_AFTER * (1_u32 << more.min(DOUBLED_MAX)),
        };
        *next = now + pause;
    }

    /// A slot has arrived on the disk.
    pub(crate) fn forget(&self, disk: DiskId) {
        self.of_disks().remove(&disk);
    }
}

impl DataNode {
    /// Sends a slot elsewhere that moves to a disk of this node; gives where. The error says why it still moves here.
    pub(crate) async fn hand_on(
        &self,
        step: SlotMove,
        source: &dyn MoveSource,
    ) -> Result<DiskId, String> {
        let store = self.store(step.to).ok_or_else(|| "the disk is out of service".to_owned())?;
        let tries = &self.incoming.tries;
        if !tries.may_begin(step.to, self.host.clock.now()) {
            return Err(
                "too many moves were redirected from this disk recently; waiting".to_owned()
            );
        }
        let to = source.elsewhere(step, self.incoming.bytes_of(step)).await?;
        let handed = self.hand_on_to(&store, step, to, source).await;
        // also where it has failed: all of it would be sent again
        tries.ended(step.to, self.host.clock.now());
        handed.map(|()| to)
    }

    async fn hand_on_to(
        &self,
        store: &Store,
        step: SlotMove,
        to: DiskId,
        source: &dyn MoveSource,
    ) -> Result<(), String> {
        let mut handed = BTreeSet::new();
        // nearly all of it while writes still come
        self.hand_shards(store, step, to, &mut handed, false, source).await?;
        let mut closed = self.close_slot(step).await?;
        self.hand_shards(store, step, to, &mut handed, true, source).await?;
        closed.stay(true);
        let turned = source.turn(SlotMove { to, ..step }, self.config.incarnation).await;
        if is_past(step, &turned) {
            // a write under the old epoch is refused when it may enter again
            self.until_epoch(step.group, step.epoch.next()).await;
        }
        closed.stay(false);
        turned.map_err(|failure| failure.to_string())
    }

    async fn close_slot(&self, step: SlotMove) -> Result<Closed<'_>, String> {
        let at = SlotPlace { disk: step.to, group: step.group, slot: step.slot };
        let closing = async {
            loop {
                if let Some(closed) = self.gate.close(at, step.epoch) {
                    return closed;
                }
                self.host.clock.sleep(LOOK_EVERY).await;
            }
        };
        let closed = self.host.clock.timeout(CLOSE_PATIENCE, closing).await;
        closed.map_err(|_| "timed out waiting for writes to the slot to finish".to_owned())
    }

    /// Brings what is here to another disk, but for what was brought there before. It `is_urgent` while writes wait for it.
    async fn hand_shards(
        &self,
        store: &Store,
        step: SlotMove,
        to: DiskId,
        handed: &mut BTreeSet<ExtentId>,
        is_urgent: bool,
        source: &dyn MoveSource,
    ) -> Result<(), String> {
        let (looked, group, slot) = (store.clone(), step.group, step.slot);
        let look = move || shards_of(&looked, group, slot);
        let mut left = self.query_index(store, self.host.tasks.run_at_disk(look)).await?;
        left.retain(|extent, _| !handed.contains(extent));
        let hand = |shard| self.hand(store, step, to, shard, is_urgent, source);
        let handing = left.into_values().map(hand);
        let mut handing = stream::iter(handing).buffer_unordered(HANDED_AT_ONCE);
        while let Some(ended) = handing.next().await {
            handed.insert(ended?);
        }
        Ok(())
    }

    /// Gives up on a query if the index is on a disk that hangs. An index in memory answers even then.
    pub(crate) async fn query_index<T>(
        &self,
        store: &Store,
        query: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, String> {
        let hangs = async {
            while !(store.is_silent() && store.is_index_unavailable()) {
                self.host.clock.sleep(LOOK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = hangs => Err("the disk does not respond, so its index cannot be read".to_owned()),
            answer = query => answer.map_err(|error| error.to_string()),
        }
    }

    async fn hand(
        &self,
        store: &Store,
        step: SlotMove,
        to: DiskId,
        shard: ListedShard,
        is_urgent: bool,
        source: &dyn MoveSource,
    ) -> Result<ExtentId, String> {
        if !self.still_moves(step) {
            return Err("moves are paused or the placement group has changed".to_owned());
        }
        let ListedShard { extent, profile, bucket, length, crc } = shard;
        let path = ShardPath { disk: to, extent, slot: step.slot };
        let facts = ShardFacts { pg: step.group, pg_epoch: step.epoch, profile, bucket, length };
        let key = ShardKey { extent, slot: step.slot };
        let column = Column { extent, slot: step.slot, pg: step.group, profile };
        let is_lost = AtomicBool::new(false);
        let home = self.home_of(step);
        let content = pieces(self, store, source, (column, home), length, &is_lost);
        let handed = source.hand_shard(path, facts, crc, is_urgent, content).await;
        let is_deleted = handed.is_err()
            && (self.let_go.has(step.to, key)
                || self.query_index(store, store.lookup(key)).await == Ok(None));
        match handed {
            Ok(()) => Ok(extent),
            // it was deleted while it was read, or would have been if this disk could
            Err(_) if is_deleted => Ok(extent),
            // A disk to which the slot moves looks for it at all others, as for what a lost disk had. At home nobody would.
            Err(_) if is_lost.load(Ordering::Relaxed) && !self.is_home(step, to) => {
                tracing::warn!(%extent, slot = step.slot.0, disk = %step.to,
                    "too few shards remain to rebuild a damaged shard; moving its slot without it");
                Ok(extent)
            }
            Err(error) => Err(format!("{extent}: {error}")),
        }
    }

    /// The home of a slot that moves; `None`: it is lost.
    fn home_of(&self, step: SlotMove) -> Option<DiskId> {
        let map = self.map();
        let group = map.groups.get(&step.group)?;
        let home = group.homes.get(usize::from(step.slot.0)).copied();
        home.filter(|home| map.is_read(*home))
    }

    fn is_home(&self, step: SlotMove, disk: DiskId) -> bool {
        let map = self.map();
        let homes = map.groups.get(&step.group).map(|group| &group.homes);
        homes.is_none_or(|homes| homes.contains(&disk))
    }

    fn still_moves(&self, step: SlotMove) -> bool {
        let map = self.map();
        let group = map.groups.get(&step.group).filter(|group| group.epoch == step.epoch);
        group.is_some_and(|group| !self.is_move_paused(&map, group, step.slot))
    }
}

/// Whether the root has the group at a later epoch than the step's, or has it no more. That may be behind this very step's
/// work: the root forgets its answers in time, and judges what is sent again as if it were new.
fn is_past(step: SlotMove, turned: &Result<(), Failure>) -> bool {
    match turned {
        Ok(()) => true,
        Err(Failure::Root(RootRefusal::StaleGroup { known, .. })) => {
            known.is_none_or(|known| known > step.epoch)
        }
        Err(_) => false,
    }
}

/// The content of a shard, verified piece by piece. What cannot be read here is computed from others, or read at the slot's home,
/// if it was copied from there: a disk that takes no writes may have lost more than that, or answer nothing. `is_lost`: it is
/// certain that neither this disk nor the others have it.
pub(crate) fn pieces<'a>(
    node: &'a DataNode,
    store: &'a Store,
    source: &'a dyn MoveSource,
    (column, home): (Column, Option<DiskId>),
    length: u64,
    is_lost: &'a AtomicBool,
) -> BoxStream<'a, io::Result<Bytes>> {
    let key = ShardKey { extent: column.extent, slot: column.slot };
    let next = move |from: u64| async move {
        if from == length {
            return Ok(None);
        }
        let mut to = (from + PIECE_BYTES).min(length);
        loop {
            let read = node.while_it_answers(store, store.read(key, from, to - from)).await;
            let is_damaged = match read {
                Some(Ok(bytes)) => return Ok(Some((bytes, to))),
                Some(Err(deleted @ StoreError::NotFound)) => return Err(io::Error::other(deleted)),
                Some(Err(error)) => error == StoreError::Corrupt,
                None => false,
            };
            let failure = match source.column(column, from..to).await {
                Ok(bytes) => return Ok(Some((bytes, to))),
                Err(failure) => failure,
            };
            if let Some(home) = home
                && let Ok(bytes) = source.shard_bytes(home, key.extent, key.slot, from..to).await
            {
                return Ok(Some((bytes, to)));
            }
            let is_certain = is_damaged && failure.unknown == 0;
            let block = (from + BLOCK_BYTES).min(to);
            if !is_certain || block == to {
                is_lost.fetch_or(is_certain, Ordering::Relaxed);
                return Err(io::Error::other(failure));
            }
            // the others may be damaged in other blocks
            to = block;
        }
    };
    stream::try_unfold(0, next).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l1_a_slot_leaves_a_disk_that_refuses_it_also_if_others_fail_in_between() {
        let (mut refusals, at) = (Refusals::default(), |s| Monotonic(Duration::from_secs(s)));
        assert!(!refusals.are_enough(at(100)));
        refusals.note_taken(0);
        assert!(!refusals.are_enough(at(129)) && refusals.are_enough(at(130)));
        refusals.note_taken(1);
        assert!(!refusals.are_enough(at(140)), "it has taken something since");
        assert!(refusals.are_enough(at(170)));
    }

    #[test]
    fn slots_are_sent_on_from_a_disk_ever_more_seldom_until_one_arrives_there() {
        let (tries, disk, mut now) = (Tries::default(), DiskId(1), Monotonic::default());
        let mut pauses = Vec::new();
        for _ in 0..17 {
            assert!(tries.may_begin(disk, now));
            tries.ended(disk, now);
            let (_, next) = tries.of_disks()[&disk];
            assert_eq!(tries.may_begin(disk, now), next == now);
            pauses.push((next - now).as_secs());
            now = next;
        }
        assert_eq!(pauses[..7], [0, 0, 0, 30, 60, 120, 240]);
        assert_eq!(pauses[14..], [61_440, 61_440, 61_440]);
        tries.ended(disk, now);
        assert!(!tries.may_begin(disk, now) && tries.may_begin(DiskId(2), now));
        tries.forget(disk);
        assert!(tries.may_begin(disk, now));
    }
}
