//! Writes one extent: encodes each stripe as it fills, and streams the shards to all disks of the
//! group in parallel.
//!
//! The writer waits for all k+m acknowledgements. It gives up on a slot whose disk is known to be
//! down, refuses the shard, or makes no progress while enough others do. Each slot has a queue of
//! two cells, so the slowest live disk sets the pace and memory stays bounded. A report that a disk
//! is busy counts as progress. Reports that too many disks are stalled at once postpone giving up.
//!
//! If stalled disks leave a readable extent but no quorum, as any one does with RS(2+1), the first
//! attempt is abandoned just as early, provided that another group can do without them. If their
//! nodes also leave pings unanswered, as in a partition, that applies to the second attempt too,
//! and to any number of stalled disks while the caller still has the content.
//!
//! The extent has failed once fewer than `acks_min` slots are left (D1). This is checked after each
//! stripe, when every remaining slot has been given that stripe, so the extent can be sealed there,
//! shorter than announced.

use super::cell::Cell;
use super::choose::Demand;
use super::shard::{CellBody, Home, Progress, ShardCrc, ShardEnd, ShardError};
use super::stripe::Stripe;
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use ashlar_crc::crc32c;
use ashlar_erasure::{Codec, Geometry};
use ashlar_host::Monotonic;
use ashlar_types::{
    BucketId, DiskId, Extent, ExtentId, Ownership, PgId, PlacementGroup, Slot, SlotSet, bug,
};
use ashlar_wire::shard::{ShardFacts, ShardPath};
use bytes::{Buf, Bytes};
use futures::future::{AbortHandle, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// Cells that wait for one connection. Two keep it busy while the next stripe is encoded.
const QUEUED_CELLS: usize = 2;
/// The most stripes sent before enough disks have accepted the extent. The caller keeps their
/// content until then.
const UNACCEPTED_STRIPES: u64 = 2;
/// The interval between checks for stalled slots.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// A slot must be behind in at least this many checks, however far apart they are. This process may
/// itself have been paused or slow, and needs several turns to read the replies that have arrived.
const STALL_CHECKS_MIN: u32 = 6;

/// Too few disks have stored the extent.
#[derive(Debug, thiserror::Error)]
#[error("{acked} of {needed} shards of extent {id} were stored: {why}")]
pub(crate) struct ExtentFailed {
    id: ExtentId,
    pub(crate) group: PgId,
    /// The disks that the next attempt should avoid, if this one was abandoned because they stalled.
    pub(crate) avoid: BTreeSet<DiskId>,
    acked: usize,
    needed: usize,
    why: String,
}

/// The result of ending an extent at a stripe boundary.
pub(crate) enum Sealed {
    /// A quorum has stored the extent, so metadata may reference it.
    Safe(Extent),
    /// The extent is readable but lacks a quorum. It must never be referenced, and its content must
    /// be rewritten elsewhere.
    Short(Extent, ExtentFailed),
}

/// When a write may move to another group instead of waiting for a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rerouting {
    Never,
    /// Only away from nodes that do not answer pings.
    SilentNodes,
    /// Also away from disks that stall while the others make progress.
    StalledDisks,
}

/// An extent that is being written.
pub(crate) struct ExtentWriter {
    inner: Arc<Inner>,
    group: PlacementGroup,
    geometry: Geometry,
    codec: Codec,
    id: ExtentId,
    bucket: BucketId,
    slots: Vec<SlotWriter>,
    answers: FuturesUnordered<BoxFuture<'static, Answer>>,
    queue_space: Arc<Notify>,
    /// The checksum of the complete stripes.
    crc64: u64,
    stripe: u64,
    /// The stripe that is being filled, and `crc64` continued over its content.
    begun: Option<Box<(Stripe, u64)>>,
    filled: usize,
    last_error: Option<String>,
    /// The time of the last check for stalled slots.
    checked_at: Monotonic,
    /// How long enough slots have continuously been making progress.
    others_moved: Duration,
    rerouting: Rerouting,
    /// The groups of earlier attempts, to which the write cannot move.
    failed_groups: BTreeSet<PgId>,
    /// Selects the tables to which it can move.
    demand: Demand,
    /// The caller has dropped the content, so the extent must stay readable.
    is_only_copy: bool,
    /// See [`ExtentFailed::avoid`].
    avoid: BTreeSet<DiskId>,
}

/// A slot's index, and the checksum or error that its disk returned.
type Answer = (usize, Result<u32, ShardError>);

struct SlotWriter {
    state: SlotState,
    disk: Option<DiskId>,
    cells: Option<mpsc::Sender<Cell>>,
    /// The checksum of the shard so far.
    crc: u32,
    end: ShardEnd,
    progress: Arc<Progress>,
    /// When its disk was last reported busy while it waited.
    busy_at: Option<Monotonic>,
    /// How long the slot has been observed without progress.
    late: Duration,
    abort: Option<AbortHandle>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    /// The request is running or about to start.
    Open,
    /// The shard is on stable storage, with the expected checksum.
    Acked,
    /// The writer has given up on the slot.
    Missing,
}

impl SlotWriter {
    /// The time since the shard or its busy disk made progress.
    fn idle(&self, now: Monotonic) -> Duration {
        self.progress.idle().min(self.busy_at.map_or(Duration::MAX, |at| now - at))
    }

    /// Ends the shard after the queued cells. A slot that was given up gets no checksum; otherwise
    /// its disk would keep a partial shard as complete.
    fn end(&mut self) {
        if self.state == SlotState::Open {
            self.end.get_or_init(|| self.crc);
        }
        self.note_input();
        self.cells = None;
    }

    /// Restarts the idle time if the queue is empty, so that time spent waiting for the client is
    /// not blamed on the disk. Called before new input is queued.
    fn note_input(&self) {
        if self.cells.as_ref().is_some_and(|queue| queue.capacity() == queue.max_capacity()) {
            self.progress.moved();
        }
    }
}

impl ExtentWriter {
    /// Opens a stream to each writable disk of `group` that is not in `avoided`.
    pub(crate) fn new(
        inner: Arc<Inner>,
        group: PlacementGroup,
        id: ExtentId,
        bucket: BucketId,
        length: u64,
        avoided: &BTreeSet<DiskId>,
    ) -> Self {
        let geometry = Geometry::for_extent(group.profile, length);
        let now = inner.host.clock.now();
        let mut writer = Self {
            codec: Codec::new(group.profile),
            geometry,
            id,
            bucket,
            slots: Vec::with_capacity(usize::from(group.profile.width())),
            answers: FuturesUnordered::new(),
            queue_space: Arc::default(),
            crc64: 0,
            stripe: 0,
            begun: None,
            filled: 0,
            last_error: None,
            checked_at: now,
            others_moved: Duration::ZERO,
            rerouting: Rerouting::Never,
            failed_groups: BTreeSet::new(),
            demand: (bucket, length),
            is_only_copy: false,
            avoid: BTreeSet::new(),
            group,
            inner,
        };
        writer.open_slots(avoided);
        writer
    }

    pub(crate) fn set_rerouting(
        &mut self,
        rerouting: Rerouting,
        demand: Demand,
        failed_groups: BTreeSet<PgId>,
    ) {
        (self.rerouting, self.demand, self.failed_groups) = (rerouting, demand, failed_groups);
    }

    pub(crate) fn mark_as_only_copy(&mut self) {
        self.is_only_copy = true;
    }

    fn open_slots(&mut self, avoided: &BTreeSet<DiskId>) {
        let (map, shard_bytes) = (self.inner.map.load_full(), self.geometry.shard_bytes());
        for slot in self.group.profile.slots() {
            let disk = self.group.written(slot);
            let writable =
                disk.filter(|&disk| self.inner.health.is_writable(&map, disk, shard_bytes));
            let home = writable
                .filter(|disk| !avoided.contains(disk))
                .and_then(|disk| Home::of(&map, disk));
            let progress = Progress::new(self.inner.host.clock.clone(), self.queue_space.clone());
            let mut writer = SlotWriter {
                state: SlotState::Missing,
                disk,
                cells: None,
                crc: 0,
                end: ShardEnd::default(),
                progress,
                busy_at: None,
                late: Duration::ZERO,
                abort: None,
            };
            if let Some(home) = home {
                writer.state = SlotState::Open;
                // A single-stripe extent is sent whole once it is encoded, with its checksum in a
                // header.
                if self.geometry.stripes() > 1 {
                    self.open_stream(slot, home, &mut writer);
                }
            }
            self.slots.push(writer);
        }
    }

    fn facts(&self) -> ShardFacts {
        ShardFacts {
            pg: self.group.id,
            pg_epoch: self.group.epoch,
            profile: self.group.profile,
            bucket: self.bucket,
            length: self.geometry.shard_bytes(),
        }
    }

    fn open_stream(&self, slot: Slot, home: Home, writer: &mut SlotWriter) {
        let (cells, queue) = mpsc::channel(QUEUED_CELLS);
        let body = CellBody::new(queue, writer.end.clone(), writer.progress.clone());
        let (inner, id, facts) = (self.inner.clone(), self.id, self.facts());
        let progress = writer.progress.clone();
        let sending = async move {
            let path = ShardPath { disk: home.disk, extent: id, slot };
            let crc = ShardCrc::InTrailer(progress.clone());
            let stored = inner.put_shard(&home, path, facts, crc, body.boxed()).await;
            // Stall timeouts are derived from the latency after the last byte was sent.
            if stored.is_ok() {
                inner.health.write_took(home.disk, progress.idle());
            }
            stored
        };
        // Run in a separate task. A slow client takes seconds to fill a stripe, and `answers` is
        // not polled meanwhile, so a handshake would be late.
        let inner = self.inner.clone();
        let sending = async move {
            let broken_off =
                |_| Err(ShardError::Broken("the shard upload was cancelled".to_owned()));
            inner.run_in_task("shard", sending).await.unwrap_or_else(broken_off)
        };
        writer.abort = Some(self.await_answer(slot, sending));
        writer.cells = Some(cells);
    }

    fn await_answer(
        &self,
        slot: Slot,
        sending: impl Future<Output = Result<u32, ShardError>> + Send + 'static,
    ) -> AbortHandle {
        let (sending, abort) = futures::future::abortable(sending);
        let index = usize::from(slot.0);
        let answer = sending.map(move |end| {
            let stalled = || Err(ShardError::Broken("the shard upload stalled".to_owned()));
            (index, end.unwrap_or_else(|_| stalled()))
        });
        self.answers.push(answer.boxed());
        abort
    }

    /// The announced length.
    pub(crate) fn length(&self) -> u64 {
        self.geometry.length()
    }

    /// The bytes that are still to come.
    pub(crate) fn left(&self) -> u64 {
        let done = self.stripe * self.geometry.stripe_bytes() + self.filled as u64;
        self.geometry.length().saturating_sub(done)
    }

    /// The extent's id, if no data node has been contacted for it yet.
    pub(crate) fn id_if_unsent(&self) -> Option<ExtentId> {
        (self.stripe == 0).then_some(self.id)
    }

    /// Whether the group has a newer epoch by now, or no longer exists.
    pub(crate) fn is_outdated(&self) -> bool {
        let map = self.inner.map.load();
        map.groups.get(&self.group.id).is_none_or(|known| known.epoch > self.group.epoch)
    }

    /// Removes and returns the content of the partial stripe, leaving only whole stripes.
    pub(crate) fn take_begun(&mut self) -> Vec<Bytes> {
        self.filled = 0;
        self.begun.take().map(|begun| Vec::from(begun.0.into_pieces())).unwrap_or_default()
    }

    /// Consumes as much of `bytes` as fits in the extent, waiting while the disks are busy. After
    /// an error the extent holds only whole stripes, and the unconsumed rest is still in `bytes`.
    pub(crate) async fn write(&mut self, bytes: &mut Bytes) -> Result<(), ExtentFailed> {
        while bytes.has_remaining() && self.left() > 0 {
            let begin = || Box::new((Stripe::new(&self.geometry, self.stripe), self.crc64));
            let (stripe, crc64) = &mut **self.begun.get_or_insert_with(begin);
            let piece = bytes.split_to(bytes.len().min(stripe.missing()));
            // The piece has just arrived, so it is still in the processor's cache.
            *crc64 = ashlar_crc::crc64(*crc64, &piece);
            self.filled += piece.len();
            stripe.push(piece);
            if stripe.missing() == 0 {
                self.flush_stripe().await;
                if self.stripe >= UNACCEPTED_STRIPES && self.left() > 0 {
                    self.await_acceptance().await;
                }
                self.check_left(self.needed())?;
            }
        }
        Ok(())
    }

    /// Whether a quorum has accepted the extent and is expected to keep it. Until then, the caller
    /// must keep the content.
    pub(crate) fn is_held(&mut self) -> bool {
        if self.is_accepted() {
            // Some streams may have failed since they were accepted.
            self.take_answers();
        }
        // After an epoch change, all disks will abort their streams.
        self.is_accepted() && !self.is_outdated()
    }

    /// Whether a quorum has accepted the extent, according to the replies processed so far.
    fn is_accepted(&self) -> bool {
        let has_accepted =
            |slot: &&SlotWriter| slot.state != SlotState::Missing && slot.progress.is_accepted();
        self.slots.iter().filter(has_accepted).count() >= self.needed()
    }

    /// Waits until a quorum has accepted the extent, or too few slots are left.
    async fn await_acceptance(&mut self) {
        while !self.is_accepted() && self.remaining() >= self.needed() {
            self.await_event().await;
            let is_awaited = |&index: &usize| !self.slots[index].progress.is_accepted();
            let suspects: Vec<usize> = (0..self.slots.len()).filter(is_awaited).collect();
            self.give_up_stalled(&suspects);
        }
    }

    async fn flush_stripe(&mut self) {
        let Some(begun) = self.begun.take() else {
            return;
        };
        self.crc64 = begun.1;
        let cells = self.encode(begun.0);
        self.stripe += 1;
        self.filled = 0;
        if self.geometry.stripes() == 1 {
            self.send_whole(&cells);
            self.take_answers();
        } else {
            self.send_cells(cells).await;
        }
    }

    /// Encodes a stripe and adds it to the checksums of the shards. Copies share one computation.
    fn encode(&mut self, stripe: Stripe) -> Vec<Cell> {
        stripe.encode(&self.codec, &self.inner.pool, |band| {
            let mut crc = 0;
            for (index, slot) in self.slots.iter_mut().enumerate() {
                crc = band.get(index).map_or(crc, |bytes| crc32c(slot.crc, bytes));
                slot.crc = crc;
            }
        })
    }

    /// Sends the shards of a single-stripe extent, each as one complete request.
    fn send_whole(&mut self, cells: &[Cell]) {
        let map = self.inner.map.load_full();
        let facts = self.facts();
        for (index, cell) in cells.iter().enumerate() {
            if self.slots[index].state != SlotState::Open {
                continue;
            }
            let slot =
                Slot(u8::try_from(index).expect("a slot is less than the width, which is a u8"));
            let Some(home) = self.slots[index].disk.and_then(|disk| Home::of(&map, disk)) else {
                self.slots[index].state = SlotState::Missing;
                continue;
            };
            let crc = self.slots[index].crc;
            let path = ShardPath { disk: home.disk, extent: self.id, slot };
            let (inner, cell) = (self.inner.clone(), cell.clone());
            let sending = async move {
                let sent = inner.host.clock.now();
                let put = |cell: Cell| {
                    inner.put_shard(&home, path, facts, ShardCrc::InHead(crc), BodyExt::boxed(cell))
                };
                let stored = match put(cell.clone()).await {
                    // A pooled connection may have just been closed. Storing a shard is idempotent.
                    Err(ShardError::Broken(_)) => put(cell).await,
                    other => other,
                };
                if stored.is_ok() {
                    inner.health.write_took(home.disk, inner.host.clock.now() - sent);
                }
                stored
            };
            let abort = self.await_answer(slot, sending);
            let slot = &mut self.slots[index];
            slot.end();
            slot.abort = Some(abort);
            slot.progress.moved();
        }
    }

    /// Queues one cell for each open slot, waiting while a queue is full.
    async fn send_cells(&mut self, cells: Vec<Cell>) {
        let mut waiting: Vec<(usize, Cell)> = Vec::with_capacity(cells.len());
        for (index, cell) in cells.into_iter().enumerate() {
            if self.slots[index].state == SlotState::Open {
                waiting.push((index, cell));
            }
        }
        loop {
            self.take_answers();
            waiting.retain(|(index, cell)| {
                let slot = &self.slots[*index];
                let queue = slot.cells.as_ref().filter(|_| slot.state == SlotState::Open);
                let Some(queue) = queue else { return false };
                slot.note_input();
                match queue.try_send(cell.clone()) {
                    Err(mpsc::error::TrySendError::Full(_)) => true,
                    // If the queue is closed, the slot's reply gives the reason.
                    Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => false,
                }
            });
            if waiting.is_empty() {
                return;
            }
            self.await_event().await;
            let suspects: Vec<usize> = waiting.iter().map(|(index, _)| *index).collect();
            self.give_up_stalled(&suspects);
        }
    }

    /// Waits until the connections have taken all queued cells, which frees the memory for another
    /// stripe.
    pub(crate) async fn drained(&mut self) {
        loop {
            self.take_answers();
            let is_queued = |slot: &SlotWriter| {
                let queue = slot.cells.as_ref().filter(|_| slot.state == SlotState::Open);
                queue.is_some_and(|queue| queue.capacity() < queue.max_capacity())
            };
            let suspects: Vec<usize> =
                (0..self.slots.len()).filter(|&index| is_queued(&self.slots[index])).collect();
            if suspects.is_empty() {
                return;
            }
            self.await_event().await;
            self.give_up_stalled(&suspects);
        }
    }

    /// Waits for queue space, a reply, or the next check for stalled slots.
    async fn await_event(&mut self) {
        let queue_space = self.queue_space.clone();
        let tick = self.inner.host.clock.sleep(STALL_CHECK_INTERVAL);
        let answered = tokio::select! {
            biased;
            Some(answer) = self.answers.next() => Some(answer),
            () = queue_space.notified() => None,
            () = tick => None,
        };
        if let Some(answer) = answered {
            self.take_answer(answer);
        }
    }

    /// Processes the replies that are ready. Polling also starts new requests.
    fn take_answers(&mut self) {
        while let Some(Some(answer)) = self.answers.next().now_or_never() {
            self.take_answer(answer);
        }
    }

    /// The number of slots that have not been given up.
    fn remaining(&self) -> usize {
        self.slots.iter().filter(|slot| slot.state != SlotState::Missing).count()
    }

    fn acked(&self) -> usize {
        self.slots.iter().filter(|slot| slot.state == SlotState::Acked).count()
    }

    fn check_left(&self, floor: usize) -> Result<(), ExtentFailed> {
        if self.remaining() < floor { Err(self.failed()) } else { Ok(()) }
    }

    fn take_answer(&mut self, (index, answer): Answer) {
        let slot = &mut self.slots[index];
        let acked = match answer {
            Ok(crc) if slot.end.get() == Some(&crc) => true,
            Ok(_) => {
                self.last_error =
                    Some("the data node reported a different shard checksum".to_owned());
                false
            }
            Err(error) => {
                tracing::debug!(extent = %self.id, slot = index, %error, "a shard was not stored");
                self.last_error = Some(error.to_string());
                false
            }
        };
        slot.cells = None;
        slot.state = if acked || bug!("refused-and-counted") {
            SlotState::Acked
        } else {
            SlotState::Missing
        };
    }

    /// The write quorum (D1).
    fn needed(&self) -> usize {
        usize::from(self.group.profile.acks_min())
    }

    /// The number of shards needed to read the extent.
    fn readable(&self) -> usize {
        usize::from(self.group.profile.data)
    }

    fn failed(&self) -> ExtentFailed {
        let why =
            self.last_error.clone().unwrap_or_else(|| "too few disks are writable".to_owned());
        ExtentFailed {
            id: self.id,
            group: self.group.id,
            avoid: self.avoid.clone(),
            acked: self.acked(),
            needed: self.needed(),
            why,
        }
    }

    /// Gives up on those `suspects` that have made no progress for the stall timeout while enough
    /// other slots have.
    ///
    /// If too few slots progress, this node may be slow or all disks overloaded. A slot is then
    /// given up only if its disk is down, if it has been idle for very long, or if the request is
    /// overdue.
    fn give_up_stalled(&mut self, suspects: &[usize]) {
        self.check_busy(suspects);
        // The percentiles are costly, and matter only once a slot has waited for the minimum.
        let minimum = self.inner.config.stall_after_min;
        let waiting: Vec<usize> =
            suspects.iter().copied().filter(|&index| self.idle(index) > minimum).collect();
        let timeout =
            |percent| if waiting.is_empty() { minimum } else { self.stall_timeout(percent) };
        let request_timeout = self.inner.config.patience;
        // Cap the timeout: a disk that had slow samples and then acknowledges nothing never
        // produces faster ones.
        let (mut stall_after, very_long) =
            (timeout(90).min(request_timeout), timeout(99).max(request_timeout));
        if stall_after > minimum && self.are_silent(&waiting, 2 * minimum) {
            // Slow disks do not explain unanswered pings.
            stall_after = minimum;
        }
        let is_stalled = |&index: &usize| {
            self.slots[index].state == SlotState::Open && self.idle(index) > stall_after
        };
        let stalled: Vec<usize> = suspects.iter().copied().filter(is_stalled).collect();
        if !stalled.is_empty() {
            // If a partition is the cause, the commit need not time out to find that too.
            self.inner.probe_metadata_nodes();
            self.inner.pings_wanted.store(true, Ordering::Relaxed);
        }
        // Once the quorum is lost, the extent only has to stay readable.
        let remaining = self.remaining();
        let enough = if remaining >= self.needed() { self.needed() } else { self.readable() };
        let moving = remaining - stalled.len();
        let avoid = (moving < enough).then(|| self.avoidable(&stalled)).flatten();
        let enough_move = (moving >= enough || avoid.is_some()) && !self.is_common_pause(suspects);
        self.update_stall_times(enough_move, stall_after / STALL_CHECKS_MIN);
        let map = self.inner.map.load_full();
        let is_down = |index: usize| {
            let disk = self.slots[index].disk;
            disk.is_none_or(|disk| !self.inner.health.is_readable(&map, disk))
        };
        let others_move = self.others_moved >= stall_after;
        // `late` counts observed time only, so that after a pause of this process the pending
        // replies are read first.
        let is_late = |index: usize| self.slots[index].late >= stall_after;
        let should_give_up = |&index: &usize| {
            is_down(index)
                || (is_late(index)
                    && (others_move || self.idle(index) > very_long || self.inner.is_overdue()))
        };
        let given_up: Vec<usize> = stalled.iter().copied().filter(should_give_up).collect();
        given_up.into_iter().for_each(|index| self.give_up(index));
        if let Some(avoid) = avoid.filter(|_| self.remaining() < self.needed()) {
            self.avoid = avoid;
        }
    }

    /// Asks whether the disks of `suspects` are busy, early enough for the answer to arrive before they count as stalled.
    fn check_busy(&mut self, suspects: &[usize]) {
        for &index in suspects {
            let slot = &mut self.slots[index];
            let waited = slot.progress.idle();
            let is_late =
                slot.state == SlotState::Open && waited > self.inner.config.stall_after_min / 3;
            let Some(disk) = slot.disk.filter(|_| is_late) else { continue };
            self.inner.refresh_busy(disk);
            if let Some(at) = self.inner.reported_busy(disk, waited) {
                slot.busy_at = Some(at);
                note_progress();
            }
        }
    }

    /// Whether `suspects` wait in a pause of more disks than the extent can be read without, as when they share a controller or a
    /// hypervisor. Buffers hide that from the other slots, so their nodes are asked. Giving up would gain nothing, because the
    /// write needs some of those disks. This holds for two stall timeouts at most.
    fn is_common_pause(&self, suspects: &[usize]) -> bool {
        let minimum = self.inner.config.stall_after_min;
        let open = suspects.iter().filter(|&&index| self.slots[index].state == SlotState::Open);
        let waited = open.map(|&index| self.idle(index)).max().unwrap_or_default();
        if !(minimum / 2..minimum * 2).contains(&waited) {
            return false;
        }
        let slots = self.slots.iter().filter(|slot| slot.state != SlotState::Missing);
        let mut paused = 0;
        for disk in slots.filter_map(|slot| slot.disk) {
            self.inner.refresh_busy(disk);
            paused += usize::from(self.inner.is_reported_stalled(disk));
        }
        paused > 1 && self.remaining() - paused < self.readable()
    }

    /// The disks to avoid because of the `stalled` slots, if the write may move and another group can do without them. At first a
    /// silent node looks like a hung disk, so whole nodes are avoided where possible.
    fn avoidable(&self, stalled: &[usize]) -> Option<BTreeSet<DiskId>> {
        let (map, now) = (self.inner.map.load(), self.inner.host.clock.now());
        let silent = self.inner.health.silent_nodes(now, self.inner.config.stall_after_min);
        let stays_readable = self.remaining() - stalled.len() >= self.readable();
        let may_move = match self.rerouting {
            Rerouting::Never => false,
            Rerouting::StalledDisks if stays_readable => true,
            Rerouting::StalledDisks | Rerouting::SilentNodes => {
                (stays_readable || !self.is_only_copy)
                    && self.are_silent(stalled, self.inner.config.stall_after_min)
            }
        };
        if stalled.is_empty() || !may_move {
            return None;
        }
        let is_suspect = |&index: &usize| {
            stalled.contains(&index) || self.slots[index].state == SlotState::Missing
        };
        let suspects = (0..self.slots.len()).filter(is_suspect);
        let disks: BTreeSet<DiskId> = suspects.filter_map(|index| self.slots[index].disk).collect();
        let nodes: BTreeSet<_> =
            disks.iter().filter_map(|disk| Some(map.disks.get(disk)?.node)).collect();
        let disks_of = |nodes: BTreeSet<_>| -> BTreeSet<DiskId> {
            map.disks
                .values()
                .filter(|disk| nodes.contains(&disk.node))
                .map(|disk| disk.id)
                .collect()
        };
        let mut choices = vec![disks_of(&nodes | &silent)];
        if self.rerouting == Rerouting::StalledDisks && stays_readable {
            choices.extend([disks_of(nodes), disks]);
        }
        let (extent, mut tried) = (self.demand, self.failed_groups.clone());
        tried.insert(self.group.id);
        choices
            .into_iter()
            .find(|avoid| self.inner.group_without(self.id, extent, &tried, avoid).is_some())
    }

    /// Whether the nodes of all `slots` have left a ping unanswered for longer than `timeout`.
    fn are_silent(&self, slots: &[usize], timeout: Duration) -> bool {
        let map = self.inner.map.load();
        let silent = self.inner.health.silent_nodes(self.inner.host.clock.now(), timeout);
        slots.iter().all(|&index| {
            let disk = self.slots[index].disk.and_then(|disk| map.disks.get(&disk));
            disk.is_some_and(|disk| silent.contains(&disk.node))
        })
    }

    fn idle(&self, index: usize) -> Duration {
        self.slots[index].idle(self.inner.host.clock.now())
    }

    /// Updates how long each slot has been idle, and how long enough slots have progressed. After a
    /// common pause, the last slot to resume is thus not considered slower than the others. The
    /// time since the last check counts as at most `counted_max`.
    fn update_stall_times(&mut self, enough_move: bool, counted_max: Duration) {
        let now = self.inner.host.clock.now();
        let since = now - std::mem::replace(&mut self.checked_at, now);
        let counted = since.min(counted_max);
        self.others_moved = if enough_move { self.others_moved + counted } else { Duration::ZERO };
        for slot in &mut self.slots {
            let idle = slot.idle(now);
            slot.late = if idle > since { slot.late + counted } else { idle.min(counted_max) };
        }
    }

    fn give_up(&mut self, index: usize) {
        metrics::counter!("ashlar_client_stalled_slots_total").increment(1);
        let waited = self.slots[index].progress.idle();
        tracing::warn!(extent = %self.id, slot = index, ?waited, "cancelled a shard write to a stalled disk");
        let slot = &mut self.slots[index];
        if let Some(disk) = slot.disk {
            self.inner.health.write_given_up(disk, waited);
        }
        if let Some(abort) = slot.abort.take() {
            abort.abort();
        }
        slot.cells = None;
        slot.state = SlotState::Missing;
        self.last_error.get_or_insert_with(|| "a disk has stalled".to_owned());
    }

    /// Four times the given latency percentile of the group's slowest disk, so that a disk that is
    /// always slow does not count as stalled. With the other disks as the measure, every extent
    /// would miss a shard if all groups contain a slow disk.
    fn stall_timeout(&self, percent: usize) -> Duration {
        let latency = |&disk| self.inner.health.write_latency(disk, percent);
        let slowest = self.group.homes.iter().filter_map(latency).max();
        self.inner.config.stall_after_min.max(slowest.unwrap_or_default() * 4)
    }

    /// Ends all streams and waits for all replies. Fails as soon as fewer than `floor`
    /// acknowledgements are possible.
    async fn await_acks(&mut self, floor: usize) -> Result<(), ExtentFailed> {
        self.slots.iter_mut().for_each(SlotWriter::end);
        loop {
            self.take_answers();
            self.check_left(floor)?;
            let open: Vec<usize> = (0..self.slots.len())
                .filter(|&index| self.slots[index].state == SlotState::Open)
                .collect();
            if open.is_empty() {
                return Ok(());
            }
            self.await_event().await;
            self.give_up_stalled(&open);
        }
    }

    /// Waits until the fully written extent is durable (D1). Fails as soon as a quorum is
    /// impossible.
    pub(crate) async fn finish(mut self) -> Result<Extent, ExtentFailed> {
        assert_eq!(self.left(), 0, "an extent is finished when all of it was written");
        self.await_acks(self.needed()).await?;
        Ok(self.stored())
    }

    /// Ends the extent after the last complete stripe and waits for the acknowledgements. Fails
    /// only if the extent cannot be read back.
    pub(crate) async fn seal(mut self) -> Result<Sealed, ExtentFailed> {
        assert_eq!(self.filled, 0, "an extent is sealed between stripes");
        let sealed = self.geometry.ended_after(self.stripe);
        if sealed != self.geometry {
            metrics::counter!("ashlar_client_sealed_extents_total").increment(1);
        }
        self.geometry = sealed;
        self.await_acks(self.readable()).await?;
        if self.acked() < self.needed() {
            return Ok(Sealed::Short(self.descriptor(self.unacked()), self.failed()));
        }
        Ok(Sealed::Safe(self.stored()))
    }

    fn unacked(&self) -> SlotSet {
        let is_missing = |slot: &Slot| self.slots[usize::from(slot.0)].state != SlotState::Acked;
        self.group.profile.slots().filter(is_missing).collect()
    }

    /// The descriptor for the metadata record. Requires a quorum.
    fn stored(&self) -> Extent {
        assert!(self.acked() >= self.needed(), "D1: {} is not safe", self.id);
        let mut missing = self.unacked();
        if !missing.is_empty() && bug!("short-and-not-noted") {
            missing = SlotSet::EMPTY;
        }
        if !missing.is_empty() {
            metrics::counter!("ashlar_client_short_extents_total").increment(1);
        }
        self.descriptor(missing)
    }

    fn descriptor(&self, missing: SlotSet) -> Extent {
        Extent {
            id: self.id,
            pg: self.group.id,
            profile: self.group.profile,
            cell_bytes: self.geometry.cell_bytes(),
            length: self.geometry.length(),
            missing,
            ownership: Ownership::Owned,
            crc64: self.crc64,
        }
    }

    /// The descriptor for abandoning the extent. It lists no slot as missing, because any shard may
    /// have been stored.
    pub(crate) fn as_abandoned(&self) -> Extent {
        self.descriptor(SlotSet::EMPTY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;

    fn slot(state: SlotState) -> (SlotWriter, CellBody) {
        let (cells, queue) = mpsc::channel(QUEUED_CELLS);
        let progress = Progress::new(Host::real().clock, Arc::default());
        let end = ShardEnd::default();
        let body = CellBody::new(queue, end.clone(), progress.clone());
        cells.try_send(Cell(["ce", "ll"].map(Bytes::from).into())).expect("there is room");
        let (disk, late, abort) = (None, Duration::ZERO, None);
        (
            SlotWriter {
                state,
                disk,
                cells: Some(cells),
                crc: 7,
                end,
                progress,
                busy_at: None,
                late,
                abort,
            },
            body,
        )
    }

    #[tokio::test]
    async fn only_a_slot_that_is_not_given_up_ends_with_a_checksum() {
        let (mut open, body) = slot(SlotState::Open);
        open.end();
        let body = body.collect().await.expect("it is whole");
        assert_eq!(
            body.trailers().map(|trailers| trailers["x-ashlar-crc"].as_bytes()),
            Some(&b"00000007"[..])
        );
        assert_eq!(body.to_bytes(), "cell");

        let (mut given_up, body) = slot(SlotState::Missing);
        given_up.end();
        assert!(body.collect().await.is_err(), "its home keeps no part of the shard");
        let (dropped, body) = slot(SlotState::Open);
        drop(dropped);
        assert!(body.collect().await.is_err());
    }
}
