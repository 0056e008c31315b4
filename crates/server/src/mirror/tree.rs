//! Which files of a node directory are mirrored, and how a mirror is brought up to date.

use super::settled;
use ashlar_host::{Disk, File, OpenMode};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// A copy without this file is incomplete.
pub(super) const IDENTITY: &str = "identity.json";
pub(super) const LOG: &str = "meta/wal";
const DIRECTORIES: [&str; 5] = ["", "tls", "meta", LOG, "meta/snapshots"];
/// Top-level names, without extension. The directory may also hold the operator's files, which are left alone.
const STEMS: [&str; 12] = [
    "added-disks",
    "address",
    "disks",
    "disks-reached",
    "formation",
    "founding",
    "identity",
    "members",
    "meta",
    "root",
    "seeds",
    "tls",
];
const EXTENSIONS: [&str; 6] = ["", "json", "toml", "new", "founded", "key"];
pub(super) const BLOCK_BYTES: usize = 1 << 20;

/// `path` is relative to the node directory. The key-value store is not mirrored: it is rebuilt from the log and snapshots.
pub(super) fn is_mirrored(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let (stem, extension) = name.split_once('.').unwrap_or((&name, ""));
    match path.parent().and_then(Path::to_str) {
        None => true,
        Some("") => {
            let is_ours = STEMS.contains(&stem)
                || stem.starts_with("master")
                || stem.starts_with("cluster-map-");
            is_ours && EXTENSIONS.contains(&extension)
        }
        Some("tls") => ["ca", "node"].contains(&stem),
        Some("meta") => {
            ["wal", "snapshots"].contains(&&*name)
                || stem.starts_with("distrusted-")
                || stem == "restoring"
        }
        Some(parent) => DIRECTORIES.contains(&parent),
    }
}

fn files(disk: &dyn Disk, root: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for dir in DIRECTORIES.map(Path::new) {
        match disk.list(&root.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            listed => {
                found.extend(listed?.iter().filter_map(|path| Some(dir.join(path.file_name()?))));
            }
        }
    }
    found.retain(|path| is_mirrored(path) && !DIRECTORIES.map(Path::new).contains(&&**path));
    // A directory of the operator's, such as `disks`.
    found.retain(|path| {
        path.extension().is_some()
            || !disk.list(&root.join(path)).is_ok_and(|inside| !inside.is_empty())
    });
    Ok(found)
}

/// Fails if a mirrored byte cannot be read. It skips only what [`synchronise`] would skip when copying to `other`, because a read
/// error there discards `other`.
pub(super) fn check_readable(disk: &dyn Disk, root: &Path, other: &Path) -> io::Result<()> {
    let is_suspect = settled::is_suspect(disk, root) || settled::is_suspect(disk, other);
    for path in files(disk, root)? {
        if is_suspect || settled::common(disk, &root.join(&path), &other.join(&path)).is_none() {
            each_block(&*disk.open(&root.join(path), OpenMode::Read)?, |_, _| Ok(()))?;
        }
    }
    Ok(())
}

/// Makes `to` a durable copy of `from`, writing only the blocks that differ. If `to` was current until this start, the settled files
/// that both have are skipped, and returned.
pub(super) fn synchronise(
    disk: &(dyn Disk + 'static),
    from: &Path,
    to: &Path,
    was_current: bool,
) -> io::Result<BTreeSet<PathBuf>> {
    let mut wanted = files(disk, from)?;
    wanted.remove(Path::new(IDENTITY));
    let may_skip = was_current && ![from, to].iter().any(|root| settled::is_suspect(disk, root));
    let mut skipped = wanted.clone();
    skipped.retain(|path| {
        may_skip && settled::common(disk, &from.join(path), &to.join(path)).is_some()
    });
    invalidate(disk, to)?;
    DIRECTORIES.iter().try_for_each(|dir| disk.create_dir_all(&to.join(dir)))?;
    // Left from a time when the node ran from this copy.
    ashlar_map::discard(disk, &to.join("meta/map"))?;
    files(disk, to)?.difference(&wanted).try_for_each(|path| disk.remove_file(&to.join(path)))?;
    wanted
        .difference(&skipped)
        .try_for_each(|path| copy(disk, &from.join(path), &to.join(path)))?;
    [from, to].iter().try_for_each(|root| settled::clear_suspicion(disk, root))?;
    DIRECTORIES.iter().try_for_each(|dir| disk.sync_dir(&to.join(dir)))?;
    disk.replace_private(&to.join(IDENTITY), &disk.read(&from.join(IDENTITY))?)?;
    Ok(skipped)
}

/// Ensures that no node starts from this copy.
pub(super) fn invalidate(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    if disk.exists(&root.join(IDENTITY)) {
        disk.remove_file(&root.join(IDENTITY))?;
        disk.sync_dir(root)?;
    }
    Ok(())
}

fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, OpenMode::Read)?;
    let target = if disk.exists(to) {
        disk.open(to, OpenMode::ReadWrite)?
    } else {
        disk.create_private(to)?
    };
    // After a failed sync, the cache may hold bytes that the disk lacks.
    source.forget_cached()?;
    target.forget_cached()?;
    let mut present = Vec::new();
    each_block(&*source, |block, offset| {
        present.resize(block.len(), 0);
        let is_equal = target.read_exact_at(&mut present, offset).is_ok() && present == block;
        if is_equal { Ok(()) } else { target.write_at(block, offset) }
    })?;
    target.set_len(source.len()?)?;
    target.sync_data()
}

fn each_block(
    file: &dyn File,
    mut visit: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let (mut block, mut offset) = (vec![0; BLOCK_BYTES], 0);
    loop {
        let length = file.read_at(&mut block, offset)?;
        if length == 0 {
            return Ok(());
        }
        visit(&block[..length], offset)?;
        offset += length as u64;
    }
}
