//! Follows the node's disks: admits new ones, replaces lost copies, and moves copies off disks that are full or leaving. Blocks.

use super::devices::DeviceCache;
use super::location::{Location, Site, data_dir_beside, demote, remove_tree, set_aside};
use super::record::Record;
use super::scan::Found;
use super::set::CopySet;
use super::{files, legacy, plan, resync, scrub};
use ashlar_host::Monotonic;
use ashlar_types::DiskId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The delay before a failed location is tried again doubles up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(64);

/// What the rest of the node knows and wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) disks: Vec<DataDisk>,
    pub(crate) copies: usize,
    /// Whether the metadata in use is known to work, so that other copies may be given up.
    pub(crate) is_ready: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataDisk {
    /// Absolute.
    pub(crate) dir: PathBuf,
    pub(crate) id: Option<DiskId>,
    pub(crate) is_open: bool,
    /// `None` until the cluster map is known.
    pub(crate) is_leaving: Option<bool>,
}

pub(super) struct Balancer {
    pub(super) set: Arc<CopySet>,
    /// The configured node directory.
    pub(super) home: PathBuf,
    pub(super) reserve_bytes: u64,
    pub(super) assumes_separate_devices: bool,
    /// See [`super::start::Opened::Ready`].
    pub(super) secondaries: Vec<Arc<Location>>,
    pub(super) failed: BTreeMap<PathBuf, Failed>,
    pub(super) devices: DeviceCache,
}

pub(super) struct Failed {
    location: Arc<Location>,
    at: Monotonic,
    delay: Duration,
}

impl Balancer {
    /// Runs before the log is opened. Writes the first node record if there is none, and adds the missing copies.
    pub(super) fn attach(&mut self, demand: &Demand, is_replicated: bool) -> io::Result<()> {
        if !self.set.register.lock().is_established() {
            self.establish(demand, is_replicated)?;
        }
        self.follow_disks(demand)?;
        for location in self.set.locations().iter().filter(|location| location.is_healthy()) {
            let (disk, dir, is_primary) = (
                self.set.host.disk.clone(),
                location.node_dir(),
                location.id == self.set.primary.id,
            );
            let tidy = move || {
                if !is_primary {
                    demote(&*disk, &dir)?;
                }
                legacy::remove_markers(&*disk, &dir)
            };
            location.run(&self.set.host, tidy).unwrap_or_else(|error| location.fail(error));
        }
        self.add_missing(&self.plan(demand), true)
    }

    fn establish(&mut self, demand: &Demand, is_replicated: bool) -> io::Result<()> {
        let (set, secondaries) = (self.set.clone(), std::mem::take(&mut self.secondaries));
        let (disk, mut register) = (&*set.host.disk, set.register.lock());
        let copies: Vec<_> = [set.primary.clone()].into_iter().chain(secondaries).collect();
        for copy in &copies {
            resync::flush(disk, &copy.node_dir())?;
            Record::blank(copy.id, register.state.version.ballot).write(disk, &copy.dir)?;
        }
        register.locations.clone_from(&copies);
        register.state.files = files::read(disk, &set.root);
        register.state.is_replicated = is_replicated;
        register.state.directory = set.primary.node_dir().to_string_lossy().into_owned();
        drop(register);
        self.update_locations(demand);
        set.secondaries.lock().extend(copies[1..].iter().cloned());
        set.change_copies(|current| current.extend(copies.iter().map(|copy| copy.id)))
    }

    /// Returns false if no disk that stays can take the metadata.
    pub(super) fn step(&mut self, demand: &Demand) -> io::Result<bool> {
        self.follow_disks(demand)?;
        let (set, wanted) = (&*self.set, self.plan(demand));
        let Some(first) = wanted.first() else { return Ok(false) };
        let verify_all =
            || scrub::verifiable_files(set).iter().try_for_each(|name| scrub::verify(set, name));
        self.add_missing(&wanted, false)?;
        if !wanted.iter().all(|location| self.is_copy(location)) {
            // The cause may be an unreadable file in the primary.
            return if set.host.shutdown.is_requested() {
                Ok(true)
            } else {
                verify_all().map(|()| true)
            };
        }
        if !demand.is_ready {
            return Ok(true);
        }
        let moves = first.id != set.primary.id;
        if moves || set.members().copies.len() > wanted.len() {
            // The copy that is given up may be the only intact one.
            verify_all()?;
            if !wanted.iter().all(|location| self.is_copy(location)) {
                return Ok(true);
            }
            let position = |id: &u64| wanted.iter().position(|location| location.id == *id);
            let _paused = set.gate.write();
            set.change_copies(|copies| {
                copies.retain(|id| position(id).is_some() || *id == set.primary.id);
                copies.sort_by_key(|id| position(id).unwrap_or(usize::MAX));
            })?;
        }
        if moves {
            set.restart.request();
        } else if wanted.len() >= demand.copies.min(2) {
            self.remove_outdated();
        }
        Ok(true)
    }

    fn plan(&self, demand: &Demand) -> Vec<Arc<Location>> {
        let device = |location: &Location| {
            let (host, devices, dir) =
                (self.set.host.clone(), self.devices.clone(), location.dir.clone());
            let device = location.run(&self.set.host, move || Ok(devices.device(&host, &dir)));
            device.ok().flatten().filter(|_| !self.assumes_separate_devices)
        };
        plan::choose(plan::candidates(&self.set, self.reserve_bytes, device), demand.copies)
    }

    fn is_copy(&self, location: &Location) -> bool {
        self.set.members().copies.iter().any(|copy| copy.id == location.id)
    }

    fn add_missing(&self, wanted: &[Arc<Location>], is_idle: bool) -> io::Result<()> {
        let mut missing = wanted.iter().filter(|location| !self.is_copy(location));
        missing.try_for_each(|target| resync::add_copy(&self.set, target, is_idle))
    }

    fn remove_outdated(&self) {
        for location in
            self.set.locations().iter().filter(|one| one.is_healthy() && !self.is_copy(one))
        {
            let (disk, meta) = (self.set.host.disk.clone(), location.node_dir().join("meta"));
            location
                .run(&self.set.host, move || remove_tree(&*disk, &meta))
                .unwrap_or_else(|error| location.fail(error));
        }
    }

    fn follow_disks(&mut self, demand: &Demand) -> io::Result<()> {
        let set = self.set.clone();
        if self.update_locations(demand) {
            // A full disk must not stop the node here. The next commit repeats this one.
            drop(set.register.lock().commit());
        }
        let is_gone = |location: &Arc<Location>| {
            !location.is_healthy() || (location.is_leaving() && !self.is_copy(location))
        };
        let gone: Vec<_> = set.locations().into_iter().filter(is_gone).collect();
        set.change_copies(|_| ())?;
        set.register
            .lock()
            .locations
            .retain(|location| gone.iter().all(|one| one.id != location.id));
        gone.into_iter()
            .filter(|location| !location.is_healthy())
            .for_each(|location| self.delay(location));
        Ok(())
    }

    fn delay(&mut self, location: Arc<Location>) {
        let at = self.set.host.clock.now();
        let recent =
            self.failed.get(&location.dir).filter(|last| at - last.at < 4 * RETRY_DELAY_MAX);
        let delay =
            recent.map_or(Duration::from_secs(1), |last| RETRY_DELAY_MAX.min(2 * last.delay));
        self.failed.insert(location.dir.clone(), Failed { location, at, delay });
    }

    /// Returns whether a location has come, or started or stopped leaving.
    fn update_locations(&mut self, demand: &Demand) -> bool {
        let (known, now) = (self.set.locations(), self.set.host.clock.now());
        let mut has_changed = false;
        for location in known.iter().filter(|location| location.is_healthy()) {
            let site = self.site(location, demand);
            has_changed |= site.is_leaving != location.is_leaving();
            *location.site.lock() = site;
        }
        let usable =
            demand.disks.iter().filter(|disk| disk.is_open && disk.is_leaving != Some(true));
        let dirs: BTreeSet<_> = usable
            .map(|disk| (disk.dir.clone(), true))
            .chain([(self.home.clone(), false)])
            .collect();
        for (dir, is_data_dir) in dirs {
            let must_wait = self
                .failed
                .get(&dir)
                .is_some_and(|last| last.location.is_hung() || now - last.at < last.delay);
            if must_wait || known.iter().any(|location| location.dir == dir) {
                continue;
            }
            let attempt =
                Location::new(self.set.host.random.next_u64(), dir, is_data_dir, Site::default());
            match self.admit(&attempt, demand) {
                Ok(is_new) => has_changed |= is_new,
                Err(error) => {
                    attempt.fail(error);
                    self.delay(attempt);
                }
            }
        }
        has_changed
    }

    fn admit(&self, attempt: &Arc<Location>, demand: &Demand) -> io::Result<bool> {
        let (host, state) = (&self.set.host, self.set.register.lock().state.clone());
        let (disk, new) = (host.disk.clone(), attempt.clone());
        let found = attempt.run(host, move || {
            // Nothing is written to the mount point of a missing disk.
            let is_present = disk.exists(&if new.is_data_dir {
                new.dir.join("ashlar.super")
            } else {
                new.dir.clone()
            });
            is_present
                .then(|| Found::read(&*disk, new.dir.clone(), new.is_data_dir, new.id))
                .transpose()
        })?;
        let Some(found) = found else { return Ok(false) };
        let (location, owner) =
            (found.location.clone(), state.identity().map(|own| (own.cluster, own.node)));
        let site = self.site(&location, demand);
        let is_known = self.set.locations().iter().any(|other| other.id == location.id);
        if is_known || site.is_leaving || found.owner().is_some_and(|other| Some(other) != owner) {
            return Ok(false);
        }
        if found.version().is_some_and(|version| version.era > state.version.era) {
            return Err(io::Error::other(
                "it holds recovered metadata: restart the node with all of its disks",
            ));
        }
        *location.site.lock() = site;
        let (disk, target) = (host.disk.clone(), location.clone());
        attempt.run(host, move || {
            if found
                .version()
                .is_none_or(|version| version.era != state.version.era || state.views.is_empty())
            {
                super::returned::mark(&*disk, &target);
                set_aside(&*disk, &target.node_dir())?;
            }
            demote(&*disk, &target.node_dir())?;
            match found.record {
                Some(_) => Record::update(&*disk, &target.dir, target.id, |record| {
                    record.promised = state.version.ballot;
                }),
                None => Record::blank(target.id, state.version.ballot).write(&*disk, &target.dir),
            }
        })?;
        self.set.register.lock().locations.push(location);
        Ok(true)
    }

    fn site(&self, location: &Location, demand: &Demand) -> Site {
        let old = location.site.lock().clone();
        let data_dir = if location.is_data_dir {
            Some(location.dir.clone())
        } else {
            self.data_dir_beside(location, demand).or(old.data_dir)
        };
        let disk = demand.disks.iter().find(|disk| Some(&disk.dir) == data_dir.as_ref());
        let is_leaving = disk.and_then(|disk| disk.is_leaving).unwrap_or(old.is_leaving);
        Site { data_dir, disk: disk.and_then(|disk| disk.id).or(old.disk), is_leaving }
    }

    fn data_dir_beside(&self, node_dir: &Location, demand: &Demand) -> Option<PathBuf> {
        let (host, devices) = (self.set.host.clone(), self.devices.clone());
        let (dir, disks) = (node_dir.dir.clone(), demand.disks.clone());
        let find = move || {
            let device =
                |dir: &Path, is_open: bool| is_open.then(|| devices.device(&host, dir)).flatten();
            let data_dirs: Vec<_> =
                disks.iter().map(|one| (one.dir.clone(), device(&one.dir, one.is_open))).collect();
            Ok(data_dir_beside((&dir, device(&dir, true)), &data_dirs))
        };
        node_dir.run(&self.set.host, find).ok().flatten()
    }
}
