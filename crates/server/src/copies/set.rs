//! The copies that a running node writes to. A change returns only when every current copy has it, or when a quorum has recorded
//! that the copy is no longer current. Everything here blocks.
//!
//! Lock order: `gate`, `names`, `register`, `files`, then the others.

use super::files;
use super::location::{Job, LAG_TIMEOUT, Location, in_parallel};
use super::record::{LocationId, State};
use super::register::Register;
use ashlar_host::{File, Host, Monotonic, Shutdown};
use ashlar_types::bug;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

pub(super) struct CopySet {
    /// With the underlying disk.
    pub(super) host: Host,
    /// The copy that the node reads. It also has the key-value store.
    pub(super) primary: Arc<Location>,
    /// The primary's node directory, as the rest of the node spells it.
    pub(super) root: PathBuf,
    /// Shared by changes. Its exclusive holder sees all copies in the same state.
    pub(super) gate: RwLock<()>,
    /// Orders creations, renames and removals.
    pub(super) names: Mutex<()>,
    pub(super) register: Mutex<Register>,
    /// The copied files, by relative path.
    pub(super) files: Mutex<BTreeMap<PathBuf, Tracked>>,
    /// The total size of `files`, and until when that may be used.
    pub(super) measured_size: Mutex<Option<(u64, Monotonic)>>,
    /// The other copies, and one that is being added.
    pub(super) secondaries: Mutex<Vec<Arc<Location>>>,
    committed: Mutex<Members>,
    /// Why no further change is accepted.
    pub(super) halted: OnceLock<String>,
    pub(super) restart: Shutdown,
    /// The node may have read a file before it was repaired.
    pub(super) is_primary_repaired: AtomicBool,
    pub(super) primary_syncs: AtomicU64,
}

/// The locations of the last committed view.
#[derive(Clone, Default)]
pub(super) struct Members {
    pub(super) voters: Vec<Arc<Location>>,
    pub(super) copies: Vec<Arc<Location>>,
}

#[derive(Default)]
pub(super) struct Tracked {
    /// Set while the file is open for writing.
    pub(super) handles: Weak<Handles>,
    /// The copy that is being added lacks the file's earlier content.
    pub(super) is_pending: bool,
}

/// One file, open in each secondary.
pub(super) type Handles = Mutex<Vec<(Arc<Location>, Arc<dyn File>)>>;

impl CopySet {
    pub(super) fn new(
        mut register: Register,
        primary: Arc<Location>,
        root: PathBuf,
    ) -> io::Result<Arc<Self>> {
        let host = register.host.clone();
        let names = files::list_copied(&*host.disk, &root)?;
        register.primary = Some(primary.id);
        Ok(Arc::new(Self {
            host,
            primary,
            root,
            gate: RwLock::default(),
            names: Mutex::default(),
            measured_size: Mutex::default(),
            register: register.into(),
            files: Mutex::new(names.into_iter().map(|name| (name, Tracked::default())).collect()),
            secondaries: Mutex::default(),
            committed: Mutex::default(),
            halted: OnceLock::new(),
            restart: Shutdown::default(),
            is_primary_repaired: AtomicBool::new(false),
            primary_syncs: AtomicU64::new(0),
        }))
    }

    pub(super) fn members(&self) -> Members {
        self.committed.lock().clone()
    }

    pub(super) fn locations(&self) -> Vec<Arc<Location>> {
        self.register.lock().locations.clone()
    }

    pub(super) fn check_running(&self) -> io::Result<()> {
        self.halted.get().map_or(Ok(()), |cause| Err(io::Error::other(cause.clone())))
    }

    /// Runs a job for each secondary beside `own`, and returns the results of those that remain.
    pub(super) fn replicate<T: Send + 'static>(
        &self,
        own: impl FnMut(),
        jobs: Vec<(Arc<Location>, Job<T>)>,
    ) -> io::Result<Vec<(Arc<Location>, T)>> {
        let count = jobs.len();
        let (targets, jobs): (Vec<_>, Vec<_>) =
            jobs.into_iter().filter(|(target, _)| target.is_healthy()).unzip();
        let mut done = Vec::new();
        for (target, result) in
            targets.into_iter().zip(in_parallel(&self.host, LAG_TIMEOUT, own, jobs))
        {
            match result {
                Ok(value) => done.push((target, value)),
                Err(error) => target.fail(error),
            }
        }
        if done.len() < count && !bug!("failed-copy-stays-current") {
            self.change_copies(|_| ())?;
        }
        self.check_running().map(|()| done)
    }

    /// Commits a change of the node record, unless the node has none yet.
    pub(super) fn change_state(&self, change: impl FnOnce(&mut State)) -> io::Result<()> {
        let mut register = self.register.lock();
        self.check_running()?;
        let before = register.state.clone();
        change(&mut register.state);
        if !register.is_established() || register.state == before {
            return Ok(());
        }
        // The caller's next attempt must not look like a change that is already stored.
        register
            .commit()
            .inspect_err(|_| register.state = State { version: register.state.version, ..before })
    }

    /// Changes the list of current copies, and drops failed locations from the view. Halts if the node cannot continue from its
    /// primary; the next start then finds out what is left.
    pub(super) fn change_copies(
        &self,
        change: impl FnOnce(&mut Vec<LocationId>),
    ) -> io::Result<()> {
        let mut register = self.register.lock();
        self.check_running()?;
        let mut copies = register.state.copies().to_vec();
        change(&mut copies);
        let outcome = self.commit_view(&mut register, copies);
        let lost = self
            .primary
            .failure()
            .map(|cause| format!("the metadata in {} has failed: {cause}", self.root.display()));
        if let Some(cause) = lost.or_else(|| outcome.err().map(|error| error.to_string())) {
            self.halted.get_or_init(|| cause);
            self.restart.request();
        }
        self.check_running()
    }

    fn commit_view(&self, register: &mut Register, mut copies: Vec<LocationId>) -> io::Result<()> {
        let locations = register.locations.clone();
        let find = |id: &LocationId| locations.iter().find(|location| location.id == *id).cloned();
        // Writing a view can reveal further failures.
        loop {
            copies.retain(|id| find(id).is_some_and(|location| location.is_healthy()));
            if copies.is_empty() {
                return Err(io::Error::other("no copy of the metadata is left"));
            }
            if register.has_view(&copies) {
                break;
            }
            register.change_view(&copies)?;
        }
        let members = Members {
            voters: register
                .state
                .views
                .iter()
                .flat_map(|view| &view.voters)
                .filter_map(find)
                .collect(),
            copies: copies.iter().filter_map(find).collect(),
        };
        let before = std::mem::replace(&mut *self.committed.lock(), members).copies;
        let is_joining =
            |one: &Location| one.is_healthy() && before.iter().all(|old| old.id != one.id);
        self.retain_secondaries(|one| copies.contains(&one.id) || is_joining(one));
        Ok(())
    }

    /// Closes the files of the others, so that their disks can be unmounted.
    fn retain_secondaries(&self, keep: impl Fn(&Location) -> bool) {
        self.secondaries.lock().retain(|location| keep(location));
        for handles in self.files.lock().values().filter_map(|file| file.handles.upgrade()) {
            handles.lock().retain(|(location, _)| keep(location));
        }
    }
}
