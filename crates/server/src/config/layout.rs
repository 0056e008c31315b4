//! Finds the data directory that a path refers to.
//!
//! `ashlar server PATH` keeps shards in `PATH/disk`; `data.disks` and `ashlar disk add` keep them in `PATH` itself. Either
//! spelling names an existing disk of either layout. Older releases could format both, and then both are opened.

use anyhow::{Result, bail, ensure};
pub(crate) use ashlar_control::overview::mount_point;
use ashlar_host::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const SUPERBLOCK: &str = "ashlar.super";

/// A path and what was found there. Of a hung disk, only the spelling is known.
pub(crate) struct Located {
    pub(crate) path: PathBuf,
    /// Absolute, and without symbolic links.
    pub(crate) real: PathBuf,
    /// The same for all spellings of a disk.
    pub(crate) key: PathBuf,
    /// The formatted data directories, as spelled and as real paths.
    pub(crate) formatted: Vec<(PathBuf, PathBuf)>,
    responds: bool,
}

impl Located {
    pub(crate) fn at(disk: &dyn Disk, path: &Path) -> Self {
        let responds = disk.responds(&spellings(path).map(|dir| dir.join(SUPERBLOCK)));
        let real = |path: &Path| if responds { disk.resolve(path) } else { absolute(path) };
        let found = if responds { data_directories(disk, path) } else { Vec::new() };
        Self {
            path: path.to_owned(),
            real: real(path),
            key: mount_point(&real(mount_point(&absolute(path)))).to_owned(),
            formatted: found.iter().map(|dir| (dir.clone(), real(dir))).collect(),
            responds,
        }
    }

    /// Refuses a directory that holds MinIO's data and none of ours.
    pub(crate) fn check_not_minio(&self, disk: &dyn Disk) -> Result<()> {
        let has = |name| [&self.real, &self.key].iter().any(|dir| disk.exists(&dir.join(name)));
        let is_new = self.responds && self.formatted.is_empty() && !has("node/identity.json");
        ensure!(
            !(is_new && has(".minio.sys")),
            "{} holds MinIO's data, which ashlar cannot read and has not changed: use an empty directory, keep MinIO running, and copy the data with `ashlar migrate`",
            self.path.display()
        );
        Ok(())
    }

    /// Whether both are spellings of one disk.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.key == other.key || self.real == other.real
    }
}

/// The formatted data directories that `path` names, its own first.
pub(crate) fn data_directories(disk: &dyn Disk, path: &Path) -> Vec<PathBuf> {
    let mut seen = BTreeSet::new();
    let is_new =
        |dir: &PathBuf| disk.exists(&dir.join(SUPERBLOCK)) && seen.insert(disk.resolve(dir));
    spellings(path).into_iter().filter(is_new).collect()
}

/// The data directories for a list of paths. `unformatted` gives the directory for a path that holds no disk.
pub(super) fn resolve_all(
    disk: &dyn Disk,
    paths: &[PathBuf],
    unformatted: impl Fn(&Path) -> PathBuf,
) -> Result<Vec<PathBuf>> {
    let all: Vec<Located> = paths.iter().map(|path| Located::at(disk, path)).collect();
    let (mut dirs, mut seen, mut listed) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    for one in &all {
        one.check_not_minio(disk)?;
        let (first, times) = listed.entry(&one.key).or_insert((&one.path, 0));
        *times += 1;
        ensure!(
            *times <= one.formatted.len().max(1),
            "{} and {} are the same disk: list each directory once",
            first.display(),
            one.path.display()
        );
        if one.formatted.is_empty() {
            dirs.push(unformatted(&one.path));
        }
        let new = one.formatted.iter().filter(|(_, real)| seen.insert(real));
        dirs.extend(new.map(|(dir, _)| dir.clone()));
    }
    Ok(dirs)
}

/// The directory whose subdirectory `node` belongs to the disk at `path`.
pub(super) fn node_parent(disk: &dyn Disk, path: &Path) -> PathBuf {
    let found = Located::at(disk, path);
    let mut candidates = spellings(path).into_iter().chain(spellings(&found.real));
    let has_node = |dir: &PathBuf| found.responds && disk.exists(&dir.join("node/identity.json"));
    candidates.find(has_node).unwrap_or(found.path)
}

/// Refuses a new disk inside another one, or around one of `others`.
pub(crate) fn check_not_nested<'a>(
    disk: &dyn Disk,
    new: &Located,
    others: impl IntoIterator<Item = &'a Located>,
) -> Result<()> {
    let others = others.into_iter().filter(|other| !other.is_same(new));
    let mut others = others.map(|other| &*other.real);
    let listed = others.find(|other| other.starts_with(&new.real) || new.real.starts_with(other));
    let above = || new.real.ancestors().skip(1).find(|dir| disk.exists(&dir.join(SUPERBLOCK)));
    if let Some(other) = listed.or_else(above) {
        bail!(
            "{} and the disk {} are nested, so they would fail together: use a separate mount point for each disk",
            new.path.display(),
            other.display()
        );
    }
    Ok(())
}

/// Makes a path absolute without accessing its disk.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).as_deref().unwrap_or(path).components().collect()
}

/// The mount point itself may be called `disk`.
fn spellings(path: &Path) -> [PathBuf; 5] {
    let mount = Some(mount_point(path))
        .filter(|mount| *mount != Path::new(""))
        .unwrap_or_else(|| Path::new("."));
    [
        path.components().collect(),
        path.join("disk"),
        mount.to_owned(),
        mount.join("disk"),
        mount.join("disk/disk"),
    ]
}
