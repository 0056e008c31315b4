//! [`Store`], the public handle of one disk: opening, formatting, reads, writes and deletions.
//!
//! Reads run on disk threads. Writes and deletions are queued for the committer, and return once
//! they are durable.

pub(crate) mod health;
pub(crate) mod listing;
mod loan;
pub(crate) mod reader;
mod sparse;
mod trim;
pub(crate) mod write_behind;
pub(crate) mod writer;

use crate::checkpoint::increments::scan_bytes_max;
use crate::checkpoint::recovery::{self, BAD_PAGES_MAX};
use crate::commit::committer::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Committer, DELETE_KEYS_MAX};
use crate::commit::reclaim::Reclaimer;
use crate::config::StoreConfig;
use crate::device::activity::Activity;
use crate::device::buffer::{FRAME_BYTES, FramePool};
use crate::device::chores::{Chore, run_chores};
use crate::device::files::{Files, OPEN_MAX};
use crate::device::read_ahead::ReadAhead;
use crate::device::read_policy::Access;
use crate::device::transfers::Transfers;
use crate::device::visits::{Visits, no_answer};
use crate::engine::large::{HeaderWrite, LargeAllocator, Reservation};
use crate::engine::progress::Recovered;
use crate::engine::queue::{Answer, Job, Message, Work};
use crate::engine::readers::{Readers, Reading};
use crate::engine::scrub::{Damage, Scrub, ScrubProgress, ScrubStep};
use crate::engine::space::Recycled;
use crate::engine::{Core, Reached};
use crate::format::superblock::{SUPER_NAME, SuperFile};
use crate::format::{
    CHECKPOINT_DIR, Class, Kind, SMALL_SHARD_BYTES_END, Superblock, crc, large_span, small_span,
};
use crate::index::BUFFER_RECORDS;
use crate::index::cache::PageCache;
use crate::segment::entry::Entry;
use crate::segment::{FREE_DIR, SEGMENT_DIR, Segment};
use crate::shard::{ShardKey, ShardMeta};
use crate::{StoreError, checkpoint};
use ashlar_host::{Disk, Host, Monotonic, OpenMode};
use ashlar_types::{ClusterId, DiskId, NodeId, PgId, Slot};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use writer::{BEGIN_PATIENCE, FRAMES_MAX, ShardWriter, Target};

/// The file that is locked while the disk is open.
const LOCK_NAME: &str = "ashlar.lock";
/// The incarnation forms the high bits of a sequence, so no sequence is reused even if the records
/// of an earlier run were lost.
const NUMBERS_PER_INCARNATION_BITS: u32 = 40;
/// Chores that may wait for the helper thread.
const CHORES_MAX: usize = 64;
/// Concurrent index reads for one deletion.
const PREFETCHES_MAX: usize = 8;
/// How long a write waits for free space. The error must reach the gateway before that gives up on
/// the disk, after ten seconds. A new epoch also waits for the writes under the old one.
pub const ROOM_PATIENCE: Duration = Duration::from_secs(3);
/// The limit on writes that wait for space. Each holds less than 64 KiB, so 32 MiB in total.
pub(crate) const WAITERS_MAX: usize = 512;
/// The delay before an open retries after a read error. A cable or controller has been reset by
/// then.
const SECOND_LOOK_AFTER: Duration = Duration::from_secs(2);
/// A small segment holds at least two of the largest batches that its size allows.
const SMALL_SEGMENT_BYTES_MIN: u64 = 256 * 1024;
/// A longer read would occupy an async worker for too long, even from the page cache.
const CACHED_READ_BYTES_MAX: u64 = 1 << 20;
/// The read-ahead memory of a disk until [`Store::set_stream_memory`] is called: 32 MiB.
const STREAM_FRAMES_DEFAULT: usize = 128;
/// 96 MiB: two of the largest reads for each of six streams.
const STREAM_FRAMES_MAX: usize = 384;

/// The cluster and node that a disk belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

/// How full a disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The size of the file system.
    pub capacity: u64,
    /// The space left for shards, without the reserve.
    pub free: u64,
    /// How many shards there are.
    pub shards: u64,
    /// Whether the disk accepts writes: it is open and responsive, and no write has failed.
    pub writable: bool,
    /// Whether the last small shard was refused and still would not fit. The remaining free space
    /// is then usable only by large shards.
    pub refuses_small: bool,
}

/// The result of a durable write of a large shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    /// CRC-32C of its content.
    pub crc: u32,
}

/// A breakdown of a disk's space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Space {
    /// Small segments.
    pub small_segments: u64,
    /// The length of their files.
    pub small_bytes: u64,
    /// The part that live shards take.
    pub small_live_bytes: u64,
    /// Large segments.
    pub large_segments: u64,
    /// Their allocated length, including holes.
    pub large_bytes: u64,
    /// The part that live shards take.
    pub large_live_bytes: u64,
    /// Files kept for reuse as small segments.
    pub recycled_bytes: u64,
    /// Obsolete records that are still on the disk.
    pub dead_records: u64,
    /// Tombstones that are still needed: each marks a dead record.
    pub tombstones: u64,
    /// Space of large shards that is freed once its readers finish.
    pub waiting_bytes: u64,
    /// Freed since the open.
    pub reclaimed_bytes: u64,
    /// Moved by compaction since the open.
    pub moved_bytes: u64,
}

/// The store of one disk. Cheap to clone. If all clones are dropped without [`Store::close`], the
/// next open runs recovery.
#[derive(Clone)]
pub struct Store {
    pub(crate) core: Arc<Core>,
    queue: mpsc::Sender<Message>,
    /// The bytes that may wait in the queue.
    budget: Arc<Semaphore>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.core.disk)
    }
}

impl Store {
    /// Whether a directory holds no data: only `lost+found`, node files or an interrupted format.
    pub fn is_blank(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
        if !disk.exists(dir) {
            return Err(StoreError::Missing(dir.to_owned()));
        }
        let own = [LOCK_NAME, SEGMENT_DIR, FREE_DIR, CHECKPOINT_DIR, "lost+found"];
        let found = disk.list(dir).map_err(|e| StoreError::io("list", dir, &e))?;
        let is_own = |path: &PathBuf| own.iter().any(|name| path.ends_with(name));
        Ok(found.iter().all(|path| is_own(path) || is_node_file(path)))
    }

    /// The id of the disk in a directory, or `None` if it has no superblock. Fails for a disk of
    /// another cluster or node.
    pub fn held_in(
        disk: &dyn Disk,
        dir: &Path,
        owner: Owner,
    ) -> Result<Option<DiskId>, StoreError> {
        if !has_superblock(disk, dir)? {
            return Ok(None);
        }
        let found = SuperFile::open(disk, dir, true)?.now();
        check_owner(dir, &found, owner)?;
        Ok(Some(found.disk))
    }

    /// Opens a disk, or formats a directory that has none, and durably increments the incarnation.
    /// Skips a few unreadable pages. Blocks.
    pub fn open(host: &Host, config: StoreConfig, owner: Owner) -> Result<Self, StoreError> {
        Self::open_without(BAD_PAGES_MAX, host, config, owner, &BTreeMap::new())
    }

    /// As [`Store::open`], for a disk of a cluster. After a read error it waits and retries before
    /// it skips any page (D4). An image that is older than its entry in `known` is refused without
    /// being modified, so that it can never catch up.
    pub async fn open_known(
        host: &Host,
        config: &StoreConfig,
        owner: Owner,
        known: &BTreeMap<DiskId, Reached>,
    ) -> Result<Self, StoreError> {
        let open = |bad_pages_max| {
            let (opener, config, known) = (host.clone(), config.clone(), known.clone());
            host.tasks.run_blocking(move || {
                Self::open_without(bad_pages_max, &opener, config, owner, &known)
            })
        };
        match open(0).await {
            Err(StoreError::Unreadable(why)) => {
                tracing::warn!(
                    why,
                    "read error while opening a disk; retrying before skipping the unreadable data"
                );
                host.clock.sleep(SECOND_LOOK_AFTER).await;
                open(BAD_PAGES_MAX).await
            }
            opened => opened,
        }
    }

    /// Opens a disk, skipping up to `bad_pages_max` unreadable pages. Blocks.
    fn open_without(
        bad_pages_max: u64,
        host: &Host,
        mut config: StoreConfig,
        owner: Owner,
        known: &BTreeMap<DiskId, Reached>,
    ) -> Result<Self, StoreError> {
        let dir = config.dir.clone();
        let disk = host.disk.as_ref();
        if config.small_segment_bytes < SMALL_SEGMENT_BYTES_MIN {
            return Err(StoreError::BadConfig("a small segment must have at least 256 KiB"));
        }
        if !disk.exists(&dir) {
            return Err(match disk.responds(std::slice::from_ref(&dir)) {
                true => StoreError::Missing(dir),
                false => StoreError::Io(crate::error::NOT_RESPONDING.to_owned()),
            });
        }
        let lock = lock(disk, &dir)?;
        if !has_superblock(disk, &dir)? {
            match config.expects {
                Some(expected) => return Err(StoreError::NotMounted { dir, disk: expected }),
                None => format(host, &dir, owner)?,
            }
        }
        let mut superblock = SuperFile::open(disk, &dir, bad_pages_max > 0)?;
        let before = superblock.now();
        check_owner(&dir, &before, owner)?;
        let pool = Arc::new(FramePool::default());
        let files = Arc::new(Files::new(host.disk.clone(), host.clock.clone(), OPEN_MAX));
        let state = recovery::recover(disk, &files, &config, &before, &pool, bad_pages_max)?;
        let numbered = before.incarnation << NUMBERS_PER_INCARNATION_BITS;
        let found = Reached { superblock: before.sequence, record: state.highest.max(numbered) };
        if known.get(&before.disk).is_some_and(|known| found.is_behind(*known)) {
            return Err(StoreError::OldImage { dir, disk: before.disk });
        }
        // If the last superblock write was lost, records may have a later incarnation. Skip past
        // it.
        let used = state.highest >> NUMBERS_PER_INCARNATION_BITS;
        superblock.update(|now| {
            now.incarnation = now.incarnation.max(used) + 1;
            now.clean = false;
        })?;
        let incarnation = superblock.now().incarnation;
        let first = incarnation << NUMBERS_PER_INCARNATION_BITS;
        let small = last(&state.segments, Class::Small).filter(|_| state.found.clean);
        let active = last(&state.segments, Class::Large);
        let recycled = recycled(disk, &config.dir, before.disk, &state.segments)?;
        let usage = disk.usage(&dir).map_err(|e| StoreError::io("measure", &dir, &e))?;
        config.fit_to_disk(usage.total_bytes);
        let probe = disk.open(&dir.join(SUPER_NAME), OpenMode::Read);
        let holes_free_space = probe.map_or(true, |file| file.holes_free_space());
        let preallocated_bytes =
            active.as_ref().map_or(0, |segment: &Arc<Segment>| segment.bytes_left());
        let (chores, waiting) = mpsc::channel(CHORES_MAX);
        let scrub = Scrub::load(disk, &config.dir, before.disk);
        let core = Arc::new(Core {
            host: host.clone(),
            config,
            disk: before.disk,
            incarnation,
            index: RwLock::new(state.index),
            index_cache: PageCache::default(),
            maintenance: Mutex::default(),
            buffer_records: AtomicUsize::new(BUFFER_RECORDS),
            merge_bytes: AtomicU64::new(0),
            wants_checkpoint: AtomicBool::new(false),
            wants_trim: AtomicBool::new(false),
            trimmed_at: AtomicU64::new(0),
            holes_free_space,
            index_failed_at: Mutex::default(),
            sums: Mutex::new(state.sums),
            files,
            segments: Mutex::new(state.segments),
            allocator: Mutex::new(LargeAllocator { active, ..LargeAllocator::default() }),
            superblock: Mutex::new(superblock),
            pool,
            frames: Arc::new(Semaphore::new(FRAMES_MAX)),
            readers: Readers::default(),
            recent: Mutex::default(),
            read_policy: Mutex::default(),
            read_ahead: ReadAhead::default(),
            stream_frames: AtomicUsize::new(STREAM_FRAMES_DEFAULT),
            large_reads: Transfers::default(),
            large_writes: Transfers::default(),
            coalesces_writes: AtomicBool::new(false),
            recycled: Mutex::new(recycled),
            given_up: Mutex::default(),
            reclaimed: Mutex::default(),
            checkpointed: AtomicU64::new(0),
            checkpoint_bytes: AtomicU64::new(0),
            space_freed: watch::Sender::default(),
            waiters: Semaphore::new(WAITERS_MAX),
            refused_bytes: AtomicU64::new(0),
            chain: Mutex::new(state.chain),
            scan_bytes_max: scan_bytes_max(),
            chores,
            scrub: Mutex::new(scrub),
            scrub_file: Mutex::default(),
            visits: Visits::default(),
            activity: Activity::default(),
            reserve_turn: tokio::sync::Mutex::default(),
            sparse: Mutex::default(),
            usage: Mutex::new(usage),
            preallocated_bytes: AtomicU64::new(preallocated_bytes),
            figures: Mutex::default(),
            waker: OnceLock::new(),
            numbers: AtomicU64::new(first + 1),
            // Must not pass the torn records before their tombstones are durable, or a later
            // recovery would take them for acknowledged.
            acked: AtomicU64::new(if state.torn.is_empty() { first } else { state.acked }),
            writable: AtomicBool::new(true),
            failed: OnceLock::new(),
            probed: Mutex::default(),
            write_errors: AtomicU64::new(0),
            loans: AtomicUsize::new(0),
            lock: Mutex::new(Some(lock)),
            recovered: state.found,
        });
        for key in state.damaged {
            if let Some(entry) = core.find(key)? {
                core.note_damage(&entry, Damage::Content);
            }
        }
        // Drop the findings for shards that were replaced or deleted since the list was saved.
        core.prune_damage();
        let mut reclaimer = Reclaimer::new(state.dead_records, state.condemned);
        for segment in core.segments.lock().values() {
            reclaimer.look_at(segment.clone(), 0);
        }
        Self::start(core, small, reclaimer, waiting, &state.torn)
    }

    fn start(
        core: Arc<Core>,
        small: Option<Arc<Segment>>,
        reclaimer: Reclaimer,
        waiting: mpsc::Receiver<Chore>,
        torn: &[ShardKey],
    ) -> Result<Self, StoreError> {
        let (queue, messages) = mpsc::channel(BATCH_RECORDS_MAX);
        core.waker.set(queue.downgrade()).expect("a store is started once");
        let tasks = core.host.tasks.clone();
        let host = core.host.clone();
        let mut committer = Committer::new(core.clone(), messages, small, reclaimer);
        if !core.recovered.clean {
            core.reallocate_tail()?;
            core.end_small_segments()?;
            checkpoint::remove_others(&core);
        }
        if !core.recovered.clean && core.recovered.records > 0 {
            let settled = committer.settle_recovery(torn).now_or_never();
            settled.expect("nothing runs yet that it could wait for")?;
        }
        let is_on_disk = core.index.read().is_on_disk();
        if !is_on_disk && core.index.read().len() >= BUFFER_RECORDS {
            // An earlier release wrote the checkpoint. The index moves to disk in the background.
            core.request_checkpoint();
        }
        core.maintain_index();
        tasks.worker("store helper", Box::pin(run_chores(host, waiting)));
        tasks.worker("store commit", Box::pin(committer.run()));
        let budget = usize::try_from(BATCH_BYTES_MAX).expect("four MiB fit into memory");
        Ok(Self { core, queue, budget: Arc::new(Semaphore::new(budget)) })
    }

    /// Lets streamed content wait for more content and for its turn at the disk, so that writes are fewer and larger. Writers
    /// then need a runtime with timers.
    pub fn coalesce_writes(&self) {
        self.core.coalesces_writes.store(true, Ordering::Relaxed);
    }

    /// Sets the memory with which streams make their disk requests larger: two thirds for read-ahead and one third for write
    /// queues. The default is 48 MiB, and no more than 144 MiB is used.
    pub fn set_stream_memory(&self, bytes: u64) {
        let frames = usize::try_from(bytes / 3 * 2).unwrap_or(usize::MAX) / FRAME_BYTES;
        self.core.stream_frames.store(frames.min(STREAM_FRAMES_MAX), Ordering::Relaxed);
    }

    /// The id in its superblock.
    pub fn disk_id(&self) -> DiskId {
        self.core.disk
    }

    /// How often it has been opened.
    pub fn incarnation(&self) -> u64 {
        self.core.incarnation
    }

    /// The sequence of the newest durable record, which grows with each new write.
    pub fn newest_record(&self) -> u64 {
        self.core.acked()
    }

    /// Durably rewrites the superblock and returns the disk's progress, which no earlier image has
    /// reached.
    pub async fn advance(&self) -> Result<Reached, StoreError> {
        let core = self.core.clone();
        self.core.visits.run(&self.core.host, move || core.advance()).await?
    }

    /// Its directory.
    pub fn dir(&self) -> &Path {
        &self.core.config.dir
    }

    /// Statistics of the recovery at open.
    pub fn recovered(&self) -> Recovered {
        self.core.recovered
    }

    /// Why the open disk is unreliable, if it is: a failed write or probe, a hang, or
    /// [`Store::fails_reads`].
    pub fn why_suspect(&self) -> Option<String> {
        let unanswered = || self.core.visits.unanswered(&self.core.host);
        let failed = self.core.failed.get().cloned();
        failed
            .or_else(|| unanswered().map(|since| no_answer(since).to_string()))
            .or_else(|| self.core.probed.lock().read_error.clone())
            .or_else(|| self.core.probed.lock().write_error.clone())
            .or_else(|| self.core.files.bad_reads.why())
    }

    /// Whether reads keep failing in many places, so that the disk should be drained. It still
    /// accepts writes, because they work and there may be no other disk.
    pub fn fails_reads(&self) -> bool {
        self.core.files.bad_reads.why().is_some()
    }

    /// Whether the disk is hung, so that requests may never complete.
    pub fn is_silent(&self) -> bool {
        self.core.visits.unanswered(&self.core.host).is_some()
    }

    /// Whether the disk is saturated but makes progress, so that a slow request is worth waiting for.
    pub fn is_busy(&self) -> bool {
        let Core { host, visits, activity, .. } = self.core.as_ref();
        activity.is_busy(host.clock.as_ref(), visits.oldest(host))
    }

    /// Whether the disk has work and has completed none lately. It may be pausing or hung.
    pub fn is_stalled(&self) -> bool {
        let Core { host, visits, activity, .. } = self.core.as_ref();
        activity.is_stalled(host.clock.as_ref(), visits.oldest(host))
    }

    /// Asks the file system how full it is, for [`Store::usage`]. Fails with [`StoreError::NotMounted`] if the disk
    /// was wiped or unmounted, which writes to open files do not reveal.
    pub async fn measure(&self) -> Result<(), StoreError> {
        let core = self.core.clone();
        let measure = move || match has_vanished(&*core.host.disk, &core.config.dir) {
            true => Err(StoreError::NotMounted { dir: core.config.dir.clone(), disk: core.disk }),
            false => core.disk_usage(),
        };
        let measured = self.core.visits.run(&self.core.host, measure).await;
        measured.flatten().map(drop)
    }

    /// The free space that the metadata archive must leave. It may use the part of the reserve that the index does not need,
    /// and up to half of the reserve while it replaces a file by a smaller one.
    pub fn archive_floor_bytes(&self, is_shrinking: bool) -> u64 {
        let reserve = self.core.config.reserve_bytes;
        if is_shrinking { reserve / 2 } else { self.core.kept_bytes() - reserve / 16 }
    }

    /// The usage as last measured. Never waits for the disk.
    pub fn usage(&self) -> Usage {
        let facts = *self.core.usage.lock();
        let reserved = self.core.preallocated_bytes.load(Ordering::Relaxed);
        let index = self.core.index.read();
        let room = facts.free_bytes + self.core.recycled_bytes();
        let room = room.saturating_sub(self.core.kept_bytes());
        Usage {
            capacity: facts.total_bytes,
            free: room + reserved,
            shards: index.len() as u64,
            writable: self.core.takes_writes(),
            refuses_small: room < self.core.refused_bytes.load(Ordering::Relaxed),
        }
    }

    /// The space that live shards take. Neither waits for the disk nor visits its segments.
    pub fn live_bytes(&self) -> u64 {
        self.core.sums().bytes()
    }

    /// A breakdown of the disk's space.
    pub fn space(&self) -> Space {
        let figures = *self.core.figures();
        let mut space = Space {
            dead_records: figures.dead_records,
            tombstones: figures.tombstones,
            waiting_bytes: figures.waiting_bytes,
            reclaimed_bytes: figures.reclaimed_bytes,
            moved_bytes: figures.moved_bytes,
            ..Space::default()
        };
        space.recycled_bytes = self.core.recycled_bytes();
        let segments = self.core.segments.lock();
        for segment in segments.values() {
            match segment.header.class {
                Class::Small => {
                    space.small_segments += 1;
                    space.small_bytes += segment.file.len().unwrap_or_default();
                    space.small_live_bytes += segment.live_bytes();
                }
                Class::Large => {
                    space.large_segments += 1;
                    space.large_bytes += segment.taken().end;
                    space.large_live_bytes += segment.live_bytes();
                }
            }
        }
        space
    }

    /// Stores a small shard, and returns once it is durable. Writing identical content again
    /// succeeds.
    pub async fn put_small(&self, meta: ShardMeta, bytes: Bytes) -> Result<(), StoreError> {
        let reading = Reading::enter(&self.core);
        let known = self.core.fetch(meta.key).await?;
        self.put_over(known, reading, meta, bytes).await
    }

    /// Replaces a damaged small shard. A shard that was deleted in the meantime stays deleted.
    pub async fn mend_small(&self, meta: ShardMeta, bytes: Bytes) -> Result<(), StoreError> {
        let reading = Reading::enter(&self.core);
        match self.core.fetch(meta.key).await? {
            None => Ok(()),
            known => self.put_over(known, reading, meta, bytes).await,
        }
    }

    async fn put_over(
        &self,
        known: Option<Entry>,
        reading: Reading,
        meta: ShardMeta,
        bytes: Bytes,
    ) -> Result<(), StoreError> {
        if bytes.len() as u64 >= SMALL_SHARD_BYTES_END {
            return Err(StoreError::TooLong);
        }
        let meta = ShardMeta { length: bytes.len() as u64, ..meta };
        let replaces = match known {
            Some(known) => self.damaged(known, reading).await?,
            None => {
                // A write that waits for space must not hold a read guard, which would block
                // reclamation.
                drop(reading);
                None
            }
        };
        let crc = crc::checksum(&bytes);
        let put = || Work::Put { meta, bytes: bytes.clone(), crc, replaces };
        let stored = self.submit_when_space_allows(put).await;
        let refused_bytes = if stored == Err(StoreError::Full) { put().space_needed() } else { 0 };
        self.core.refused_bytes.store(refused_bytes, Ordering::Relaxed);
        stored.map(drop)
    }

    /// Starts a large shard of at most `meta.length` bytes, and reserves space for it.
    pub async fn begin(&self, meta: ShardMeta) -> Result<ShardWriter, StoreError> {
        let reading = Reading::enter(&self.core);
        let replaces = match self.core.fetch(meta.key).await? {
            Some(known) => match self.damaged(known.clone(), reading).await? {
                None => return Ok(ShardWriter::new(self.clone(), meta, Target::Compare(known))),
                damaged => damaged,
            },
            None => {
                drop(reading);
                None
            }
        };
        self.admit_writer().await?;
        let reservation = Arc::new(match self.core.try_reserve(meta) {
            Some(reservation) => reservation,
            None => self.reserve_or_wait(meta, HeaderWrite::Now).await?,
        });
        let target = Target::Fresh { reservation, replaces, moves: None };
        Ok(ShardWriter::new(self.clone(), meta, target))
    }

    /// As [`Store::begin`], for a sender that already has all of the content. A shard of up to 256 KiB then stays in memory and is
    /// written by the group commit, so only [`ShardWriter::commit`] reports a full disk.
    pub async fn begin_whole(&self, meta: ShardMeta) -> Result<ShardWriter, StoreError> {
        if meta.length > FRAME_BYTES as u64 || self.lookup(meta.key).await?.is_some() {
            return self.begin(meta).await;
        }
        self.admit_writer().await?;
        Ok(ShardWriter::new(self.clone(), meta, Target::Whole))
    }

    async fn admit_writer(&self) -> Result<(), StoreError> {
        if !self.core.takes_writes() {
            return Err(StoreError::NotWritable);
        }
        // If all frames are in use, refuse now rather than after part of the shard has arrived.
        self.core.frame_permit(BEGIN_PATIENCE).await.map(drop)
    }

    /// Reserves space for a large shard. On a full disk, waits for compaction.
    pub(crate) async fn reserve_or_wait(
        &self,
        meta: ShardMeta,
        header: HeaderWrite,
    ) -> Result<Reservation, StoreError> {
        if !self.core.takes_writes() {
            return Err(StoreError::NotWritable);
        }
        match self.reserve(meta, header).await {
            Err(StoreError::Full) => {
                // Add two small segments, for the rest of the active one and for the next moves.
                let wanted = large_span(meta.length) + 2 * self.core.config.small_segment_bytes;
                drop(self.submit_when_space_allows(|| Work::CheckSpace(wanted)).await);
                self.reserve(meta, header).await
            }
            reserved => reserved,
        }
    }

    async fn reserve(
        &self,
        meta: ShardMeta,
        header: HeaderWrite,
    ) -> Result<Reservation, StoreError> {
        let without_io =
            || (header == HeaderWrite::Deferred).then(|| self.core.try_reserve(meta))?;
        if let Some(reservation) = without_io() {
            return Ok(reservation);
        }
        let Core { host, visits, reserve_turn, coalesces_writes, .. } = self.core.as_ref();
        // The queue needs timers, which a caller that does not coalesce writes may lack.
        let _turn = match coalesces_writes.load(Ordering::Relaxed) {
            true => Some(visits.wait(host, reserve_turn.lock()).await?),
            false => None,
        };
        if let Some(reservation) = without_io() {
            return Ok(reservation);
        }
        let core = self.core.clone();
        let reserve = move || core.reserve(Kind::Shard, meta, header);
        self.core.visits.run(&self.core.host, reserve).await?
    }

    /// Returns the sequence of a record if it is damaged or unreadable, and so may be replaced.
    async fn damaged(&self, known: Entry, reading: Reading) -> Result<Option<u64>, StoreError> {
        let pool = self.core.pool.clone();
        let sequence = known.sequence;
        let core = self.core.clone();
        let is_damaged = move || {
            // Skip the read if the damage is known: a long shard takes seconds on a busy disk.
            let is_damaged = core.is_listed(&known) || known.verify(&pool).is_err();
            drop(reading);
            is_damaged
        };
        let is_damaged = self.core.visits.run(&self.core.host, is_damaged).await?;
        Ok(is_damaged.then_some(sequence))
    }

    /// Reads a part of a shard; every 64 KiB block that it touches is verified first.
    pub async fn read(&self, key: ShardKey, offset: u64, len: u64) -> Result<Bytes, StoreError> {
        // A series of cached reads would otherwise never yield.
        tokio::task::coop::consume_budget().await;
        let reading = Reading::enter(&self.core);
        let entry = self.core.fetch(key).await?.ok_or(StoreError::NotFound)?;
        let Core { host, visits, recent, pool, .. } = self.core.as_ref();
        let (range, now) = (entry.block_range(offset, len), host.clock.now());
        let is_recent = len <= CACHED_READ_BYTES_MAX && recent.lock().contains(range, now);
        let may_try = is_recent && visits.is_responsive(host);
        let bytes = match may_try.then(|| entry.read_cached(pool, offset, len)).flatten() {
            Some(bytes) => bytes,
            None => {
                let core = self.core.clone();
                // Callers that read a shard in parts rely on the kernel's readahead.
                let is_whole = offset == 0 && len == entry.meta.length;
                let is_direct = is_whole && core.choose_access(&entry, &(0..len)) == Access::Direct;
                let read = move || {
                    let direct = is_direct.then(|| core.read_whole_direct(&entry)).flatten();
                    let buffered = || {
                        core.transfer(len.min(entry.meta.length), || core.read(&entry, offset, len))
                    };
                    let bytes = direct.map_or_else(buffered, Ok);
                    drop(reading);
                    bytes
                };
                let bytes = visits.run(host, read).await??;
                if is_direct {
                    return Ok(bytes);
                }
                bytes
            }
        };
        if len > 0 {
            recent.lock().insert(range, now);
        }
        Ok(bytes)
    }

    /// Deletes a shard durably. Returns `false` if it did not exist.
    pub async fn delete(&self, key: ShardKey) -> Result<bool, StoreError> {
        let existed = self.submit_deletion(&[key]).await?;
        Ok(existed == [true])
    }

    /// Deletes shards durably, thousands per group commit. Returns, in the order of `keys`, whether
    /// each existed. Nothing is written for an absent key, and a repeated key is deleted once.
    pub async fn delete_many(&self, keys: &[ShardKey]) -> Vec<Result<bool, StoreError>> {
        let mut answers = Vec::with_capacity(keys.len());
        for some in keys.chunks(DELETE_KEYS_MAX) {
            match self.submit_deletion(some).await {
                Ok(existed) => answers.extend(existed.into_iter().map(Ok)),
                Err(error) => answers.extend(some.iter().map(|_| Err(error.clone()))),
            }
        }
        answers
    }

    /// Reads the index pages first, so that other commits do not wait for those seeks.
    async fn submit_deletion(&self, keys: &[ShardKey]) -> Answer {
        if self.core.index.read().is_on_disk() {
            let prefetch = |key| async move {
                if self.core.takes_writes() {
                    // The committer repeats the lookup and reports any error.
                    drop(self.core.fetch_row(key).await);
                }
            };
            stream::iter(keys.to_vec()).for_each_concurrent(PREFETCHES_MAX, prefetch).boxed().await;
        }
        self.submit(Work::Delete(keys.to_vec())).await
    }

    /// Verifies about `budget_bytes` of the next shards, and at least one piece. The caller sets
    /// the pace. The position survives a restart.
    pub async fn scrub_step(&self, budget_bytes: u64) -> ScrubStep {
        let mut step = ScrubStep::default();
        loop {
            let (core, left) = (self.core.clone(), budget_bytes - step.verified_bytes);
            let visit = self.core.visits.run(&self.core.host, move || core.scrub_visit(left));
            // A hung disk is scrubbed once it responds again.
            let Ok(Ok(next)) = visit.await else { return step };
            step.add(next);
            if step.is_pass_end || step.verified_bytes >= budget_bytes {
                return step;
            }
        }
    }

    /// The progress of the scrub.
    pub fn scrub_progress(&self) -> ScrubProgress {
        self.core.scrub_progress()
    }

    /// The shards that the scrub, a reader or recovery found damaged, and that were neither replaced nor deleted since.
    /// Putting one again replaces it.
    pub fn damaged_shards(&self) -> Vec<(ShardKey, Damage)> {
        self.core.damaged()
    }

    /// The slots that have shards on this disk. Cheap enough to call for every new cluster map.
    pub fn slots(&self) -> BTreeSet<(PgId, Slot)> {
        self.core.sums().slots()
    }

    /// Finishes queued writes, writes a checkpoint and marks the disk clean. Later writes are
    /// refused.
    pub async fn close(&self) {
        let (done, closed) = oneshot::channel();
        if self.queue.send(Message::Close(done)).await.is_ok() {
            // An error means that the committer has already closed.
            drop(closed.await);
        }
    }

    /// As [`Store::submit`], but on a full disk waits for compaction and retries. Fails with `Full`
    /// if no more space can be freed, too many writes are waiting, or the wait times out.
    async fn submit_when_space_allows(&self, work: impl Fn() -> Work) -> Answer {
        let until = self.core.host.clock.now() + ROOM_PATIENCE;
        let mut place = None;
        loop {
            // Subscribe first, so that no notification after the refusal is missed.
            let news = self.core.space_freed.subscribe();
            let answer = self.submit(work()).await;
            if answer != Err(StoreError::Full) {
                return answer;
            }
            place = place.or_else(|| self.core.waiters.try_acquire().ok());
            if place.is_none() || !self.wait_for_space(news, until).await {
                return answer;
            }
        }
    }

    /// Waits until `until` for the committer to report free space. Returns whether to retry.
    async fn wait_for_space(&self, mut news: watch::Receiver<bool>, until: Monotonic) -> bool {
        let host = &self.core.host;
        let max_wait = until - host.clock.now();
        if max_wait.is_zero() {
            return false;
        }
        tokio::select! {
            biased;
            told = news.changed() => told.is_ok() && *news.borrow(),
            // Shutdown waits for open requests, so end this one.
            () = host.shutdown.requested() => false,
            () = host.clock.sleep(max_wait) => false,
        }
    }

    /// Queues work for the committer, waiting if the queue is full, and returns its result.
    pub(crate) async fn submit(&self, work: Work) -> Answer {
        if self.core.visits.unanswered(&self.core.host).is_some() {
            return Err(StoreError::NotWritable);
        }
        let share = u32::try_from(work.small_bytes().max(small_span(0)));
        let share = share.expect("a piece of work is smaller than a batch");
        let permit = self.budget.clone().acquire_many_owned(share).await.ok();
        let (reply, answer) = oneshot::channel();
        let message = Message::Job(Job { work, reply, permit });
        self.queue.send(message).await.map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
    let path = dir.join(LOCK_NAME);
    disk.lock(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StoreError::InUse(dir.to_owned()),
        _ => StoreError::writing("lock", &path, dir, &error),
    })
}

/// Whether the superblock exists. Only `NotFound` counts as absence; other errors are returned.
fn has_superblock(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
    let path = dir.join(SUPER_NAME);
    match disk.open(&path, OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(StoreError::writing("open", &path, dir, &error)),
    }
}

/// An I/O error proves nothing, so each absence is confirmed.
fn has_vanished(disk: &dyn Disk, dir: &Path) -> bool {
    let (segments, is_absent) =
        (dir.join(SEGMENT_DIR), |e: io::Error| e.kind() == io::ErrorKind::NotFound);
    (!disk.exists(&dir.join(SUPER_NAME)) && has_superblock(disk, dir) == Ok(false))
        || (!disk.exists(&segments) && disk.list(&segments).is_err_and(is_absent))
}

/// Whether a node keeps this beside the shards. A running node may write it again just after its disk was wiped.
fn is_node_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_prefix =
        ["ashlar.", "cluster-map-", "master-key-"].iter().any(|start| name.starts_with(start));
    ["node", "node-copy", "archive"].contains(&&*name) || (has_prefix && name != SUPER_NAME)
}

/// Formats an empty directory. The superblock is written last, so an interrupted format restarts.
fn format(host: &Host, dir: &Path, owner: Owner) -> Result<(), StoreError> {
    let disk = host.disk.as_ref();
    for name in [SEGMENT_DIR, FREE_DIR, CHECKPOINT_DIR] {
        let path = dir.join(name);
        let made = disk.create_dir_all(&path).and_then(|()| disk.list(&path));
        let found = made.map_err(|e| StoreError::writing("create", &path, dir, &e))?;
        if !found.is_empty() {
            return Err(StoreError::NoSuperblock(dir.to_owned()));
        }
    }
    let first = Superblock {
        cluster: owner.cluster,
        disk: DiskId(host.random.next_u128()),
        node: owner.node,
        incarnation: 0,
        sequence: 0,
        checkpoint: 0,
        clean: false,
    };
    SuperFile::format(disk, dir, &first)
}

/// Lists the recycled files. If a crash left a file under both its names, it is still a segment,
/// and the recycled name is removed.
fn recycled(
    disk: &dyn Disk,
    dir: &Path,
    owner: DiskId,
    segments: &BTreeMap<u64, Arc<Segment>>,
) -> Result<Vec<Recycled>, StoreError> {
    let free = dir.join(FREE_DIR);
    let mut recycled = Vec::new();
    for path in disk.list(&free).map_err(|e| StoreError::io("list", &free, &e))? {
        let is_segment = match Segment::read_header(disk, &path, owner) {
            Ok(found) => found.is_some_and(|(header, _)| segments.contains_key(&header.generation)),
            // Removing this name is safe either way: the file is a segment or garbage.
            Err(_) => true,
        };
        if is_segment {
            let removed = disk.remove_file(&path).and_then(|()| disk.sync_dir(&free));
            removed.map_err(|e| StoreError::io("remove", &path, &e))?;
        } else {
            let length = disk.open(&path, OpenMode::Read).and_then(|file| file.len());
            let bytes = length.map_err(|e| StoreError::io("measure", &path, &e))?;
            recycled.push(Recycled { path, bytes });
        }
    }
    Ok(recycled)
}

fn check_owner(dir: &Path, found: &Superblock, owner: Owner) -> Result<(), StoreError> {
    let dir = dir.to_owned();
    if found.cluster != owner.cluster {
        return Err(StoreError::OtherCluster {
            dir,
            found: found.cluster,
            expected: owner.cluster,
        });
    }
    if found.node != owner.node {
        return Err(StoreError::OtherNode { dir, found: found.node, expected: owner.node });
    }
    Ok(())
}

fn last(segments: &BTreeMap<u64, Arc<Segment>>, class: Class) -> Option<Arc<Segment>> {
    segments.values().rev().find(|segment| segment.header.class == class).cloned()
}
