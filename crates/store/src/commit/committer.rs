//! Group commit. The committer of a disk drains its queue, validates the jobs against the index,
//! writes them as one batch and syncs each touched segment once. Only then does it update the index
//! and reply (D1). No other thread changes the indexed shards, so a validation holds until the
//! batch is published.
//!
//! There is no timer: the next batch accumulates while one syncs, so batches grow with load.
//! Between batches the committer drives compaction, reclamation and checkpoints.

use super::compaction::{Compactor, FreeSpace};
use super::prefill::Prefill;
use super::reclaim::{Reclaimer, is_needed};
use super::small::SmallWriter;
use super::whole::{self, WHOLE_FRAMES_MAX, WholeRecord};
use crate::checkpoint::increments::{self, Capture, Changes};
use crate::device::activity::SYNC_BYTES;
use crate::device::chores::Chore;
use crate::device::visits::Visit;
use crate::engine::Core;
use crate::engine::large::Reservation;
use crate::engine::queue::{Answer, Filled, Job, Message, Work};
use crate::format::{
    HEADER_BYTES, Kind, PAGE, RecordHeader, Trailer, round_up, size, small_span, trailer_offset,
};
use crate::segment::Segment;
use crate::segment::entry::{Entry, Row};
use crate::{ShardKey, ShardMeta, StoreError, checkpoint};
use ashlar_types::bug;
use bytes::Bytes;
use metrics::{Counter, Histogram};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// The record limit of a batch and of the queue.
pub(crate) const BATCH_RECORDS_MAX: usize = 256;
/// The payload limit of a batch and of the queue.
pub(crate) const BATCH_BYTES_MAX: u64 = 4 << 20;
/// The key limit of one deletion. That many tombstones fill a quarter of a batch.
pub(crate) const DELETE_KEYS_MAX: usize = 8192;
const ZEROES: [u8; 4096] = [0; 4096];

/// A record to be written.
pub(crate) enum Act {
    Put {
        meta: ShardMeta,
        bytes: Bytes,
        crc: u32,
    },
    Commit(Box<Filled>),
    /// A tombstone, with the attributes of the deleted shard except its length.
    Tombstone(ShardMeta),
    /// A shard that compaction moves.
    Move {
        entry: Entry,
        bytes: Vec<u8>,
    },
    /// A tombstone that compaction moves.
    Keep {
        key: ShardKey,
        sequence: u64,
    },
}

/// A record in a batch, with its sequence and, once written, its position.
struct Item {
    act: Act,
    sequence: u64,
    /// The offset of the record header.
    offset: u64,
    segment: Option<Arc<Segment>>,
    /// The entry that it replaces or deletes.
    before: Option<Entry>,
}

/// A reply that is sent when the batch is durable.
struct Waiter {
    reply: oneshot::Sender<Answer>,
    permit: Option<OwnedSemaphorePermit>,
    answer: Vec<bool>,
}

/// The records of one group commit, and their replies.
#[derive(Default)]
struct Batch {
    items: Vec<Item>,
    waiters: Vec<Waiter>,
}

struct Measures {
    syncs: Counter,
    sync_seconds: Histogram,
    batch_records: Histogram,
    bytes: Counter,
    moved: Counter,
}

pub(crate) struct Committer {
    core: Arc<Core>,
    queue: mpsc::Receiver<Message>,
    small: SmallWriter,
    /// The writer for compaction. It is swapped with `small` while a batch of moves is written.
    moved: SmallWriter,
    large_prefill: Prefill,
    reclaimer: Reclaimer,
    compactor: Compactor,
    /// A job that did not fit into the previous batch.
    held: Option<Job>,
    /// Deletions that wait for compaction to free space.
    waiting: VecDeque<Job>,
    /// The records that no checkpoint covers yet.
    changes: Changes,
    /// Keys of torn records that no tombstone marks yet.
    torn: Vec<ShardKey>,
    /// The smallest request refused for lack of space since waiters were last notified.
    refused: Option<u64>,
    /// Times the current step of a commit.
    visit: Option<Visit>,
    measures: Measures,
}

impl Act {
    /// The space that the record takes in a small segment.
    pub(crate) fn small_bytes(&self) -> u64 {
        match self {
            Self::Put { meta, .. } => small_span(meta.length),
            Self::Move { entry, .. } => small_span(entry.meta.length),
            Self::Tombstone(_) | Self::Keep { .. } => small_span(0),
            Self::Commit(_) => 0,
        }
    }

    /// The payload that follows the header in a small segment.
    fn content(&self) -> &[u8] {
        match self {
            Self::Put { bytes, .. } => bytes,
            Self::Move { bytes, .. } => bytes,
            Self::Tombstone(_) | Self::Keep { .. } | Self::Commit(_) => &[],
        }
    }

    /// The kind, attributes and content CRC of the record.
    fn record(&self) -> (Kind, ShardMeta, u32) {
        match self {
            Self::Put { meta, crc, .. } => (Kind::Shard, *meta, *crc),
            Self::Commit(filled) => (filled.reservation.header.kind, filled.meta, filled.crc),
            Self::Tombstone(meta) => (Kind::Tombstone, ShardMeta { length: 0, ..*meta }, 0),
            Self::Move { entry, .. } => (Kind::Move, entry.meta, entry.crc),
            Self::Keep { key, .. } => (Kind::Tombstone, ShardMeta::unknown(*key), 0),
        }
    }

    fn reservation(&self) -> Option<&Reservation> {
        let Self::Commit(filled) = self else { return None };
        Some(&filled.reservation)
    }

    fn key(&self) -> ShardKey {
        match self {
            Self::Put { meta, .. } | Self::Tombstone(meta) => meta.key,
            Self::Commit(filled) => filled.meta.key,
            Self::Move { entry, .. } => entry.meta.key,
            Self::Keep { key, .. } => *key,
        }
    }

    /// The original sequence, for a record that compaction moves.
    fn kept_sequence(&self) -> Option<u64> {
        match self {
            Self::Move { entry, .. } => Some(entry.sequence),
            Self::Keep { sequence, .. } => Some(*sequence),
            Self::Commit(filled) => filled.moves.as_ref().map(|entry| entry.sequence),
            Self::Put { .. } | Self::Tombstone(_) => None,
        }
    }
}

impl Committer {
    pub(crate) fn new(
        core: Arc<Core>,
        queue: mpsc::Receiver<Message>,
        active: Option<Arc<Segment>>,
        reclaimer: Reclaimer,
    ) -> Self {
        let disk = core.disk.to_string();
        let measures = Measures {
            syncs: metrics::counter!("ashlar_store_syncs_total", "disk" => disk.clone()),
            sync_seconds: metrics::histogram!("ashlar_store_sync_seconds", "disk" => disk.clone()),
            batch_records: metrics::histogram!("ashlar_store_batch_records", "disk" => disk.clone()),
            bytes: metrics::counter!("ashlar_store_written_bytes_total", "disk" => disk.clone()),
            moved: metrics::counter!("ashlar_store_moved_bytes_total", "disk" => disk),
        };
        let (small, moved) = (SmallWriter::new(active), SmallWriter::new(None));
        let compactor = Compactor::new();
        let changes = Changes::new(&core);
        core.measure_checkpoint(&reclaimer.dead_records);
        Self {
            core,
            queue,
            small,
            moved,
            large_prefill: Prefill::default(),
            reclaimer,
            compactor,
            held: None,
            waiting: VecDeque::new(),
            changes,
            torn: Vec::new(),
            refused: None,
            visit: None,
            measures,
        }
    }

    /// Makes the result of recovery durable: tombstones for torn records, then a checkpoint. If the
    /// disk is too full, the tombstones join the first batch that fits, and the next start repeats
    /// the scan.
    pub(crate) async fn settle_recovery(&mut self, torn: &[ShardKey]) -> Result<(), StoreError> {
        self.torn = torn.to_vec();
        let mut batch = Batch::default();
        self.prepare(&mut batch)?;
        let buried =
            if batch.items.is_empty() { Ok(()) } else { self.write(&mut batch.items).await };
        let stored = buried.and_then(|()| {
            self.torn.clear();
            self.publish(batch);
            let capture = self.capture();
            checkpoint::store(&self.core, capture, false)
        });
        match stored {
            Err(StoreError::Full) => {
                tracing::warn!(
                    "the disk is too full for a checkpoint: the next start will repeat this recovery"
                );
                Ok(())
            }
            settled => settled,
        }
    }

    /// Does all index lookups for a batch before it is written, because publishing it must not fail.
    fn prepare(&self, batch: &mut Batch) -> Result<(), StoreError> {
        for item in &mut batch.items {
            if !matches!(item.act, Act::Keep { .. }) {
                item.before = self.core.find(item.act.key())?;
            }
        }
        self.add_torn_tombstones(batch)
    }

    /// Adds a tombstone for each torn record whose key is neither indexed nor rewritten by this
    /// batch. A moved tombstone does not count as a rewrite, because it is older than the torn
    /// record.
    fn add_torn_tombstones(&self, batch: &mut Batch) -> Result<(), StoreError> {
        if self.torn.is_empty() {
            return Ok(());
        }
        let anew = batch.items.iter().filter(|item| item.act.kept_sequence().is_none());
        let taken: BTreeSet<ShardKey> = anew.map(|item| item.act.key()).collect();
        let mut absent = BTreeSet::new();
        for &key in &self.torn {
            if !taken.contains(&key) && self.core.row(key)?.is_none() {
                absent.insert(key);
            }
        }
        let acts = absent.into_iter().map(|key| Act::Tombstone(ShardMeta::unknown(key))).collect();
        batch.add(acts, &self.core);
        Ok(())
    }

    /// Runs until the store is closed or dropped.
    pub(crate) async fn run(mut self) {
        loop {
            if self.core.wants_trim.swap(false, Ordering::Relaxed) {
                self.trim().await;
            }
            self.reclaim();
            if self.core.wants_checkpoint.load(Ordering::Relaxed) && self.core.is_writable() {
                self.save_index_if_due();
            }
            self.notify_refused();
            let waited = self.take_waiting();
            if !waited.is_empty() {
                self.commit(waited).await;
                self.compact(false).await;
                continue;
            }
            let first = match self.next().await {
                Ok(Message::Job(job)) => job,
                Ok(Message::Wake) => {
                    self.compactor.resume();
                    continue;
                }
                Ok(Message::Close(done)) => return self.close(done).await,
                Err(TryRecvError::Empty) => {
                    self.compact(true).await;
                    continue;
                }
                Err(TryRecvError::Disconnected) => return,
            };
            let (batch, close) = self.gather(first);
            self.commit(batch).await;
            if let Some(done) = close {
                self.drain().await;
                return self.close(done).await;
            }
            self.compact(false).await;
        }
    }

    /// Hands the active segments of an idle disk to compaction, if they are mostly garbage.
    async fn trim(&mut self) {
        for writer in [&mut self.small, &mut self.moved] {
            // After an error the disk is read-only, which the next write reports.
            if let Ok(Some(ended)) = writer.end_if_garbage(&self.core).await {
                self.reclaimer.look_at(ended, 0);
                self.compactor.hurry(&self.core);
                // Tombstones are kept until a checkpoint reflects them.
                self.core.request_checkpoint();
            }
        }
    }

    /// The next message. Waits only if compaction has no work.
    async fn next(&mut self) -> Result<Message, TryRecvError> {
        if let Some(job) = self.held.take() {
            return Ok(Message::Job(job));
        }
        if self.compactor.has_work(&self.core) {
            return self.queue.try_recv();
        }
        tokio::select! {
            biased;
            message = self.queue.recv() => message.ok_or(TryRecvError::Disconnected),
            Ok(_) = self.core.chores.reserve(), if self.reclaimer.awaits_helper() => Ok(Message::Wake),
        }
    }

    /// Collects queued jobs up to the batch limits. A key appears at most once in a batch.
    fn gather(&mut self, first: Job) -> (Vec<Job>, Option<oneshot::Sender<()>>) {
        let mut bytes = first.work.small_bytes();
        let room =
            batch_bytes_max(bytes, self.small.bytes_left(), self.core.config.small_segment_bytes);
        let mut keys: BTreeSet<ShardKey> = first.work.keys().iter().copied().collect();
        let mut whole_frames = first.work.whole_frames();
        let mut batch = vec![first];
        while batch.len() < BATCH_RECORDS_MAX && whole_frames < WHOLE_FRAMES_MAX {
            match self.queue.try_recv() {
                Ok(Message::Job(job)) => {
                    bytes += job.work.small_bytes();
                    if bytes > room || job.work.keys().iter().any(|key| keys.contains(key)) {
                        self.held = Some(job);
                        break;
                    }
                    keys.extend(job.work.keys());
                    whole_frames += job.work.whole_frames();
                    batch.push(job);
                }
                Ok(Message::Wake) => self.compactor.resume(),
                Ok(Message::Close(done)) => return (batch, Some(done)),
                Err(_) => break,
            }
        }
        (batch, None)
    }

    /// Closes the queue and commits the remaining jobs.
    async fn drain(&mut self) {
        self.queue.close();
        loop {
            let next =
                self.held.take().map_or_else(|| self.queue.try_recv(), |j| Ok(Message::Job(j)));
            match next {
                Ok(Message::Job(job)) => {
                    let (batch, _) = self.gather(job);
                    self.commit(batch).await;
                }
                Ok(Message::Wake | Message::Close(_)) => {}
                Err(_) => return,
            }
        }
    }

    async fn commit(&mut self, jobs: Vec<Job>) {
        self.visit = Some(self.core.visits.enter(&self.core.host));
        let jobs = self.hold_back(jobs);
        if !self.waiting.is_empty() {
            // The wake-up for the compaction that they wait for may have been lost to a full queue.
            self.compactor.resume();
        }
        let batch = self.validate(jobs);
        if !batch.items.is_empty() {
            let bytes = batch.items.iter().map(|item| item.act.small_bytes()).sum();
            self.compactor.give_way(bytes);
            // A batch takes whole pages, so a single deletion leaves mostly garbage.
            self.compactor.note(round_up(bytes, PAGE));
            self.carry_out(batch).await;
        }
        self.visit = None;
    }

    /// Each write of a batch may wait behind streams. Their total time must not make the disk look hung.
    fn renew_visit(&mut self) {
        if let Some(visit) = &mut self.visit {
            *visit = self.core.visits.enter(&self.core.host);
        }
    }

    /// Defers the deletions if there is no space for their tombstones. Returns the jobs that can
    /// run.
    fn hold_back(&mut self, jobs: Vec<Job>) -> Vec<Job> {
        let deletes = |job: &Job| matches!(job.work, Work::Delete(_));
        let bytes: u64 =
            jobs.iter().filter(|job| deletes(job)).map(|job| job.work.small_bytes()).sum();
        if bytes == 0 || bytes <= self.deletion_budget() {
            return jobs;
        }
        let (held, others) = jobs.into_iter().partition(deletes);
        self.waiting.extend::<Vec<Job>>(held);
        others
    }

    /// The space available to tombstones. While compaction can still free space, its share is
    /// excluded: otherwise deletions could take the last page, and no space could ever be freed.
    fn deletion_budget(&self) -> u64 {
        let may_come = self.reclaimer.is_running() || self.compactor.may_free_space(&self.core);
        if !may_come || !self.core.is_writable() {
            return u64::MAX;
        }
        let allocated = self.small.prefilled_bytes() + self.moved.prefilled_bytes();
        let all = self.core.small_free_bytes().unwrap_or(u64::MAX).saturating_add(allocated);
        all.saturating_sub(self.compactor.claims(&self.core)) / PAGE * PAGE
    }

    /// Takes the deferred deletions that now fit.
    fn take_waiting(&mut self) -> Vec<Job> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let room = self.deletion_budget().min(BATCH_BYTES_MAX);
        let (mut jobs, mut bytes, mut keys) = (Vec::new(), 0, BTreeSet::new());
        while let Some(job) = self.waiting.front() {
            bytes += job.work.small_bytes();
            let is_twice = job.work.keys().iter().any(|key| keys.contains(key));
            if bytes > room || is_twice || jobs.len() == BATCH_RECORDS_MAX {
                break;
            }
            keys.extend(job.work.keys().iter().copied());
            jobs.extend(self.waiting.pop_front());
        }
        jobs
    }

    /// Writes one batch of moves, apart from client batches so that no reply waits for it. It goes
    /// to the compaction segment or, if there is no space for one, to the clients' segment.
    /// `is_idle` means that no client job is queued.
    async fn compact(&mut self, is_idle: bool) {
        if !self.compactor.has_work(&self.core) {
            return;
        }
        let _visit = self.core.visits.enter(&self.core.host);
        let free = self.core.small_free_bytes().unwrap_or_default();
        let spare = self.spare_of(free).saturating_sub(self.refused.unwrap_or_default());
        let (own, shared) = (self.moved.bytes_left(), self.small.bytes_left());
        let allocated = [&self.moved, &self.small].map(SmallWriter::prefilled_bytes);
        let (spare, awaits_segment) = (spare + allocated[0], self.reclaimer.awaits_segment());
        let room = FreeSpace { free, spare, own, shared, allocated, awaits_segment };
        let is_idle = is_idle || !self.waiting.is_empty();
        let moves = self.compactor.step(&self.core, &self.reclaimer.dead_records, &room, is_idle);
        if moves.is_empty() {
            return;
        }
        let bytes = moves.iter().map(Act::small_bytes).sum::<u64>();
        let mut batch = Batch::default();
        batch.add(moves, &self.core);
        let is_apart = bytes <= own || room.has_another(&self.core.config);
        if is_apart {
            std::mem::swap(&mut self.small, &mut self.moved);
        } else if let Ok(Some(left)) = self.moved.end(&self.core) {
            // After an error the disk is read-only, which the next write reports.
            self.reclaimer.look_at(left, 0);
        }
        self.carry_out(batch).await;
        if is_apart {
            std::mem::swap(&mut self.small, &mut self.moved);
        }
    }

    /// Writes and syncs a batch, then publishes it and replies.
    async fn carry_out(&mut self, mut batch: Batch) {
        let prepared = self.prepare(&mut batch);
        // Poll both, so that a failed prefill in either segment fails this batch.
        let prefilled = self.small.poll_prefill(&self.core);
        let moved = self.moved.poll_prefill(&self.core);
        let written = match prepared.and(prefilled).and(moved) {
            Ok(()) => self.write(&mut batch.items).await,
            Err(error) => Err(error),
        };
        self.core.host.disk_time().await;
        match written {
            Ok(()) => {
                self.torn.clear();
                self.publish(batch);
            }
            Err(error) => {
                // If the file system has less space than it reports, waiting does not help.
                self.notify_waiting(error != StoreError::Full);
                batch.give_up(&error);
                self.compactor.give_up();
            }
        }
        self.small.prefill_ahead(&self.core);
        self.save_index_if_due();
    }

    /// Replies at once to jobs that fail or change nothing, and assigns sequences to the others.
    fn validate(&mut self, jobs: Vec<Job>) -> Batch {
        let needs_space = jobs.iter().any(|job| job.work.space_needed() > 0);
        let mut spare = if needs_space { self.spare() } else { 0 };
        let mut batch = Batch::default();
        for Job { work, reply, permit } in jobs {
            let wanted = work.space_needed();
            match self.validate_job(work, wanted > spare) {
                Ok((acts, answer)) if !acts.is_empty() => {
                    spare = spare.saturating_sub(wanted);
                    batch.add(acts, &self.core);
                    batch.waiters.push(Waiter { reply, permit, answer });
                }
                verdict => {
                    if matches!(verdict, Err(StoreError::Full)) {
                        self.refuse(wanted);
                    }
                    let waiter = Waiter { reply, permit, answer: Vec::new() };
                    waiter.answer(verdict.map(|(_, answer)| answer));
                }
            }
        }
        batch
    }

    /// Records a refusal for lack of space, and makes compaction run.
    fn refuse(&mut self, wanted: u64) {
        self.refused = Some(self.refused.map_or(wanted, |least| least.min(wanted)));
        self.compactor.hurry(&self.core);
    }

    /// Notifies refused writers when one of them fits, or when no more space can be freed.
    fn notify_refused(&mut self) {
        let Some(wanted) = self.refused else { return };
        // On a read-only disk the retry reports the error.
        if !self.core.is_writable() || self.spare() >= wanted {
            self.notify_waiting(true);
        } else if !self.reclaimer.is_busy() && !self.compactor.may_free_space(&self.core) {
            self.notify_waiting(false);
        }
    }

    fn notify_waiting(&mut self, has_space: bool) {
        self.refused = None;
        self.core.space_freed.send_replace(has_space);
    }

    /// Validates a job against the index. Returns the records to write and the reply.
    fn validate_job(&self, work: Work, is_full: bool) -> Result<(Vec<Act>, Vec<bool>), StoreError> {
        let verdict = match &work {
            _ if !self.core.is_writable() => Err(StoreError::NotWritable),
            Work::Put { meta, crc, replaces, .. } => self.validate_shard(meta, *crc, *replaces),
            Work::Commit(filled) => match &filled.moves {
                Some(entry) => self.is_current(entry),
                None => self.validate_shard(&filled.meta, filled.crc, filled.replaces),
            },
            Work::Delete(_) | Work::CheckSpace(_) => Ok(true),
        };
        match (verdict, work) {
            (Ok(true), Work::Put { .. } | Work::CheckSpace(_)) if is_full => Err(StoreError::Full),
            (Ok(true), Work::Put { meta, bytes, crc, .. }) => {
                Ok((vec![Act::Put { meta, bytes, crc }], Vec::new()))
            }
            (Ok(true), Work::Commit(filled)) => Ok((vec![Act::Commit(filled)], Vec::new())),
            (Ok(_), Work::Delete(keys)) => self.validate_delete(&keys),
            // Dropping a reservation here releases its space.
            (verdict, _) => verdict.map(|_| (Vec::new(), Vec::new())),
        }
    }

    /// Whether a shard must be written. `false` if identical content exists, or if the damaged
    /// record that it replaces has been deleted.
    fn validate_shard(
        &self,
        meta: &ShardMeta,
        crc: u32,
        replaces: Option<u64>,
    ) -> Result<bool, StoreError> {
        match self.core.row(meta.key)? {
            Some(known) if replaces != Some(known.sequence) => {
                let is_same = known.meta.length == meta.length && known.crc == crc;
                if is_same { Ok(false) } else { Err(StoreError::Conflict) }
            }
            // Deleted during the repair. A new copy would never be deleted.
            None if replaces.is_some() => Ok(false),
            Some(_) | None => Ok(true),
        }
    }

    /// Whether the index still has this record at this position.
    fn is_current(&self, entry: &Entry) -> Result<bool, StoreError> {
        let shown = self.core.find(entry.meta.key)?;
        Ok(shown.is_some_and(|shown| {
            (shown.sequence, shown.place()) == (entry.sequence, entry.place())
        }))
    }

    /// Returns a tombstone for each distinct key that exists, and which keys existed.
    ///
    /// An absent key needs none: any record of it on the disk, even a torn one, is already hidden
    /// by a tombstone that outlives it. The exception is a record that no open could read. If it
    /// becomes readable, it is an orphan, which the audit finds.
    fn validate_delete(&self, keys: &[ShardKey]) -> Result<(Vec<Act>, Vec<bool>), StoreError> {
        let mut buried = BTreeSet::new();
        let (mut acts, mut existed) = (Vec::new(), Vec::with_capacity(keys.len()));
        for key in keys {
            let is_first = buried.insert(*key);
            let known = self.core.row(*key)?.filter(|_| is_first).map(|entry| entry.meta);
            existed.push(known.is_some());
            acts.extend(known.map(Act::Tombstone));
        }
        Ok((acts, existed))
    }

    /// The space available to small shards, without the reserve for tombstones, compaction and the
    /// next checkpoint.
    fn spare(&self) -> u64 {
        self.spare_of(self.core.small_free_bytes().unwrap_or(u64::MAX))
    }

    fn spare_of(&self, free: u64) -> u64 {
        let room = free.saturating_add(self.small.prefilled_bytes());
        room.saturating_sub(self.core.shard_floor_bytes())
    }

    async fn write(&mut self, items: &mut [Item]) -> Result<(), StoreError> {
        let mut touched = BTreeMap::new();
        if let Some(segment) = self.write_small(items).await? {
            touched.insert(segment.header.generation, segment);
        }
        let mut records = Vec::new();
        for item in items.iter_mut() {
            if let Act::Commit(filled) = &mut item.act {
                let segment = filled.reservation.segment.clone();
                let trailer = self.trailer(filled, item.sequence);
                self.measures.bytes.increment(filled.meta.length + trailer.len() as u64);
                let reservation = filled.reservation.clone();
                match filled.content.take() {
                    Some(content) => records.push(WholeRecord { reservation, content, trailer }),
                    None => {
                        self.write_trailer(&reservation, &trailer)?;
                        self.renew_visit();
                    }
                }
                item.offset = filled.reservation.header.offset;
                item.segment = Some(segment.clone());
                if !bug!("large-shard-without-sync") {
                    touched.insert(segment.header.generation, segment);
                }
            }
        }
        let pool = self.core.pool.clone();
        whole::write(&pool, records, || self.renew_visit())?;
        let large: Vec<_> = items.iter().filter_map(|item| item.act.reservation()).collect();
        self.large_prefill.extend(&self.core, &large)?;
        let began = self.core.host.clock.now();
        for segment in touched.values() {
            self.sync(segment)?;
            self.renew_visit();
        }
        self.large_prefill.record_sync(self.core.host.clock.now() - began);
        let last = items.iter().map(|item| item.sequence).max().unwrap_or_default();
        self.core.set_acked(last.max(self.core.acked()));
        self.measures
            .batch_records
            .record(f64::from(u32::try_from(items.len()).unwrap_or(u32::MAX)));
        Ok(())
    }

    /// Writes all small records with one system call.
    async fn write_small(
        &mut self,
        items: &mut [Item],
    ) -> Result<Option<Arc<Segment>>, StoreError> {
        let used: u64 = items.iter().map(|item| item.act.small_bytes()).sum();
        if used == 0 {
            return Ok(None);
        }
        let bytes = round_up(used, PAGE);
        let (segment, start) = self.small.place(&self.core, bytes).await?;
        let mut at = start;
        let mut headers = Vec::with_capacity(items.len());
        for item in items.iter_mut().filter(|item| item.act.small_bytes() > 0) {
            headers.push(self.small_header(item, &segment, at).encode(segment.seed));
            item.offset = at;
            item.segment = Some(segment.clone());
            at += item.act.small_bytes();
        }
        let mut slices = Vec::with_capacity(3 * headers.len() + 1);
        let small = items.iter().filter(|item| item.act.small_bytes() > 0);
        for (item, header) in small.zip(&headers) {
            let content = item.act.content();
            let pad = size(item.act.small_bytes()) - HEADER_BYTES - content.len();
            slices.extend([
                IoSlice::new(header),
                IoSlice::new(content),
                IoSlice::new(&ZEROES[..pad]),
            ]);
        }
        slices.push(IoSlice::new(&ZEROES[..size(bytes - used)]));
        slices.retain(|slice| !slice.is_empty());
        self.small.write(&self.core, &segment, &slices, start, start + bytes).await?;
        self.measures.bytes.increment(bytes);
        Ok(Some(segment))
    }

    fn small_header(&self, item: &Item, segment: &Segment, offset: u64) -> RecordHeader {
        let (kind, meta, crc) = item.act.record();
        RecordHeader {
            kind,
            meta,
            generation: segment.header.generation,
            sequence: item.sequence,
            offset,
            span: item.act.small_bytes(),
            acked: self.core.acked(),
            crc,
        }
    }

    fn trailer(&self, filled: &Filled, sequence: u64) -> Vec<u8> {
        let Reservation { segment, header, .. } = filled.reservation.as_ref();
        let trailer = Trailer {
            generation: header.generation,
            reservation: header.sequence,
            sequence,
            length: filled.meta.length,
            offset: header.offset,
            acked: self.core.acked(),
            crc: filled.crc,
            blocks: filled.blocks.clone(),
        };
        trailer.encode(segment.seed)
    }

    /// Written like the content: a buffered write would lock the file, and so wait for all direct I/O on it.
    fn write_trailer(&self, reservation: &Reservation, bytes: &[u8]) -> Result<(), StoreError> {
        let at = trailer_offset(reservation.header.offset, reservation.header.meta.length);
        reservation.write_pages(&[IoSlice::new(&self.core.pool.pages_of(bytes))], at)
    }

    fn sync(&self, segment: &Segment) -> Result<(), StoreError> {
        let clock = &self.core.host.clock;
        let began = clock.now();
        let sync = || if bug!("shard-without-sync") { Ok(()) } else { segment.file.sync_data() };
        let synced = self.core.transfer(SYNC_BYTES, sync);
        self.measures.sync_seconds.record(clock.now() - began);
        self.measures.syncs.increment(1);
        if bug!("failed-sync-of-shards-counts") {
            return Ok(());
        }
        synced.map_err(|error| {
            self.core.poison("sync", &segment.path, &error);
            StoreError::io("sync", &segment.path, &error)
        })
    }

    /// Makes a durable batch visible in the index, then replies.
    fn publish(&mut self, mut batch: Batch) {
        for item in &batch.items {
            item.note(&mut self.changes);
        }
        let mut sums = self.core.sums();
        let mut index = self.core.index.write();
        let mut before: Vec<Entry> = Vec::new();
        for item in &mut batch.items {
            if let Some(entry) = item.before.take() {
                index.remove(Row::from(&entry));
                sums.lose(&entry.meta, entry.span());
                // A moved shard keeps its damage.
                if item.act.kept_sequence().is_none() {
                    self.core.forget_damage(entry.meta.key);
                }
                before.push(entry);
            }
            if let Some(entry) = item.entry() {
                entry.segment.gain(entry.span());
                sums.gain(&entry);
                index.insert(&entry);
            }
        }
        drop(index);
        drop(sums);
        let era = self.core.readers.end_era();
        for entry in before {
            entry.segment.lose(entry.span());
            self.reclaimer.add(&entry, era);
            self.compactor.note(entry.span());
        }
        for item in batch.items {
            self.settle(item, era);
        }
        for mut waiter in batch.waiters {
            let answer = std::mem::take(&mut waiter.answer);
            waiter.answer(Ok(answer));
        }
    }

    /// Updates the reclamation and compaction state for a published record.
    fn settle(&mut self, item: Item, era: u64) {
        if let Some(entry) = item.entry() {
            entry.unfilled(era).into_iter().for_each(|range| self.reclaimer.condemn(range));
        }
        let segment = item.segment.expect("what was written is in a segment");
        match item.act {
            Act::Put { .. } => {}
            Act::Commit(filled) => {
                filled.reservation.settle();
                match &filled.moves {
                    Some(entry) => self.note_moved(entry.span()),
                    None => self.compactor.note(filled.meta.length),
                }
            }
            Act::Tombstone(meta) => self.reclaimer.mark(meta.key, item.sequence, &segment),
            Act::Keep { key, sequence } => self.reclaimer.mark_again(key, sequence, &segment),
            Act::Move { entry, .. } => self.note_moved(entry.span()),
        }
    }

    fn note_moved(&self, bytes: u64) {
        self.measures.moved.increment(bytes);
        self.core.figures().moved_bytes += bytes;
    }

    /// Starts a checkpoint of the state between two batches.
    fn capture(&mut self) -> Capture {
        self.core.wants_checkpoint.store(false, Ordering::Relaxed);
        let index = self.core.index.write().freeze();
        self.changes.capture(&self.core, &self.reclaimer.dead_records, index)
    }

    /// Starts a checkpoint or an increment if one is due, to bound the scan after a crash. If the
    /// helper's queue is full, the next batch tries again.
    fn save_index_if_due(&mut self) {
        let is_due = self.changes.need_checkpoint(&self.core, &self.reclaimer.dead_records)
            || self.core.host.random.rarely("checkpoint-early");
        // Without space for it now, a later batch tries again.
        let next = self.core.checkpoint_bytes.load(Ordering::Relaxed);
        let is_checkpoint = is_due && self.core.leave_reserve(next).is_ok();
        if is_due && !is_checkpoint && self.core.index.read().is_on_disk() {
            // Buffered deletions keep space reserved, so there may be no next batch.
            self.core.wants_checkpoint.store(true, Ordering::Relaxed);
        }
        if !is_checkpoint && !self.changes.need_increment(&self.core) {
            return;
        }
        let Ok(chore) = self.core.chores.clone().try_reserve_owned() else { return };
        let core = self.core.clone();
        let save: Box<dyn FnOnce() -> Result<(), StoreError> + Send> = if is_checkpoint {
            let capture = self.capture();
            Box::new(move || {
                let stored = checkpoint::store(&core, capture, false);
                core.after_checkpoint();
                stored
            })
        } else {
            let unsaved = self.changes.take(&self.core);
            Box::new(move || increments::store(&core, &unsaved))
        };
        chore.send(Chore::Other(Box::new(move || {
            if let Err(error) = save() {
                tracing::warn!(%error, "the index could not be saved: recovery will take longer");
            }
        })));
    }

    /// Collects the helper's results, and gives it the next space to free.
    fn reclaim(&mut self) {
        if self.reclaimer.take_results(&self.core) {
            self.compactor.resume();
        }
        let dead_records = &self.reclaimer.dead_records;
        // Keep a segment that is still unwritten for the next moves.
        let is_over =
            |segment: &Segment| !is_needed(segment, dead_records) && segment.taken().end > PAGE;
        let left = self.moved.leave_if(is_over);
        left.into_iter().for_each(|segment| self.reclaimer.look_at(segment, 0));
        self.reclaimer.step(&self.core);
        let dead_records = &self.reclaimer.dead_records;
        self.core.measure_checkpoint(dead_records);
        let mut figures = self.core.figures();
        figures.dead_records = dead_records.copy_count() as u64;
        figures.tombstones = dead_records.needed();
        figures.waiting_bytes = self.reclaimer.waiting_bytes();
    }

    /// Waits until the helper has finished all queued work.
    async fn await_helper(&mut self) {
        let (done, all) = oneshot::channel();
        let last = Chore::Other(Box::new(move || done.send(()).unwrap_or_default()));
        if self.core.chores.send(last).await.is_ok() {
            // An error means that the helper has died, so it is idle too.
            all.await.unwrap_or_default();
        }
        self.reclaimer.take_results(&self.core);
    }

    /// Writes a final checkpoint and marks the disk clean, so that the next open needs no scan.
    async fn close(mut self, done: oneshot::Sender<()>) {
        self.queue.close();
        // Requests that wait for space fail with `Closed`.
        self.waiting.clear();
        self.notify_waiting(true);
        let settled = self.small.await_prefill(&self.core).await;
        let settled = settled.and(self.moved.await_prefill(&self.core).await);
        self.core.stop_index_maintenance();
        self.await_helper().await;
        self.core.end_reservations();
        // A failed disk is not marked clean, so the next open runs recovery.
        if settled.is_ok() && self.core.is_writable() {
            let capture = self.capture();
            if let Err(error) = checkpoint::store(&self.core, capture, true) {
                tracing::warn!(%error, "the disk was not closed cleanly: the next start recovers it");
            }
        }
        self.core.save_scrub();
        self.core.save_pass_times();
        self.core.release();
        if done.send(()).is_err() {
            tracing::debug!("disk closed after the caller stopped waiting");
        }
    }
}

impl Batch {
    /// Appends records and assigns their sequences. Moved records keep theirs.
    fn add(&mut self, acts: Vec<Act>, core: &Core) {
        self.items.extend(acts.into_iter().map(|act| {
            let sequence = act.kept_sequence().unwrap_or_else(|| core.next_number());
            Item { act, sequence, offset: 0, segment: None, before: None }
        }));
    }

    /// Fails all jobs. Their records may or may not be durable.
    fn give_up(self, error: &StoreError) {
        for waiter in self.waiters {
            waiter.answer(Err(error.clone()));
        }
    }
}

impl Waiter {
    fn answer(self, answer: Answer) {
        drop(self.permit);
        // The caller may have stopped waiting.
        drop(self.reply.send(answer));
    }
}

impl Item {
    /// Adds the durable record to the next incremental checkpoint.
    fn note(&self, changes: &mut Changes) {
        let segment = self.segment.as_ref().expect("what was written is in a segment");
        let (kind, meta, crc) = self.act.record();
        let (reserved, span) = match &self.act {
            Act::Commit(filled) => {
                let header = &filled.reservation.header;
                (header.meta.length, header.span)
            }
            Act::Put { .. } | Act::Tombstone(_) | Act::Move { .. } | Act::Keep { .. } => {
                (meta.length, self.act.small_bytes())
            }
        };
        let (generation, offset) = (segment.header.generation, self.offset);
        let row = Row { meta, generation, offset, reserved, sequence: self.sequence, crc };
        changes.note(kind, &row, span);
    }

    /// The entry that it adds to the index.
    fn entry(&self) -> Option<Entry> {
        let (meta, crc, reserved) = match &self.act {
            Act::Put { meta, crc, .. } => (*meta, *crc, meta.length),
            Act::Move { entry, .. } => (entry.meta, entry.crc, entry.reserved),
            Act::Commit(filled) => (filled.meta, filled.crc, filled.reservation.header.meta.length),
            Act::Tombstone(_) | Act::Keep { .. } => return None,
        };
        let segment = self.segment.clone().expect("what was written is in a segment");
        let (offset, sequence) = (self.offset, self.sequence);
        Some(Entry { meta, segment, offset, reserved, sequence, crc })
    }
}

/// The byte limit of a batch whose first job takes `first`, with `left` free in the active segment.
fn batch_bytes_max(first: u64, left: u64, segment_bytes: u64) -> u64 {
    let most = BATCH_BYTES_MAX.min(segment_bytes / 2);
    // A batch that does not fit would waste the rest of the segment, so stop at its end.
    if left > 0 && first <= left { most.min(left) } else { most }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Owner, Store, StoreConfig};
    use ashlar_host::{Disk, Host, SimDisk};
    use ashlar_types::{ClusterId, ExtentId, NodeId, SessionId, Slot};
    use std::path::Path;

    #[test]
    fn a_batch_ends_with_its_segment_but_not_where_that_has_ended_already() {
        let segment_bytes = 1 << 20;
        let room = |first, left| batch_bytes_max(first, left, segment_bytes);
        assert_eq!(room(PAGE, 3 * PAGE), 3 * PAGE);
        assert_eq!(room(4 * PAGE, 3 * PAGE), segment_bytes / 2, "it begins the next segment");
        assert_eq!(room(0, 0), segment_bytes / 2, "small shards go with a large one");
    }

    #[tokio::test]
    async fn l1_moves_go_on_for_deletions_that_kept_the_queue_too_full_for_their_news() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/disk")).unwrap();
        let host = Host::real().with_disk(Arc::new(disk.boot()));
        let owner = Owner { cluster: ClusterId(1), node: NodeId(1) };
        let store = Store::open(&host, StoreConfig::new("/disk"), owner).unwrap();
        disk.set_capacity(Some(0));
        // The helper wakes the store's own committer, never this one.
        let (_queue, messages) = mpsc::channel(1);
        let mut committer =
            Committer::new(store.core.clone(), messages, None, Reclaimer::default());
        committer.compactor = Compactor::awaiting_helper();
        let extent = ExtentId { session: SessionId(1), counter: 1 };
        let work = Work::Delete(vec![ShardKey { extent, slot: Slot(0) }]);
        let (reply, _answer) = oneshot::channel();
        committer.commit(vec![Job { work, reply, permit: None }]).await;
        assert_eq!(committer.waiting.len(), 1, "there is no room for it yet");
        assert!(committer.compactor.has_work(&committer.core));
    }
}
