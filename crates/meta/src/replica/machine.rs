//! A replica's Raft state machine: applies entries to the key-value store, and builds and installs
//! snapshots.
//!
//! [`Machine`] is the only writer of a range's rows; [`State`] is the part shared with readers and
//! background workers. All groups on a node share the store, which is written without syncing. An
//! entry's rows, log id and membership go in one atomic batch, so a crash loses only whole entries,
//! which are replayed. Applying runs on a blocking thread because the store can stall for about 100
//! ms.
//!
//! A split creates a child range that takes over its rows in place. Until the child has its own
//! snapshot, it can be rebuilt only from the parent's snapshot and log. The parent therefore
//! snapshots its children before replacing its own snapshot (R8).

use super::creation::{Created, Creation, Creations, NewReplica, Parted};
use super::marks::Marks;
use super::new_content::NewContent;
use super::range_state::{Effect, RangeState, Reader, recount, removable_spans, spans};
use super::tail::Tail;
use super::time::EntryTime;
use crate::changes::Subscribers;
use crate::codec::{
    Mark, batch_of, log_id_bytes, payload_bytes, read_log_id, read_stored_membership,
    stored_membership_bytes,
};
use crate::config::Versions;
use crate::raft::{
    ApplyResponder, Entry, EntryPayload, EntryResponder, LogId, OptionalSend, RaftOf,
    RaftSnapshotBuilder, RaftStateMachine, Results, Snapshot, SnapshotMeta, StoredMembership,
    Types,
};
use crate::storage::log::elapsed;
use crate::storage::snapshot::{
    Carried, Contents, Incoming, SnapshotError, SnapshotFile, Snapshots,
};
use ashlar_catalog::{CatalogError, KeySpan, OrderedMap, Recount, View, Writes, is_scanned};
use ashlar_host::{Host, Monotonic, Shutdown};
use ashlar_types::{DecodeError, INLINE_BYTES_MAX, RangeDescriptor, RangeId, bug};
use ashlar_wal::{Record, Wal};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use metrics::Histogram;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// The system row that holds the applied log id and the membership.
const APPLIED_FIELD: u8 = b'a';
/// Entries that are applied in one visit to a blocking thread.
const APPLY_STEP: usize = 64;
/// The delay before retrying a failed snapshot.
const BUILD_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Rows that are removed in one batch when a range is replaced.
const REMOVE_STEP: usize = 1000;
/// A start installs a snapshot that is ahead of the store. From this size on, the store is synced first to avoid that.
const SYNCED_SNAPSHOT_BYTES: u64 = 1 << 20;
/// A deletion frees at most about this many times the size of its command.
const FREED_PER_LOG_BYTE: u64 = 256;

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

/// Whether the error indicates invalid rows, so that a retry would fail again.
fn is_contradiction(error: &CatalogError) -> bool {
    match error {
        CatalogError::Inconsistent(_)
        | CatalogError::Row(DecodeError::Empty { .. } | DecodeError::Malformed { .. }) => true,
        CatalogError::Map(_)
        | CatalogError::Row(DecodeError::Newer { .. })
        | CatalogError::ApplyVersion { .. } => false,
    }
}

/// Why a received snapshot was rejected.
#[derive(Debug)]
pub(crate) enum NotTaken {
    /// This node could not store it.
    Disk(SnapshotError),
    /// It is corrupt, or does not match its state hash.
    Damaged(String),
    /// It predates a split. The leader must build and send a newer one.
    Stale(String),
}

/// Whether a read has found an invalid row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Doubt {
    #[default]
    None,
    /// An invalid row was found, and the replica awaits a full scan.
    Open,
    /// The scan is done. Further invalid rows do not trigger another.
    Settled,
}

/// The state of a replica, shared between its state machine, readers and background workers.
pub(crate) struct State {
    pub(crate) host: Host,
    pub(crate) map: Arc<dyn OrderedMap>,
    pub(crate) snapshots: Snapshots,
    pub(crate) wal: Wal,
    pub(crate) range: RangeId,
    /// The descriptor with which the replica was created.
    first: RangeDescriptor,
    versions: Versions,
    /// The current apply version.
    apply_version: AtomicU32,
    /// Wakes one waiter after each applied entry.
    pub(crate) applied: Notify,
    /// Set when the replica's group is registered.
    pub(crate) subscribers: OnceLock<Subscribers>,
    /// The applied index at which the repair index was last found empty.
    pub(crate) repaired_at: AtomicU64,
    pub(crate) time: Arc<EntryTime>,
    /// The cluster time from which entries have expired rows to remove.
    next_expiry_ms: AtomicU64,
    /// Whether another range has been merged into this one.
    has_joined: AtomicBool,
    /// Whether the last merge may still have to be reported to the root.
    has_unreported_merge: AtomicBool,
    /// Set if the range's apply version is newer than this binary supports.
    outgrown: OnceLock<String>,
    /// Set if applying or loading found inconsistent rows, which would stop the range again.
    contradiction: OnceLock<String>,
    /// The applied descriptor. Updated after the corresponding rows are written.
    descriptor: Mutex<Arc<RangeDescriptor>>,
    newest: Mutex<Option<Arc<SnapshotFile>>>,
    /// Serialises snapshot builds, which share one temporary file name.
    building: Mutex<()>,
    /// When a snapshot build last failed.
    build_failed_at: Mutex<Option<Monotonic>>,
    /// The local replicas that were split from this range.
    children: Mutex<Vec<Weak<State>>>,
    /// Makes comparing with the newest snapshot and renaming atomic, so that a slow build cannot
    /// replace a newer snapshot installed in the meantime (R8).
    publishing: Mutex<()>,
    /// Bytes of entries applied since the newest snapshot.
    pub(crate) log_bytes: AtomicU64,
    pub(crate) new_content: NewContent,
    /// A high estimate of the bytes that became obsolete since `reclaim` last measured the range.
    pub(crate) churn_bytes: AtomicU64,
    reader: Mutex<Option<Reader>>,
    /// The state hashes after recently applied entries.
    marks: Mutex<Marks>,
    /// The state was copied from another replica. It does not count towards a majority of hashes
    /// until all voters have agreed on it once.
    copied: AtomicBool,
    /// The rows are known not to match the state hash.
    mismatch: AtomicBool,
    /// No correct copy exists, so the replica continues with the mismatching rows.
    accepts_mismatch: AtomicBool,
    /// Whether reads have found invalid rows.
    doubt: Mutex<Doubt>,
    /// Receives applied entries while this replica is being archived.
    pub(crate) archive_tail: Mutex<Weak<Mutex<Tail>>>,
    apply_seconds: Histogram,
}

/// A group's last applied log id and membership.
pub(crate) type Applied = (Option<LogId>, StoredMembership);

fn applied_key(range: RangeId) -> Vec<u8> {
    ashlar_catalog::system_key(range, APPLIED_FIELD)
}

fn applied_value(last: LogId, membership: &StoredMembership) -> Vec<u8> {
    let mut value = log_id_bytes(last).to_vec();
    value.extend(stored_membership_bytes(membership));
    value
}

/// Reads the applied log id of `range` and its encoded membership.
fn applied_row(view: &dyn View, range: RangeId) -> io::Result<Option<(LogId, Bytes)>> {
    let Some(value) = view.get(&applied_key(range)).map_err(failed)? else { return Ok(None) };
    let mut value = Bytes::from(value);
    if value.len() < 17 {
        return Err(io::Error::other("the applied-index row is truncated"));
    }
    let last = read_log_id(value.split_to(17))?;
    Ok(Some((last, value)))
}

/// How far `range` has been applied in a view.
pub(crate) fn read_applied(view: &dyn View, range: RangeId) -> io::Result<Applied> {
    match applied_row(view, range)? {
        Some((last, membership)) => Ok((Some(last), read_stored_membership(membership)?)),
        None => Ok((None, StoredMembership::default())),
    }
}

/// Deletes the applied log id, so that the range's rows are removed when it next opens.
fn forget_applied(map: &dyn OrderedMap, range: RangeId) -> io::Result<()> {
    let mut writes = Writes::default();
    writes.remove(applied_key(range));
    map.write(writes).map_err(failed)
}

/// Deletes a range's applied log id, then its rows.
pub(crate) fn forget_rows(map: &dyn OrderedMap, first: &RangeDescriptor) -> io::Result<()> {
    forget_applied(map, first.id)?;
    remove_all_rows(map, first)
}

/// Deletes the rows of a range that has no applied log id. The stored descriptor takes precedence
/// over `first`, because keys split off since then belong to a child.
fn remove_all_rows(map: &dyn OrderedMap, first: &RangeDescriptor) -> io::Result<()> {
    remove_spans(map, removable_spans(&*map.view(), first).map_err(failed)?)
}

pub(crate) fn remove_spans(map: &dyn OrderedMap, spans: Vec<KeySpan>) -> io::Result<()> {
    spans.into_iter().try_for_each(|(from, to)| remove_rows(map, from, to.as_deref()))
}

fn remove_rows(map: &dyn OrderedMap, mut from: Vec<u8>, to: Option<&[u8]>) -> io::Result<()> {
    loop {
        let mut writes = Writes::default();
        let view = map.view();
        let scanned = view.scan_sizes(&from, to, &mut |key, _| {
            writes.remove(key.to_vec());
            if writes.0.len() < REMOVE_STEP {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        scanned.map_err(failed)?;
        let Some(last) = writes.0.keys().next_back().cloned() else { return Ok(()) };
        map.write(writes).map_err(failed)?;
        from = last;
    }
}

impl State {
    /// The state of a group, with its newest snapshot.
    pub(crate) fn open(
        host: &Host,
        map: Arc<dyn OrderedMap>,
        first: RangeDescriptor,
        snapshots: Snapshots,
        wal: Wal,
        versions: Versions,
    ) -> Result<Self, SnapshotError> {
        snapshots.remove_leftovers()?;
        let newest = snapshots.newest()?;
        Ok(Self::new(host, map, first, snapshots, wal, versions, newest))
    }

    /// As `open`, with a snapshot that is already open and may be unverified.
    pub(crate) fn new(
        host: &Host,
        map: Arc<dyn OrderedMap>,
        first: RangeDescriptor,
        snapshots: Snapshots,
        wal: Wal,
        versions: Versions,
        newest: Option<SnapshotFile>,
    ) -> Self {
        let is_wrong = |file: &SnapshotFile| file.is_verified && !file.is_right;
        let mismatch = AtomicBool::new(newest.as_ref().is_some_and(is_wrong));
        let newest = Mutex::new(newest.map(Arc::new));
        let log_bytes = wal.live_bytes(first.id);
        let is_copy = snapshots.is_copy();
        Self {
            host: host.clone(),
            map,
            snapshots,
            wal,
            range: first.id,
            descriptor: Mutex::new(Arc::new(first.clone())),
            first,
            versions,
            apply_version: AtomicU32::new(0),
            applied: Notify::new(),
            subscribers: OnceLock::new(),
            repaired_at: AtomicU64::new(u64::MAX),
            time: Arc::new(EntryTime::new(host)),
            next_expiry_ms: AtomicU64::new(u64::MAX),
            has_joined: AtomicBool::new(false),
            has_unreported_merge: AtomicBool::new(false),
            outgrown: OnceLock::new(),
            contradiction: OnceLock::new(),
            newest,
            building: Mutex::default(),
            build_failed_at: Mutex::default(),
            children: Mutex::default(),
            publishing: Mutex::default(),
            log_bytes: AtomicU64::new(log_bytes),
            new_content: NewContent::default(),
            churn_bytes: AtomicU64::new(log_bytes * FREED_PER_LOG_BYTE),
            reader: Mutex::default(),
            marks: Mutex::default(),
            copied: AtomicBool::new(is_copy),
            mismatch,
            accepts_mismatch: AtomicBool::new(false),
            doubt: Mutex::default(),
            archive_tail: Mutex::default(),
            apply_seconds: metrics::histogram!("ashlar_raft_apply_seconds"),
        }
    }

    /// The range's applied epoch, interval and voters.
    pub(crate) fn descriptor(&self) -> Arc<RangeDescriptor> {
        self.descriptor.lock().clone()
    }

    /// The current apply version.
    pub(crate) fn apply_version(&self) -> u32 {
        self.apply_version.load(Ordering::Relaxed)
    }

    /// Whether the next entry, of any kind, would remove expired rows.
    pub(crate) fn has_expired(&self) -> bool {
        self.next_expiry_ms.load(Ordering::Relaxed) <= self.time.after_next_entry()
    }

    pub(crate) fn next_expiry_ms(&self) -> u64 {
        self.next_expiry_ms.load(Ordering::Relaxed)
    }

    /// Whether another range has been merged into this one.
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Relaxed)
    }

    /// Whether the last merge may still have to be reported to the root.
    pub(crate) fn has_unreported_merge(&self) -> bool {
        self.has_unreported_merge.load(Ordering::Relaxed)
    }

    /// Converts the error, and records it if it is permanent: an unsupported apply version or
    /// inconsistent rows.
    fn noted<T>(&self, done: Result<T, CatalogError>) -> io::Result<T> {
        let lasting = match &done {
            Err(CatalogError::ApplyVersion { .. }) => Some(&self.outgrown),
            Err(error) if is_contradiction(error) => Some(&self.contradiction),
            Ok(_) | Err(_) => None,
        };
        if let (Some(known), Err(error)) = (lasting, &done) {
            // Keep the first error.
            let _first = known.get_or_init(|| error.to_string());
        }
        done.map_err(failed)
    }

    /// The inconsistency that stopped this replica, if any.
    pub(crate) fn contradiction(&self) -> Option<&str> {
        self.contradiction.get().map(String::as_str)
    }

    /// Why this binary cannot apply what comes next.
    pub(crate) fn outgrown(&self) -> Option<&str> {
        self.outgrown.get().map(String::as_str)
    }

    fn note_descriptor(&self, range_state: &RangeState) {
        self.apply_version.store(range_state.apply_version(), Ordering::Relaxed);
        self.time.note_applied(range_state.time_ms());
        self.next_expiry_ms.store(range_state.next_expiry_ms(), Ordering::Relaxed);
        let (has_joined, has_unreported_merge) = range_state.merges();
        self.has_joined.store(has_joined, Ordering::Relaxed);
        self.has_unreported_merge.store(has_unreported_merge, Ordering::Relaxed);
        let Some(applied) = range_state.descriptor() else { return };
        let mut known = self.descriptor.lock();
        if **known != *applied {
            *known = Arc::new(applied.clone());
        }
    }

    /// The newest snapshot. It was verified when it was written, but perhaps not since this start.
    pub(crate) fn newest(&self) -> Option<Arc<SnapshotFile>> {
        self.newest.lock().clone()
    }

    /// Reads the whole snapshot unless this process has already verified it. Blocking.
    pub(crate) fn verify_snapshot(&self) -> Result<(), SnapshotError> {
        let Some(pending) = self.newest().filter(|file| !file.is_verified) else { return Ok(()) };
        let verified = SnapshotFile::open(&*self.host.disk, &pending.path, self.range.0);
        let _one = self.publishing.lock();
        if self.newest().is_some_and(|replacement| replacement.is_verified) {
            return Ok(());
        }
        let verified =
            verified.inspect_err(|_| pending.has_failed.store(true, Ordering::Relaxed))?;
        self.check_own_snapshot(&verified);
        *self.newest.lock() = Some(Arc::new(verified));
        Ok(())
    }

    /// Whether the snapshot has failed verification and must be replaced.
    pub(crate) fn has_failed_snapshot(&self) -> bool {
        self.newest().is_some_and(|file| file.has_failed.load(Ordering::Relaxed))
    }

    /// For a child range, the metadata of a snapshot at its split, whether or not that file exists.
    /// Until the child has a snapshot, its parent's snapshot and log stand in for it, and its own
    /// log is not purged (R8).
    fn beginning(&self) -> Option<SnapshotMeta> {
        if self.wal.state(self.range).purged.is_some() {
            return None;
        }
        let created = Created::stored(&self.wal, self.range).ok()??;
        let origin = created.origin().filter(|origin| origin.inherited)?;
        let last_membership = origin.membership.clone();
        Some(SnapshotMeta { last_log_id: Some(origin.split), last_membership })
    }

    /// Whether a snapshot is being written.
    pub(crate) fn is_building(&self) -> bool {
        self.building.is_locked()
    }

    /// Whether the retry delay after a failed snapshot has passed.
    pub(crate) fn may_build(&self) -> bool {
        let build_failed_at = self.build_failed_at.lock();
        build_failed_at.is_none_or(|when| self.host.clock.now() - when >= BUILD_AGAIN_AFTER)
    }

    fn note_build_failure(&self, error: &io::Error) {
        tracing::warn!(range = %self.range, %error, "cannot write a snapshot; the log is kept until a retry succeeds");
        metrics::counter!("ashlar_raft_unbuilt_snapshots_total").increment(1);
        let now = self.host.clock.now();
        *self.build_failed_at.lock() = Some(now);
    }

    /// Registers a local replica that was split from this range.
    pub(crate) fn adopt(&self, child: &Arc<Self>) {
        let mut children = self.children.lock();
        children
            .retain(|known| known.strong_count() > 0 && !std::ptr::eq(known.as_ptr(), &**child));
        children.push(Arc::downgrade(child));
    }

    /// How far the range is applied here.
    pub(crate) fn applied(&self) -> io::Result<Option<LogId>> {
        Ok(read_applied(&*self.map.view(), self.range)?.0)
    }

    /// Ensures that the range has its own snapshot, if it has applied anything in `view`.
    /// Concurrent callers share one build, and a failed build is retried at most once a second.
    pub(crate) fn ensure_snapshot(&self, view: &dyn View) -> io::Result<()> {
        if self.newest().is_some() || read_applied(view, self.range)?.0.is_none() {
            return Ok(());
        }
        let _one = self.building.lock();
        if self.newest().is_some() {
            return Ok(());
        }
        if !self.may_build() {
            return Err(io::Error::other(format!("{} has no snapshot yet", self.range)));
        }
        self.build_alone(view).map(drop).inspect_err(|error| self.note_build_failure(error))
    }

    /// Snapshots, from the same view, each child that has no snapshot. Must precede a newer
    /// snapshot of this range: the older one and its log are the only copy of such a child's
    /// initial state (R8).
    fn snapshot_children(&self, view: &dyn View) -> io::Result<()> {
        if bug!("child-is-not-secured") {
            return Ok(());
        }
        let children = self.children.lock().clone();
        children.iter().filter_map(Weak::upgrade).try_for_each(|child| child.ensure_snapshot(view))
    }

    /// Ensures that a snapshot includes `entry`, so that the range never restarts from before it.
    pub(crate) fn snapshot_past(&self, entry: LogId) -> io::Result<()> {
        let held = self.newest().and_then(|file| file.contents.last);
        if held.is_some_and(|last| last.index >= entry.index) {
            return Ok(());
        }
        let view = self.map.view();
        match read_applied(&*view, self.range)?.0 {
            // The replica was reinitialised and is waiting for a current snapshot.
            None => Ok(()),
            Some(applied) if applied.index >= entry.index && self.may_build() => {
                self.build(&*view).map(drop).inspect_err(|error| self.note_build_failure(error))
            }
            Some(_) => {
                let why = format!("{} has no snapshot newer than the split yet", self.range);
                Err(io::Error::other(why))
            }
        }
    }

    /// Makes a verified file the newest snapshot. Returns `None` if the existing one is newer, or
    /// equally new and verified.
    fn publish(&self, file: &SnapshotFile) -> io::Result<Option<Arc<SnapshotFile>>> {
        let _one = self.publishing.lock();
        let rank = |file: &SnapshotFile| (file.contents.last, file.is_verified);
        if self.newest().is_some_and(|newest| rank(&newest) >= rank(file)) {
            return Ok(None);
        }
        let published = Arc::new(self.snapshots.publish(file)?);
        *self.newest.lock() = Some(published.clone());
        Ok(Some(published))
    }

    /// Publishes a locally built file. If it is already superseded, deletes it and returns the
    /// newest snapshot.
    fn publish_built(&self, built: &SnapshotFile) -> io::Result<Arc<SnapshotFile>> {
        if let Some(published) = self.publish(built)? {
            return Ok(published);
        }
        self.snapshots.discard(built)?;
        self.newest().ok_or_else(|| io::Error::other("the newest snapshot is missing"))
    }

    /// Scans every row in one view, and returns the view's applied index with the result. `None` if
    /// the rows are being replaced or nothing has been applied.
    pub(crate) fn recount(&self) -> Result<Option<(u64, Recount)>, CatalogError> {
        let view = self.map.view();
        let Ok(Some((applied, _))) = applied_row(&*view, self.range) else { return Ok(None) };
        Ok(recount(&*view, self.range)?.map(|found| (applied.index, found)))
    }

    /// The size of the newest snapshot and of the entries applied since.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.newest().map_or(0, |file| file.length) + self.log_bytes.load(Ordering::Relaxed)
    }

    /// Whether a new snapshot would be smaller than `limit`. Reads up to that many bytes of rows.
    pub(crate) fn is_smaller_than(&self, limit: u64) -> io::Result<bool> {
        /// More than a snapshot adds to a row.
        const FRAMING_BYTES: usize = 16;
        let (view, mut bytes) = (self.map.view(), 0);
        for (from, to) in spans(&*view, &self.first).map_err(failed)? {
            let scanned = view.scan_sizes(&from, to.as_deref(), &mut |key, value_bytes| {
                bytes += (FRAMING_BYTES + key.len() + value_bytes) as u64;
                if bytes < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            scanned.map_err(failed)?;
        }
        Ok(bytes < limit)
    }

    /// A view that includes `index`, or `None` while the rows are being replaced by a snapshot.
    pub(crate) fn view_at(&self, index: u64) -> io::Result<Option<Box<dyn View>>> {
        let view = self.map.view();
        let applied = applied_row(&*view, self.range)?;
        Ok(applied.filter(|(last, _)| last.index >= index).map(|_| view))
    }

    /// Whether `first`, the entry that the log continues from, is applied or included in a
    /// snapshot.
    pub(crate) fn reaches(&self, first: LogId) -> io::Result<bool> {
        let held = self.newest().and_then(|file| file.contents.last);
        Ok(self.applied()?.max(held).is_some_and(|has| has.index >= first.index))
    }

    /// The index applied last, and the state hash there (R4).
    pub(crate) fn hash(&self) -> Option<Mark> {
        self.marks.lock().last()
    }

    /// Whether the state was copied from another replica and has not been confirmed by all voters.
    pub(crate) fn is_copy(&self) -> bool {
        self.copied.load(Ordering::Relaxed)
    }

    /// Marks the state as copied, and discards the hashes recorded so far.
    fn mark_copy(&self) -> Result<(), SnapshotError> {
        let mut marks = self.marks.lock();
        self.snapshots.mark_copy()?;
        self.copied.store(true, Ordering::Relaxed);
        marks.begin(None);
        Ok(())
    }

    /// Clears the copy mark after all voters agreed at `index`, unless the state was replaced
    /// since.
    pub(crate) fn end_copy(&self, index: u64) -> Result<(), SnapshotError> {
        let marks = self.marks.lock();
        if self.is_copy() && marks.at(index).is_some() {
            self.snapshots.end_copy()?;
            self.copied.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether the rows are known not to match the state hash.
    pub(crate) fn has_mismatch(&self) -> bool {
        self.mismatch.load(Ordering::Relaxed)
    }

    /// Records that the rows do not match the state hash.
    pub(crate) fn note_mismatch(&self) {
        self.mismatch.store(true, Ordering::Relaxed);
    }

    /// Whether the only replica of a range should keep its older snapshot rather than replace it
    /// with a mismatching one.
    pub(crate) fn keeps_older_snapshot(&self) -> bool {
        !self.accepts_mismatch.load(Ordering::Relaxed)
    }

    /// Whether correct rows can be rebuilt from the newest snapshot, or from the whole log.
    pub(crate) fn has_right_snapshot(&self) -> bool {
        self.verify_snapshot().is_ok() && self.newest().is_none_or(|file| file.is_right)
    }

    /// Accepts the mismatching rows because no correct copy exists. Their snapshots are published
    /// from now on.
    pub(crate) fn accept_mismatch(&self) {
        self.accepts_mismatch.store(true, Ordering::Relaxed);
    }

    /// Schedules a full scan if a read failed on an invalid row. Such a read would fail forever,
    /// and apply might never touch the row.
    pub(crate) fn note_unread(&self, error: &CatalogError) {
        let mut doubt = self.doubt.lock();
        if *doubt == Doubt::None && is_contradiction(error) {
            tracing::error!(range = %self.range, %error, "a read found an invalid row; verifying the whole replica");
            *doubt = Doubt::Open;
        }
    }

    /// Whether a full scan is due because a read found an invalid row.
    pub(crate) fn is_doubted(&self) -> bool {
        *self.doubt.lock() == Doubt::Open
    }

    /// Determines whether an invalid row is local corruption, in which case the rows do not sum to
    /// the state hash. If they do, every replica has the same row and a resync would not help.
    pub(crate) fn settle_doubt(&self) {
        let has_rotted = match self.recount() {
            Ok(Some((_, found))) => found.told != found.counted,
            Ok(None) => return,
            // The spans were readable when the replica opened, so a failure now is corruption.
            Err(error) if is_contradiction(&error) => {
                spans(&*self.map.view(), &self.first).is_err()
            }
            Err(error) => {
                return tracing::warn!(range = %self.range, %error, "cannot verify the replica's rows; will retry");
            }
        };
        *self.doubt.lock() = Doubt::Settled;
        if has_rotted {
            self.mismatch.store(true, Ordering::Relaxed);
        }
        tracing::error!(range = %self.range, has_rotted, "the replica has an unreadable or inconsistent row");
    }

    /// The indexes and state hashes at which to compare with other replicas.
    pub(crate) fn samples(&self) -> Vec<Mark> {
        self.marks.lock().samples()
    }

    /// The state hashes at those of `indices` that are still remembered.
    pub(crate) fn hashes_at(&self, indices: &[u64]) -> Vec<Mark> {
        let marks = self.marks.lock();
        indices.iter().filter_map(|&index| Some((index, marks.at(index)?))).collect()
    }

    /// The handle for reads. `None` before the group opens and after a failed apply.
    pub(crate) fn reader(&self) -> Option<Reader> {
        self.reader.lock().clone()
    }

    /// Loads the state machine from the store. Without an applied log id, as after an interrupted
    /// installation, deletes any rows and starts empty.
    fn load(&self) -> io::Result<AppliedState> {
        let (applied, membership) = read_applied(&*self.map.view(), self.range)?;
        if applied.is_none() {
            remove_all_rows(&*self.map, &self.first)?;
        }
        let loaded = RangeState::load(&*self.map.view(), &self.first, self.versions);
        let (range_state, writes) = self.noted(loaded)?;
        self.map.write(writes).map_err(failed)?;
        self.note_descriptor(&range_state);
        let begins = applied.map(|applied| (applied.index, range_state.hash()));
        self.marks.lock().begin(begins);
        *self.doubt.lock() = Doubt::None;
        *self.reader.lock() = Some(range_state.reader());
        self.report_change();
        Ok(AppliedState { range_state, membership })
    }

    /// Applies entries in order, one batch each, and answers their proposers. Stops at a split,
    /// which is returned evaluated but unwritten.
    fn apply_all(
        &self,
        at: &mut AppliedState,
        items: &mut VecDeque<EntryResponder<Types>>,
    ) -> io::Result<Option<PendingSplit>> {
        while let Some((entry, waiting)) = items.pop_front() {
            let began = self.host.clock.now();
            let effect = self.evaluate(at, &entry)?;
            self.buffer_for_archive(&entry);
            if let Some(child) = effect.child.clone() {
                return Ok(Some(PendingSplit {
                    entry: entry.log_id,
                    child,
                    effect,
                    waiting,
                    began,
                }));
            }
            if let Some(ended) = &effect.joined {
                // The entry carries all rows of the merged range. Existing ones are left over from
                // a lagging replica.
                remove_spans(&*self.map, ashlar_catalog::ended_intervals(ended))?;
                tracing::info!(range = %self.range, ended = %ended.id, "ranges merged");
            }
            let results = self.write(at, entry.log_id, effect)?;
            self.answer(at, entry.log_id, began, waiting, results);
        }
        Ok(None)
    }

    fn report_change(&self) {
        if let Some(subscribers) = self.subscribers.get() {
            subscribers.notify(self.range);
        }
    }

    fn buffer_for_archive(&self, entry: &Entry) {
        let Some(tail) = self.archive_tail.lock().upgrade() else { return };
        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
        tail.lock().push(ashlar_wal::Entry { index, term, payload: payload_bytes(entry) });
    }

    fn evaluate(&self, at: &mut AppliedState, entry: &Entry) -> io::Result<Effect> {
        match &entry.payload {
            EntryPayload::Blank => Ok(Effect::default()),
            EntryPayload::Membership(fresh) => {
                at.membership = StoredMembership::new(Some(entry.log_id), fresh.clone());
                Ok(Effect::default())
            }
            EntryPayload::Normal(operation) => {
                let view = self.map.view();
                let batch = batch_of(operation);
                self.log_bytes.fetch_add(batch.len() as u64, Ordering::Relaxed);
                self.churn_bytes.fetch_add(batch.len() as u64, Ordering::Relaxed);
                let is_joint = at.membership.membership().get_joint_config().len() > 1
                    && !bug!("split-between-members");
                let applied = at.range_state.apply(&*view, entry.log_id.index, is_joint, &batch);
                if applied.is_err() {
                    // The in-memory state may reflect only part of the entry.
                    *self.reader.lock() = None;
                }
                self.noted(applied)
            }
        }
    }

    fn write(&self, at: &AppliedState, entry: LogId, effect: Effect) -> io::Result<Results> {
        let Effect { results, mut writes, .. } = effect;
        self.new_content.record(&writes);
        let removed = writes.0.iter().filter(|(key, value)| value.is_none() && is_scanned(key));
        self.churn_bytes.fetch_add((removed.count() * INLINE_BYTES_MAX) as u64, Ordering::Relaxed);
        if bug!("apply-loses-a-row") && self.host.random.next_u64().is_multiple_of(64) {
            writes.0.pop_last();
        }
        if bug!("applied-outside-of-the-batch") {
            self.map.write(std::mem::take(&mut writes)).map_err(failed)?;
        }
        writes.put(applied_key(self.range), applied_value(entry, &at.membership));
        self.map.write(writes).map_err(failed)?;
        self.note_descriptor(&at.range_state);
        Ok(results)
    }

    fn answer(
        &self,
        at: &AppliedState,
        entry: LogId,
        began: Monotonic,
        waiting: Waiting,
        results: Results,
    ) {
        let mark = (entry.index, at.range_state.hash());
        self.marks.lock().note(mark);
        self.report_change();
        self.apply_seconds.record(elapsed(&*self.host.clock, began));
        if let Some(waiting) = waiting {
            waiting.send(results);
        }
        self.applied.notify_one();
    }

    /// Writes a split and, if `inherits`, the child's initial state in one batch. Otherwise the
    /// child is left to start from its own snapshot, as after a resync.
    fn part(
        &self,
        at: &AppliedState,
        pending_split: PendingSplit,
        inherits: bool,
    ) -> io::Result<()> {
        let PendingSplit { entry, child, mut effect, waiting, began } = pending_split;
        if applied_row(&*self.map.view(), child.id)?.is_some() {
            let before = "the child range already has rows from before the split";
            return Err(io::Error::other(format!("{}: {before}", self.range)));
        }
        if inherits {
            effect.writes.put(applied_key(child.id), applied_value(entry, &at.membership));
        } else {
            ashlar_catalog::leave_out(&mut effect.writes, child.id);
        }
        let results = self.write(at, entry, effect)?;
        self.churn_bytes.fetch_add(self.stored_bytes(), Ordering::Relaxed);
        // After an even split, the child has half of it. After an uneven one, this range gets no more writes, and the
        // low estimate causes the snapshot that releases its log.
        self.new_content.subtract(self.new_content.bytes() / 2);
        tracing::info!(range = %self.range, child = %child.id, "range split");
        self.answer(at, entry, began, waiting, results);
        Ok(())
    }

    /// Opens the state of a new child range. The child of a copied state is also a copy.
    fn child(&self, child: &RangeDescriptor) -> io::Result<Arc<Self>> {
        let (map, wal) = (self.map.clone(), self.wal.clone());
        let snapshots = self.snapshots.of(child.id.0);
        let state = Self::open(&self.host, map, child.clone(), snapshots, wal, self.versions);
        let state = state.map_err(failed)?;
        if self.is_copy() {
            state.mark_copy()?;
        }
        Ok(Arc::new(state))
    }

    /// Writes a snapshot file of what `view` shows.
    fn build(&self, view: &dyn View) -> io::Result<Arc<SnapshotFile>> {
        let _one = self.building.lock();
        self.build_alone(view)
    }

    /// As `build`, for a caller that holds `building`.
    fn build_alone(&self, view: &dyn View) -> io::Result<Arc<SnapshotFile>> {
        self.snapshot_children(view)?;
        let log_bytes = self.log_bytes.load(Ordering::Relaxed);
        let content_bytes = self.new_content.bytes();
        let (last, membership) = read_applied(view, self.range)?;
        let last = if bug!("snapshot-says-too-much") { self.applied()? } else { last };
        let contents = Contents { range: self.range.0, last, membership };
        let is_only = contents.membership.membership().voter_ids().count() == 1;
        let built = self.write_file(view, &contents).and_then(|built| {
            self.check_own_snapshot(&built);
            if !built.is_right && is_only && self.keeps_older_snapshot() {
                let why =
                    "the replica's rows are corrupt; keeping the previous snapshot and the log for recovery";
                return Err(io::Error::other(why));
            }
            self.sync_for(&built)?;
            self.publish_built(&built)
        });
        let file = built.inspect_err(|_| self.snapshots.give_up())?;
        // An installation may have reset the counter in the meantime.
        let subtract = |now: u64| Some(now.saturating_sub(log_bytes));
        let _before = self.log_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        self.new_content.subtract(content_bytes);
        tracing::info!(range = %self.range, rows = file.sums.rows, bytes = file.length, "snapshot written");
        Ok(file)
    }

    /// Writes and verifies a snapshot of `view`, without publishing it.
    fn write_file(&self, view: &dyn View, contents: &Contents) -> io::Result<SnapshotFile> {
        let mut writer = self.snapshots.begin(contents)?;
        for (from, to) in spans(view, &self.first).map_err(failed)? {
            let mut written = Ok(());
            let scanned = view.scan_batched(&from, to.as_deref(), usize::MAX, &mut |key, value| {
                written = writer.row(key, value);
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            scanned.map_err(failed)?;
            written?;
        }
        writer.finish()?;
        Ok(self.snapshots.built()?)
    }

    /// Verifies a received snapshot and checks that this replica may install it (R4).
    pub(crate) fn accept_snapshot(&self, incoming: Incoming) -> Result<SnapshotFile, NotTaken> {
        let received = self.snapshots.received(incoming).map_err(|error| match error {
            error @ SnapshotError::Disk(..) => NotTaken::Disk(error),
            damaged => NotTaken::Damaged(damaged.to_string()),
        })?;
        if !received.is_right {
            tracing::error!(range = %self.range, "rejected a snapshot whose rows do not match its state hash");
            let why = "the snapshot's rows do not match its state hash";
            return Err(NotTaken::Damaged(why.to_owned()));
        }
        match self.refusal_of(&received) {
            Some(refusal) => Err(NotTaken::Stale(refusal)),
            None => Ok(received),
        }
    }

    /// Why this replica must reject a snapshot, if it must. A replica created after a split cannot
    /// take a snapshot from before it: the extra keys may belong to another local range.
    pub(crate) fn refusal_of(&self, file: &SnapshotFile) -> Option<String> {
        let &RangeDescriptor { epoch, ref interval, .. } = file.descriptor.as_ref()?;
        let is_older = epoch < self.first.epoch;
        // A merged range may be wider. Conflicting local replicas are checked in `node::merging`.
        let is_wider = !file.has_joined && !interval.without(&self.first.interval).is_empty();
        (is_older || is_wider).then(|| {
            format!(
                "the snapshot ({epoch}) is from before a split that this replica already reflects ({})",
                self.first.epoch
            )
        })
    }

    /// Records a mismatch in a local snapshot. Other replicas reject such a snapshot.
    fn check_own_snapshot(&self, own: &SnapshotFile) {
        if !own.is_right && !self.mismatch.swap(true, Ordering::Relaxed) {
            tracing::error!(range = %self.range, "the new snapshot's rows do not match its state hash");
        }
    }

    /// Whether the newest snapshot may predate a split, and so be useless to a replica created
    /// after it. The epoch of an unverified snapshot is unknown.
    pub(crate) fn needs_snapshot(&self) -> bool {
        let newest = self.newest();
        if newest.as_ref().is_some_and(|file| !file.is_verified) {
            return true;
        }
        let epoch = newest.and_then(|file| Some(file.descriptor.as_ref()?.epoch));
        epoch.is_some_and(|epoch| epoch < self.descriptor().epoch)
    }

    /// Replaces the range's rows with those of a verified snapshot. The applied log id is deleted
    /// first and written last, so that a crash repeats the installation.
    fn install(&self, file: &SnapshotFile) -> io::Result<()> {
        if !file.is_verified {
            return Err(io::Error::other("the snapshot has not been verified"));
        }
        if let Some(refusal) = self.refusal_of(file) {
            return Err(io::Error::other(refusal));
        }
        self.snapshot_children(&*self.map.view())?;
        // Reinstalling the replica's own snapshot after a crash does not make it a copy.
        if file.is_received() {
            self.mark_copy()?;
        }
        let published = if bug!("installed-and-not-kept") { None } else { self.publish(file)? };
        let from = published.as_deref().unwrap_or(file);
        let mut nothing = Writes::default();
        nothing.remove(applied_key(self.range));
        self.map.write(nothing).map_err(failed)?;
        if !bug!("installed-over-old-rows") {
            remove_all_rows(&*self.map, &self.first)?;
        }
        if let Some(whole) = from.descriptor.as_ref().filter(|_| from.has_joined) {
            remove_spans(&*self.map, ashlar_catalog::object_intervals(&whole.interval))?;
        }
        from.rows(&mut |rows| {
            let mut writes = Writes::default();
            rows.into_iter().for_each(|(key, value)| writes.put(key.to_vec(), value.to_vec()));
            self.map.write(writes).map_err(failed)
        })?;
        self.log_bytes.store(0, Ordering::Relaxed);
        self.new_content.subtract(u64::MAX);
        let Some(last) = from.contents.last else { return Ok(()) };
        let mut done = Writes::default();
        done.put(applied_key(self.range), applied_value(last, &from.contents.membership));
        self.map.write(done).map_err(failed)?;
        self.sync_for(from)
    }

    fn sync_for(&self, file: &SnapshotFile) -> io::Result<()> {
        if file.length < SYNCED_SNAPSHOT_BYTES { Ok(()) } else { self.map.sync().map_err(failed) }
    }

    /// Deletes the applied log id after an interrupted installation.
    pub(crate) fn forget_applied(&self) -> io::Result<()> {
        forget_applied(&*self.map, self.range)
    }
}

/// The catalog state machine and the membership after the last applied entry.
struct AppliedState {
    range_state: RangeState,
    membership: StoredMembership,
}

/// The proposer waiting for an entry's results, if any.
type Waiting = Option<ApplyResponder<Types>>;

/// An evaluated split, to be written once the child's creation is durable.
struct PendingSplit {
    entry: LogId,
    child: RangeDescriptor,
    effect: Effect,
    waiting: Waiting,
    began: Monotonic,
}

pub(crate) type Raft = RaftOf<Machine>;

/// openraft's state machine for one group.
pub(crate) struct Machine {
    state: Arc<State>,
    creations: Creations,
    /// The replica may have been a member up to this index before it was reinitialised. Splits up
    /// to here create no local child.
    reinitialised_at: Option<u64>,
    /// `None` after a failed apply; the group must then be reopened.
    applied_state: Option<AppliedState>,
}

impl Machine {
    /// Loads the state machine, which is the only writer of the range's rows.
    pub(crate) fn new(
        state: Arc<State>,
        creations: Creations,
        reinitialised_at: Option<u64>,
    ) -> io::Result<Self> {
        let applied_state = Some(state.load()?);
        Ok(Self { state, creations, reinitialised_at, applied_state })
    }

    /// Applies a split. The child is recorded in the WAL before any of its rows are written.
    ///
    /// A replay finds the existing child and preserves its vote and entries (R5, R7). No child is
    /// created if this node may have voted in it and forgotten: after this replica was
    /// reinitialised, or after the child left the node. Such a child returns only through a resync.
    async fn part(
        &self,
        at: AppliedState,
        pending_split: PendingSplit,
    ) -> io::Result<AppliedState> {
        let child = pending_split.child.id;
        let _deciding = self.creations.creation_queue.deciding.lock().await;
        let known = Created::stored(&self.state.wal, child)?;
        let known = known.filter(|_| !bug!("replay-begins-the-child-anew"));
        let may_have_been = self
            .reinitialised_at
            .is_some_and(|reinitialised_at| pending_split.entry.index <= reinitialised_at);
        // A child that left this node has lost its votes.
        let has_left = self.state.wal.state(child).dropped && !bug!("replay-bears-what-has-left");
        let inherits = match &known {
            Some(known) => known.first() == Some(pending_split.entry),
            None => !may_have_been && !has_left,
        };
        let new_replica = match known {
            None if inherits => Some(self.create_child(&at, &pending_split).await?),
            Some(_) | None => None,
        };
        let state = self.state.clone();
        let written = self.state.host.tasks.run_blocking(move || {
            state.part(&at, pending_split, inherits)?;
            Ok::<_, io::Error>(at)
        });
        let written = written.await;
        // Hand over the child even if the write failed. It exists in the WAL, and waits until this
        // range restarts and passes the split.
        if let Some(new_replica) = new_replica {
            self.creations.creation_queue.bring(new_replica);
        }
        written
    }

    async fn create_child(
        &self,
        at: &AppliedState,
        pending_split: &PendingSplit,
    ) -> io::Result<NewReplica> {
        let state = self.state.child(&pending_split.child)?;
        // Register the child before this range can publish a snapshot past the split (R8).
        self.state.adopt(&state);
        let parted = Parted {
            child: pending_split.child.clone(),
            parent: self.state.range,
            split: pending_split.entry,
            membership: at.membership.clone(),
        };
        let creation = Creation::parted(&self.creations, parted).write(&self.state.wal).await;
        Ok(NewReplica { created: creation.map_err(io::Error::other)?, state })
    }

    async fn record(&self, record: Record) -> io::Result<()> {
        self.state.wal.submit_durable(self.state.range, record).await.map_err(io::Error::other)
    }
}

/// Builds a snapshot of one moment, while applying goes on.
pub(crate) struct Builder {
    state: Arc<State>,
    view: Mutex<Option<Box<dyn View>>>,
    /// openraft cannot open the group without this snapshot.
    is_needed: bool,
    /// The permit that limits concurrent snapshot builds.
    _turn: Option<OwnedSemaphorePermit>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Carried;

    async fn build_snapshot(&mut self) -> Result<Snapshot<Carried>, io::Error> {
        let view = self.view.lock().take();
        let view = view.ok_or_else(|| io::Error::other("the snapshot builder was already used"))?;
        let state = self.state.clone();
        let built = self.state.host.tasks.run_blocking(move || state.build(&*view)).await;
        let error = match built {
            Ok(built) => return Ok(built.to_library()),
            Err(error) => error,
        };
        self.state.note_build_failure(&error);
        if self.is_needed {
            return Err(error);
        }
        // An error would make openraft stop the range permanently. Returning the older snapshot, or
        // none, is harmless: the log is purged only up to an existing snapshot.
        let none = || Snapshot { meta: SnapshotMeta::default(), snapshot: None };
        Ok(self.state.newest().map_or_else(none, |older| older.to_library()))
    }
}

/// Writes a child range's first snapshot in the background, because the time grows with its size.
/// Retries after a failure or while no build permit is free, until it succeeds or the group closes.
/// A reopened group starts its own attempt.
pub(crate) async fn write_first(replica: Weak<State>, ended: Shutdown) {
    while let Some(state) = replica.upgrade().filter(|_| !ended.is_requested()) {
        let (tasks, clock) = (state.host.tasks.clone(), state.host.clock.clone());
        let turn = state.snapshots.turn();
        let writing = move || turn.is_some() && state.ensure_snapshot(&*state.map.view()).is_ok();
        if tasks.run_blocking(writing).await {
            return;
        }
        clock.sleep(BUILD_AGAIN_AFTER).await;
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Carried;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        read_applied(&*self.state.map.view(), self.state.range)
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut steps = entries.ready_chunks(APPLY_STEP);
        while let Some(step) = steps.next().await {
            let mut items = step.into_iter().collect::<io::Result<VecDeque<_>>>()?;
            let at = self.applied_state.take();
            let mut at = at.ok_or_else(|| io::Error::other("the range is stopped"))?;
            while !items.is_empty() {
                let state = self.state.clone();
                let applied = self.state.host.tasks.run_blocking(move || {
                    let pending_split = state.apply_all(&mut at, &mut items)?;
                    Ok::<_, io::Error>((at, items, pending_split))
                });
                let pending_split;
                (at, items, pending_split) = applied.await?;
                if let Some(pending_split) = pending_split {
                    at = self.part(at, pending_split).await?;
                }
            }
            self.applied_state = Some(at);
        }
        Ok(())
    }

    /// Returns `None` if too many snapshots are being built. `maintenance` triggers this one again.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let turn = self.state.snapshots.turn();
        if turn.is_none() && !force {
            return None;
        }
        Some(Builder { is_needed: force, _turn: turn, ..self.get_snapshot_builder().await })
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let view = Mutex::new(Some(self.state.map.view()));
        Builder { state: self.state.clone(), view, is_needed: false, _turn: None }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Carried,
    ) -> Result<(), io::Error> {
        let snapshot = snapshot.ok_or_else(|| io::Error::other("the snapshot has no file"))?;
        let mark = meta.last_log_id.map(log_id_bytes).unwrap_or_default();
        self.record(Record::Installing(mark)).await?;
        let state = self.state.clone();
        let installed = self.state.host.tasks.run_blocking(move || {
            state.install(&snapshot)?;
            state.load()
        });
        self.applied_state = Some(installed.await?);
        self.record(Record::Installed).await?;
        tracing::info!(range = %self.state.range, "snapshot installed");
        Ok(())
    }

    /// openraft needs a snapshot to open a group whose log starts late. To serve a new child range
    /// at once, this reports the snapshot's metadata before its file exists. A transfer that needs
    /// the file is retried (see `network`).
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Carried>>, io::Error> {
        // Read first, so that a concurrently published file is not missed by both checks.
        let beginning = self.state.beginning().map(|meta| Snapshot { meta, snapshot: None });
        Ok(self.state.newest().map(|file| file.to_library()).or(beginning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;
    use crate::replica::range_state::Unanswered;
    use crate::storage::snapshot::WRITTEN_AT_ONCE;
    use ashlar_catalog::{MapError, Visit};
    use ashlar_host::{Disk, SimDisk};
    use ashlar_map::MemMap;
    use ashlar_types::{BucketId, ClusterId, Epoch, Interval, KeyPoint, NodeId};
    use ashlar_wal::WalConfig;
    use std::path::Path;

    /// A range of the buckets `from .. to`.
    fn descriptor(id: u64, epoch: u64, from: u64, to: u64) -> RangeDescriptor {
        let (start, end) = (KeyPoint::new(BucketId(from), []), KeyPoint::new(BucketId(to), []));
        let interval = Interval { start, end: Some(end) };
        RangeDescriptor { id: RangeId(id), epoch: Epoch(epoch), interval, voters: Vec::new() }
    }

    fn state(directory: &Path) -> State {
        let host = Host::real();
        let wal = WalConfig { file_bytes: 4 << 20, ..WalConfig::new(directory.join("wal")) };
        let wal = Wal::open(&host, wal).expect("an empty WAL");
        let snapshots = Snapshots::new(host.disk.clone(), directory.to_owned(), 3);
        let map = Arc::new(MemMap::default());
        let first = descriptor(3, 1, 0, 9);
        State::open(&host, map, first, snapshots, wal, Versions::default())
            .expect("no snapshot yet")
    }

    /// Range 4, which has the buckets from 5 on, beside its parent.
    fn child_of(parent: &State, directory: &Path) -> Arc<State> {
        let snapshots = Snapshots::new(parent.host.disk.clone(), directory.to_owned(), 4);
        let (map, wal) = (parent.map.clone(), parent.wal.clone());
        let child =
            State::open(&parent.host, map, descriptor(4, 2, 5, 9), snapshots, wal, parent.versions);
        let child = Arc::new(child.expect("no snapshot yet"));
        parent.adopt(&child);
        child
    }

    /// The row of an object.
    fn object(bucket: u64) -> Vec<u8> {
        [&b"c"[..], &bucket.to_be_bytes(), b"key\0\0"].concat()
    }

    fn put_objects(state: &State, buckets: std::ops::Range<u64>) {
        let mut writes = Writes::default();
        buckets.for_each(|bucket| writes.put(object(bucket), b"a record".to_vec()));
        state.map.write(writes).expect("written");
    }

    /// The buckets whose objects the map has.
    fn objects(state: &State) -> Vec<u64> {
        let view = state.map.view();
        (0..9).filter(|&bucket| view.get(&object(bucket)).expect("read").is_some()).collect()
    }

    fn put_head(state: &State, descriptor: &RangeDescriptor) {
        state.map.write(ashlar_catalog::Range::create(descriptor).1).expect("written");
    }

    fn put_applied(state: &State, index: u64) {
        let mut writes = Writes::default();
        let membership = StoredMembership::default();
        writes.put(applied_key(state.range), applied_value(log_id(1, index), &membership));
        state.map.write(writes).expect("written");
    }

    /// A finished file of a state at `index`, not published.
    fn built(state: &State, index: u64) -> SnapshotFile {
        let membership = StoredMembership::default();
        let contents = Contents { range: 3, last: Some(log_id(1, index)), membership };
        state.snapshots.begin(&contents).expect("begun").finish().expect("finished");
        state.snapshots.built().expect("whole")
    }

    #[tokio::test]
    async fn a_snapshot_that_was_built_too_late_does_not_replace_an_installed_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        let first = state.publish_built(&built(&state, 10)).expect("published");
        assert_eq!(first.contents.last, Some(log_id(1, 10)));
        state.install(&built(&state, 30)).expect("installed");
        let late = built(&state, 20);
        let kept = state.publish_built(&late).expect("kept");
        assert_eq!(kept.contents.last, Some(log_id(1, 30)));
        assert!(!state.host.disk.exists(&late.path));
        let stored = state.snapshots.newest().expect("whole").expect("there");
        assert_eq!(stored.contents.last, Some(log_id(1, 30)));
        state.wal.close().await;
    }

    fn builder(state: &Arc<State>) -> Builder {
        let view = Mutex::new(Some(state.map.view()));
        Builder { state: state.clone(), view, is_needed: false, _turn: None }
    }

    /// Entries applied during a build count towards the next snapshot.
    #[tokio::test]
    async fn r8_a_snapshot_is_of_the_moment_at_which_it_was_begun() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = Arc::new(state(directory.path()));
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_objects(&state, 1..3);
        put_applied(&state, 10);
        let mut begun = builder(&state);
        put_objects(&state, 2..5);
        put_applied(&state, 20);
        let built = begun.build_snapshot().await.expect("built");
        assert_eq!(built.meta.last_log_id, Some(log_id(1, 10)));
        assert_eq!(objects(&state), [1, 2, 3, 4]);
        let file = state.newest().expect("it has its name");
        state.install(&file).expect("installed");
        assert_eq!(objects(&state), [1, 2]);
        assert_eq!(state.applied().expect("read"), Some(log_id(1, 10)));
        state.wal.close().await;
    }

    /// openraft stops a range permanently if a snapshot build returns an error.
    #[tokio::test]
    async fn l1_a_snapshot_that_cannot_be_written_stops_no_range() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = Arc::new(state(directory.path()));
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 10);
        // A directory at the file's path simulates a full disk.
        let in_the_way = directory.path().join("range-3.building");
        std::fs::create_dir(&in_the_way).expect("made");
        let none = builder(&state).build_snapshot().await.expect("the range goes on without");
        assert_eq!((none.meta.last_log_id, none.snapshot.is_some()), (None, false));
        assert!(!state.may_build(), "not at once again");
        std::fs::remove_dir(&in_the_way).expect("removed");
        let first = builder(&state).build_snapshot().await.expect("built");
        assert_eq!(first.meta.last_log_id, Some(log_id(1, 10)));

        put_applied(&state, 20);
        std::fs::create_dir(&in_the_way).expect("made");
        let kept = builder(&state).build_snapshot().await.expect("the older one");
        assert_eq!(kept.meta.last_log_id, Some(log_id(1, 10)));
        std::fs::remove_dir(&in_the_way).expect("removed");
        let built = builder(&state).build_snapshot().await.expect("built");
        assert_eq!(built.meta.last_log_id, Some(log_id(1, 20)));
        state.wal.close().await;
    }

    /// A learner needs a snapshot that does not fit on the disk. The range must keep serving.
    #[tokio::test]
    async fn l1_who_asks_for_the_first_snapshot_of_what_has_split_off_holds_up_nobody() {
        let directory = tempfile::tempdir().expect("a directory");
        let parent = state(directory.path());
        let creations =
            Creations { cluster: ClusterId(7), node: NodeId(1), creation_queue: Arc::default() };
        let (split, whole) = (log_id(1, 7), descriptor(4, 2, 5, 9));
        let parted = Parted {
            child: whole.clone(),
            parent: parent.range,
            split,
            membership: StoredMembership::default(),
        };
        Creation::parted(&creations, parted).write(&parent.wal).await.expect("born");
        let child = child_of(&parent, directory.path());
        put_head(&child, &whole);
        put_applied(&child, 9);
        let mut machine = Machine::new(child.clone(), creations, None).expect("loaded");

        let in_the_way = directory.path().join("range-4.building");
        std::fs::create_dir(&in_the_way).expect("made");
        let told = machine.get_current_snapshot().await.expect("no error").expect("told");
        assert_eq!((told.meta.last_log_id, told.snapshot.is_some()), (Some(split), false));
        std::fs::remove_dir(&in_the_way).expect("removed");
        write_first(Arc::downgrade(&child), Shutdown::default()).await;
        let told = machine.get_current_snapshot().await.expect("no error").expect("told");
        let written = (told.meta.last_log_id, told.snapshot.is_some());
        assert_eq!(written, (Some(log_id(1, 9)), true));
        parent.wal.close().await;
    }

    /// On a full disk, a replica restarts repeatedly, and each attempt would fill the remaining
    /// space.
    #[tokio::test]
    async fn l1_a_life_of_a_replica_that_has_ended_does_not_go_on_to_try_its_first_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = Arc::new(state(directory.path()));
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 10);
        std::fs::create_dir(directory.path().join("range-3.building")).expect("made");
        let ended = Shutdown::default();
        ended.request();
        write_first(Arc::downgrade(&state), ended).await;
        assert!(state.newest().is_none());
        state.wal.close().await;
    }

    /// The replica's own task, its parent and a departing replica may all request the snapshot.
    #[tokio::test]
    async fn l1_a_first_snapshot_that_finds_no_room_is_tried_no_oftener_because_several_want_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 10);
        let in_the_way = directory.path().join("range-3.building");
        std::fs::create_dir(&in_the_way).expect("made");
        let ensure_snapshot = || state.ensure_snapshot(&*state.map.view());
        ensure_snapshot().expect_err("there is no room");
        std::fs::remove_dir(&in_the_way).expect("removed");
        let failed = state.build_failed_at.lock().replace(state.host.clock.now());
        assert!(failed.is_some(), "the others know of it");
        assert!(ensure_snapshot().is_err() && state.newest().is_none(), "not at once again");
        *state.build_failed_at.lock() = None;
        ensure_snapshot().expect("built");
        assert!(state.newest().is_some());
        state.wal.close().await;
    }

    #[tokio::test]
    async fn r8_a_snapshot_excludes_entries_that_are_applied_after_its_view() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 7);
        let view = state.map.view();
        put_applied(&state, 8);
        let file = state.build(&*view).expect("built");
        assert_eq!(file.contents.last, Some(log_id(1, 7)));
        state.wal.close().await;
    }

    /// A view during whose reads another snapshot is written.
    struct Overtaken<'a>(&'a State);

    impl View for Overtaken<'_> {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
            if self.0.newest().is_none() {
                self.0.publish_built(&built(self.0, 10)).expect("published");
            }
            self.0.map.view().get(key)
        }

        fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
            self.0.map.view().scan(from, to, visit)
        }
    }

    #[tokio::test]
    async fn a_first_snapshot_that_two_want_at_once_is_written_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 12);
        state.ensure_snapshot(&Overtaken(&state)).expect("there is one");
        let kept = state.newest().expect("there is one");
        assert_eq!(kept.contents.last, Some(log_id(1, 10)), "that of the other");
        state.wal.close().await;
    }

    #[tokio::test]
    async fn l1_a_snapshot_that_cannot_be_finished_gives_back_what_it_has_taken() {
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, snapshots) = (SimDisk::new(), Path::new("/snapshots"));
        disk.create_dir_all(snapshots).expect("made");
        let snapshots = Snapshots::new(Arc::new(disk.clone()), snapshots.to_owned(), 3);
        let state = State { snapshots, ..state(directory.path()) };
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 7);
        // The header fits, but the rows do not.
        let room_bytes = 100;
        disk.set_capacity(Some(room_bytes));
        state.build(&*state.map.view()).expect_err("the disk is full");
        let left = disk.usage(Path::new("/snapshots")).expect("known");
        assert_eq!(left.free_bytes, room_bytes);
        disk.set_capacity(None);
        state.build(&*state.map.view()).expect("built");
        state.wal.close().await;
    }

    /// The log and the store keep growing during a build, and the node fails if they run out of
    /// space.
    #[tokio::test]
    async fn l1_a_snapshot_leaves_as_much_room_to_the_log_and_the_map_as_it_takes() {
        const MIB: u64 = 1 << 20;
        let directory = tempfile::tempdir().expect("a directory");
        let (disk, snapshots) = (SimDisk::new(), Path::new("/snapshots"));
        disk.create_dir_all(snapshots).expect("made");
        let snapshots = Snapshots::new(Arc::new(disk.clone()), snapshots.to_owned(), 3);
        let state = State { snapshots, ..state(directory.path()) };
        put_head(&state, &descriptor(3, 1, 0, 9));
        let mut writes = Writes::default();
        (0..4).for_each(|bucket| writes.put(object(bucket), vec![7; 1 << 20]));
        state.map.write(writes).expect("written");
        put_applied(&state, 7);
        // it would fit
        disk.set_capacity(Some(6 * MIB));
        state.build(&*state.map.view()).expect_err("the rest is theirs");
        let left = disk.usage(Path::new("/snapshots")).expect("known");
        assert_eq!(left.free_bytes, 6 * MIB);
        disk.set_capacity(Some(9 * MIB));
        state.build(&*state.map.view()).expect("built");
        state.wal.close().await;
    }

    /// Equally busy ranges become due at the same time.
    #[tokio::test]
    async fn l1_a_node_writes_a_few_snapshots_at_once_however_many_are_due() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = Arc::new(state(directory.path()));
        let creations =
            Creations { cluster: ClusterId(7), node: NodeId(1), creation_queue: Arc::default() };
        let mut machine = Machine::new(state.clone(), creations, None).expect("loaded");
        let other = state.snapshots.of(4);
        let mut others: Vec<_> = (0..WRITTEN_AT_ONCE).map(|_| other.turn()).collect();
        assert!(others.iter().all(Option::is_some));
        assert!(machine.try_create_snapshot_builder(false).await.is_none());
        let needed = machine.try_create_snapshot_builder(true).await;
        assert!(needed.is_some(), "without it the range does not open");
        others.pop();
        let mut begun = machine.try_create_snapshot_builder(false).await.expect("it has a turn");
        assert!(other.turn().is_none());
        drop(begun.build_snapshot().await.expect("built"));
        drop(begun);
        assert!(other.turn().is_some());
        state.wal.close().await;
    }

    #[tokio::test]
    async fn a_view_in_the_middle_of_an_installation_is_not_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        let is_read = |index: u64| state.view_at(index).expect("readable").is_some();
        assert!(!is_read(0));
        put_applied(&state, 7);
        assert!(is_read(7) && !is_read(8));
        state.forget_applied().expect("written");
        assert!(!is_read(7));
        state.wal.close().await;
    }

    #[tokio::test]
    async fn epoch_and_interval_are_those_of_the_rows_and_not_those_of_the_beginning() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        assert_eq!(*state.descriptor(), descriptor(3, 1, 0, 9));
        put_head(&state, &descriptor(3, 2, 0, 5));
        put_objects(&state, 0..9);
        put_applied(&state, 7);
        state.load().expect("loaded");
        assert_eq!(*state.descriptor(), descriptor(3, 2, 0, 5));

        let reader = state.reader().expect("loaded");
        let asked = |epoch| reader.range(&*state.map.view(), Epoch(epoch)).map(drop);
        assert!(asked(2).is_ok());
        assert!(matches!(asked(1), Err(Unanswered::Epoch(Epoch(2)))), "it came before the split");

        let file = state.build(&*state.map.view()).expect("built");
        let mut held = Vec::new();
        let taken = file.rows(&mut |rows| {
            held.extend(rows.into_iter().filter(|(key, _)| key[0] == b'c').map(|(key, _)| key));
            Ok(())
        });
        taken.expect("read");
        assert_eq!(held, (0..5).map(object).collect::<Vec<_>>());
        state.wal.close().await;
    }

    #[tokio::test]
    async fn a_snapshot_of_behind_the_split_takes_away_what_the_range_has_lost_and_nobody_elses() {
        let directory = tempfile::tempdir().expect("a directory");
        let ahead = state(&directory.path().join("ahead"));
        put_head(&ahead, &descriptor(3, 2, 0, 5));
        put_objects(&ahead, 0..5);
        put_applied(&ahead, 30);
        let file = ahead.build(&*ahead.map.view()).expect("built");

        let behind = state(&directory.path().join("behind"));
        behind.load().expect("fresh");
        put_objects(&behind, 0..9);
        put_applied(&behind, 7);
        put_head(&behind, &descriptor(4, 2, 7, 9));
        behind.install(&file).expect("installed");
        behind.load().expect("loaded");
        assert_eq!(*behind.descriptor(), descriptor(3, 2, 0, 5));
        assert_eq!(objects(&behind), [0, 1, 2, 3, 4, 7, 8], "range 4 has the last two");

        forget_rows(&*behind.map, &behind.first).expect("forgotten");
        assert_eq!(objects(&behind), [7, 8]);
        ahead.wal.close().await;
        behind.wal.close().await;
    }

    #[tokio::test]
    async fn r8_no_newer_snapshot_of_a_range_counts_before_its_child_has_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let ahead = state(&directory.path().join("ahead"));
        put_head(&ahead, &descriptor(3, 2, 0, 5));
        put_applied(&ahead, 30);
        let newer = ahead.build(&*ahead.map.view()).expect("built");

        let here = directory.path().join("here");
        let parent = state(&here);
        let child = child_of(&parent, &here);
        put_head(&parent, &descriptor(3, 2, 0, 5));
        put_applied(&parent, 7);
        parent.build(&*parent.map.view()).expect("built");
        assert!(child.newest().is_none(), "it has not begun");

        put_head(&child, &descriptor(4, 2, 5, 9));
        put_objects(&child, 5..8);
        put_applied(&child, 9);
        put_applied(&parent, 8);
        parent.build(&*parent.map.view()).expect("built");
        let first = child.newest().expect("built with its parent's");
        assert_eq!(first.contents.last, Some(log_id(1, 9)));
        put_applied(&child, 12);
        parent.build(&*parent.map.view()).expect("built");
        assert!(Arc::ptr_eq(&first, &child.newest().expect("there")), "one is enough");

        // After a restart, the child has no snapshot and the parent receives one from its leader.
        child.snapshots.remove_all().expect("removed");
        let child = child_of(&parent, &here);
        assert!(child.newest().is_none());
        parent.install(&newer).expect("installed");
        let second = child.newest().expect("built before it counted");
        assert_eq!(second.contents.last, Some(log_id(1, 12)));
        assert_eq!(objects(&parent), [5, 6, 7], "they are the child's");
        ahead.wal.close().await;
        parent.wal.close().await;
    }

    #[tokio::test]
    async fn r4_a_snapshot_whose_rows_are_not_those_of_the_state_hash_is_known_and_taken_by_nobody()
    {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 7);
        let file = state.build(&*state.map.view()).expect("built");
        assert!(file.is_right && !state.has_mismatch());
        // Bypasses the log.
        put_objects(&state, 2..3);
        put_applied(&state, 8);
        let mismatch = state.build(&*state.map.view()).expect("built");
        assert!(!mismatch.is_right && state.has_mismatch());

        let other = self::state(&directory.path().join("other"));
        let refused = other.accept_snapshot(sent(&other, &mismatch)).expect_err("it would spread");
        assert!(matches!(&refused, NotTaken::Damaged(why) if why.contains("state hash")));
        assert!(other.newest().is_none());
        state.wal.close().await;
        other.wal.close().await;
    }

    /// A state after a restart, with a large snapshot whose rows do not match the state hash.
    fn with_unverified_snapshot(directory: &Path) -> State {
        let state = state(directory);
        put_head(&state, &descriptor(3, 1, 0, 9));
        state.map.write(Writes([(object(1), Some(vec![7; 2 << 20]))].into())).expect("written");
        put_applied(&state, 7);
        state.build(&*state.map.view()).expect("built");
        let State { host, map, first, snapshots, wal, versions, .. } = state;
        let newest = snapshots.newest_at_start(Some(log_id(1, 7))).expect("a header");
        State::new(&host, map, first, snapshots, wal, versions, newest)
    }

    #[tokio::test]
    async fn r4_an_unverified_snapshot_is_not_used_and_its_verification_finds_wrong_rows() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = with_unverified_snapshot(directory.path());
        state.install(&state.newest().expect("there")).expect_err("it is unverified");
        assert!(state.needs_snapshot() && !state.has_mismatch());
        assert!(!state.has_right_snapshot());
        assert!(!state.needs_snapshot() && state.has_mismatch() && !state.has_failed_snapshot());
        state.wal.close().await;
    }

    #[tokio::test]
    async fn r8_a_failed_snapshot_is_replaced_even_if_nothing_was_applied_since() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = with_unverified_snapshot(directory.path());
        let pending = state.newest().expect("there");
        let file = state.host.disk.open(&pending.path, ashlar_host::OpenMode::ReadWrite);
        file.expect("there").write_at(b"rot", 1 << 20).expect("written");
        assert!(
            matches!(state.accept_snapshot(sent(&state, &pending)), Err(NotTaken::Damaged(why)) if why.contains("checksum"))
        );
        assert!(matches!(state.verify_snapshot(), Err(SnapshotError::Damaged(..))));
        assert!(state.has_failed_snapshot());
        state.build(&*state.map.view()).expect("built");
        assert!(!state.has_failed_snapshot() && state.snapshots.newest().is_ok());
        state.wal.close().await;
    }

    /// The file as another replica sends it.
    fn sent(state: &State, file: &SnapshotFile) -> Incoming {
        let incoming = state.snapshots.incoming().expect("begun");
        let bytes = state.host.disk.read(&file.path).expect("read");
        incoming.file.write_at(&bytes, 0).expect("written");
        incoming
    }

    #[tokio::test]
    async fn r4_what_another_has_sent_is_a_copy_until_all_agree_on_it_and_so_is_its_child() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(&directory.path().join("here"));
        put_head(&state, &descriptor(3, 1, 0, 9));
        put_applied(&state, 7);
        state.load().expect("loaded");
        let own = state.build(&*state.map.view()).expect("built");
        state.install(&own).expect("installed again, as after a crash");
        assert!(!state.is_copy());
        state.marks.lock().note((8, 1));

        let taken = state.accept_snapshot(sent(&state, &own)).expect("whole");
        state.install(&taken).expect("installed");
        assert!(state.is_copy() && state.snapshots.is_copy(), "also after a start");
        state.end_copy(8).expect("noted");
        assert!(state.is_copy(), "that all agreed there was before");
        let child = state.child(&descriptor(4, 2, 5, 9)).expect("opened");
        assert!(child.is_copy());
        state.load().expect("loaded");
        state.end_copy(7).expect("noted");
        assert!(!state.is_copy() && !state.snapshots.is_copy());
        state.wal.close().await;
    }

    #[tokio::test]
    async fn r5_a_snapshot_that_reaches_beyond_what_a_replica_begins_with_is_not_for_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let ahead = state(&directory.path().join("ahead"));
        put_head(&ahead, &descriptor(3, 1, 0, 9));
        put_applied(&ahead, 7);
        let wide = ahead.build(&*ahead.map.view()).expect("built");
        put_head(&ahead, &descriptor(3, 2, 0, 5));
        put_applied(&ahead, 8);
        let narrow = ahead.build(&*ahead.map.view()).expect("built");

        let behind = state(&directory.path().join("behind"));
        let begins = State { first: descriptor(3, 1, 0, 5), ..behind };
        assert!(
            begins.refusal_of(&wide).is_some(),
            "of the same epoch, and with what is another's"
        );
        assert_eq!(begins.refusal_of(&narrow), None);
        ahead.wal.close().await;
        begins.wal.close().await;
    }

    #[tokio::test]
    async fn a_log_goes_on_from_what_is_applied_or_in_a_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        let reaches = |index: u64| state.reaches(log_id(1, index)).expect("read");
        assert!(!reaches(7), "nothing is here");
        put_applied(&state, 6);
        assert!(!reaches(7));
        put_applied(&state, 7);
        assert!(reaches(7) && !reaches(8));
        state.publish_built(&built(&state, 8)).expect("published");
        assert!(reaches(8) && !reaches(9));
        state.wal.close().await;
    }

    #[tokio::test]
    async fn r4_what_a_range_may_not_apply_again_lies_before_its_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        let held = || state.newest().and_then(|file| file.contents.last).map(|last| last.index);
        state.snapshot_past(log_id(1, 7)).expect("nothing is here that could begin again");
        assert_eq!(held(), None);
        put_applied(&state, 6);
        assert!(state.snapshot_past(log_id(1, 7)).is_err(), "the entry is still to come");
        put_applied(&state, 9);
        state.snapshot_past(log_id(1, 7)).expect("built");
        assert_eq!(held(), Some(9));
        put_applied(&state, 12);
        state.snapshot_past(log_id(1, 7)).expect("there is one");
        assert_eq!(held(), Some(9));
        state.wal.close().await;
    }

    #[tokio::test]
    async fn rows_that_an_installation_left_are_removed_as_far_as_the_range_began() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = state(directory.path());
        put_objects(&state, 0..9);
        put_head(&state, &descriptor(4, 2, 7, 9));
        state.load().expect("begun anew");
        assert_eq!(*state.descriptor(), descriptor(3, 1, 0, 9));
        assert_eq!(objects(&state), [7, 8]);
        state.wal.close().await;
    }
}
