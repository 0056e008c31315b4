//! Copies of the cluster map, in each node directory and on each data disk.
//!
//! A metadata backup records where the data was when it was saved. Slots may have moved since, even
//! to nodes that the backup does not know. A restore therefore takes the nodes, disks and placement
//! groups from the newest copy (`docs/adr/0024`).
//!
//! A copy is written before a moved slot is dropped from its old disk. Each restore generation has
//! its own file, so that the earlier copies survive a restore from an outdated map.

use crate::config::NodeConfig;
use crate::member::duties::Duties;
use anyhow::{Context, Result, bail, ensure};
use ashlar_host::{Disk, Host};
use ashlar_types::{ClusterId, ClusterMap, Epoch, RootAnswer, decode, encode};
use futures::future::join_all;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The file name, before the number of the restore generation.
const PREFIX: &str = "cluster-map-";
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The map changes constantly while data moves. A moved slot is dropped from its old disk ten
/// seconds later.
const KEEP_EVERY: Duration = Duration::from_secs(5);
/// The timeout for one disk. The other disks have copies too.
const WRITE_PATIENCE: Duration = Duration::from_secs(5);

impl Duties {
    /// Saves the newest map until the node stops, and then once more. It must not be cancelled,
    /// because the node directory is released only after the last write.
    pub(crate) async fn keep_map(self) {
        let (mut kept, mut pause) = (Epoch(0), LOOK_EVERY);
        loop {
            let goes_on = self.waits(pause).await;
            let map = self.client.map();
            pause = LOOK_EVERY;
            if map.epoch > kept {
                (kept, pause) = (map.epoch, KEEP_EVERY);
                self.keep(map).await;
            }
            if !goes_on {
                return;
            }
        }
    }

    async fn keep(&self, map: Arc<ClusterMap>) {
        let paths = self.copies(&name_at(map.epoch));
        let bytes = self.host.tasks.run_blocking(move || Arc::new(bytes_of(&map))).await;
        join_all(paths.into_iter().map(|path| self.write(path, bytes.clone()))).await;
    }

    /// The paths at which to write this file. Skips disks that accept no writes or do not respond.
    fn copies(&self, name: &str) -> Vec<PathBuf> {
        let mut paths = vec![self.dir.path(name)];
        if let Some(data) = &self.data {
            let stores = data.stores();
            let disks = stores.values().filter(|disk| disk.usage().writable && !disk.is_silent());
            paths.extend(disks.map(|disk| disk.dir().join(name)));
        }
        paths
    }

    async fn write(&self, path: PathBuf, bytes: Arc<Vec<u8>>) {
        let (disk, to) = (self.host.disk.clone(), path.clone());
        let writing = self.host.tasks.run_blocking(move || disk.replace_private(&to, &bytes));
        let why = match self.host.clock.timeout(WRITE_PATIENCE, writing).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(late) => late.to_string(),
        };
        tracing::warn!(path = %path.display(), why, "cannot write a copy of the cluster map");
    }
}

/// The newest copy of the cluster's map in a node's directory or on its disks.
pub async fn newest(host: &Host, config: &NodeConfig, cluster: ClusterId) -> Option<ClusterMap> {
    let disk = host.disk.clone();
    let dirs = [&config.dir].into_iter().chain(&config.data.disks);
    let dirs: Vec<PathBuf> = dirs.cloned().collect();
    host.tasks.run_blocking(move || newest_in(&*disk, &dirs, cluster)).await
}

pub(crate) fn newest_in(
    disk: &(dyn Disk + 'static),
    dirs: &[PathBuf],
    cluster: ClusterId,
) -> Option<ClusterMap> {
    let files = dirs.iter().flat_map(|dir| disk.list(dir).unwrap_or_default());
    let maps = files.filter(|path| is_copy(path)).filter_map(|path| {
        let told = |error: &anyhow::Error| {
            tracing::warn!(
                error = format!("{error:#}"),
                "ignoring an unreadable copy of the cluster map"
            );
        };
        read(disk, &path).inspect_err(told).ok()
    });
    maps.filter(|map| map.cluster == cluster).max_by_key(|map| map.epoch)
}

/// The file name of a copy. A later map of the same restore generation replaces it.
fn name_at(epoch: Epoch) -> String {
    format!("{PREFIX}{}", ClusterMap::restorations_at(epoch))
}

fn is_copy(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let life = name.and_then(|name| name.strip_prefix(PREFIX));
    life.is_some_and(|life| life.parse::<u64>().is_ok())
}

/// A checksum, followed by the root's encoded response to a map query.
fn bytes_of(map: &ClusterMap) -> Vec<u8> {
    let answer = encode(&RootAnswer::WholeMap(Some(Box::new(map.clone().into()))));
    let mut bytes = crc32c::crc32c(&answer).to_le_bytes().to_vec();
    bytes.extend(answer);
    bytes
}

/// Reads a copy.
pub(crate) fn read(disk: &(dyn Disk + 'static), path: &Path) -> Result<ClusterMap> {
    let bytes = disk.read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let other = || format!("{} is damaged, or is not a copy of a cluster map", path.display());
    let (sum, answer) = bytes.split_first_chunk().with_context(other)?;
    ensure!(u32::from_le_bytes(*sum) == crc32c::crc32c(answer), other());
    match decode::<RootAnswer>(answer).with_context(other)? {
        RootAnswer::WholeMap(Some(map)) => Ok((*map).into()),
        _ => bail!(other()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::SimDisk;
    use ashlar_types::{BucketId, LOST, PgId, Profile};

    /// As `docs/formats/backup.md` says.
    const FORMAT_1: &str = "bf09b365010e0105060104020000000105080309";

    fn map(epoch: u64) -> ClusterMap {
        ClusterMap {
            cluster: ClusterId(5),
            epoch: Epoch(epoch),
            wide: Some(Profile::RS_4_2),
            profiles: [(BucketId(5), Profile { data: 8, parity: 3 })].into(),
            group_floor: PgId(9),
            ..ClusterMap::default()
        }
    }

    fn write(disk: &(dyn Disk + 'static), dir: &str, bytes: &[u8], epoch: u64) {
        disk.create_dir_all(Path::new(dir)).expect("made");
        let path = Path::new(dir).join(name_at(Epoch(epoch)));
        disk.replace(&path, bytes).expect("written");
    }

    #[test]
    fn a_copy_is_these_bytes_and_a_damaged_one_is_none() {
        assert_eq!(hex::encode(bytes_of(&map(6))), FORMAT_1);
        let disk = Arc::new(SimDisk::new()) as Arc<dyn Disk>;
        let mut bytes = hex::decode(FORMAT_1).expect("digits");
        write(&*disk, "/a", &bytes, 6);
        let path = Path::new("/a/cluster-map-0");
        assert_eq!(read(&*disk, path).expect("whole"), map(6));
        for length in 0..bytes.len() {
            write(&*disk, "/a", &bytes[..length], 6);
            assert!(read(&*disk, path).is_err(), "{length} bytes");
        }
        bytes[7] ^= 1;
        write(&*disk, "/a", &bytes, 6);
        assert!(read(&*disk, path).is_err());
    }

    #[test]
    fn the_newest_whole_copy_counts_and_each_life_leaves_its_own() {
        let disk = Arc::new(SimDisk::new()) as Arc<dyn Disk>;
        let dirs = ["/node", "/disk-1", "/disk-2", "/not mounted"].map(PathBuf::from);
        let newest = || newest_in(&*disk, &dirs, ClusterId(5)).map(|map| map.epoch.0);
        assert_eq!(newest(), None);
        for (dir, epoch) in [("/node", 6), ("/disk-1", 8), ("/disk-2", 7)] {
            write(&*disk, dir, &bytes_of(&map(epoch)), epoch);
        }
        assert_eq!(newest(), Some(8));
        write(&*disk, "/disk-2", &bytes_of(&map(LOST + 3)), LOST + 3);
        assert_eq!(newest(), Some(LOST + 3));
        assert_eq!(read(&*disk, Path::new("/disk-2/cluster-map-0")).expect("there"), map(7));
        write(&*disk, "/disk-2", b"torn", LOST + 3);
        let other = ClusterMap { cluster: ClusterId(6), ..map(99) };
        write(&*disk, "/node", &bytes_of(&other), 99);
        assert_eq!(newest(), Some(8));
    }
}
