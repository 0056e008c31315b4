//! Settled files are snapshots and indexed log files. They were synced in both copies and have not changed since, so no crash can
//! make the copies differ. A start reads only their ends, and the rest is compared in the background.

use super::disk::Link;
use super::tree::BLOCK_BYTES;
use ashlar_host::{Disk, Host, OpenMode};
use ashlar_meta::is_indexed_log_file;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Marks a copy with an unreadable file. The next start reads all of it.
const SUSPECT: &str = "mirror-suspect";
/// Covers the log id and row hash of a snapshot, and the generation of a log file.
const END_BYTES: usize = 512;

/// Tells the versions of a settled file apart.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint {
    length: u64,
    ends: [[u8; END_BYTES]; 2],
}

enum Damage {
    Source(io::Error),
    Target(io::Error),
}

/// `None`: the file is not settled, or too short to be worth skipping.
fn fingerprint(disk: &dyn Disk, path: &Path) -> io::Result<Option<Fingerprint>> {
    let is_snapshot = path.extension().is_some_and(|extension| extension == "snapshot");
    if !is_snapshot && !is_indexed_log_file(disk, path)? {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::Read)?;
    let (length, mut ends) = (file.len()?, [[0; END_BYTES]; 2]);
    let Some(tail) = length.checked_sub(END_BYTES as u64) else { return Ok(None) };
    file.read_exact_at(&mut ends[0], 0)?;
    file.read_exact_at(&mut ends[1], tail)?;
    Ok(Some(Fingerprint { length, ends }))
}

/// The fingerprint of two files, if both are settled and have the same.
pub(super) fn common(disk: &dyn Disk, source: &Path, target: &Path) -> Option<Fingerprint> {
    let expected = fingerprint(disk, source).ok()??;
    fingerprint(disk, target).ok()?.filter(|found| *found == expected)
}

pub(super) fn is_suspect(disk: &dyn Disk, root: &Path) -> bool {
    disk.exists(&root.join(SUSPECT))
}

pub(super) fn clear_suspicion(disk: &dyn Disk, root: &Path) -> io::Result<()> {
    if is_suspect(disk, root) { disk.remove_file(&root.join(SUSPECT)) } else { Ok(()) }
}

/// Uses the disks at most a quarter of the time, because the metadata role verifies the same files meanwhile.
pub(super) async fn compare_skipped(host: &Host, link: &Arc<Link>) {
    for path in &link.skipped {
        if link.failure.get().is_some() {
            return;
        }
        let (link, path, began) = (link.clone(), path.clone(), host.clock.now());
        if let Err(error) = host.tasks.run_blocking(move || check(&link, &path)).await {
            tracing::warn!(%error, "cannot record that a copy of the metadata is damaged");
        }
        host.clock.sleep((host.clock.now() - began) * 3).await;
    }
}

/// Marks an unreadable source as suspect, and ends the mirroring to a target that is unreadable or differs.
fn check(link: &Link, path: &Path) -> io::Result<()> {
    let (disk, source, target) = (&*link.disk, link.source.join(path), link.target.join(path));
    let Some(before) = common(disk, &source, &target) else { return Ok(()) };
    let Err(damage) = compare(disk, &source, &target, before.length) else { return Ok(()) };
    if common(disk, &source, &target) != Some(before) {
        // The file was replaced, reused or removed meanwhile.
        return Ok(());
    }
    match damage {
        Damage::Source(error) => {
            tracing::error!(path = %source.display(), %error, "cannot read a metadata file");
            disk.replace(&link.source.join(SUSPECT), b"")
        }
        Damage::Target(error) => link.repeat(|| Err::<(), _>(error)).map(drop),
    }
}

fn compare(disk: &dyn Disk, source: &Path, target: &Path, length: u64) -> Result<(), Damage> {
    let original = disk.open(source, OpenMode::Read).map_err(Damage::Source)?;
    let copy = disk.open(target, OpenMode::Read).map_err(Damage::Target)?;
    copy.forget_cached().map_err(Damage::Target)?;
    let (mut expected, mut found) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let left = usize::try_from(length - offset).unwrap_or(usize::MAX);
        expected.truncate(left);
        found.truncate(left);
        original.read_exact_at(&mut expected, offset).map_err(Damage::Source)?;
        copy.read_exact_at(&mut found, offset).map_err(Damage::Target)?;
        if found != expected {
            let why = format!("the copies of {} differ", source.display());
            return Err(Damage::Target(io::Error::other(why)));
        }
    }
    Ok(())
}
