//! Adds a copy while the node keeps writing. The target first receives every new change, and then the earlier content, block by
//! block. It counts only once it is complete and durable. Everything here blocks.

use super::digest::{BLOCK_BYTES, Digest};
use super::files::{self, DIRECTORIES};
use super::location::{Location, demote};
use super::set::CopySet;
use ashlar_host::{Disk, File, OpenMode};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bounds the dirty data for which a commit may have to wait.
const SYNC_BYTES: u64 = 8 << 20;

/// `is_idle`: nothing writes to the primary, so files that the target already has can stay.
pub(super) fn add_copy(set: &CopySet, target: &Arc<Location>, is_idle: bool) -> io::Result<()> {
    match fill(set, target, is_idle) {
        Ok(()) => tracing::info!(dir = %target.node_dir().display(), "copied the metadata"),
        Err(error) => target.fail(error),
    }
    set.change_copies(|copies| copies.push(target.id))
}

/// Makes a copy durable as it is. After a kill, its last changes may be in the page cache only.
pub(super) fn flush(disk: &dyn Disk, node_dir: &Path) -> io::Result<()> {
    for name in files::list_copied(disk, node_dir)?.iter().filter(|name| !files::is_snapshot(name))
    {
        disk.open(&node_dir.join(name), OpenMode::ReadWrite)?.sync_data()?;
    }
    sync_directories(disk, node_dir)
}

fn sync_directories(disk: &dyn Disk, node_dir: &Path) -> io::Result<()> {
    DIRECTORIES
        .map(|name| node_dir.join(name))
        .iter()
        .try_for_each(|dir| disk.create_dir_all(dir).and_then(|()| disk.sync_dir(dir)))
}

fn fill(set: &CopySet, target: &Arc<Location>, is_idle: bool) -> io::Result<()> {
    let kept = clear(set, target, is_idle)?;
    attach(set, target, &kept)?;
    while let Some([from, to]) = next_pending(set, target)? {
        copy(set, target, &*from, &to)?;
    }
    let (disk, dir) = (set.host.disk.clone(), target.node_dir());
    target.run(&set.host, move || sync_directories(&*disk, &dir))
}

/// Removes outdated files, and returns the rest.
fn clear(set: &CopySet, target: &Location, is_idle: bool) -> io::Result<BTreeSet<PathBuf>> {
    let (disk, dir) = (set.host.disk.clone(), target.node_dir());
    let present = target.run(&set.host, move || {
        demote(&*disk, &dir)?;
        sync_directories(&*disk, &dir)?;
        files::list_copied(&*disk, &dir)
    })?;
    let mut kept = BTreeSet::new();
    for name in present {
        let (disk, path) = (set.host.disk.clone(), target.node_dir().join(&name));
        let wanted = is_idle.then(|| Digest::of(&*disk, &set.root.join(&name)).ok()).flatten();
        let is_kept = target.run(&set.host, move || {
            if wanted.is_some() && Digest::of(&*disk, &path).ok() == wanted {
                return disk.open(&path, OpenMode::ReadWrite)?.sync_data().map(|()| true);
            }
            disk.remove_file(&path).map(|()| false)
        })?;
        kept.extend(is_kept.then_some(name));
    }
    Ok(kept)
}

/// From here on, the target receives every change.
fn attach(set: &CopySet, target: &Arc<Location>, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    let _paused = set.gate.write();
    let present = files::list_copied(&*set.host.disk, &set.root)?;
    let mut files = set.files.lock();
    // An index that was deleted by hand is not needed.
    files.retain(|name, _| present.contains(name) || files::is_log_or_snapshot(name));
    for (name, tracked) in files.iter_mut() {
        tracked.is_pending = !kept.contains(name);
        if tracked.is_pending {
            let (disk, path) = (set.host.disk.clone(), target.node_dir().join(name));
            let file = target.run(&set.host, move || disk.create_private(&path))?;
            if let Some(handles) = tracked.handles.upgrade() {
                handles.lock().push((target.clone(), file.into()));
            }
        }
    }
    set.secondaries.lock().push(target.clone());
    Ok(())
}

/// Opens a file in the primary and in the target. It may be renamed or removed afterwards.
fn next_pending(set: &CopySet, target: &Location) -> io::Result<Option<[Arc<dyn File>; 2]>> {
    let _names = set.names.lock();
    let take = |(name, file): (&PathBuf, &mut super::set::Tracked)| {
        std::mem::take(&mut file.is_pending).then(|| name.clone())
    };
    let Some(name) = set.files.lock().iter_mut().find_map(take) else { return Ok(None) };
    let (disk, path) = (set.host.disk.clone(), target.node_dir().join(&name));
    let from = disk.open(&set.root.join(name), OpenMode::Read)?;
    let to = target.run(&set.host, move || disk.open(&path, OpenMode::ReadWrite))?;
    Ok(Some([from.into(), to.into()]))
}

fn copy(set: &CopySet, target: &Location, from: &dyn File, to: &Arc<dyn File>) -> io::Result<()> {
    let sync = || {
        let to = to.clone();
        target.run(&set.host, move || to.sync_data())
    };
    for offset in (0..from.len()?).step_by(BLOCK_BYTES) {
        if set.host.shutdown.is_requested() || !target.is_healthy() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let (to, mut block) = (to.clone(), vec![0; BLOCK_BYTES]);
        // Fills the cache, so that writers do not wait for the device.
        from.read_at(&mut block, offset)?;
        let paused = set.gate.write();
        let length = from.read_at(&mut block, offset)?;
        target.run(&set.host, move || to.write_at(&block[..length], offset))?;
        // A plain unlock would let this loop take the gate again before the waiting writers.
        parking_lot::RwLockWriteGuard::unlock_fair(paused);
        if offset > 0 && offset.is_multiple_of(SYNC_BYTES) {
            sync()?;
        }
    }
    sync()
}
