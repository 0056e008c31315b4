//! The state of an open disk, and the operations that its handles, committer and helper thread share.

mod bulk_reads;
pub(crate) mod indexing;
pub(crate) mod large;
mod pass_times;
pub(crate) mod progress;
pub(crate) mod queue;
pub(crate) mod readers;
pub(crate) mod scrub;
pub(crate) mod space;

use crate::StoreError;
use crate::config::StoreConfig;
use crate::device::activity::Activity;
use crate::device::buffer::FramePool;
use crate::device::chores::Chore;
use crate::device::files::Files;
use crate::device::probe::Probed;
use crate::device::read_ahead::ReadAhead;
use crate::device::read_policy::ReadPolicy;
use crate::device::recent::RecentReads;
use crate::device::transfers::Transfers;
use crate::device::visits::Visits;
use crate::format::PAGE;
use crate::format::superblock::SuperFile;
use crate::index::Index;
use crate::index::cache::PageCache;
use crate::index::sums::Sums;
use crate::segment::Segment;
use crate::segment::entry::{Condemned, Entry};
use ashlar_host::{DiskUsage, Host, Monotonic, TaskKind};
use ashlar_types::DiskId;
use bytes::Bytes;
use indexing::maintenance::Maintenance;
use large::LargeAllocator;
use parking_lot::{Mutex, MutexGuard, RwLock};
use progress::{Chain, Figures, Reclaimed, Recovered, Sparse};
use queue::Message;
use readers::Readers;
use scrub::{Damage, Scrub};
use space::Recycled;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// The progress of a disk, by which a stale image of it is detected (R10).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reached {
    /// The sequence of its superblock.
    pub superblock: u64,
    /// The sequence of its newest durable record.
    pub record: u64,
}

impl Reached {
    /// Whether this is a stale image. Both counters must be lower, because one lost write or page
    /// can set back either counter of the real disk.
    pub(crate) fn is_behind(self, known: Self) -> bool {
        self.superblock < known.superblock && self.record < known.record
    }
}

/// The state that all handles and threads of a store share.
pub(crate) struct Core {
    pub(crate) host: Host,
    pub(crate) config: StoreConfig,
    pub(crate) disk: DiskId,
    pub(crate) incarnation: u64,
    pub(crate) index: RwLock<Index>,
    pub(crate) index_cache: PageCache,
    /// Locked before the index.
    pub(crate) maintenance: Mutex<Maintenance>,
    /// [`crate::index::BUFFER_RECORDS`], except in tests.
    pub(crate) buffer_records: AtomicUsize,
    /// The space that a merge of all runs needs.
    pub(crate) merge_bytes: AtomicU64,
    /// A checkpoint is due regardless of the number of changes.
    pub(crate) wants_checkpoint: AtomicBool,
    /// The committer is to end its segments if they are mostly garbage.
    pub(crate) wants_trim: AtomicBool,
    /// The newest durable sequence at the last call of [`crate::Store::trim`].
    pub(crate) trimmed_at: AtomicU64,
    pub(crate) holes_free_space: bool,
    /// When a read of an index run last failed.
    pub(crate) index_failed_at: Mutex<Option<Monotonic>>,
    pub(crate) sums: Mutex<Sums>,
    pub(crate) files: Arc<Files>,
    pub(crate) segments: Mutex<BTreeMap<u64, Arc<Segment>>>,
    pub(crate) allocator: Mutex<LargeAllocator>,
    pub(crate) superblock: Mutex<SuperFile>,
    pub(crate) pool: Arc<FramePool>,
    /// Limits the frames that writers of large shards hold.
    pub(crate) frames: Arc<Semaphore>,
    pub(crate) readers: Readers,
    pub(crate) recent: Mutex<RecentReads>,
    pub(crate) read_policy: Mutex<ReadPolicy>,
    pub(crate) read_ahead: ReadAhead,
    /// The frames for read-ahead. Long write queues may take half as many again.
    pub(crate) stream_frames: AtomicUsize,
    pub(crate) large_reads: Transfers,
    pub(crate) large_writes: Transfers,
    /// See [`crate::Store::coalesce_writes`].
    pub(crate) coalesces_writes: AtomicBool,
    /// Recycled small segments, whose names are durable.
    pub(crate) recycled: Mutex<Vec<Recycled>>,
    /// Abandoned reservations, for the committer to free.
    pub(crate) given_up: Mutex<Vec<Condemned>>,
    /// The result of the helper's last reclamation, for the committer.
    pub(crate) reclaimed: Mutex<Option<Reclaimed>>,
    /// Records up to this sequence are reflected in a checkpoint that is durable.
    pub(crate) checkpointed: AtomicU64,
    /// The estimated size of the next checkpoint.
    pub(crate) checkpoint_bytes: AtomicU64,
    /// Notifies writers that were refused for lack of space: `true` to retry, `false` if no more
    /// space can be freed.
    pub(crate) space_freed: watch::Sender<bool>,
    /// Limits the writers that wait for space.
    pub(crate) waiters: Semaphore,
    /// The size of the last small shard if it was refused for lack of space, otherwise 0.
    pub(crate) refused_bytes: AtomicU64,
    /// The chain that the next incremental checkpoint extends. `None` until a new checkpoint starts
    /// one.
    pub(crate) chain: Mutex<Option<Chain>>,
    /// An incremental checkpoint is due when recovery would scan this many bytes.
    pub(crate) scan_bytes_max: AtomicU64,
    pub(crate) chores: mpsc::Sender<Chore>,
    pub(crate) scrub: Mutex<Scrub>,
    /// Held while either scrub file is written, so that older state never replaces newer state. The
    /// two files also share a temporary name.
    pub(crate) scrub_file: Mutex<()>,
    pub(crate) visits: Visits,
    pub(crate) activity: Activity,
    /// Held during a reservation that needs I/O. Others wait here, where their wait does not count as a hung disk operation.
    pub(crate) reserve_turn: tokio::sync::Mutex<()>,
    pub(crate) sparse: Mutex<Sparse>,
    /// The last measurement of the file system, so that usage queries never wait for the disk.
    pub(crate) usage: Mutex<DiskUsage>,
    /// The free space in the active large segment.
    pub(crate) preallocated_bytes: AtomicU64,
    pub(crate) figures: Mutex<Figures>,
    pub(crate) waker: OnceLock<mpsc::WeakSender<Message>>,
    /// The counter for sequences and generations.
    pub(crate) numbers: AtomicU64,
    pub(crate) acked: AtomicU64,
    pub(crate) writable: AtomicBool,
    /// Why the disk takes no more writes, once one has failed.
    pub(crate) failed: OnceLock<String>,
    pub(crate) probed: Mutex<Probed>,
    pub(crate) write_errors: AtomicU64,
    /// See [`crate::Store::lend_reserve`].
    pub(crate) loans: AtomicUsize,
    pub(crate) lock: Mutex<Option<Box<dyn Send + Sync>>>,
    pub(crate) recovered: Recovered,
}

impl Core {
    /// A new number, greater than any used on this disk before.
    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Everything up to this sequence is durable.
    pub(crate) fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    pub(crate) fn set_acked(&self, sequence: u64) {
        self.acked.store(sequence, Ordering::Relaxed);
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.writable.load(Ordering::Relaxed)
    }

    /// Whether the disk is writable and responsive, and passed its last write probe.
    pub(crate) fn takes_writes(&self) -> bool {
        self.is_writable()
            && self.visits.unanswered(&self.host).is_none()
            && self.probed.lock().write_error.is_none()
    }

    /// Runs a blocking read, write or sync, and records it as [`Activity`].
    pub(crate) fn transfer<T>(&self, bytes: u64, transfer: impl FnOnce() -> T) -> T {
        self.activity.track(self.host.clock.as_ref(), bytes, transfer)
    }

    /// Makes the disk read-only after a failed write or sync, because the state of the data in the
    /// kernel is then unknown.
    pub(crate) fn poison(&self, what: &str, path: &Path, error: &dyn std::fmt::Display) {
        self.writable.store(false, Ordering::Relaxed);
        self.write_errors.fetch_add(1, Ordering::Relaxed);
        // The committer notifies the writers that wait for space.
        self.wake();
        let why = format!("cannot {what} {}: {error}", path.display());
        if self.failed.set(why.clone()).is_err() {
            return;
        }
        metrics::counter!("ashlar_store_poisoned_total", "disk" => self.disk.to_string())
            .increment(1);
        tracing::error!(disk = %self.disk, why, "disk is now read-only after a write error; check or replace it");
    }

    /// Handles a failed write outside a batch: poisons the disk unless the error is harmless.
    pub(crate) fn write_failed(&self, what: &str, path: &Path, error: &io::Error) -> StoreError {
        if !StoreError::is_harmless(error) {
            self.poison(what, path, error);
        }
        StoreError::io(what, path, error)
    }

    /// Measures the file system and caches the result. Blocks.
    pub(crate) fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        let dir = &self.config.dir;
        let usage = self.host.disk.usage(dir).map_err(|e| StoreError::io("measure", dir, &e))?;
        *self.usage.lock() = usage;
        Ok(usage)
    }

    /// The size of the file system, as last measured.
    pub(crate) fn capacity(&self) -> u64 {
        self.usage.lock().total_bytes
    }

    /// The free space beyond the reserve, as last measured.
    pub(crate) fn last_spare_bytes(&self) -> u64 {
        self.usage.lock().free_bytes.saturating_sub(self.kept_bytes())
    }

    /// The space available to small segments: free space plus recycled files. Blocks.
    pub(crate) fn small_free_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.disk_usage()?.free_bytes + self.recycled_bytes())
    }

    pub(crate) fn recycled_bytes(&self) -> u64 {
        let recycled = self.recycled.lock();
        recycled.iter().map(|recycled| recycled.bytes).sum()
    }

    /// Rewrites the superblock with the next sequence. Blocks.
    pub(crate) fn advance(&self) -> Result<Reached, StoreError> {
        // Hold the directory lock, so that the next open cannot overlap this write.
        let lock = self.lock.lock();
        if lock.is_none() || !self.is_writable() {
            return Err(StoreError::NotWritable);
        }
        self.leave_reserve(PAGE)?;
        let record = self.acked();
        let mut superblock = self.superblock.lock();
        let updated = superblock.update(|_| {});
        updated.inspect_err(|error| {
            self.poison("change the superblock of", &self.config.dir, error);
        })?;
        Ok(Reached { superblock: superblock.now().sequence, record })
    }

    /// Stops writes and releases the directory lock.
    pub(crate) fn release(&self) {
        self.writable.store(false, Ordering::Relaxed);
        drop(self.lock.lock().take());
    }

    /// Wakes the committer to check the conditions that it waits for.
    pub(crate) fn wake(&self) {
        // If the queue is full, the committer wakes anyway.
        if let Some(queue) = self.waker.get().and_then(mpsc::WeakSender::upgrade) {
            drop(queue.try_send(Message::Wake));
        }
    }

    /// Runs `work` in a task, which is cancelled when the receiver of its result is dropped.
    pub(crate) fn spawn_owned<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut report, result) = oneshot::channel();
        let task = async move {
            tokio::select! {
                biased;
                () = report.closed() => {}
                output = work => drop(report.send(output)),
            }
        };
        self.host.tasks.spawn(TaskKind::Request(name), Box::pin(task));
        result
    }

    pub(crate) fn figures(&self) -> MutexGuard<'_, Figures> {
        self.figures.lock()
    }

    /// The index totals. Only the committer changes them, together with the index.
    pub(crate) fn sums(&self) -> MutexGuard<'_, Sums> {
        self.sums.lock()
    }

    pub(crate) fn request_checkpoint(&self) {
        self.wants_checkpoint.store(true, Ordering::Relaxed);
        self.wake();
    }

    /// Reads a part of a shard, and lists it for repair where it is damaged. Blocks.
    pub(crate) fn read(&self, entry: &Entry, offset: u64, len: u64) -> Result<Bytes, StoreError> {
        let bytes = entry.read(&self.pool, offset, len);
        if let Err(error @ (StoreError::Corrupt | StoreError::Io(_))) = &bytes {
            let noted = self.note_damage(entry, Damage::from(error.clone()));
            // The caller may act on the loss of this shard, so the finding must survive a restart.
            if noted.is_some_and(|(_, damage)| damage == Damage::Content) {
                self.save_scrub();
            }
        }
        bytes
    }
}
