//! Reads, verifies and restores metadata backups, without a running cluster.
//!
//! A backup is a directory with one snapshot file per range, all from one consistent snapshot (see
//! `capture` and `cut`). A restore puts every range on one node, as the only voter; the others then
//! receive their replicas from it (`docs/adr/0021`). `ashlar_catalog::restore_root` and
//! `restore_range` adjust the state that must not continue unchanged.

pub(crate) mod capture;
pub(crate) mod cut;

use crate::identity::restore_generation::RestoreGeneration;
use crate::raft::{LogId, Membership, StoredMembership, log_id, peer_node};
use crate::replica::creation::{Creation, Restored};
use crate::storage::snapshot::{
    Contents, SnapshotBytes, SnapshotError, SnapshotFile, SnapshotWriter, Snapshots,
};
use ashlar_catalog::{
    CatalogError, KnownHolds, OrderedMap, Restoration, Root, View, Writes, is_read_to_restore,
    restore_range, restore_root_with_holds,
};
use ashlar_host::{Disk, Host};
use ashlar_map::MemMap;
use ashlar_types::holds::Holds;
use ashlar_types::{
    ApplyVersions, ClusterId, ClusterMap, Epoch, LOST, NodeId, RangeDescriptor, RangeId, Role,
    RootAnswer, RootQuery,
};
use ashlar_wal::{Wal, WalConfig, WalError};
use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A file is missing, damaged or unreadable.
    #[error("{0}")]
    File(String),
    /// A file's rows do not match its state hash.
    #[error("the rows of {0} in this backup do not match their state hash: use another backup")]
    Rows(RangeId),
    /// The files come from different backups.
    #[error("{0} in this backup does not match the root range: use files from a single backup")]
    Apart(RangeId),
    /// The contents cannot be decoded, or need a newer release.
    #[error("cannot decode the backup: {0}")]
    Catalog(#[from] CatalogError),
    /// The node does not have the metadata role in the backup's cluster map.
    #[error("{0} is not a metadata node in this backup: restore it on a node with the role meta")]
    NotAMember(NodeId),
    /// The backup belongs to another cluster.
    #[error("the backup belongs to cluster {found}, but this node belongs to cluster {wanted}")]
    OtherCluster {
        /// The backup's cluster.
        found: ClusterId,
        /// This node's cluster.
        wanted: ClusterId,
    },
    /// The target directory already holds metadata.
    #[error("{0} already holds metadata: move it away before restoring")]
    NotEmpty(PathBuf),
    /// The target directory cannot be written.
    #[error("cannot write {0}: {1}")]
    Directory(PathBuf, io::Error),
    /// The new WAL cannot be written.
    #[error("the metadata log cannot be written: {0}")]
    Wal(#[from] WalError),
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        Self::File(error.to_string())
    }
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        Self::File(error.to_string())
    }
}

/// One range of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedRange {
    /// The range's descriptor.
    pub range: RangeDescriptor,
    /// The last included log index.
    pub applied: u64,
    /// The number of rows.
    pub rows: u64,
    /// The length of its file.
    pub bytes: u64,
    /// The sum of its row hashes.
    pub hash: u128,
}

/// The summary of a fully verified backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Saved {
    /// The cluster it was taken from.
    pub cluster: ClusterId,
    /// The epoch of its cluster map.
    pub map_epoch: Epoch,
    /// Its apply versions.
    pub versions: ApplyVersions,
    /// The nodes with the metadata role, on which it can be restored.
    pub holders: BTreeSet<NodeId>,
    /// The root, then the data ranges in key order.
    pub ranges: Vec<SavedRange>,
}

/// The file name of a range in a backup.
pub fn saved_name(range: RangeId) -> String {
    format!("range-{}.snapshot", range.0)
}

/// Reads all files of a backup. Blocks.
pub fn read_backup(disk: &dyn Disk, dir: &Path) -> Result<Saved, BackupError> {
    let file = open(disk, dir, RangeId::ROOT)?;
    let root = read_root(&file)?;
    let (map, holders) = (root.map(), holders(root.map()));
    let mut ranges = vec![saved(&file, RangeDescriptor::root(Vec::new()))];
    for range in ranges_of(&root) {
        let file = open(disk, dir, range.id)?;
        let is_same = |found: &RangeDescriptor| {
            (found.epoch, &found.interval) == (range.epoch, &range.interval)
        };
        // No backup includes a range that has ended but is not yet merged, so its file is left from
        // an earlier attempt.
        let has_ended = range.voters.is_empty();
        if has_ended || !file.descriptor.as_ref().is_some_and(is_same) {
            return Err(BackupError::Apart(range.id));
        }
        ranges.push(saved(&file, range));
    }
    let (cluster, map_epoch, versions) = (map.cluster, map.epoch, root.apply_versions());
    Ok(Saved { cluster, map_epoch, versions, holders, ranges })
}

/// Reads a backup's cluster map, for which only the root's file is needed. Blocks.
pub fn read_saved_map(disk: &dyn Disk, dir: &Path) -> Result<Arc<ClusterMap>, BackupError> {
    let root = read_root(&open(disk, dir, RangeId::ROOT)?)?;
    Ok(Arc::clone(root.map()))
}

fn holders(map: &ClusterMap) -> BTreeSet<NodeId> {
    let holders = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
    holders.map(|node| node.id).collect()
}

fn open(disk: &dyn Disk, dir: &Path, range: RangeId) -> Result<SnapshotFile, BackupError> {
    let file = SnapshotFile::open(disk, &dir.join(saved_name(range)), range.0)?;
    if file.is_right { Ok(file) } else { Err(BackupError::Rows(range)) }
}

fn saved(file: &SnapshotFile, range: RangeDescriptor) -> SavedRange {
    let applied = file.contents.last.map_or(0, |last| last.index);
    let (rows, hash) = (file.sums.rows, file.sums.hash);
    SavedRange { range, applied, rows, bytes: file.length, hash }
}

pub(crate) fn ranges_of(root: &Root) -> Vec<RangeDescriptor> {
    match root.query(&RootQuery::Ranges) {
        RootAnswer::Ranges(ranges) => ranges,
        _ => Vec::new(),
    }
}

/// Loads the rows whose keys match `wanted` into memory.
pub(crate) fn rows_in(
    file: &SnapshotFile,
    wanted: fn(&[u8]) -> bool,
) -> Result<MemMap, BackupError> {
    let map = MemMap::default();
    add_rows(&map, file, wanted)?;
    Ok(map)
}

fn add_rows(map: &MemMap, file: &SnapshotFile, wanted: fn(&[u8]) -> bool) -> io::Result<()> {
    file.rows(&mut |rows| {
        let mut writes = Writes::default();
        let rows = rows.into_iter().filter(|(key, _)| wanted(key));
        rows.for_each(|(key, value)| writes.put(key.to_vec(), value.to_vec()));
        map.write(writes).map_err(io::Error::other)
    })
}

fn read_root(file: &SnapshotFile) -> Result<Root, BackupError> {
    let rows = rows_in(file, |_| true)?;
    let root = Root::load(&*rows.view())?;
    let root = root.filter(|root| root.query(&RootQuery::Ranges) != RootAnswer::NotBootstrapped);
    root.ok_or_else(|| BackupError::File("the backup predates the cluster's bootstrap".to_owned()))
}

/// Loads all rows of a backup into memory. For tests.
#[doc(hidden)]
pub fn load_backup(disk: &dyn Disk, dir: &Path) -> Result<MemMap, BackupError> {
    let all = MemMap::default();
    for saved in read_backup(disk, dir)?.ranges {
        add_rows(&all, &open(disk, dir, saved.range.id)?, |_| true)?;
    }
    Ok(all)
}

/// Encodes all rows of a view as a range's snapshot file. For tests.
#[doc(hidden)]
pub fn file_of(range: RangeId, view: &dyn View) -> Result<Vec<u8>, BackupError> {
    let (last, membership) = (Some(log_id(1, 7)), StoredMembership::default());
    let mut bytes = SnapshotBytes::new(&Contents { range: range.0, last, membership });
    let scanned = view.scan(&[], None, &mut |key, value| {
        bytes.row(key, value);
        ControlFlow::Continue(())
    });
    scanned.map_err(CatalogError::from)?;
    bytes.end();
    Ok(std::mem::take(bytes.ready()))
}

/// Where a backup is to be restored.
#[derive(Debug, Clone)]
pub struct RestoreTo {
    /// This node, which will hold all ranges at first.
    pub node: NodeId,
    /// This node's cluster.
    pub cluster: ClusterId,
    /// The metadata directory, which must be empty or absent.
    pub dir: PathBuf,
    /// The size of a WAL file.
    pub wal_file_bytes: u64,
    /// A surviving copy of the cluster map. If newer than the backup's, it determines where the
    /// data is.
    pub kept: Option<ClusterMap>,
    /// The highest known epoch of the cluster map.
    pub reached: Epoch,
}

/// Installs a backup as the metadata of a node that has none. The node serves it at its next start.
/// Blocks.
pub async fn restore(host: &Host, from: &Path, to: &RestoreTo) -> Result<Saved, BackupError> {
    restore_with_holds(host, from, to, Holds::default()).await
}

/// As [`restore`], and takes over the holds that the backup lacks.
pub async fn restore_with_holds(
    host: &Host,
    from: &Path,
    to: &RestoreTo,
    holds: Holds,
) -> Result<Saved, BackupError> {
    let holds = KnownHolds::new(holds, host.clock.wall_ms());
    let disk = &*host.disk;
    let saved = read_backup(disk, from)?;
    if saved.cluster != to.cluster {
        return Err(BackupError::OtherCluster { found: saved.cluster, wanted: to.cluster });
    }
    let newer = to.kept.as_ref().filter(|kept| kept.epoch > saved.map_epoch);
    if !newer.map_or_else(|| saved.holders.clone(), holders).contains(&to.node) {
        return Err(BackupError::NotAMember(to.node));
    }
    let root_index = saved.ranges.first().map_or(0, |root| root.applied);
    let target = Installation::begin(host, to, saved.map_epoch, root_index).await?;
    for range in &saved.ranges {
        restore_file(&open(disk, from, range.range.id)?, &target, newer, &holds).await?;
    }
    target.finish().await?;
    Ok(saved)
}

/// A `meta` directory that is being restored. A node does not start from it until it is finished.
pub(crate) struct Installation<'a> {
    host: &'a Host,
    to: &'a RestoreTo,
    wal: Wal,
    pub(crate) restoration: Restoration,
}

impl<'a> Installation<'a> {
    /// `map_epoch` and `root_index` are those of the root before the restore.
    pub(crate) async fn begin(
        host: &'a Host,
        to: &'a RestoreTo,
        map_epoch: Epoch,
        root_index: u64,
    ) -> Result<Self, BackupError> {
        let disk = &*host.disk;
        let at = |error| BackupError::Directory(to.dir.clone(), error);
        if disk.exists(&to.dir) && !disk.list(&to.dir).map_err(at)?.is_empty() {
            return Err(BackupError::NotEmpty(to.dir.clone()));
        }
        disk.create_dir_all(&to.dir).map_err(at)?;
        disk.replace(&unfinished_mark(&to.dir), b"").map_err(at)?;
        disk.create_dir_all(&to.dir.join("snapshots")).map_err(at)?;
        let wal = WalConfig { file_bytes: to.wal_file_bytes, ..WalConfig::new(to.dir.join("wal")) };
        let wal = Wal::open(host, wal)?;
        RestoreGeneration::begin(&wal, host.random.next_u128()).await?;
        let reached = to.kept.as_ref().map_or(to.reached, |kept| kept.epoch.max(to.reached));
        let lost = lost(map_epoch, reached);
        let restoration = Restoration { holder: to.node, root_index: root_index + lost, lost };
        Ok(Self { host, to, wal, restoration })
    }

    /// Adds a range whose log ended at `before`, with the rows that `write` supplies.
    pub(crate) async fn add(
        &self,
        range: RangeId,
        before: LogId,
        write: impl FnOnce(&mut SnapshotWriter) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let Self { host, to, restoration, .. } = *self;
        // Skip past any term and index that a leftover replica could have, so that this one never
        // elects it.
        let last =
            log_id(before.leader_id.term + restoration.lost, before.index + restoration.lost);
        let contents =
            Contents { range: range.0, last: Some(last), membership: alone(restoration, last) };
        let snapshots = Snapshots::new(host.disk.clone(), to.dir.join("snapshots"), range.0);
        let mut writer = snapshots.begin(&contents)?;
        write(&mut writer)?;
        writer.finish()?;
        let built = snapshots.built()?;
        if !built.is_right {
            return Err(BackupError::Rows(range));
        }
        let root = || RangeDescriptor::root(vec![to.node]);
        let descriptor = snapshots.publish(&built)?.descriptor.unwrap_or_else(root);
        Creation::restored(to.cluster, to.node, Restored { descriptor, last })
            .write(&self.wal)
            .await?;
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<(), BackupError> {
        self.wal.close().await;
        let (disk, dir) = (&self.host.disk, &self.to.dir);
        let removed = disk.remove_file(&unfinished_mark(dir)).and_then(|()| disk.sync_dir(dir));
        removed.map_err(|error| BackupError::Directory(dir.clone(), error))
    }
}

/// How far to advance counters that must never repeat. `saved` and `reached` are the map epochs of
/// the backup and of the cluster. Each restore since the backup has used counter values too.
fn lost(saved: Epoch, reached: Epoch) -> u64 {
    let [before, now] = [saved, reached].map(ClusterMap::restorations_at);
    LOST.saturating_mul(now.saturating_sub(before).saturating_add(1))
}

/// The file that marks an unfinished restore.
pub(crate) fn unfinished_mark(dir: &Path) -> PathBuf {
    dir.join("restoring")
}

/// Writes a range, adjusted for the restore, as its newest snapshot.
async fn restore_file(
    file: &SnapshotFile,
    target: &Installation<'_>,
    newer: Option<&ClusterMap>,
    holds: &KnownHolds,
) -> Result<(), BackupError> {
    let (range, restoration) = (RangeId(file.contents.range), target.restoration);
    let none = || BackupError::File(format!("{range} has no rows in this backup"));
    let writes = if range == RangeId::ROOT {
        restore_root_with_holds(&*rows_in(file, |_| true)?.view(), restoration, newer, holds)?
    } else {
        restore_range(&*rows_in(file, is_read_to_restore)?.view(), range, restoration)?
    };
    let (before, writes) = file.contents.last.zip(writes).ok_or_else(none)?;
    target.add(range, before, |writer| Ok(write_over(file, writes, writer)?)).await
}

fn alone(restoration: Restoration, since: LogId) -> StoredMembership {
    let holder = restoration.holder.0;
    let nodes = BTreeMap::from([(holder, peer_node())]);
    let members = Membership::new(vec![BTreeSet::from([holder])], nodes);
    StoredMembership::new(Some(since), members.expect("one voter, which is a member"))
}

/// Copies a file's rows in key order, with `changes` applied.
fn write_over(
    file: &SnapshotFile,
    Writes(mut changes): Writes,
    to: &mut SnapshotWriter,
) -> io::Result<()> {
    let put = |to: &mut SnapshotWriter, key: &[u8], value: Option<Vec<u8>>| match value {
        Some(value) => to.row(key, &value),
        None => Ok(()),
    };
    file.rows(&mut |rows| {
        for (key, value) in rows {
            let is_before = |change: &OccupiedEntry<'_, Vec<u8>, _>| change.key()[..] < key[..];
            while let Some(change) = changes.first_entry().filter(is_before) {
                let (added, value) = change.remove_entry();
                put(to, &added, value)?;
            }
            match changes.remove(&key[..]) {
                Some(changed) => put(to, &key, changed)?,
                None => to.row(&key, &value)?,
            }
        }
        Ok(())
    })?;
    changes.into_iter().try_for_each(|(key, value)| put(to, &key, value)).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_catalog::Range;
    use ashlar_host::SimDisk;
    use ashlar_types::{
        BucketId, Estate, Generation, Interval, KeyPoint, RootBatch, RootCommand, RootOp, SessionId,
    };

    /// Writes all rows of a view as a range's file.
    fn write_file(disk: &(dyn Disk + 'static), range: RangeId, view: &dyn View) {
        let bytes = file_of(range, view).expect("read");
        disk.replace(&Path::new("/backup").join(saved_name(range)), &bytes).expect("written");
    }

    fn range(id: u64, start: u64, end: Option<u64>) -> RangeDescriptor {
        let point = |bucket| KeyPoint::new(BucketId(bucket), []);
        let interval = Interval { start: point(start), end: end.map(point) };
        RangeDescriptor { id: RangeId(id), epoch: Epoch(1), interval, voters: vec![NodeId(1)] }
    }

    /// The first restore issued session ids, and hence extent ids, that exist on the disks.
    #[test]
    fn d8_what_goes_on_from_a_backup_once_more_is_behind_the_first_time() {
        let saved = Epoch(7);
        let first = lost(saved, Epoch(9));
        let second = lost(saved, Epoch(saved.0 + first + 12));
        assert_eq!((first, second), (LOST, 2 * LOST));
        let later = Epoch(saved.0 + first + 3);
        assert_eq!(lost(later, Epoch(later.0 + 5)), LOST, "it was saved since then");
        assert_eq!(lost(saved, Epoch(0)), LOST, "nothing is known");
    }

    /// A failed backup attempt may have left the file of a range that has since ended.
    #[test]
    fn c6_a_backup_has_no_range_that_had_ended_at_its_moment() {
        let (disk, map) = (SimDisk::new(), MemMap::default());
        disk.create_dir_all(Path::new("/backup")).expect("made");
        let ranges = vec![range(1, 0, Some(5)), range(2, 5, None)];
        for range in &ranges {
            let rows = MemMap::default();
            rows.write(Range::create(range).1).expect("written");
            write_file(&disk, range.id, &*rows.view());
        }
        let (mut root, writes) = Root::create();
        map.write(writes).expect("written");
        let estate = Estate {
            range: ranges[1].clone(),
            generation: Generation(0),
            time_ms: 0,
            floor: SessionId(0),
            living: Vec::new(),
            buckets: Vec::new(),
        };
        let (cluster, region) = (ClusterId(5), "here".to_owned());
        let bootstrap = RootOp::Bootstrap { cluster, nodes: Vec::new(), ranges, region };
        let mut saved = Vec::new();
        for (nonce, op) in [(1, bootstrap), (2, RootOp::EndRange(Box::new(estate)))] {
            let batch = RootBatch { proposed_ms: 0, commands: vec![RootCommand { nonce, op }] };
            let index = u64::try_from(nonce).expect("small");
            let (_, writes) = root.apply(&*map.view(), index, &batch).expect("applied");
            map.write(writes).expect("written");
            write_file(&disk, RangeId::ROOT, &*map.view());
            saved.push(read_backup(&disk, Path::new("/backup")));
        }
        assert_eq!(saved[0].as_ref().map(|saved| saved.ranges.len()).ok(), Some(3));
        assert!(matches!(saved[1], Err(BackupError::Apart(RangeId(2)))), "{:?}", saved[1]);
    }
}
