//! Reads what a node's directories say about it, and decides how it can start. Writes nothing, and blocks.

use super::choice::{Defect, choose};
use super::files::{self, ADDED_DISKS, FOUNDED, MEMBERS};
use super::legacy::Marker;
use super::location::{
    Job, Location, Site, data_dir_beside, in_parallel, is_shortage, node_dir, node_dir_beside,
};
use super::owners::{self, Owner, Owners};
use super::record::{Files, IDENTITY, LocationId, Record, State, Version};
use crate::config::layout::{Located, absolute};
use crate::config::{Founding, NodeConfig};
use crate::identity::Identity;
use anyhow::{Result, anyhow, bail};
use ashlar_host::{Disk, Host};
use ashlar_types::bug;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A disk that takes longer to return its record counts as missing.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_OWNERSHIP: &str =
    "Check the ownership and permissions: the files must belong to the user that runs the server.";

pub(super) struct Scan {
    pub(super) host: Host,
    /// The configured node directory comes first, whether or not it exists. Those of other nodes are left out.
    pub(super) found: Vec<Found>,
    pub(super) data_dirs: Vec<PathBuf>,
    /// Of the configured directories, including those of other nodes.
    pub(super) owners: Owners,
    /// The directories that could not be read, with the cause.
    pub(super) unreadable: Vec<String>,
    is_access_denied: bool,
}

pub(super) struct Found {
    pub(super) location: Arc<Location>,
    pub(super) record: Option<Record>,
    /// The recorded files as they are in its node directory.
    pub(super) files: Files,
    marker: Option<Marker>,
    device: Option<u64>,
    is_formatted: bool,
    disk_owner: Option<Owner>,
}

pub(super) enum Verdict {
    /// These copies are current and identical.
    Start(Vec<Arc<Location>>),
    /// The log is lost, and other nodes can rebuild it.
    Resync,
}

impl Found {
    pub(super) fn read(
        disk: &(dyn Disk + 'static),
        dir: PathBuf,
        is_data_dir: bool,
        new_id: LocationId,
    ) -> io::Result<Self> {
        use io::ErrorKind::{InvalidData, NotADirectory, NotFound};
        let record = match Record::read(disk, &dir) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidData) => None,
            result => Some(result?),
        };
        let (id, is_leaving) =
            record.as_ref().map_or((new_id, false), |record| (record.id, record.is_retired));
        let site = Site { data_dir: is_data_dir.then(|| dir.clone()), disk: None, is_leaving };
        let inside = node_dir(&dir, is_data_dir);
        Ok(Self {
            record,
            files: files::read(disk, &inside),
            marker: Marker::read(disk, &inside),
            device: disk.device(&dir),
            is_formatted: disk.exists(&dir.join("ashlar.super")),
            disk_owner: is_data_dir.then(|| owners::in_superblock(disk, &dir)).flatten(),
            location: Location::new(id, dir, is_data_dir, site),
        })
    }

    fn empty(dir: PathBuf, id: LocationId) -> Self {
        let location = Location::new(id, dir, false, Site::default());
        Self {
            location,
            record: None,
            files: Files::new(),
            marker: None,
            device: None,
            is_formatted: false,
            disk_owner: None,
        }
    }

    pub(super) fn state(&self) -> Option<&State> {
        self.record.as_ref()?.state.as_ref()
    }

    pub(super) fn version(&self) -> Option<Version> {
        self.state().map(|state| state.version)
    }

    pub(super) fn identity_file(&self) -> Option<Identity> {
        serde_json::from_str(self.files.get(IDENTITY)?).ok()
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        let marked = || self.marker.as_ref().map(|marker| marker.start.clone());
        self.state().and_then(State::identity).or_else(|| self.identity_file()).or_else(marked)
    }

    pub(super) fn owner(&self) -> Option<Owner> {
        self.identity().map(|identity| (identity.cluster, identity.node))
    }
}

impl Scan {
    pub(super) fn read(host: &Host, config: &NodeConfig) -> Result<Self> {
        let home = absolute(&config.dir);
        let mut scan = Self {
            host: host.clone(),
            found: Vec::new(),
            data_dirs: Vec::new(),
            owners: Owners::default(),
            unreadable: Vec::new(),
            is_access_denied: false,
        };
        scan.read_all(vec![(home.clone(), false)])?;
        if scan.found.is_empty() {
            scan.found.push(Found::empty(home, host.random.next_u64()));
            scan.home().location.fail("the node directory is unreadable");
        }
        let mut dirs = config.data.disks.clone();
        loop {
            scan.add_data_dirs(&dirs)?;
            dirs = scan.added_disks();
            if scan.resolve(&dirs).iter().all(|dir| scan.data_dirs.contains(dir)) {
                break;
            }
        }
        scan.place_node_dirs();
        Ok(scan)
    }

    /// Spells the directories as the data role will.
    fn resolve(&self, dirs: &[PathBuf]) -> Vec<PathBuf> {
        let resolve = |dir: &PathBuf| match &Located::at(&*self.host.disk, dir).formatted[..] {
            [] => vec![absolute(dir)],
            formatted => formatted.iter().map(|(dir, _)| absolute(dir)).collect(),
        };
        dirs.iter().flat_map(resolve).collect()
    }

    fn add_data_dirs(&mut self, dirs: &[PathBuf]) -> Result<()> {
        let (mut wanted, are_configured) = (Vec::new(), self.data_dirs.is_empty());
        for dir in self.resolve(dirs) {
            if !self.data_dirs.contains(&dir) {
                // Either spelling of the disk may have been the first directory of a command.
                let node_dirs = BTreeSet::from([node_dir_beside(&dir), dir.join("node")]);
                wanted.extend(
                    node_dirs.into_iter().map(|dir| (dir, false)).chain([(dir.clone(), true)]),
                );
                self.data_dirs.push(dir);
            }
        }
        wanted.retain(|(dir, _)| *dir != self.home().location.dir);
        self.read_all(wanted)?;
        if are_configured {
            let disks = self.found.iter().filter(|one| one.location.is_data_dir);
            for one in disks.chain(self.found.first()) {
                self.owners.add(one.disk_owner.or_else(|| one.owner()), &one.location.dir);
            }
        }
        // A foreign disk at a path that was added online is reported when it is opened.
        if let Some(owner) = self.home().owner() {
            self.found.retain(|one| one.owner().is_none_or(|other| other == owner));
        }
        let mut remaining = Owners::default();
        self.found.iter().for_each(|one| remaining.add(one.owner(), &one.location.dir));
        remaining.check()
    }

    fn read_all(&mut self, dirs: Vec<(PathBuf, bool)>) -> Result<()> {
        let job = |(dir, is_data_dir): (PathBuf, bool)| -> Job<Found> {
            let (disk, id) = (self.host.disk.clone(), self.host.random.next_u64());
            Box::new(move || Found::read(&*disk, dir, is_data_dir, id))
        };
        let results =
            in_parallel(&self.host, READ_TIMEOUT, || (), dirs.iter().cloned().map(job).collect());
        for ((dir, _), result) in dirs.into_iter().zip(results) {
            match result {
                Ok(found) => self.insert(found),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    bail!("{}: {error}", dir.display())
                }
                Err(error) => {
                    self.is_access_denied |= error.kind() == io::ErrorKind::PermissionDenied;
                    self.unreadable.push(format!("cannot read {}: {error}", dir.display()));
                }
            }
        }
        Ok(())
    }

    /// A directory that is listed twice, or cloned, counts once.
    fn insert(&mut self, new: Found) {
        match self.found.iter_mut().find(|old| old.location.id == new.location.id) {
            Some(old) if old.version() < new.version() => *old = new,
            Some(_) => {}
            None => self.found.push(new),
        }
    }

    fn added_disks(&self) -> Vec<PathBuf> {
        self.files()
            .get(ADDED_DISKS)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    fn place_node_dirs(&self) {
        let device = |dir: &Path| {
            self.found.iter().find(|one| one.location.dir == dir && one.owner().is_some())?.device
        };
        let data_dirs: Vec<_> =
            self.data_dirs.iter().map(|dir| (dir.clone(), device(dir))).collect();
        for one in self.found.iter().filter(|one| !one.location.is_data_dir) {
            one.location.site.lock().data_dir =
                data_dir_beside((&one.location.dir, one.device), &data_dirs);
        }
    }

    pub(super) fn home(&self) -> &Found {
        &self.found[0]
    }

    /// The newest node record, unless an older release has maintained its own second copy since.
    pub(super) fn state(&self) -> Option<&State> {
        let state = self.found.iter().filter_map(Found::state).max_by_key(|state| state.version)?;
        let mirrored = self.newest_marker().map(|marker| marker.start.incarnation);
        (mirrored <= state.identity().map(|identity| identity.incarnation)).then_some(state)
    }

    fn newest_marker(&self) -> Option<&Marker> {
        self.found
            .iter()
            .filter_map(|one| one.marker.as_ref())
            .max_by_key(|marker| marker.version())
    }

    /// The newest identity, keys and lists. Empty for a new node.
    pub(super) fn files(&self) -> Files {
        let Some(state) = self.state() else {
            let newest = self
                .found
                .iter()
                .min_by_key(|one| Reverse(one.identity_file().map(|own| own.incarnation)));
            return newest.map(|one| one.files.clone()).unwrap_or_default();
        };
        // A node without data disks gets a record only from a recovery, and does not update it when it runs.
        let incarnation = |identity: Option<Identity>| identity.map(|it| it.incarnation);
        if self.data_dirs.is_empty()
            && incarnation(self.home().identity_file()) > incarnation(state.identity())
        {
            return self.home().files.clone();
        }
        state.files.clone()
    }

    /// A version above all that were found or promised.
    pub(super) fn next_version(&self) -> Version {
        let promised = self
            .found
            .iter()
            .filter_map(|one| one.record.as_ref())
            .map(|record| record.promised)
            .max();
        let newest = self.found.iter().filter_map(Found::version).max().unwrap_or_default();
        Version { era: newest.era, ballot: promised.unwrap_or(0) + 1, revision: 0 }
    }

    pub(super) fn with_records(&self) -> impl Iterator<Item = &Arc<Location>> {
        self.found.iter().filter(|one| one.record.is_some()).map(|one| &one.location)
    }

    /// Fails if a process is using one of the directories, and otherwise keeps others out until the result is dropped.
    pub(super) fn lock(&self) -> Result<Vec<Box<dyn Send + Sync>>> {
        let mut locks = Vec::new();
        for Found { location, .. } in self.found.iter().filter(|one| one.owner().is_some()) {
            let paths = [
                Some(location.node_dir().join("lock")),
                location.is_data_dir.then(|| location.dir.join("ashlar.lock")),
            ];
            for path in paths.into_iter().flatten() {
                let disk = self.host.disk.clone();
                match location.run(&self.host, move || disk.lock(&path)) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        bail!(
                            "{} is in use by another process: stop that one first",
                            location.dir.display()
                        );
                    }
                    result => locks.extend(result),
                }
            }
        }
        Ok(locks)
    }

    /// `present`: the locations that count towards the quorum.
    pub(super) fn decide(&self, present: &BTreeSet<LocationId>) -> Result<Verdict> {
        let Some(state) = self.state() else {
            return self.decide_without_record().map(Verdict::Start);
        };
        let lost = |cause: &str| match state.is_replicated && !self.is_access_denied {
            true => Ok(Verdict::Resync),
            false => Err(self.refusal(cause)),
        };
        let find = |id: &LocationId| {
            self.with_records().find(|one| one.id == *id && present.contains(id)).cloned()
        };
        let copies: Vec<_> = state.copies().iter().filter_map(find).collect();
        if copies.is_empty() {
            return lost("no disk with a current copy of the metadata is present and writable");
        }
        if let Some(view) = state.views.iter().find(|view| !view.can_start(present)) {
            return lost(&minority(view.voters.intersection(present).count(), view.voters.len()));
        }
        let choice = match choose(&self.host, &copies, state.floor) {
            Ok(choice) => choice,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                bail!("cannot read the metadata: {error}. {CHECK_OWNERSHIP}")
            }
            Err(error) if error.raw_os_error().is_none() || is_shortage(&error) => {
                bail!("cannot read the metadata: {error}")
            }
            Err(error) => return lost(&format!("cannot read the metadata: {error}")),
        };
        match choice.defect {
            None => {}
            Some(Defect::Truncated) if bug!("truncated-log-votes") => {}
            Some(Defect::Truncated) => return lost("the metadata log has lost its newest records"),
            Some(Defect::Corrupt) if state.is_replicated => {}
            Some(Defect::Corrupt) => return lost("every copy of the metadata is damaged"),
            Some(Defect::NoLog) if can_start_empty(state) => {}
            Some(Defect::NoLog) => return Err(self.refusal("the metadata log is missing")),
        }
        Ok(Verdict::Start(choice.copies))
    }

    /// For a new node, and one that an earlier release ran last.
    fn decide_without_record(&self) -> Result<Vec<Arc<Location>>> {
        let home = self.home();
        let is_adopted = |newest: &Marker| {
            home.marker.is_none()
                && home
                    .identity_file()
                    .is_some_and(|own| own.incarnation > newest.start.incarnation)
        };
        let Some(newest) = self.newest_marker().filter(|newest| !is_adopted(newest)) else {
            if !home.location.is_healthy() {
                bail!("{}", self.read_errors().trim_start());
            }
            let used = self
                .found
                .iter()
                .find(|one| !one.location.is_data_dir && one.files.contains_key(IDENTITY));
            return Ok(vec![used.unwrap_or(home).location.clone()]);
        };
        let is_current = |one: &&Found| {
            let marker = one.marker.as_ref().filter(|marker| marker.is_copy);
            one.identity_file().is_some()
                && marker.is_some_and(|marker| marker.version() == newest.version())
        };
        let copies: Vec<_> =
            self.found.iter().filter(is_current).map(|one| one.location.clone()).collect();
        let present = self.found.iter().filter(|one| one.is_formatted);
        let disks = match present.clone().filter(|one| one.marker.is_some()).count() {
            // The procedure for a restore removes them all.
            0 => present.count(),
            marked => marked,
        };
        if copies.is_empty() {
            return Err(self.refusal("no disk with a current copy of the metadata is present"));
        }
        if newest.is_single && copies.len() == 1 {
            return Ok(copies);
        }
        if copies.len() == 1 && 2 * disks <= newest.disks {
            return Err(self.refusal(&minority(disks, newest.disks)));
        }
        let choice =
            choose(&self.host, &copies, None).map_err(|error| self.refusal(&error.to_string()))?;
        match choice.defect {
            None | Some(Defect::NoLog) => Ok(choice.copies),
            Some(Defect::Corrupt | Defect::Truncated) => {
                Err(self.refusal("every copy of the metadata is damaged"))
            }
        }
    }

    fn refusal(&self, cause: &str) -> anyhow::Error {
        anyhow!(
            "{cause}; refusing to start.{}\n\
             - If a disk is not mounted or not listed, add it and start again.\n\
             - If it is lost, run `ashlar recover` with the same directories or configuration.",
            self.read_errors()
        )
    }

    fn read_errors(&self) -> String {
        let advice = self.is_access_denied.then_some(CHECK_OWNERSHIP);
        self.unreadable
            .iter()
            .map(String::as_str)
            .chain(advice)
            .flat_map(|line| ["\n", line])
            .collect()
    }
}

fn minority(present: usize, disks: usize) -> String {
    format!(
        "only {present} of this node's {disks} disks are present, so its metadata may be outdated"
    )
}

/// True before the bootstrap, and where another node may have the metadata.
fn can_start_empty(state: &State) -> bool {
    let members = state
        .files
        .get(MEMBERS)
        .and_then(|text| serde_json::from_str::<BTreeMap<u64, String>>(text).ok());
    // The list is written only once it differs from the initial members.
    let founders =
        || Some(toml::from_str::<Founding>(state.files.get("founding.toml")?).ok()?.nodes.len());
    match members.map(|members| members.len()).or_else(founders).is_none_or(|count| count > 1) {
        true => state.is_replicated || state.floor.is_none(),
        false => state.is_replicated || !state.files.contains_key(FOUNDED),
    }
}
