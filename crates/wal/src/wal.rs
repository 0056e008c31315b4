//! The handle: what the node's Raft groups call.

use crate::WalError;
use crate::files::WalFile;
use crate::format::{BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, RecordHeader, seed};
use crate::index;
use crate::inspect::LogEnd;
use crate::limits::Limits;
use crate::record::{Entry, GroupState, Note, Record, WalConfig};
use crate::recovery;
use crate::sealed::{self, Job, Sealed};
use crate::table::{Found, Place, Table};
use crate::trim::{self, Trim};
use crate::writer::{self, Writer};
use ashlar_host::Host;
use ashlar_types::RangeId;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot, watch};

/// Called once, in submission order, when the record is on stable storage or never will be. The writer calls it: it must
/// not block, and not submit.
pub type Done = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// The log; cheap to clone. When the last handle is dropped the writer writes what waits, and stops.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    /// Dropped with the last handle; the workers hold only `shared`.
    _handle: Arc<Handle>,
}

struct Handle(Arc<Shared>);

/// What handles, writer and zeroing worker share.
pub(crate) struct Shared {
    pub(crate) host: Host,
    pub(crate) config: WalConfig,
    pub(crate) limits: Limits,
    pub(crate) state: Mutex<State>,
    /// Something waits for the writer, or it shall stop.
    pub(crate) work: Notify,
    /// Signalled when the writer takes the queue.
    pub(crate) room: Notify,
    /// A spare is wanted, or the zeroing worker shall stop.
    pub(crate) spare_wanted: Notify,
    /// The log has failed.
    pub(crate) failing: Notify,
    /// Workers and background jobs that still run.
    pub(crate) running: watch::Sender<u8>,
}

/// The state that the mutex protects.
pub(crate) struct State {
    pub(crate) table: Table,
    pub(crate) queue: VecDeque<Queued>,
    pub(crate) queue_bytes: u64,
    /// Files that hold something live, and the current one, by generation.
    pub(crate) files: BTreeMap<u64, WalFile>,
    /// Those of `files` whose end is recorded in a later file.
    pub(crate) sealed: BTreeMap<u64, Sealed>,
    pub(crate) spares: Vec<WalFile>,
    /// Files to be removed after the next batch.
    pub(crate) surplus: Vec<WalFile>,
    /// The writer has used enough of its file that the next one should be made ready.
    pub(crate) prepare: bool,
    pub(crate) trim: Trim,
    pub(crate) next_file: u64,
    pub(crate) durable_end: Option<LogEnd>,
    pub(crate) closing: bool,
    pub(crate) failed: Option<WalError>,
    /// An unreadable entry. The next start's recovery deals with its group.
    pub(crate) unreadable: Option<WalError>,
    /// Released when the writer has stopped.
    pub(crate) lock: Option<Box<dyn Send + Sync>>,
}

/// One queued submission. It is never split across batches.
pub(crate) struct Queued {
    pub(crate) items: Vec<Item>,
    pub(crate) done: Done,
}

/// One thing to write.
pub(crate) enum Item {
    /// Of a group; with the sequence of its first entry.
    Record { group: RangeId, record: Record, first_sequence: u64 },
    /// A note of the node.
    Note { key: u64, note: Note },
}

/// Entries as the table finds them, and the files they lie in.
pub(crate) struct Located {
    found: Vec<Found>,
    files: BTreeMap<u64, WalFile>,
}

impl Wal {
    /// Opens the log, or makes it, and recovers. Blocks; the writer runs when it returns.
    pub fn open(host: &Host, config: WalConfig) -> Result<Self, WalError> {
        Self::open_with(host, config, Limits::default())
    }

    pub(crate) fn open_with(
        host: &Host,
        config: WalConfig,
        limits: Limits,
    ) -> Result<Self, WalError> {
        let failed = |error: std::io::Error| WalError::Open {
            path: config.dir.clone(),
            reason: error.to_string(),
        };
        host.disk.create_dir_all(&config.dir).map_err(failed)?;
        let lock = host.disk.lock(&config.dir.join("lock")).map_err(|error| WalError::Locked {
            path: config.dir.clone(),
            reason: error.to_string(),
        })?;
        let recovered = recovery::recover(host, &config)?;
        let state = State {
            table: recovered.table,
            queue: VecDeque::new(),
            queue_bytes: 0,
            files: recovered.files,
            sealed: recovered.sealed,
            spares: recovered.spares,
            surplus: recovered.surplus,
            prepare: false,
            trim: Trim::default(),
            next_file: recovered.next_file,
            durable_end: None,
            closing: false,
            failed: None,
            unreadable: None,
            lock: Some(lock),
        };
        let shared = Arc::new(Shared {
            host: host.clone(),
            config,
            limits,
            state: Mutex::new(state),
            work: Notify::new(),
            room: Notify::new(),
            spare_wanted: Notify::new(),
            failing: Notify::new(),
            running: watch::channel(2).0,
        });
        let writer = Writer::new(Arc::clone(&shared), recovered.end);
        host.tasks.worker("wal-writer", Box::pin(writer.run()));
        host.tasks.worker("wal-zeroing", Box::pin(writer::zero_spares(Arc::clone(&shared))));
        Ok(Self { _handle: Arc::new(Handle(Arc::clone(&shared))), shared })
    }

    /// The error that stopped the log or made an entry unreadable, if any.
    pub fn failure(&self) -> Option<WalError> {
        let state = self.shared.lock();
        state.failed.clone().or_else(|| state.unreadable.clone())
    }

    /// Indexes or verifies one sealed file, and returns the job, if any. Blocks. Call it regularly: a start reads all of every
    /// file without an index, and leaves the entries in the others unverified.
    pub fn maintain(&self) -> Option<Job> {
        sealed::maintain(&self.shared)
    }

    /// If little was submitted since the previous call, deletes the spare files and starts to free those that hold mostly purged
    /// entries. Blocks. Call it a few times a minute.
    pub fn trim(&self) {
        trim::run(&self.shared);
    }

    /// Waits until the log has failed. Only a restart recovers from that, so the caller must stop
    /// the node.
    pub async fn until_failed(&self) -> WalError {
        loop {
            let failing = self.shared.failing.notified();
            if let Some(error) = self.failure() {
                return error;
            }
            failing.await;
        }
    }

    /// The end of the last batch that this process has made durable.
    pub fn durable_end(&self) -> Option<LogEnd> {
        self.shared.lock().durable_end
    }

    /// The groups on this node, without those that were dropped.
    pub fn groups(&self) -> Vec<RangeId> {
        self.shared.lock().table.groups()
    }

    /// What is known of a group, with all that was submitted. Of an unknown one: nothing.
    pub fn state(&self, group: RangeId) -> GroupState {
        self.shared.lock().table.state(group)
    }

    /// The group's live bytes in the log, which determine when to take a Raft snapshot.
    pub fn live_bytes(&self, group: RangeId) -> u64 {
        self.shared.lock().table.live_bytes(group)
    }

    /// Submits a record, which is readable on return. `done` is called once it is durable or has
    /// failed. On an error nothing is queued and `done` is not called. Bulk callers await
    /// [`Wal::room`] first.
    pub fn submit(&self, group: RangeId, record: Record, done: Done) -> Result<(), WalError> {
        self.submit_all(group, vec![record], done)
    }

    /// Like `submit`, but writes the records in order in one batch, so a power loss keeps all or
    /// none. Each is validated against the state before the first, so none may depend on another,
    /// except on the re-creation of a dropped group.
    pub fn submit_all(
        &self,
        group: RangeId,
        records: Vec<Record>,
        done: Done,
    ) -> Result<(), WalError> {
        let bytes = records.iter().map(writer::queued_bytes).sum();
        self.enqueue(bytes, done, |table| {
            table.check_all(group, &records)?;
            let take_in = |record: Record| {
                let first_sequence = table.submit(group, &record);
                Item::Record { group, record, first_sequence }
            };
            Ok(records.into_iter().map(take_in).collect())
        })
    }

    fn enqueue(
        &self,
        bytes: u64,
        done: Done,
        take_in: impl FnOnce(&mut Table) -> Result<Vec<Item>, WalError>,
    ) -> Result<(), WalError> {
        let mut state = self.shared.lock();
        state.accepts()?;
        let items = take_in(&mut state.table)?;
        state.queue_bytes += bytes;
        state.trim.note_submitted(bytes);
        state.queue.push_back(Queued { items, done });
        drop(state);
        self.shared.work.notify_one();
        Ok(())
    }

    /// Waits, typically for milliseconds, while the queue is full. Each waiter may then submit
    /// once, so the queue is bounded by its limit plus one submission per group.
    pub async fn room(&self) {
        loop {
            // Subscribe before checking, so that no wakeup is missed.
            let taken = self.shared.room.notified();
            if self.shared.has_room() {
                return;
            }
            taken.await;
        }
    }

    /// The node's notes by key, including those that are not durable yet.
    pub fn notes(&self) -> BTreeMap<u64, Note> {
        self.shared.lock().table.notes().clone()
    }

    /// Replaces the note under `key`, and waits until it is durable.
    pub async fn note_durable(&self, key: u64, note: Note) -> Result<(), WalError> {
        self.room().await;
        let (done, answer) = awaited();
        self.enqueue(writer::NOTE_BYTES, done, |table| {
            table.note(key, note);
            Ok(vec![Item::Note { key, note }])
        })?;
        answer.await.unwrap_or(Err(WalError::Closed))
    }

    /// Submits, and waits until it is on stable storage. Dropped before that, the record is written all the same.
    pub async fn submit_durable(&self, group: RangeId, record: Record) -> Result<(), WalError> {
        self.submit_all_durable(group, vec![record]).await
    }

    /// As `submit_all`, and waits as `submit_durable` does.
    pub async fn submit_all_durable(
        &self,
        group: RangeId,
        records: Vec<Record>,
    ) -> Result<(), WalError> {
        self.room().await;
        let (done, answer) = awaited();
        self.submit_all(group, records, done)?;
        answer.await.unwrap_or(Err(WalError::Closed))
    }

    /// The entries `from..to_exclusive`: all of them, or an error. Reads the disk for those that are not in memory.
    pub fn read(
        &self,
        group: RangeId,
        from: u64,
        to_exclusive: u64,
    ) -> Result<Vec<Entry>, WalError> {
        loop {
            let located = self.locate(group, from, to_exclusive)?;
            // Retry if an entry has moved. Each retry implies a freed file, so the loop ends.
            if let Some(entries) = self.fetch(group, located)? {
                return Ok(entries);
            }
        }
    }

    /// Where the entries are now.
    pub(crate) fn locate(&self, group: RangeId, from: u64, to: u64) -> Result<Located, WalError> {
        let state = self.shared.lock();
        let found = state.table.find(group, from, to)?;
        let mut files = BTreeMap::new();
        for entry in &found {
            if let Found::OnDisk { place, .. } = entry
                && let Some(file) = state.files.get(&place.generation)
            {
                files.entry(place.generation).or_insert_with(|| file.clone());
            }
        }
        Ok(Located { found, files })
    }

    /// The entries that were located; `None`: one of them is no longer there.
    pub(crate) fn fetch(
        &self,
        group: RangeId,
        located: Located,
    ) -> Result<Option<Vec<Entry>>, WalError> {
        let Located { found, files } = located;
        let mut entries = Vec::with_capacity(found.len());
        for entry in found {
            let (index, term, bytes, place) = match entry {
                Found::InMemory(entry) => {
                    entries.push(entry);
                    continue;
                }
                Found::OnDisk { index, term, bytes, place } => (index, term, bytes, place),
            };
            let file =
                files.get(&place.generation).ok_or_else(|| "the log file is missing".to_owned());
            let read = file.and_then(|file| read_back(file, group, index, term, bytes, place));
            match read {
                Ok(payload) => entries.push(Entry { index, term, payload }),
                // purged, truncated or moved while this was reading: not damage
                Err(_) if !self.shared.lock().table.is_at(group, index, place) => return Ok(None),
                Err(reason) => {
                    let error = WalError::Unreadable { group, index, reason };
                    self.shared.report_damage(place.generation, &error);
                    return Err(error);
                }
            }
        }
        Ok(Some(entries))
    }

    /// Writes what waits, stops the workers and releases the directory. Later submits fail.
    pub async fn close(&self) {
        self.shared.begin_close();
        let mut running = self.shared.running.subscribe();
        // This cannot fail, because `self` holds the sender.
        drop(running.wait_for(|running| *running == 0).await);
    }
}

/// A callback and the receiver of its result. The result is discarded if the receiver is gone.
fn awaited() -> (Done, oneshot::Receiver<Result<(), WalError>>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").field("dir", &self.shared.config.dir).finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.begin_close();
    }
}

impl Shared {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Reports an unreadable entry. Without the index of its file, the next start finds the damage and marks the groups.
    pub(crate) fn report_damage(&self, generation: u64, error: &WalError) {
        tracing::error!(%error, "the write-ahead log is damaged");
        metrics::counter!("ashlar_wal_failures_total").increment(1);
        self.remove_index(generation);
        self.lock().unreadable.get_or_insert_with(|| error.clone());
        self.failing.notify_waiters();
    }

    pub(crate) fn remove_index(&self, generation: u64) {
        index::remove(&*self.host.disk, &self.config.dir, generation);
    }

    /// Whether a submission can proceed without waiting, even if only to be refused.
    fn has_room(&self) -> bool {
        let state = self.lock();
        state.queue_bytes <= self.limits.queue_bytes || state.accepts().is_err()
    }

    fn begin_close(&self) {
        self.lock().closing = true;
        self.work.notify_one();
        self.room.notify_waiters();
        self.spare_wanted.notify_one();
    }
}

impl State {
    fn accepts(&self) -> Result<(), WalError> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.closing => Err(WalError::Closed),
            None => Ok(()),
        }
    }

    /// A number for a new file.
    pub(crate) fn take_file_number(&mut self) -> u64 {
        self.next_file += 1;
        self.next_file - 1
    }
}

/// The payload of one entry, verified.
pub(crate) fn read_back(
    file: &WalFile,
    group: RangeId,
    index: u64,
    term: u64,
    bytes: u32,
    place: Place,
) -> Result<Bytes, String> {
    let length = usize::try_from(bytes).map_err(|error| error.to_string())?;
    let mut record = vec![0; RECORD_HEADER_BYTES + length];
    file.file.read_exact_at(&mut record, place.offset).map_err(|error| error.to_string())?;
    let damaged = || format!("{} is damaged at {}", file.path.display(), place.offset);
    let (header, whole) =
        RecordHeader::decode(seed(place.generation), &record).ok_or_else(damaged)?;
    let header = header.map_err(|_| damaged())?;
    if (header.group, header.index, header.term, whole) != (group, index, term, record.len()) {
        return Err(damaged());
    }
    Ok(Bytes::from(record).slice(RECORD_HEADER_BYTES..))
}

const _: () =
    assert!(BATCH_HEADER_BYTES + RECORD_HEADER_BYTES < 512, "a header lies in one sector");
