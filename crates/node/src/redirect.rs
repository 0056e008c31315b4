//! Redirects a move whose target disk is read-only, hung or full. See
//! `docs/adr/0012-how-a-slot-moves.md`.
//!
//! Writes since the start of the move went to the target and not to the slot's assigned disk, so
//! the target cannot simply be abandoned (D4). This node forwards all its shards of the slot to the
//! new target, and only then asks the root to redirect the move. No state is persisted: after a
//! restart the map shows the work again. Shards forwarded to a disk that does not get the slot are
//! deleted there by `leave.rs`.
//!
//! The slot takes no writes here from the final listing until the root has decided. A restart loses
//! that fence. The root therefore refuses requests from an earlier incarnation, and a new
//! incarnation takes no writes for incoming slots until the root has registered it
//! (`DataNode::may_have_handed_on`).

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

/// How long a target must refuse writes before a move is redirected. A hung disk may recover, and a
/// full one may free space.
const HAND_ON_AFTER: Duration = Duration::from_secs(30);
/// The number of shards that are forwarded concurrently.
const HANDED_AT_ONCE: usize = 4;
/// The size of one verified read.
const PIECE_BYTES: u64 = 256 << 10;
/// How long to wait for a moment without open writes to the slot.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The number of redirects from one disk before the backoff starts. It covers most of the moves
/// that are in progress to a disk when it fails.
const TRIES_AT_ONCE: u32 = 4;
/// The number of times that the backoff doubles, up to about 17 hours.
const DOUBLED_MAX: u32 = 11;

/// The time since which the target of a move has refused writes.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Option<Monotonic>);

impl Refusals {
    /// Records a refusal, and returns whether the move should now be redirected.
    pub(crate) fn are_enough(&mut self, now: Monotonic) -> bool {
        now - *self.0.get_or_insert(now) >= HAND_ON_AFTER
    }

    /// Records a round that failed for another reason. It resets the timer only if the target
    /// stored some bytes, because the round may not have reached the target at all.
    pub(crate) fn note_taken(&mut self, bytes: u64) {
        if bytes > 0 {
            self.0 = None;
        }
    }
}

/// For each disk, the redirects since a move to it last completed, and the earliest time for the
/// next. Without this backoff, a slot that fits on no disk would be copied back and forth forever.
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

    /// Resets the backoff after a completed move.
    pub(crate) fn forget(&self, disk: DiskId) {
        self.of_disks().remove(&disk);
    }
}

impl DataNode {
    /// Redirects a move away from a disk of this node, and returns the new target.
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
        // A failure counts too, because a retry sends all shards again.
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
        // Forward most shards while writes continue, and the rest with the slot closed.
        self.hand_shards(store, step, to, &mut handed, false, source).await?;
        let mut closed = self.close_slot(step).await?;
        self.hand_shards(store, step, to, &mut handed, true, source).await?;
        closed.stay(true);
        let turned = source.turn(SlotMove { to, ..step }, self.config.incarnation).await;
        if is_past(step, &turned) {
            // Reopen only with the new map, so that writes under the old epoch are refused.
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
        let closed = self.host.clock.timeout(CLOSE_TIMEOUT, closing).await;
        closed.map_err(|_| "timed out waiting for writes to the slot to finish".to_owned())
    }

    /// Forwards the slot's shards that are not yet in `handed`. `is_urgent` is set while writes are
    /// blocked.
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
            && (self.pending_garbage.has(step.to, key)
                || self.query_index(store, store.lookup(key)).await == Ok(None));
        match handed {
            Ok(()) => Ok(extent),
            // Deleted during the read, or garbage that this disk cannot delete.
            Err(_) if is_deleted => Ok(extent),
            // A new target searches the other disks for the shard, as in a rebuild. The assigned
            // disk would not.
            Err(_) if is_lost.load(Ordering::Relaxed) && !self.is_home(step, to) => {
                tracing::warn!(%extent, slot = step.slot.0, disk = %step.to,
                    "too few shards remain to rebuild a damaged shard; moving its slot without it");
                Ok(extent)
            }
            Err(error) => Err(format!("{extent}: {error}")),
        }
    }

    /// The assigned disk of a moving slot, or `None` if that is lost.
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

/// Whether the root has the group at a later epoch, or has removed it. A stale-group error may be
/// the effect of this very request, because the root eventually forgets its replies and evaluates a
/// retry as new.
fn is_past(step: SlotMove, turned: &Result<(), Failure>) -> bool {
    match turned {
        Ok(()) => true,
        Err(Failure::Root(RootRefusal::StaleGroup { known, .. })) => {
            known.is_none_or(|known| known > step.epoch)
        }
        Err(_) => false,
    }
}

/// Streams a shard, verified piece by piece. A failing disk may also fail reads, so an unreadable
/// piece is reconstructed, or read from the slot's assigned disk. Sets `is_lost` if a piece is
/// definitely corrupt here and cannot be reconstructed.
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
            let read = node.unless_hung(store, store.read(key, from, to - from)).await;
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
            // Retry with one block, because the other shards may be damaged in different blocks.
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
