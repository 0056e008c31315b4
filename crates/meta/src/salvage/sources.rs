//! Finds the snapshots and logs of each range. Changes nothing.

use crate::archive::{self, ArchivedRange};
use crate::backup::{BackupError, read_backup, saved_name, unfinished_mark};
use crate::codec::read_log_id;
use crate::identity::restore_generation::RestoreGeneration;
use crate::raft::{LogId, log_id};
use crate::replica::creation::Created;
use crate::storage::snapshot::{SnapshotError, SnapshotFile};
use ashlar_catalog::Root;
use ashlar_host::{Host, ReadOnlyDisk};
use ashlar_types::keyring::Keyring;
use ashlar_types::{ClusterId, LOST, NodeId, RangeId};
use ashlar_wal::{Wal, WalConfig, WalError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where to look for metadata.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Locations {
    /// Each `meta` directory, with its node if it is the one that the node would start from.
    pub replicas: BTreeMap<PathBuf, Option<NodeId>>,
    /// Data directories, which hold the archive.
    pub data: Vec<PathBuf>,
    /// Backup directories.
    pub backups: Vec<PathBuf>,
    /// Ignore the sources of later restore generations.
    pub generation_max: Option<u64>,
}

/// The origin of a range's newest entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// A `meta` directory.
    Replica(PathBuf),
    /// The archive on the data disks.
    Archive,
    /// A backup directory.
    Backup(PathBuf),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(dir) => write!(f, "replica {}", dir.display()),
            Self::Archive => f.write_str("archive"),
            Self::Backup(dir) => write!(f, "backup {}", dir.display()),
        }
    }
}

type KeyringCheck = dyn Fn(&Keyring, &Keyring) -> bool + Send + Sync;

/// The surviving metadata of one cluster, opened read-only.
pub struct Sources {
    pub(super) host: Host,
    pub(super) replicas: Vec<Replica>,
    pub(super) archives: Vec<ArchivedRange>,
    pub(super) bases: BTreeMap<RangeId, Vec<Base>>,
    /// The newest restore generation of any source, including those that are ignored.
    pub(super) generation: u64,
    /// The last root of each ignored generation, oldest first.
    pub(super) discarded_roots: Vec<Root>,
    pub(super) extends_keyring: Box<KeyringCheck>,
    problems: Mutex<BTreeSet<String>>,
}

/// A `meta` directory.
pub(super) struct Replica {
    pub(super) dir: PathBuf,
    pub(super) current_on: Option<NodeId>,
    pub(super) wal: Wal,
    life: u128,
}

/// A snapshot file, not yet verified.
pub(super) struct Base {
    pub(super) index: u64,
    pub(super) path: PathBuf,
    pub(super) source: Source,
}

impl Sources {
    /// Skips damaged replicas and archives. Fails on a bad backup, and on files of a newer release.
    pub fn open(host: &Host, cluster: ClusterId, at: &Locations) -> Result<Self, BackupError> {
        let host = host.clone().with_disk(Arc::new(ReadOnlyDisk(host.disk.clone())));
        let found = archive::read(&*host.disk, &at.data);
        let mut archives = [found.ranges, found.superseded].concat();
        archives.retain(|archive| archive.stream.cluster == cluster);
        let problems = Mutex::new(found.problems.into_iter().collect());
        let mut sources = Self {
            host,
            replicas: Vec::new(),
            archives,
            bases: BTreeMap::new(),
            generation: 0,
            discarded_roots: Vec::new(),
            extends_keyring: Box::new(|_, _| false),
            problems,
        };
        for (dir, &current_on) in &at.replicas {
            sources.add_replica(cluster, dir, current_on)?;
        }
        sources.drop_rival_restores();
        for dir in &at.backups {
            sources.add_backup(cluster, dir)?;
        }
        sources.add_bases()?;
        sources.generation = sources.newest_generation();
        for kept in (at.generation_max.unwrap_or(u64::MAX)..sources.generation).rev() {
            let root = sources.root_of_generation(kept + 1)?;
            sources.discarded_roots.extend(root);
            sources.limit_generation(kept);
        }
        sources.discarded_roots.reverse();
        Ok(sources)
    }

    /// Supplies a check that the second keyring has all keys of the first, which takes the master keys.
    pub fn set_keyring_check(
        &mut self,
        extends: impl Fn(&Keyring, &Keyring) -> bool + Send + Sync + 'static,
    ) {
        self.extends_keyring = Box::new(extends);
    }

    /// The files that have been skipped so far, with reasons.
    pub fn problems(&self) -> Vec<String> {
        self.problems.lock().iter().cloned().collect()
    }

    /// The restore generation of the node's current metadata; `None` if it has none.
    pub fn generation_of(&self, node: NodeId) -> Option<u64> {
        let replica = self.replicas.iter().find(|replica| replica.current_on == Some(node))?;
        Some(replica.furthest()? / LOST)
    }

    fn newest_generation(&self) -> u64 {
        let bases = self.bases.values().flatten().map(|base| base.index);
        bases.chain(self.replicas.iter().filter_map(Replica::furthest)).max().unwrap_or(0) / LOST
    }

    fn limit_generation(&mut self, max: u64) {
        self.replicas.retain(|replica| replica.furthest().unwrap_or(0) / LOST <= max);
        self.archives.retain(|archive| archive.stream.generation <= max);
        self.bases.values_mut().for_each(|bases| bases.retain(|base| base.index / LOST <= max));
    }

    pub(super) fn report(&self, problem: String) {
        self.problems.lock().insert(problem);
    }

    /// Reads a whole snapshot; `None` if it is damaged.
    pub(super) fn verified(&self, path: &Path, range: RangeId) -> Option<SnapshotFile> {
        match SnapshotFile::open(&*self.host.disk, path, range.0) {
            Ok(file) if file.is_right => return Some(file),
            Ok(_) => {
                self.report(format!("{}: the rows do not match the state hash", path.display()));
            }
            Err(error) => self.report(error.to_string()),
        }
        None
    }

    fn add_replica(
        &mut self,
        cluster: ClusterId,
        dir: &Path,
        current_on: Option<NodeId>,
    ) -> Result<(), BackupError> {
        let (disk, log) = (&self.host.disk, dir.join("wal"));
        if !disk.exists(&log) || disk.exists(&unfinished_mark(dir)) {
            return Ok(());
        }
        match Wal::open(&self.host, WalConfig::new(log)) {
            Ok(wal) => {
                let life = RestoreGeneration::load(wal.clone(), cluster).number();
                let replica = Replica { dir: dir.to_owned(), current_on, wal, life };
                if replica.ranges().all(|created| created.cluster() == cluster) {
                    self.replicas.push(replica);
                }
            }
            Err(error @ WalError::Newer { .. }) => {
                return Err(BackupError::File(error.to_string()));
            }
            Err(error) => self.report(error.to_string()),
        }
        Ok(())
    }

    /// Two restores into the same generation reuse log positions, so only the one that got furthest is read.
    fn drop_rival_restores(&mut self) {
        let of_replica = |replica: &Replica| Some((replica.furthest()?, replica.life));
        let of_archive = |archive: &ArchivedRange| (archive.last_index, archive.stream.life);
        let ends: BTreeSet<_> = self
            .replicas
            .iter()
            .filter_map(of_replica)
            .chain(self.archives.iter().map(of_archive))
            .collect();
        let mut furthest = BTreeMap::new();
        furthest.extend(ends.iter().copied().map(|(index, life)| (index / LOST, life)));
        let counts = |(index, life): (u64, u128)| furthest.get(&(index / LOST)) == Some(&life);
        for (index, life) in ends.into_iter().filter(|&end| !counts(end)) {
            self.report(format!("the shorter of two restores into generation {} ({life:032x}); to use it, omit the other's directories", index / LOST));
        }
        self.replicas.retain(|replica| of_replica(replica).is_none_or(counts));
        self.archives.retain(|archive| counts(of_archive(archive)));
    }

    fn add_backup(&mut self, cluster: ClusterId, dir: &Path) -> Result<(), BackupError> {
        let saved = read_backup(&*self.host.disk, dir)?;
        if saved.cluster != cluster {
            return Err(BackupError::OtherCluster { found: saved.cluster, wanted: cluster });
        }
        for one in saved.ranges {
            let (path, source) =
                (dir.join(saved_name(one.range.id)), Source::Backup(dir.to_owned()));
            self.bases.entry(one.range.id).or_default().push(Base {
                index: one.applied,
                path,
                source,
            });
        }
        Ok(())
    }

    fn add_bases(&mut self) -> Result<(), BackupError> {
        for archive in &self.archives {
            let base = Base {
                index: archive.base_index,
                path: archive.base.clone(),
                source: Source::Archive,
            };
            self.bases.entry(archive.stream.range).or_default().push(base);
        }
        for replica in &self.replicas {
            for range in replica.wal.groups() {
                let base = self.base_of(replica, range)?;
                self.bases.entry(range).or_default().extend(base);
            }
        }
        Ok(())
    }

    fn base_of(&self, replica: &Replica, range: RangeId) -> Result<Option<Base>, BackupError> {
        let (path, source) = (replica.snapshot(range), Source::Replica(replica.dir.clone()));
        if !self.host.disk.exists(&path) || self.has_diverged(replica, range) {
            return Ok(None);
        }
        match SnapshotFile::open_header(&*self.host.disk, &path, range.0) {
            Ok(file) => Ok(file.contents.last.map(|last| Base { index: last.index, path, source })),
            Err(error @ SnapshotError::Newer(..)) => Err(error.into()),
            Err(error) => {
                self.report(error.to_string());
                Ok(None)
            }
        }
    }

    pub(super) fn has_diverged(&self, replica: &Replica, range: RangeId) -> bool {
        self.host.disk.exists(&replica.dir.join(format!("distrusted-{}", range.0)))
    }
}

impl Replica {
    pub(super) fn created(&self, range: RangeId) -> Option<Created> {
        Created::stored(&self.wal, range).ok()?
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Created> {
        self.wal.groups().into_iter().filter_map(|range| self.created(range))
    }

    pub(super) fn snapshot(&self, range: RangeId) -> PathBuf {
        self.dir.join("snapshots").join(saved_name(range))
    }

    /// The entry after which the range's log starts.
    pub(super) fn start(&self, range: RangeId) -> Option<LogId> {
        let purged = self.wal.state(range).purged.and_then(|(_, id)| read_log_id(id).ok());
        purged.max(self.created(range).and_then(|created| created.first()))
    }

    pub(super) fn last(&self, range: RangeId) -> Option<LogId> {
        let last = self.wal.state(range).last.map(|(index, term)| log_id(term, index));
        last.or_else(|| self.start(range))
    }

    fn furthest(&self) -> Option<u64> {
        self.wal.groups().into_iter().filter_map(|range| Some(self.last(range)?.index)).max()
    }
}
