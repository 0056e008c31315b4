//! The unfinished changes, ports and locks of each run, and the blocked directories.

use crate::config::layout::absolute;
use ashlar_node::NOT_RESPONDING;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct State(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    run: u64,
    next_change: u64,
    /// The run and absolute path of each unfinished change.
    changes: BTreeMap<u64, (u64, Arc<Path>)>,
    /// Unfinished changes on a file system that has been unmounted.
    detached: BTreeSet<u64>,
    resources: Vec<Resource>,
    dirs: BTreeSet<PathBuf>,
    blocked: BTreeSet<PathBuf>,
}

/// A lock, or a port, which has an empty path.
struct Resource {
    run: u64,
    path: PathBuf,
    is_held: Box<dyn Fn() -> bool + Send>,
    release: Box<dyn FnOnce() + Send>,
}

#[derive(Clone)]
pub(super) struct Run {
    state: Arc<State>,
    number: u64,
}

/// A change is unfinished until this is dropped.
pub(super) struct Change(Arc<State>, u64);

/// Empty once the run has been revoked.
pub(super) type Revocable<T> = Arc<Mutex<Option<T>>>;

impl Tables {
    /// The closest one, because a disk may be mounted inside the directory of another.
    fn directory_of(&self, path: &Path) -> Option<&PathBuf> {
        path.ancestors().find_map(|dir| self.dirs.get(dir))
    }

    fn is_blocked(&self, path: &Path) -> bool {
        self.directory_of(path).is_some_and(|dir| self.blocked.contains(dir))
    }

    /// The unfinished changes of revoked runs, with their directories.
    fn stuck(&self) -> impl Iterator<Item = (u64, &PathBuf)> {
        let old = self
            .changes
            .iter()
            .filter(|(id, (run, _))| *run < self.run && !self.detached.contains(id));
        old.filter_map(|(id, (_, path))| Some((*id, self.directory_of(path)?)))
    }
}

impl State {
    pub(super) fn current_run(self: &Arc<Self>) -> Run {
        Run { state: self.clone(), number: self.0.lock().run }
    }

    pub(super) fn end_run(&self, dirs: &[PathBuf]) {
        let mut tables = self.0.lock();
        tables.run += 1;
        tables.dirs.extend(dirs.iter().map(|dir| absolute(dir)));
    }

    pub(super) fn is_idle(&self) -> bool {
        let tables = self.0.lock();
        tables.changes.values().all(|(run, _)| *run == tables.run)
    }

    pub(super) fn is_busy(&self, dir: &Path) -> bool {
        self.0.lock().stuck().any(|(_, busy)| busy == dir)
    }

    pub(super) fn blocked(&self) -> Vec<PathBuf> {
        self.0.lock().blocked.iter().cloned().collect()
    }

    pub(super) fn block_busy_directories(&self) -> Vec<PathBuf> {
        self.update(|tables| tables.blocked = tables.stuck().map(|(_, dir)| dir.clone()).collect());
        self.blocked()
    }

    pub(super) fn unblock(&self, dir: &Path) {
        self.update(|tables| {
            let left: Vec<u64> =
                tables.stuck().filter(|(_, busy)| *busy == dir).map(|(id, _)| id).collect();
            tables.detached.extend(left);
            tables.blocked.remove(dir);
        });
    }

    /// Afterwards releases the resources of revoked runs, except in blocked directories.
    fn update(&self, change: impl FnOnce(&mut Tables)) {
        let mut tables = self.0.lock();
        change(&mut tables);
        let (kept, freed): (Vec<_>, Vec<_>) = std::mem::take(&mut tables.resources)
            .into_iter()
            .partition(|one| one.run == tables.run || tables.is_blocked(&one.path));
        tables.resources = kept;
        drop(tables);
        for resource in freed {
            (resource.release)();
        }
    }
}

impl Run {
    /// Fails if the path is in a blocked directory.
    pub(super) fn check(&self, path: &Path) -> io::Result<()> {
        let tables = self.state.0.lock();
        match !tables.blocked.is_empty() && tables.is_blocked(&absolute(path)) {
            true => Err(io::Error::other(NOT_RESPONDING)),
            false => Ok(()),
        }
    }

    pub(super) fn begin_at(&self, path: &Path) -> io::Result<Change> {
        self.check(path)?;
        self.begin(&absolute(path).into())
    }

    /// Begins a change to an open file. Fails if the run has been revoked.
    pub(super) fn begin(&self, path: &Arc<Path>) -> io::Result<Change> {
        let mut tables = self.state.0.lock();
        if tables.run != self.number {
            return Err(io::Error::other("the node has restarted"));
        }
        let id = tables.next_change;
        tables.next_change += 1;
        tables.changes.insert(id, (self.number, path.clone()));
        Ok(Change(self.state.clone(), id))
    }

    pub(super) fn hold<T: Send + 'static>(&self, path: PathBuf, value: T) -> Revocable<T> {
        let held = Arc::new(Mutex::new(Some(value)));
        let (weak, watched) = (Arc::downgrade(&held), Arc::downgrade(&held));
        let resource = Resource {
            run: self.number,
            path,
            is_held: Box::new(move || watched.strong_count() > 0),
            release: Box::new(move || drop(weak.upgrade().and_then(|held| held.lock().take()))),
        };
        let resources = &mut self.state.0.lock().resources;
        resources.retain(|one| (one.is_held)());
        resources.push(resource);
        held
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.0.0.lock().changes.remove(&self.1);
    }
}
