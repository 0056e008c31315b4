//! A location is a data directory or a node directory. It has a node record and may hold a copy of the metadata.

use super::record::{IDENTITY, LocationId};
use ashlar_host::{Disk, Host};
use ashlar_types::DiskId;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The node directory inside a data directory.
pub(super) const COPY: &str = "node-copy";
/// The prefix of metadata directories that are kept for the operator and for `ashlar recover`.
pub(super) const REPLACED: &str = "meta.replaced-";
/// A disk that is this much slower than the primary counts as failed.
pub(super) const LAG_TIMEOUT: Duration = Duration::from_secs(6);
/// For work that does not run beside the same work on the primary.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(10);
const ABANDON_POLL: Duration = Duration::from_millis(250);

pub(super) struct Location {
    pub(super) id: LocationId,
    pub(super) dir: PathBuf,
    pub(super) is_data_dir: bool,
    pub(super) site: Mutex<Site>,
    /// Final. A location that recovers is admitted as a new value.
    failure: OnceLock<String>,
    /// Cloned by each job that runs on another thread.
    jobs: Arc<()>,
    is_abandoned: AtomicBool,
}

/// The data disk that a location is on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Site {
    /// `None` for a node directory on a disk of its own.
    pub(super) data_dir: Option<PathBuf>,
    pub(super) disk: Option<DiskId>,
    /// The disk is draining, dead or removed.
    pub(super) is_leaving: bool,
}

impl Location {
    pub(super) fn new(id: LocationId, dir: PathBuf, is_data_dir: bool, site: Site) -> Arc<Self> {
        Arc::new(Self {
            id,
            dir,
            is_data_dir,
            site: site.into(),
            failure: OnceLock::new(),
            jobs: Arc::default(),
            is_abandoned: AtomicBool::new(false),
        })
    }

    pub(super) fn node_dir(&self) -> PathBuf {
        node_dir(&self.dir, self.is_data_dir)
    }

    /// Equal for locations on one disk.
    pub(super) fn domain(&self) -> PathBuf {
        self.site.lock().data_dir.clone().unwrap_or_else(|| self.dir.clone())
    }

    pub(super) fn is_dedicated(&self) -> bool {
        self.site.lock().data_dir.is_none()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.site.lock().is_leaving
    }

    /// Each disk has one vote.
    pub(super) fn votes(&self) -> bool {
        (self.is_data_dir || self.is_dedicated()) && !self.is_leaving() && self.is_healthy()
    }

    pub(super) fn fail(&self, cause: impl std::fmt::Display) {
        if self.failure.set(cause.to_string()).is_ok() {
            tracing::warn!(dir = %self.dir.display(), cause = self.failure(), "cannot keep metadata in this directory");
        }
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.failure.get().is_none()
    }

    /// Whether a job that timed out may still write here. Nothing newer may be written until it has ended.
    pub(super) fn is_hung(&self) -> bool {
        self.is_abandoned() || (!self.is_healthy() && Arc::strong_count(&self.jobs) > 1)
    }

    /// Wraps work for [`in_parallel`].
    pub(super) fn job<T>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Job<T> {
        let running = self.jobs.clone();
        Box::new(move || {
            let _running = running;
            work()
        })
    }

    /// Fails a location that is known to hang, so that nothing waits for it.
    pub(super) fn abandon(&self, cause: &str) {
        self.fail(cause);
        self.is_abandoned.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }

    /// Waits for a job until it ends or this location is abandoned.
    pub(super) fn run_until_abandoned(&self, host: &Host, job: Job<()>) -> io::Result<()> {
        let (done, result) = sync_channel(1);
        host.tasks.at_disks(
            &mut || (),
            vec![Box::new(move || drop(done.send(job())))],
            Duration::ZERO,
        );
        loop {
            match result.recv_timeout(ABANDON_POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) if !self.is_abandoned() => {}
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
    }

    /// Runs work on this location with a timeout.
    pub(super) fn run<T: Send + 'static>(
        &self,
        host: &Host,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        in_parallel(host, IO_TIMEOUT, || (), vec![self.job(work)]).remove(0)
    }
}

pub(super) type Job<T> = Box<dyn FnOnce() -> io::Result<T> + Send>;

/// Runs `jobs` beside `own`, and returns their results in order. Blocks.
pub(super) fn in_parallel<T: Send + 'static>(
    host: &Host,
    timeout: Duration,
    mut own: impl FnMut(),
    jobs: Vec<Job<T>>,
) -> Vec<io::Result<T>> {
    let results: Vec<Arc<Mutex<Option<io::Result<T>>>>> =
        jobs.iter().map(|_| Arc::default()).collect();
    let jobs =
        jobs.into_iter().zip(results.clone()).map(|(job, slot)| -> Box<dyn FnOnce() + Send> {
            Box::new(move || {
                let result = job();
                *slot.lock() = Some(result);
            })
        });
    host.tasks.at_disks(&mut own, jobs.collect(), timeout);
    results
        .iter()
        .map(|slot| slot.lock().take().unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())))
        .collect()
}

/// Whether an error means a lack of space or file descriptors, and not a failed disk.
pub(super) fn is_shortage(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

pub(super) fn node_dir(dir: &Path, is_data_dir: bool) -> PathBuf {
    if is_data_dir { dir.join(COPY) } else { dir.to_owned() }
}

/// The node directory that `ashlar server PATH` puts on the same disk as this data directory.
pub(super) fn node_dir_beside(data_dir: &Path) -> PathBuf {
    if data_dir.ends_with("disk") { data_dir.with_file_name("node") } else { data_dir.join("node") }
}

/// The data directory that shares its disk with a node directory: the closest one on the same device, if one is closest.
pub(super) fn data_dir_beside(
    node_dir: (&Path, Option<u64>),
    data_dirs: &[(PathBuf, Option<u64>)],
) -> Option<PathBuf> {
    let (path, device) = node_dir;
    let closeness = |dir: &Path| {
        dir.components().zip(path.components()).take_while(|(one, other)| one == other).count()
    };
    let shares = |(dir, own): &&(PathBuf, Option<u64>)| match own.zip(device) {
        Some((own, other)) => own == other,
        None => node_dir_beside(dir) == path,
    };
    let sharing = data_dirs.iter().filter(shares).map(|(dir, _)| dir);
    let closest = sharing.clone().max_by_key(|dir| closeness(dir))?;
    (sharing.filter(|dir| closeness(dir) == closeness(closest)).count() == 1)
        .then(|| closest.clone())
}

/// Ensures that no release runs from this node directory as it is, and frees its key-value store.
pub(super) fn demote(disk: &dyn Disk, node_dir: &Path) -> io::Result<()> {
    if disk.exists(&node_dir.join(IDENTITY)) {
        disk.remove_file(&node_dir.join(IDENTITY))?;
        disk.sync_dir(node_dir)?;
    }
    remove_tree(disk, &node_dir.join("meta/map"))
}

pub(super) fn remove_tree(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir) { disk.remove_dir_all(dir) } else { Ok(()) }
}

/// Keeps metadata that may hold writes which the current copies lack.
pub(super) fn set_aside(disk: &dyn Disk, node_dir: &Path) -> io::Result<()> {
    let meta = node_dir.join("meta");
    if !disk.exists(&meta) {
        return Ok(());
    }
    let mut names = (1..=u32::MAX).map(|number| node_dir.join(format!("{REPLACED}{number}")));
    let kept = names.find(|path| !disk.exists(path)).ok_or(io::ErrorKind::AlreadyExists)?;
    disk.rename(&meta, &kept)?;
    tracing::info!(dir = %kept.display(), "set metadata aside; `ashlar recover` can use it, so keep it until the cluster is healthy and has no recovery hold");
    disk.sync_dir(node_dir)
}
