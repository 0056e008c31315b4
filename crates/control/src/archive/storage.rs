//! The archive copies on this node's disks: serialises access to each, enforces the space limit and scrubs them.

mod batches;
mod checkpoints;

pub(super) use checkpoints::Checkpointer;

use super::claims::{Claims, UNUSED_AFTER};
use super::protocol::{Action, Fault, StoreRequest};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::{Host, Monotonic};
use ashlar_meta::archive::{CopyDir, CopyState, Journal, JournalPin, Stream};
use ashlar_node::DataNode;
use ashlar_types::{ClusterId, ClusterMap, DiskId, WorkKind};
use batches::GroupCommit;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Limits the threads that a hung disk can block.
const JOBS_PER_DISK: usize = 8;
const JOB_TIMEOUT: Duration = Duration::from_secs(120);
const ABANDONED_AFTER: Duration = Duration::from_secs(180);
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(300);
const SCRUB_CYCLE_MAX: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Storage {
    host: Host,
    data: Arc<DataNode>,
    copies: Mutex<BTreeMap<(DiskId, Stream), Arc<StoredCopy>>>,
    disks: Mutex<BTreeMap<DiskId, Arc<ArchiveDisk>>>,
}

/// The state shared by the copies on one disk.
struct ArchiveDisk {
    id: DiskId,
    jobs: Arc<Semaphore>,
    journal: Journal,
    commits: GroupCommit,
    claims: Mutex<Claims>,
    /// Whether the copies of earlier processes have been found.
    is_listed: AtomicBool,
}

pub(super) struct StoredCopy {
    pub(super) disk: DiskId,
    pub(super) stream: Stream,
    dir: CopyDir,
    shared: Arc<ArchiveDisk>,
    /// `None` until the state is loaded from the files. The disk job holds the lock, so the lock
    /// outlasts a cancelled request.
    state: Arc<tokio::sync::Mutex<Option<CopyState>>>,
    times: Mutex<Times>,
}

struct Times {
    /// The last request from a leader, or else when the copy was found.
    used: Monotonic,
    uploaded: Option<Monotonic>,
    scrub_due: Option<Monotonic>,
}

impl Storage {
    pub(super) fn new(host: &Host, data: Arc<DataNode>) -> Self {
        Self { host: host.clone(), data, copies: Mutex::default(), disks: Mutex::default() }
    }

    /// Executes a leader's request. With `pin`, the journal already holds the segment, so the
    /// append is not synced.
    pub(super) async fn serve(
        &self,
        request: StoreRequest,
        data: Bytes,
        pin: Option<JournalPin>,
    ) -> Result<Option<CopyState>, Fault> {
        let StoreRequest { disk, stream, action } = request;
        let admit = self.admission(disk, data.len() as u64)?;
        let (copy, now) = (self.copy(disk, stream)?, self.host.clock.now());
        copy.times.lock().used = now;
        match action {
            Action::Probe | Action::Append => {}
            Action::Upload { .. } => copy.times.lock().uploaded = Some(now),
            Action::Install { id, header } => {
                let dir = copy.dir.clone();
                self.on_disk(disk, move || dir.verify_upload(id, &header)).await?;
            }
        }
        self.locked(&copy, move |copy, state| {
            copy.apply(state, action, data, pin.as_ref(), admit).map(|()| *state)
        })
        .await
    }

    /// Returns a blocking check that the disk may take `length` bytes, given whether they help to shrink a copy.
    fn admission(
        &self,
        disk: DiskId,
        length: u64,
    ) -> Result<impl Fn(bool) -> io::Result<()> + Send + use<>, Fault> {
        let store = self.data.store(disk).filter(|store| store.usage().writable);
        let store =
            store.ok_or_else(|| Fault::failed("the disk is out of service or read-only"))?;
        let files = self.host.disk.clone();
        let admit = move |is_shrinking: bool| -> io::Result<()> {
            // An unmounted or wiped directory must stay empty.
            if !files.exists(&store.dir().join("ashlar.super")) {
                return Err(io::Error::other("the data directory no longer holds the disk"));
            }
            let fits = files.usage(store.dir())?.free_bytes
                >= store.archive_floor_bytes(is_shrinking) + length;
            if fits { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
        };
        Ok(admit)
    }

    /// The copies that no leader uses, on all disks that can be listed.
    pub(super) async fn unused(&self, map: &ClusterMap, now: Monotonic) -> Vec<Arc<StoredCopy>> {
        let mut copies = Vec::new();
        for &disk in self.data.stores().keys() {
            if map.is_read(disk)
                && let Ok(unused) = self.unused_on(disk, map.cluster, now).await
            {
                copies.extend(unused);
            }
        }
        copies
    }

    /// Also forgets the unclaimed copies that are gone. Does not access the disk while all its copies are in use.
    async fn unused_on(
        &self,
        id: DiskId,
        cluster: ClusterId,
        now: Monotonic,
    ) -> Result<Vec<Arc<StoredCopy>>, Fault> {
        let disk = self.disk(id)?;
        disk.claims.lock().expire(now);
        let has_unused =
            self.copies.lock().values().any(|copy| copy.disk == id && copy.is_unused(now));
        if !has_unused && disk.is_listed.load(Ordering::Relaxed) {
            return Ok(Vec::new());
        }
        let (files, dir) = (self.host.disk.clone(), self.directory(id)?);
        let streams = self.on_disk(id, move || CopyDir::streams(&*files, &dir, cluster)).await?;
        let streams: BTreeSet<Stream> = streams.into_iter().collect();
        self.copies.lock().retain(|key, copy| {
            key.0 != id
                || streams.contains(&key.1)
                || Arc::strong_count(copy) > 1
                || !copy.is_unused(now)
        });
        let copies = streams.into_iter().map(|stream| self.copy(id, stream));
        let mut copies = copies.collect::<Result<Vec<_>, Fault>>()?;
        disk.is_listed.store(true, Ordering::Relaxed);
        copies.retain(|copy| copy.is_unused(now));
        Ok(copies)
    }

    fn disk(&self, id: DiskId) -> Result<Arc<ArchiveDisk>, Fault> {
        let data_dir = self.directory(id)?;
        let open = || {
            Arc::new(ArchiveDisk {
                id,
                jobs: Arc::new(Semaphore::new(JOBS_PER_DISK)),
                journal: Journal::new(self.host.disk.clone(), &data_dir),
                commits: GroupCommit::default(),
                claims: Mutex::default(),
                is_listed: AtomicBool::new(false),
            })
        };
        Ok(self.disks.lock().entry(id).or_insert_with(open).clone())
    }

    fn copy(&self, disk: DiskId, stream: Stream) -> Result<Arc<StoredCopy>, Fault> {
        let (data_dir, now) = (self.directory(disk)?, self.host.clock.now());
        let shared = self.disk(disk)?;
        let open = || {
            let dir = CopyDir::new(self.host.disk.clone(), &data_dir, stream);
            // An earlier process may have left an upload.
            let times = Mutex::new(Times { used: now, uploaded: Some(now), scrub_due: None });
            Arc::new(StoredCopy { disk, stream, dir, shared, state: Arc::default(), times })
        };
        Ok(self.copies.lock().entry((disk, stream)).or_insert_with(open).clone())
    }

    pub(super) async fn state(&self, copy: &Arc<StoredCopy>) -> Result<Option<CopyState>, Fault> {
        self.locked(copy, |copy, state| copy.refresh(state).map(|()| *state)).await
    }

    /// Removes a copy unless a leader has used it at or after `since`, and so may count on it again.
    pub(super) async fn remove_unused(
        &self,
        copy: &Arc<StoredCopy>,
        since: Monotonic,
    ) -> Result<(), Fault> {
        self.locked(copy, move |copy, state| {
            if copy.times.lock().used >= since {
                return Ok(());
            }
            *state = None;
            copy.dir.remove()
        })
        .await
    }

    /// The copies that may have an upload which nobody continues.
    pub(super) fn abandoned_uploads(&self, now: Monotonic) -> Vec<Arc<StoredCopy>> {
        let is_old = |last: Monotonic| now - last > ABANDONED_AFTER;
        let copies = self.copies.lock();
        copies
            .values()
            .filter(|copy| copy.times.lock().uploaded.is_some_and(is_old))
            .cloned()
            .collect()
    }

    /// Does nothing if an upload has started meanwhile.
    pub(super) async fn discard_uploads(&self, copy: &Arc<StoredCopy>) -> Result<(), Fault> {
        let now = self.host.clock.now();
        if copy.times.lock().uploaded.take_if(|last| now - *last > ABANDONED_AFTER).is_none() {
            return Ok(());
        }
        self.locked(copy, |copy, _| copy.dir.discard_uploads()).await
    }

    async fn scrub(&self, copy: &Arc<StoredCopy>) -> Result<(), Fault> {
        let Some(before) = self.state(copy).await? else { return Ok(()) };
        let dir = copy.dir.clone();
        let Err(error) = self.on_disk(copy.disk, move || Ok(dir.scrub(&before))).await? else {
            return Ok(());
        };
        self.locked(copy, move |copy, state| {
            if let Some(state) = state.as_mut().filter(|state| state.header == before.header) {
                copy.mark_damaged(state, &error);
            }
            Ok(())
        })
        .await
    }

    async fn locked<T: Send + 'static>(
        &self,
        copy: &Arc<StoredCopy>,
        job: impl FnOnce(&StoredCopy, &mut Option<CopyState>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let mut state =
            self.host.clock.timeout(JOB_TIMEOUT, copy.state.clone().lock_owned()).await?;
        let copy = copy.clone();
        self.on_disk(copy.disk, move || job(&copy, &mut state)).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        disk: DiskId,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let jobs = self.disk(disk)?.jobs.clone();
        let running = async {
            let permit = jobs.acquire_owned().await;
            let (result, _permit) = self.host.tasks.run_at_disk(move || (job(), permit)).await;
            self.host.disk_time().await;
            result
        };
        Ok(self.host.clock.timeout(JOB_TIMEOUT, Box::pin(running)).await??)
    }

    fn directory(&self, disk: DiskId) -> Result<PathBuf, Fault> {
        let store = self.data.store(disk).filter(|store| !store.is_silent());
        store
            .map(|store| store.dir().to_owned())
            .ok_or_else(|| Fault::failed("the disk is not responding"))
    }
}

impl StoredCopy {
    fn is_unused(&self, now: Monotonic) -> bool {
        let used = self.times.lock().used;
        now - used >= UNUSED_AFTER && !self.shared.claims.lock().contains(self.stream)
    }

    /// `admit` checks that the disk may take `data`, given whether that helps to shrink the copy.
    fn apply(
        &self,
        state: &mut Option<CopyState>,
        action: Action,
        data: Bytes,
        pin: Option<&JournalPin>,
        admit: impl Fn(bool) -> io::Result<()>,
    ) -> io::Result<()> {
        self.refresh(state)?;
        match action {
            Action::Probe => Ok(()),
            Action::Append => {
                admit(false)?;
                let Some(state) = state else { return Ok(()) };
                if pin.is_some() {
                    self.dir.append_unsynced(state, data)
                } else {
                    self.dir.append(state, data)
                }
            }
            Action::Upload { id, offset } => {
                let is_shrinking =
                    state.is_some_and(|old| offset + (data.len() as u64) < old.bytes());
                admit(is_shrinking).inspect_err(|_| drop(self.dir.discard_uploads()))?;
                self.dir.write_upload(id, offset, &data)
            }
            Action::Install { id, header } => {
                let installed = self.dir.install(id, header, *state);
                // After a failure either pair of files may be the current one, but known damage must not be forgotten.
                *state =
                    installed.as_ref().ok().copied().or_else(|| state.filter(|old| old.is_damaged));
                installed.map(drop)
            }
        }
    }

    fn refresh(&self, state: &mut Option<CopyState>) -> io::Result<()> {
        if state.is_none() {
            *state = self.shared.journal.load_copy(&self.dir)?;
        }
        if let Some(state) = state
            && let Err(error) = self.dir.check_lengths(state)
        {
            self.mark_damaged(state, &error);
        }
        Ok(())
    }

    fn mark_damaged(&self, state: &mut CopyState, error: &io::Error) {
        if !std::mem::replace(&mut state.is_damaged, true) {
            self.shared.claims.lock().report_damage();
            tracing::warn!(disk = %self.disk, range = %self.stream.range, %error, "a copy of the metadata archive is damaged and will be rewritten");
        }
    }
}

/// Verifies the copies. A leader learns of damage with its next request.
pub(super) struct Scrubber {
    pub(super) storage: Arc<Storage>,
    pub(super) cycle: Duration,
}

impl Worker for Scrubber {
    type State = ();
    const NAME: &'static str = "scrub the archive";
    const SCOPE: Scope = Scope::Node;
    const KIND: Option<WorkKind> = Some(WorkKind::Scrub);

    fn schedule(&self) -> Schedule {
        Schedule::every(Duration::from_secs(10))
    }

    async fn step(&mut self, (): &mut (), step: Step) -> anyhow::Result<Next> {
        let copies: Vec<_> = self.storage.copies.lock().values().cloned().collect();
        let [first, next] =
            [FIRST_SCRUB_AFTER, SCRUB_CYCLE_MAX].map(|limit| step.now + self.cycle.min(limit));
        for copy in copies {
            let due = *copy.times.lock().scrub_due.get_or_insert(first);
            if due <= step.now && !step.is_paused && self.storage.scrub(&copy).await.is_ok() {
                copy.times.lock().scrub_due = Some(next);
            }
        }
        Ok(Next::Regular)
    }
}
