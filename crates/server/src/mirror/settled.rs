//! Settled files are snapshots and indexed log files. They were synced in both copies and have not changed since, so no crash can
//! make the copies differ. A start reads only their ends, and the rest is compared in the background.

use ashlar_host::{Disk, OpenMode};
use ashlar_meta::is_indexed_log_file;
use std::io;
use std::path::Path;

/// Marks a copy with an unreadable file. The next start reads all of it.
const SUSPECT: &str = "mirror-suspect";
/// Covers the log id and row hash of a snapshot, and the generation of a log file.
const END_BYTES: usize = 512;

/// Tells the versions of a settled file apart.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) length: u64,
    ends: [[u8; END_BYTES]; 2],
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

pub(super) fn mark_suspect(disk: &(dyn Disk + 'static), root: &Path) -> io::Result<()> {
    disk.replace(&root.join(SUSPECT), b"")
}
