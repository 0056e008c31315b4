//! Copies a slot that is moving to a disk of this node. See `docs/adr/0012-how-a-slot-moves.md`.
//!
//! The *home* is the disk currently assigned to the slot, and the *target* is the disk that it
//! moves to. The committed map alone determines the work, so a move can restart at any point. One
//! round has four steps:
//!
//! 1. The home, unless it is lost, and at least m other disks of the group acknowledge the move's
//!    epoch and list their shards. No write under an older epoch can add to those lists.
//! 2. If the target held the slot before, its old shards that the home lacks are deleted
//!    (`leave.rs`), unless the home is lost or a recovery hold is in place.
//! 3. Each listed extent is copied from the home, or reconstructed from k other shards.
//! 4. The target is listed again and compared. Only then is the root asked to switch the slot.
//!
//! Deletions by the garbage collector are recorded during the move, so that a copy in flight does
//! not revive a shard. An extent that definitely has too few shards is skipped; if the home is
//! lost, earlier holders of the slot are searched for it first. If the target stops accepting
//! writes, the move is redirected (`redirect.rs`).

use crate::DataNode;
use crate::copy_window::{Allowance, DISKS_PER_NODE, READ_AHEAD_BYTES, Window};
use crate::disk_order;
use crate::gate::SlotPlace;
use crate::lists::listed;
use crate::pace::Priority;
use crate::redirect::{Refusals, Tries};
use crate::waits::Wait;
use crate::wanted::{
    Listing, Lists, NotListed, Wanted, can_be_computed, count_missing, losses, wanted,
};
use ashlar_client::{Client, Column, ColumnFailure, Failure, ShardError};
use ashlar_host::{Backoff, Clock, Host, Meter, Monotonic};
use ashlar_store::{SMALL_SHARD_BYTES_END, ShardKey, ShardMeta, Store, StoreError};
use ashlar_types::{
    Cause, ClusterMap, DiskAnswer, DiskId, DiskQuery, DiskState, Epoch, ExtentId,
    LISTED_SHARDS_MAX, ListShards, ListedShard, PgId, PlacementGroup, ShardsListed, Slot, SlotMove,
    SlotSet, bug,
};
use ashlar_wire::shard::{ShardFacts, ShardPath, ShardRefusal};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Shards of one move that are copied at once, until its [`Window`] grows.
const COPIES_AT_ONCE: usize = 4;
/// The size of one read request: what a data node verifies before it answers.
const BAND_BYTES: u64 = 256 << 10;
/// The unit of checksums, and so the smallest part of a shard that can be damaged.
pub(crate) const BLOCK_BYTES: u64 = ashlar_types::BLOCK_BYTES as u64;
/// Concurrent listings in the search for shards that cannot be reconstructed.
const LISTS_AT_ONCE: usize = 32;
/// The delays between attempts at a move.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The cluster operations that a move needs: access to other disks, and requests to the root.
#[async_trait]
pub trait MoveSource: Send + Sync + 'static {
    /// Lists one page of a slot on a disk.
    async fn list_shards(&self, ask: ListShards) -> Result<ShardsListed, String>;

    /// Reads a byte range of a shard from one disk.
    async fn shard_bytes(
        &self,
        disk: DiskId,
        extent: ExtentId,
        slot: Slot,
        span: Range<u64>,
    ) -> Result<Bytes, ShardError>;

    /// Reconstructs a byte range of a shard from the other shards of its extent.
    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, ColumnFailure>;

    /// Asks the root to assign the slot to the target, which now has all its shards.
    async fn switch(&self, step: SlotMove) -> Result<(), Failure>;

    /// Chooses another target for a slot of `slot_bytes`. The error explains why there is none.
    async fn elsewhere(&self, step: SlotMove, slot_bytes: u64) -> Result<DiskId, String>;

    /// Stores a shard on a disk, even one that is not assigned to its slot. The transfer yields to
    /// that disk's clients unless `is_urgent` is set.
    async fn hand_shard(
        &self,
        path: ShardPath,
        facts: ShardFacts,
        crc: u32,
        is_urgent: bool,
        content: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<(), ShardError>;

    /// Asks the root to redirect the move, on behalf of this incarnation of the node. An error
    /// means that the move was not redirected, except for a stale group: this request may itself
    /// have changed the group.
    async fn turn(&self, step: SlotMove, incarnation: u64) -> Result<(), Failure>;

    /// Whether a recovery hold keeps the old copies of moved shards.
    async fn spares(&self) -> Result<bool, String>;

    /// Asks a disk where its shards are stored. Without an answer, they are copied in extent order.
    async fn query_disk(&self, _query: DiskQuery) -> Option<DiskAnswer> {
        None
    }

    /// Whether the node of a disk responds, but does not serve the disk.
    fn has_failed(&self, _disk: DiskId) -> bool {
        false
    }

    /// The extents of a group that, according to the metadata, lack all of `slots`.
    async fn extents_without(
        &self,
        _group: PgId,
        _slots: SlotSet,
    ) -> Result<Vec<ExtentId>, String> {
        Err("the repair index is not available".to_owned())
    }
}

#[async_trait]
impl MoveSource for Client {
    async fn list_shards(&self, ask: ListShards) -> Result<ShardsListed, String> {
        Self::list_shards(self, ask).await
    }

    async fn shard_bytes(
        &self,
        disk: DiskId,
        extent: ExtentId,
        slot: Slot,
        span: Range<u64>,
    ) -> Result<Bytes, ShardError> {
        Self::shard_bytes(self, disk, extent, slot, span).await
    }

    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, ColumnFailure> {
        Self::column(self, column, span).await
    }

    async fn switch(&self, step: SlotMove) -> Result<(), Failure> {
        Self::switch(self, step).await
    }

    async fn elsewhere(&self, step: SlotMove, slot_bytes: u64) -> Result<DiskId, String> {
        Self::elsewhere(self, step, slot_bytes).await
    }

    async fn hand_shard(
        &self,
        path: ShardPath,
        facts: ShardFacts,
        crc: u32,
        is_urgent: bool,
        content: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<(), ShardError> {
        Self::hand_shard(self, path, facts, crc, is_urgent, content).await
    }

    async fn turn(&self, step: SlotMove, incarnation: u64) -> Result<(), Failure> {
        Self::turn(self, step, incarnation).await
    }

    async fn spares(&self) -> Result<bool, String> {
        let holds = self.holds().await.map_err(|failure| failure.to_string())?;
        Ok(holds.recovery().is_some())
    }

    async fn query_disk(&self, query: DiskQuery) -> Option<DiskAnswer> {
        let map = self.map();
        let disk = map.disks.get(&query.disk()).filter(|disk| self.is_readable(disk.id))?;
        self.ask_disk(&map, disk.node, &query).await.ok()
    }

    fn has_failed(&self, disk: DiskId) -> bool {
        Self::has_failed(self, disk)
    }

    async fn extents_without(&self, group: PgId, slots: SlotSet) -> Result<Vec<ExtentId>, String> {
        Self::extents_without(self, group, slots).await.map_err(|failure| failure.to_string())
    }
}

/// Why a round of a move failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error(transparent)]
    NotListed(#[from] NotListed),
    /// `is_refused` means that the target accepts no more writes.
    #[error("{left} shards could not be copied: {why}")]
    NotCopied { left: usize, why: String, is_refused: bool },
    #[error("{0} copied shards are missing from the target disk")]
    Recount(usize),
    #[error("cannot record the move in the cluster map: {0}")]
    NotSwitched(#[from] Failure),
    #[error("cannot delete this slot's stale shards from the target disk: {0}")]
    NotDropped(#[from] StoreError),
    #[error("cannot confirm that this slot's stale shards are safe to delete: {0}")]
    NotSafeToDelete(String),
    #[error("cannot list this slot on the target disk: {0}")]
    Index(StoreError),
    #[error("the target disk is not responding")]
    Silent,
}

impl CopyError {
    /// Whether the target disk is the cause.
    fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::NotCopied { is_refused: true, .. }
                | Self::NotDropped(_)
                | Self::Index(_)
                | Self::Silent
        )
    }
}

/// The outcome of a round that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    /// The root has assigned the slot to the target.
    Switched,
    /// The group's epoch has changed, or the target is no longer served.
    Overtaken,
}

/// The progress of a move to a disk of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IncomingMove {
    /// The move.
    pub step: SlotMove,
    /// The total size of the slot, or 0 if it is not known yet.
    pub bytes: u64,
    /// The bytes that the target already has.
    pub done_bytes: u64,
}

/// The running moves to this node's disks.
#[derive(Debug, Default)]
pub(crate) struct IncomingMoves {
    moves: Mutex<BTreeMap<SlotMove, Arc<Incoming>>>,
    /// The bytes copied to each disk since the process started.
    copied_bytes: Mutex<BTreeMap<DiskId, u64>>,
    /// The copy rate for each cause of moves.
    meters: Mutex<BTreeMap<Cause, Meter>>,
    /// The backoff state of redirects.
    pub(crate) tries: Tries,
}

#[derive(Debug, Default)]
struct Incoming {
    /// The extents that garbage collection deleted on the target: all since this round's listing
    /// began, and earlier ones that are still listed.
    deleted: Mutex<BTreeSet<ExtentId>>,
    /// The extents that a rebuild cannot reconstruct without a failed disk, and whether each is known to be unreferenced.
    blockers: Mutex<BTreeMap<ExtentId, bool>>,
    bytes: AtomicU64,
    done_bytes: AtomicU64,
    /// Why the last round failed.
    delayed: Mutex<Option<String>>,
    wait: Mutex<Wait>,
}

impl IncomingMoves {
    fn moves(&self) -> MutexGuard<'_, BTreeMap<SlotMove, Arc<Incoming>>> {
        self.moves.lock()
    }

    fn copied(&self, disk: DiskId, cause: Cause, now: Monotonic, bytes: u64) {
        let mut copied = self.copied_bytes.lock();
        *copied.entry(disk).or_default() += bytes;
        self.meters().entry(cause).or_default().add(now, bytes);
    }

    fn meters(&self) -> MutexGuard<'_, BTreeMap<Cause, Meter>> {
        self.meters.lock()
    }

    /// The bytes per second for each cause with recent activity.
    pub(crate) fn rates(&self, now: Monotonic) -> BTreeMap<Cause, u64> {
        let mut meters = self.meters();
        let rates: BTreeMap<Cause, u64> =
            meters.iter_mut().map(|(cause, meter)| (*cause, meter.rate(now))).collect();
        meters.retain(|cause, _| rates[cause] > 0);
        rates
    }

    /// The delayed moves, with the reason for each.
    pub(crate) fn delays(&self) -> Vec<(SlotMove, String)> {
        let delayed = |(step, incoming): (&SlotMove, &Arc<Incoming>)| {
            let why = incoming.delayed.lock().clone();
            Some((*step, why?))
        };
        self.moves().iter().filter_map(delayed).collect()
    }

    fn delay(&self, step: SlotMove, why: Option<String>) {
        if let Some(incoming) = self.moves().get(&step) {
            *incoming.delayed.lock() = why;
        }
    }

    /// Records a failed round. Returns whether the delay should be logged now.
    pub(crate) fn note_failed(&self, step: SlotMove, now: Monotonic) -> bool {
        self.moves().get(&step).is_some_and(|incoming| incoming.wait().goes_on(now))
    }

    /// The groups whose move to `disk` has long been blocked.
    pub(crate) fn waiting(&self, disk: DiskId) -> Vec<PgId> {
        let has_waited = |(step, incoming): &(&SlotMove, &Arc<Incoming>)| {
            step.to == disk && incoming.wait().is_long()
        };
        self.moves().iter().filter(has_waited).map(|(step, _)| step.group).collect()
    }

    /// The bytes copied to a disk since the process started.
    pub(crate) fn copied_bytes(&self, disk: DiskId) -> u64 {
        let copied = self.copied_bytes.lock();
        copied.get(&disk).copied().unwrap_or(0)
    }

    /// The size of an incoming slot, or 0 if it is not known yet.
    pub(crate) fn bytes_of(&self, step: SlotMove) -> u64 {
        self.moves().get(&step).map_or(0, |incoming| incoming.bytes.load(Ordering::Relaxed))
    }

    /// Into how many parts the copy budget of a disk is divided. Blocked moves use none.
    fn budget_parts(&self, disk: DiskId) -> usize {
        let (mut on_disk, mut on_node) = (0, 0_usize);
        for (step, _) in self.moves().iter().filter(|(_, incoming)| !incoming.wait().is_long()) {
            on_disk += usize::from(step.to == disk);
            on_node += 1;
        }
        on_node.div_ceil(DISKS_PER_NODE).max(on_disk)
    }

    pub(crate) fn begin(&self, step: SlotMove) {
        self.moves().insert(step, Arc::default());
    }

    pub(crate) fn end(&self, step: SlotMove) {
        self.moves().remove(&step);
    }

    /// Records deletions in the affected moves. Call this before deleting the shards. A deletion
    /// does not include its group, so unless the index entry is in memory, every move of that slot
    /// number to this disk records it.
    pub(crate) fn deleted(&self, store: &Store, keys: &[ShardKey]) {
        for (step, incoming) in &*self.moves() {
            if step.to != store.disk_id() {
                continue;
            }
            let is_its = |key: &&ShardKey| {
                step.slot == key.slot
                    && store.lookup_cached(**key).flatten().is_none_or(|meta| meta.pg == step.group)
            };
            incoming.deleted().extend(keys.iter().filter(is_its).map(|key| key.extent));
        }
    }

    /// The number of deletions that a move has recorded.
    #[cfg(test)]
    pub(crate) fn noted(&self, step: SlotMove) -> usize {
        self.moves()[&step].deleted().len()
    }
}

impl Incoming {
    fn deleted(&self) -> MutexGuard<'_, BTreeSet<ExtentId>> {
        self.deleted.lock()
    }

    fn wait(&self) -> MutexGuard<'_, Wait> {
        self.wait.lock()
    }

    /// Whether the extent is garbage, so that the move loses nothing without it.
    fn is_unneeded(&self, extent: ExtentId) -> bool {
        self.is_deleted(extent) || self.blockers.lock().get(&extent) == Some(&true)
    }

    fn is_deleted(&self, extent: ExtentId) -> bool {
        self.deleted().contains(&extent)
    }

    /// Forgets deletions of extents that this round did not list, so that a stuck move does not
    /// accumulate them. No later round lists them either: the collector contacts the target last,
    /// and retries if an assigned disk did not respond.
    fn forget_deleted(&self, is_named: impl Fn(&ExtentId) -> bool) {
        self.deleted().retain(is_named);
    }
}

/// The state of one round of a move, on the target's node.
struct Moving<'a> {
    step: SlotMove,
    group: PlacementGroup,
    /// The slot's assigned disk, or `None` if that is lost.
    home: Option<DiskId>,
    /// The slot whose shards are read from `home`.
    home_slot: Slot,
    /// The disks of the other slots that are not lost.
    others: Vec<(Slot, DiskId)>,
    store: Store,
    /// The target has refused a write.
    is_refused: AtomicBool,
    /// The home listed its shards but then failed a read inconclusively, as a hung disk does. Later
    /// reads try reconstruction first, to avoid waiting for it each time.
    is_home_silent: AtomicBool,
    /// The home is dead, and the nodes of all other disks respond.
    may_skip_unreferenced: bool,
    incoming: Arc<Incoming>,
    source: &'a dyn MoveSource,
    node: &'a DataNode,
    clock: Arc<dyn Clock>,
}

/// Whether a slot must leave its disk, and moves to another disk of the same node.
fn is_replacement(map: &ClusterMap, step: SlotMove) -> bool {
    let home = || map.disks.get(map.groups.get(&step.group)?.homes.get(usize::from(step.slot.0))?);
    home()
        .zip(map.disks.get(&step.to))
        .is_some_and(|(home, to)| home.state != DiskState::Healthy && home.node == to.node)
}

/// The outcome of copying one shard.
enum Brought {
    Here,
    /// The shard was deleted, or definitely cannot be read or reconstructed.
    Lost,
    Failed(String),
    /// Not attempted, because the move is paused or the target refuses writes.
    Untried,
}

impl DataNode {
    /// Runs all moves to this node's disks, starting once the node is admitted. Runs until it is
    /// dropped.
    pub async fn take_in(&self, source: &dyn MoveSource) {
        self.admitted().await;
        let mut running = FuturesUnordered::new();
        let mut known: BTreeSet<SlotMove> = BTreeSet::new();
        loop {
            let map = self.map();
            for step in self.moves_to_here(&map) {
                if known.insert(step) {
                    running.push(self.take_in_slot(step, source).boxed());
                }
            }
            tokio::select! {
                biased;
                Some(ended) = running.next() => { known.remove(&ended); }
                () = self.map_changed(map.epoch) => {}
                // A disk may return to service without a change of the map.
                () = self.host.clock.sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// The progress of the moves to this node's disks.
    pub fn incoming_moves(&self) -> Vec<IncomingMove> {
        let moves = self.incoming.moves();
        let figure = |(step, incoming): (&SlotMove, &Arc<Incoming>)| IncomingMove {
            step: *step,
            bytes: incoming.bytes.load(Ordering::Relaxed),
            done_bytes: incoming.done_bytes.load(Ordering::Relaxed),
        };
        moves.iter().map(figure).collect()
    }

    /// The extents for which rebuilds have waited long, because a failed disk may have shards of them.
    pub fn rebuild_blockers(&self) -> BTreeSet<ExtentId> {
        let mut extents = BTreeSet::new();
        for incoming in self.incoming.moves().values().filter(|one| one.wait().is_long()) {
            let blockers = incoming.blockers.lock();
            extents.extend(
                blockers.iter().filter_map(|(id, is_skipped)| (!is_skipped).then_some(*id)),
            );
        }
        extents
    }

    /// Lets rebuilds finish without these of the [`Self::rebuild_blockers`]. Deletes nothing.
    pub fn skip_unreferenced(&self, extents: &BTreeSet<ExtentId>) {
        for incoming in self.incoming.moves().values() {
            for (extent, is_unreferenced) in &mut *incoming.blockers.lock() {
                *is_unreferenced |= extents.contains(extent);
            }
        }
    }

    /// The moves to this node's disks that are not paused.
    pub(crate) fn moves_to_here(&self, map: &ClusterMap) -> Vec<SlotMove> {
        let step = |group: &PlacementGroup| {
            let (slot, to) = group.moving?;
            let is_here = self.stores().contains_key(&to) && map.is_read(to);
            let is_here = is_here && !self.is_move_paused(map, group, slot);
            is_here.then_some(SlotMove { group: group.id, epoch: group.epoch, slot, to })
        };
        map.groups.values().filter_map(step).collect()
    }

    pub(crate) fn is_move_paused(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        slot: Slot,
    ) -> bool {
        map.is_move_held(group, slot, &|kind, margin| self.is_paused(kind, margin))
    }

    /// Retries a move until it completes or is paused, or its group changes. A resumed move lists
    /// the shards again, so no state has to be kept.
    async fn take_in_slot(&self, step: SlotMove, source: &dyn MoveSource) -> SlotMove {
        // Before any listing, so that every deletion is either recorded or reflected in the lists.
        self.incoming.begin(step);
        let (mut backoff, mut refusals) = (BACKOFF, Refusals::default());
        while self.moves_to_here(&self.map()).contains(&step) {
            let taken = self.incoming.copied_bytes(step.to);
            match self.try_to_copy(step, source).await {
                // The map or the set of disks has changed.
                Ok(Round::Overtaken) => {}
                Ok(Round::Switched) => {
                    metrics::counter!("ashlar_moves_done_total").increment(1);
                    tracing::info!(group = %step.group, slot = step.slot.0, disk = %step.to, "slot move completed");
                    // Wait for the map that shows the switch.
                    self.until_epoch(step.group, step.epoch.next()).await;
                }
                // Paused or superseded.
                Err(_) if !self.moves_to_here(&self.map()).contains(&step) => {}
                Err(error) => {
                    self.report_delay(step, &error);
                    if !error.is_refusal() {
                        refusals.note_taken(self.incoming.copied_bytes(step.to) - taken);
                    } else if refusals.are_enough(self.host.clock.now()) {
                        self.send_elsewhere(step, source).await;
                    }
                    tokio::select! {
                        biased;
                        () = self.group_comes_to(step.group, step.epoch.next()) => {}
                        () = self.host.clock.sleep(backoff.fail()) => {}
                    }
                }
            }
        }
        self.incoming.end(step);
        step
    }

    fn report_delay(&self, step: SlotMove, error: &CopyError) {
        let SlotMove { group, slot, to, .. } = step;
        metrics::counter!("ashlar_moves_delayed_total").increment(1);
        tracing::debug!(%group, slot = slot.0, %error, "slot move failed; will retry");
        self.incoming.delay(step, Some(error.to_string()));
        if self.incoming.note_failed(step, self.host.clock.now()) {
            tracing::warn!(%group, slot = slot.0, disk = %to, %error, "slot move delayed");
        }
    }

    async fn send_elsewhere(&self, step: SlotMove, source: &dyn MoveSource) {
        match Box::pin(self.hand_on(step, source)).await {
            Ok(to) => {
                tracing::warn!(group = %step.group, slot = step.slot.0, disk = %step.to, %to,
                    "target disk rejects writes; redirecting the slot move to another disk");
            }
            Err(why) => {
                let why = format!(
                    "the target disk rejects writes and the move cannot be redirected: {why}"
                );
                self.incoming.delay(step, Some(why));
            }
        }
    }

    /// Runs one round, and abandons it if the target hangs.
    async fn try_to_copy(
        &self,
        step: SlotMove,
        source: &dyn MoveSource,
    ) -> Result<Round, CopyError> {
        let Some(store) = self.store(step.to) else { return Ok(Round::Overtaken) };
        let _loan = is_replacement(&self.map(), step).then(|| store.lend_reserve());
        let copying = Box::pin(self.copy_once(step, source));
        self.unless_hung(&store, copying).await.unwrap_or(Err(CopyError::Silent))
    }

    /// Runs one round: list, copy, recount and switch.
    pub(crate) async fn copy_once(
        &self,
        step: SlotMove,
        source: &dyn MoveSource,
    ) -> Result<Round, CopyError> {
        // If the slot left this disk earlier, its old shards may be being deleted. Passing the gate
        // waits for that, and stops any later deletion based on an older map.
        let at = SlotPlace { disk: step.to, group: step.group, slot: step.slot };
        self.gate.enter(at, step.epoch).await.accept();
        let map = self.map();
        let Some(mut moving) = self.moving(&map, step, source) else { return Ok(Round::Overtaken) };
        // Before the lists are read, so that they include the salvaged shards. A rebuild keeps all old shards instead of
        // waiting, and a move to a failed disk continues until it is redirected.
        let has_old = self.departures.of(at).is_some();
        let keeps_old = has_old && self.awaits_salvage(at).await;
        if keeps_old && moving.priority() == Priority::Yielding && moving.store.usage().writable {
            return Err(CopyError::NotSafeToDelete(
                "the disk has returned and is still being checked".to_owned(),
            ));
        }
        let lists = self.list_sources(&moving).await;
        let responds =
            |&(slot, disk): &(Slot, DiskId)| lists[&slot].is_ok() || source.has_failed(disk);
        moving.may_skip_unreferenced = moving.home.is_none() && moving.others.iter().all(responds);
        let wanted = match wanted(&moving.group, step.slot, moving.home.is_some(), &lists) {
            Err(too_few) => moving.wanted_without_failed_disks(lists).await.ok_or(too_few),
            enough => enough,
        };
        moving.incoming.forget_deleted(|extent| {
            wanted.as_ref().is_ok_and(|wanted| wanted.contains_key(extent))
        });
        let wanted = wanted?;
        if moving.home.is_some() && has_old && !keeps_old {
            self.drop_leftovers(&moving.store, at, &wanted, source).await?;
        }
        let lost = if bug!("slot-moves-without-its-shards") {
            wanted.keys().copied().collect()
        } else {
            self.bring(&moving, &wanted).await?
        };
        let is_missed = |extent: &ExtentId| !moving.incoming.is_unneeded(*extent);
        if moving.home.is_none() && (moving.others.is_empty() || lost.iter().any(is_missed)) {
            Box::pin(self.bring_left_behind(&map, &moving, &lost)).await?;
        }
        let here = moving.here(&self.host).await?;
        moving.recount(&wanted, &here, &lost)?;
        source.switch(step).await?;
        self.incoming.tries.forget(step.to);
        // Reported only after the switch. In a round that is repeated, a skipped extent may have
        // been a write in progress.
        moving.report_losses(&lost, &here);
        Ok(Round::Switched)
    }

    fn moving<'a>(
        &'a self,
        map: &ClusterMap,
        step: SlotMove,
        source: &'a dyn MoveSource,
    ) -> Option<Moving<'a>> {
        let group = map.groups.get(&step.group).filter(|group| group.epoch == step.epoch)?.clone();
        let store = self.store(step.to)?;
        let incoming = self.incoming.moves().get(&step)?.clone();
        let places = group.profile.slots().zip(group.homes.iter().copied());
        let (homes, others): (Vec<_>, Vec<_>) =
            places.filter(|(_, disk)| map.is_read(*disk)).partition(|(slot, _)| *slot == step.slot);
        let home = homes.first().map(|(_, disk)| *disk);
        let (is_refused, is_home_silent) = (AtomicBool::new(false), AtomicBool::new(false));
        Some(Moving {
            step,
            group,
            home,
            home_slot: step.slot,
            others,
            store,
            is_refused,
            is_home_silent,
            may_skip_unreferenced: false,
            incoming,
            source,
            node: self,
            clock: self.host.clock.clone(),
        })
    }

    async fn list_sources(&self, moving: &Moving<'_>) -> Lists {
        let home = moving.home.map(|disk| (moving.step.slot, disk));
        let places: Vec<(Slot, DiskId)> = home.into_iter().chain(moving.others.clone()).collect();
        let lists = places.iter().map(|&(slot, disk)| list(moving, slot, disk));
        let slots = places.iter().map(|(slot, _)| *slot);
        slots.zip(join_all(lists).await).collect()
    }

    /// Searches all disks for shards that could not be reconstructed.
    ///
    /// An earlier holder of the slot may still have them, and deletes them once the move completes
    /// (`leave.rs`), so they are copied first. Disks that fail to list are skipped, because the
    /// readable part of the group is waiting for its redundancy. While other disks of the group
    /// survive, an extent that none of them lists is not copied: it has usually been deleted.
    ///
    /// The number of surviving disks does not show whether the search is needed, because a slot
    /// that was rebuilt incompletely counts like any other.
    async fn bring_left_behind(
        &self,
        map: &ClusterMap,
        moving: &Moving<'_>,
        lost: &BTreeSet<ExtentId>,
    ) -> Result<(), CopyError> {
        let (SlotMove { slot, to, .. }, profile) = (moving.step, moving.group.profile);
        let is_other = |disk: &DiskId| *disk != to && map.is_read(*disk);
        let others: Vec<DiskId> = map.disks.keys().copied().filter(is_other).collect();
        // Replicas are identical, so any slot will do. If the first rebuilt slot lacked one, no
        // list would show it to the next rebuild.
        let slots = profile.slots().filter(|of| *of == slot || profile.data == 1);
        let places: Vec<(Slot, DiskId)> =
            slots.flat_map(|of| others.iter().map(move |disk| (of, *disk))).collect();
        let ask = |(of, disk)| async move { (of, disk, list(moving, of, disk).await) };
        let asked = futures::stream::iter(places.into_iter().map(ask));
        let lists: Vec<(Slot, DiskId, Listing)> =
            asked.buffer_unordered(LISTS_AT_ONCE).collect().await;
        for (of, disk, listing) in lists {
            let mut left = BTreeMap::new();
            for shard in listing.unwrap_or_default() {
                if moving.others.is_empty() || lost.contains(&shard.extent) {
                    left.insert(shard.extent, Wanted { shard, is_at_home: true, is_settled: true });
                }
            }
            if !left.is_empty() {
                self.bring(&moving.with_home(of, disk), &left).await?;
            }
        }
        Ok(())
    }

    /// Copies the wanted shards that the target lacks. Returns the extents that are lost or
    /// deleted.
    async fn bring(
        &self,
        moving: &Moving<'_>,
        wanted: &BTreeMap<ExtentId, Wanted>,
    ) -> Result<BTreeSet<ExtentId>, CopyError> {
        self.incoming.delay(moving.step, None);
        let here = moving.here(&self.host).await?;
        let incoming = &moving.incoming;
        let bytes = |some: &[Wanted]| some.iter().map(|wanted| wanted.shard.length).sum::<u64>();
        let (done, mut absent): (Vec<Wanted>, Vec<Wanted>) =
            wanted.values().partition(|wanted| here.contains_key(&wanted.shard.extent));
        incoming.bytes.store(bytes(&done) + bytes(&absent), Ordering::Relaxed);
        incoming.done_bytes.store(bytes(&done), Ordering::Relaxed);
        let mut left = absent.len();
        let (cause, _) = self.map().cause_of_move(&moving.group, moving.step.slot);
        if let Some(at) = moving.main_source().filter(|_| absent.len() > COPIES_AT_ONCE) {
            disk_order::sort(&mut absent, at, moving.source, &*moving.clock).await;
        }
        let mut absent = absent.into_iter().peekable();
        let (mut copies, mut window) = (FuturesUnordered::new(), Window::default());
        let (mut lost, mut why) = (BTreeSet::new(), String::new());
        loop {
            let allowance = self.allowance(moving);
            while let Some(next) =
                absent.next_if(|next| window.try_add(next.shard.length, allowance))
            {
                copies.push(self.bring_one(moving, next));
            }
            let Some((wanted, end)) = copies.next().await else { break };
            window.remove(wanted.shard.length, matches!(end, Brought::Here));
            match end {
                Brought::Here => {
                    left -= 1;
                    *incoming.wait() = Wait::default();
                    incoming.done_bytes.fetch_add(wanted.shard.length, Ordering::Relaxed);
                    let now = self.host.clock.now();
                    self.incoming.copied(moving.step.to, cause, now, wanted.shard.length);
                    metrics::counter!("ashlar_move_shards_total").increment(1);
                    metrics::counter!("ashlar_move_bytes_total").increment(wanted.shard.length);
                }
                Brought::Lost => {
                    left -= 1;
                    lost.insert(wanted.shard.extent);
                }
                Brought::Failed(reason) => why = reason,
                Brought::Untried => {}
            }
        }
        let is_refused = moving.is_refused.load(Ordering::Relaxed);
        if left > 0 { Err(CopyError::NotCopied { left, why, is_refused }) } else { Ok(lost) }
    }

    fn allowance(&self, moving: &Moving<'_>) -> Allowance {
        let priority = moving.priority();
        let may_grow = priority != Priority::Yielding || self.throttle().per_mille().is_none();
        // Reconstruction reserves memory for every slot of the group. This keeps it to three times the budget.
        let slots = if moving.home.is_some() { 1 } else { moving.group.profile.width() };
        let parts = self.incoming.budget_parts(moving.step.to) * usize::from(slots).div_ceil(3);
        Allowance { shards: self.copies_at_once(priority), may_grow, parts }
    }

    /// Small shards never reach the byte rate limit, so the throttle also reduces concurrency.
    pub(crate) fn copies_at_once(&self, priority: Priority) -> usize {
        match priority {
            Priority::Urgent | Priority::Critical => COPIES_AT_ONCE,
            Priority::Yielding => self.throttle().part_of(COPIES_AT_ONCE),
        }
    }

    async fn bring_one(&self, moving: &Moving<'_>, wanted: Wanted) -> (Wanted, Brought) {
        (wanted, self.try_to_bring(moving, wanted).await)
    }

    async fn try_to_bring(&self, moving: &Moving<'_>, wanted: Wanted) -> Brought {
        let extent = wanted.shard.extent;
        if moving.incoming.is_deleted(extent) {
            return Brought::Lost;
        }
        let is_paused = self.is_move_paused(&self.map(), &moving.group, moving.step.slot);
        if is_paused || moving.is_refused.load(Ordering::Relaxed) {
            return Brought::Untried;
        }
        if !can_be_computed(&moving.group, moving.home.is_some(), moving.others.len()) {
            return Brought::Lost;
        }
        let meta = ShardMeta {
            key: ShardKey { extent, slot: moving.step.slot },
            profile: wanted.shard.profile,
            pg: moving.step.group,
            // The new epoch protects the copy from a cleanup that is based on an older map.
            pg_epoch: moving.step.epoch,
            bucket: wanted.shard.bucket,
            length: wanted.shard.length,
            created_ms: self.host.clock.wall_ms(),
        };
        let end = match moving.store_shard(meta, wanted).await {
            Ok(()) => Brought::Here,
            Err(BringError::Gone { is_certain: true, .. }) => Brought::Lost,
            Err(BringError::Gone { why, .. }) if moving.may_skip_unreferenced => {
                let is_unreferenced = *moving.incoming.blockers.lock().entry(extent).or_default();
                if is_unreferenced {
                    Brought::Lost
                } else {
                    Brought::Failed(moving.explain_wait(extent, &why))
                }
            }
            Err(error) => {
                moving.is_refused.fetch_or(error.is_refusal(), Ordering::Relaxed);
                Brought::Failed(format!("{extent}: {error}"))
            }
        };
        if moving.incoming.is_deleted(extent) {
            // Collected during the copy, so the deletion may have missed this shard.
            if let Err(error) = moving.store.delete(meta.key).await {
                return Brought::Failed(format!("{extent}: {error}"));
            }
            return Brought::Lost;
        }
        end
    }
}

/// Lists a slot of the moving group on one disk.
async fn list(moving: &Moving<'_>, slot: Slot, disk: DiskId) -> Listing {
    let SlotMove { group, epoch, .. } = moving.step;
    list_slot(moving.source, SlotPlace { disk, group, slot }, epoch).await
}

/// Lists all pages of a slot, once its disk has acknowledged `epoch`.
pub(crate) async fn list_slot(source: &dyn MoveSource, at: SlotPlace, epoch: Epoch) -> Listing {
    let SlotPlace { disk, group, slot } = at;
    let (mut shards, mut after) = (Vec::new(), None);
    loop {
        let ask = ListShards { disk, group, slot, epoch, after, limit: LISTED_SHARDS_MAX };
        match source.list_shards(ask).await? {
            ShardsListed::Page { shards: page, next } => {
                shards.extend(page);
                after = match next {
                    None => return Ok(shards),
                    Some(next) => Some(next),
                };
            }
            ShardsListed::NotYet => {
                return Err(format!("disk {disk} does not acknowledge {epoch}"));
            }
            ShardsListed::UnknownDisk => {
                return Err(format!("disk {disk} is out of service or not attached to its node"));
            }
        }
    }
}

/// Why a shard was not copied.
#[derive(Debug, thiserror::Error)]
enum BringError {
    /// `is_certain` means that no disk has the shard and too few others remain to reconstruct it.
    #[error("{why}")]
    Gone { is_certain: bool, why: String },
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error("shard checksum differs from the source disk's")]
    Differs,
}

impl BringError {
    /// Whether the target will refuse the other shards too.
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Store(StoreError::Full | StoreError::NotWritable | StoreError::Closed))
    }
}

/// All shards of a slot on a disk, including damaged ones. Blocks.
pub(crate) fn shards_of(
    store: &Store,
    group: PgId,
    slot: Slot,
) -> Result<BTreeMap<ExtentId, ListedShard>, StoreError> {
    let page = usize::try_from(LISTED_SHARDS_MAX).unwrap_or(1);
    let (mut found, mut after) = (BTreeMap::new(), None);
    loop {
        let (shards, next) = store.try_list_slot(group, slot, after, page)?;
        found.extend(shards.iter().map(listed).map(|shard| (shard.extent, shard)));
        match next {
            None => return Ok(found),
            Some(next) => after = Some(next),
        }
    }
}

/// As [`shards_of`], without the shards known to be damaged, which are copied again.
fn good_shards(
    store: &Store,
    group: PgId,
    slot: Slot,
) -> Result<BTreeMap<ExtentId, ListedShard>, StoreError> {
    let mut good = shards_of(store, group, slot)?;
    for (key, _) in store.damaged_shards().into_iter().filter(|(key, _)| key.slot == slot) {
        good.remove(&key.extent);
    }
    Ok(good)
}

impl Moving<'_> {
    /// Does without the lists of failed disks. Those accept no late writes, and an extent that only they could list is a
    /// degraded write, which the repair index records. `None`: the move must wait.
    async fn wanted_without_failed_disks(
        &mut self,
        mut lists: Lists,
    ) -> Option<BTreeMap<ExtentId, Wanted>> {
        let SlotMove { group, slot, .. } = self.step;
        // A group moves one slot at a time, so waiting for a failed home would also delay the rebuild of a dead disk.
        let blocks_rebuild = self.others.len() + 1 < self.group.homes.len();
        let has_home_failed = self.home.is_some_and(|home| self.source.has_failed(home));
        // A home that returns deletes the slot. With three copies, an uncommitted write may be on no other live disk.
        let is_listed_elsewhere = self.group.profile.data >= self.group.profile.parity;
        if blocks_rebuild && has_home_failed && is_listed_elsewhere && lists.get(&slot)?.is_err() {
            lists.remove(&slot);
            self.home = None;
        }
        let has_home = self.home.is_some();
        for (other, disk) in &self.others {
            if lists.get(other)?.is_err() && self.source.has_failed(*disk) {
                lists.remove(other);
            }
        }
        let others: Vec<Slot> = lists.keys().copied().filter(|other| *other != slot).collect();
        if lists.values().any(Result::is_err)
            || !can_be_computed(&self.group, has_home, others.len())
        {
            return None;
        }
        let mut wanted = wanted(&self.group, slot, has_home, &lists).ok()?;
        // A failed disk may return, so no extent that it could complete may be given up as lost.
        wanted.values_mut().for_each(|one| one.is_settled = false);
        let degraded =
            self.source.extents_without(group, others.into_iter().collect()).await.ok()?;
        degraded.iter().all(|extent| wanted.contains_key(extent)).then_some(wanted)
    }

    /// The undamaged shards of the slot on the target.
    async fn here(&self, host: &Host) -> Result<BTreeMap<ExtentId, ListedShard>, CopyError> {
        let (store, group, slot) = (self.store.clone(), self.step.group, self.step.slot);
        let listed = host.tasks.run_at_disk(move || good_shards(&store, group, slot)).await;
        listed.map_err(CopyError::Index)
    }

    /// This move with another source: an earlier holder of the slot, or a disk with identical
    /// replicas.
    fn with_home(&self, home_slot: Slot, home: DiskId) -> Self {
        Self {
            step: self.step,
            group: self.group.clone(),
            home: Some(home),
            home_slot,
            others: self.others.clone(),
            store: self.store.clone(),
            is_refused: AtomicBool::new(false),
            is_home_silent: AtomicBool::new(false),
            may_skip_unreferenced: self.may_skip_unreferenced,
            incoming: self.incoming.clone(),
            source: self.source,
            node: self.node,
            clock: self.clock.clone(),
        }
    }

    /// The disk whose order the copy follows. The disks of a group receive their shards in about the same order.
    fn main_source(&self) -> Option<SlotPlace> {
        let home = self.home.map(|disk| (self.home_slot, disk));
        let (slot, disk) = home.or_else(|| self.others.first().copied())?;
        Some(SlotPlace { disk, group: self.step.group, slot })
    }

    /// Uses the current map, because a disk may die during a long move.
    fn priority(&self) -> Priority {
        Priority::of(&self.node.map(), &self.group)
    }

    /// Checks a fresh listing of the target against the wanted shards, before the switch.
    fn recount(
        &self,
        wanted: &BTreeMap<ExtentId, Wanted>,
        here: &BTreeMap<ExtentId, ListedShard>,
        lost: &BTreeSet<ExtentId>,
    ) -> Result<(), CopyError> {
        let is_gone = |extent| lost.contains(&extent) || self.incoming.is_deleted(extent);
        match count_missing(wanted, here, is_gone) {
            0 => Ok(()),
            missing => Err(CopyError::Recount(missing)),
        }
    }

    /// Logs the shards that the slot has moved without.
    fn report_losses(&self, lost: &BTreeSet<ExtentId>, here: &BTreeMap<ExtentId, ListedShard>) {
        for extent in losses(lost, here, |extent| self.incoming.is_unneeded(extent)) {
            metrics::counter!("ashlar_move_lost_shards_total").increment(1);
            tracing::warn!(%extent, slot = self.step.slot.0, "cannot rebuild shard: too few shards of the extent remain");
        }
    }

    async fn store_shard(&self, meta: ShardMeta, wanted: Wanted) -> Result<(), BringError> {
        let expected = wanted.is_at_home.then_some(wanted.shard.crc);
        let differs = |crc: u32| expected.is_some_and(|expected| expected != crc);
        if meta.length < SMALL_SHARD_BYTES_END {
            let bytes = self.span(&meta, wanted, 0..meta.length).await?;
            if differs(crc32c::crc32c(&bytes)) {
                return Err(BringError::Differs);
            }
            return Ok(self.store.put_small(meta, bytes).await?);
        }
        let mut writer = self.store.begin_whole(meta).await?;
        let mut from = 0;
        while from < meta.length {
            let to = (from + READ_AHEAD_BYTES).min(meta.length);
            let starts = (from / BAND_BYTES..to.div_ceil(BAND_BYTES)).map(|band| band * BAND_BYTES);
            let reads = starts.map(|at| self.span(&meta, wanted, at..(at + BAND_BYTES).min(to)));
            for band in join_all(reads).await {
                writer.write(band?).await?;
            }
            from = to;
        }
        if differs(writer.finish().await?) {
            return Err(BringError::Differs);
        }
        writer.commit().await?;
        Ok(())
    }

    /// Fetches part of a shard. If that fails definitely, retries block by block, because different
    /// disks may be damaged in different blocks.
    async fn span(
        &self,
        meta: &ShardMeta,
        wanted: Wanted,
        span: Range<u64>,
    ) -> Result<Bytes, BringError> {
        let whole = self.span_at_once(meta, wanted, span.clone()).await;
        let is_gone = matches!(whole, Err(BringError::Gone { is_certain: true, .. }));
        if !is_gone || span.end - span.start <= BLOCK_BYTES {
            return whole;
        }
        let mut bytes = BytesMut::new();
        let mut from = span.start;
        while from < span.end {
            let to = (from + BLOCK_BYTES).min(span.end);
            bytes.extend_from_slice(&self.span_at_once(meta, wanted, from..to).await?);
            from = to;
        }
        Ok(bytes.freeze())
    }

    /// Reads a range from the home or reconstructs it, at the pace of the move.
    async fn span_at_once(
        &self,
        meta: &ShardMeta,
        wanted: Wanted,
        span: Range<u64>,
    ) -> Result<Bytes, BringError> {
        if span.is_empty() {
            return Ok(Bytes::new());
        }
        self.node
            .pace
            .take(&*self.clock, self.step.to, span.end - span.start, self.priority())
            .await;
        let home = self.home.filter(|_| wanted.is_at_home);
        let (first, last) = match self.is_home_silent.load(Ordering::Relaxed) {
            false => (home, None),
            true => (None, home),
        };
        let ShardKey { extent, slot } = meta.key;
        let mut is_certain = wanted.is_settled;
        if let Some(home) = first {
            match self.bytes_of_home(home, extent, span.clone()).await {
                Ok(bytes) => return Ok(bytes),
                Err(ShardError::Refused(ShardRefusal::Io)) if bug!("unread-at-home-is-gone") => {
                    return Err(BringError::Gone {
                        is_certain,
                        why: "the source disk rejected the read".into(),
                    });
                }
                Err(error) => is_certain &= error.is_certain(),
            }
        }
        let column = Column { extent, slot, pg: meta.pg, profile: meta.profile };
        let failure = match self.source.column(column, span.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(failure) => failure,
        };
        if let Some(home) = last {
            match self.bytes_of_home(home, extent, span).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => is_certain &= error.is_certain(),
            }
        }
        let is_certain = (is_certain && failure.unknown == 0) || self.is_beyond_repair(&failure);
        Err(BringError::Gone { is_certain, why: failure.to_string() })
    }

    /// Whether too few shards would exist even if every failed and dead disk returned with one. Waiting cannot help then,
    /// whatever references or holds the extent.
    fn is_beyond_repair(&self, failure: &ColumnFailure) -> bool {
        let dead = self.group.homes.len() - self.others.len();
        self.may_skip_unreferenced
            && self.home.is_none()
            && failure.found + failure.unknown + dead < failure.needed
    }

    /// `why` describes only the last read, which may have gone to a working disk.
    fn explain_wait(&self, extent: ExtentId, why: &str) -> String {
        match self.others.iter().find(|(_, disk)| self.source.has_failed(*disk)) {
            Some((_, disk)) => format!("{extent} may need the failed disk {disk}: {why}"),
            None => format!("{extent}: {why}"),
        }
    }

    async fn bytes_of_home(
        &self,
        home: DiskId,
        extent: ExtentId,
        span: Range<u64>,
    ) -> Result<Bytes, ShardError> {
        let read = self.source.shard_bytes(home, extent, self.home_slot, span).await;
        let is_silent = read.as_ref().is_err_and(|error| !error.is_certain());
        self.is_home_silent.fetch_or(is_silent, Ordering::Relaxed);
        read
    }
}
