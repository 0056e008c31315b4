//! Marks a directory that returned with metadata of an earlier era, which no recovery has examined (`docs/formats/backup.md`). Blocks.

use super::location::Location;
use ashlar_host::Disk;
use std::path::Path;

const PREFIX: &str = "ashlar.returned-";

/// Must precede setting the metadata aside, so that a crash cannot lose the mark.
pub(super) fn mark(disk: &(dyn Disk + 'static), location: &Location) {
    if !disk.exists(&location.node_dir().join("meta")) {
        return;
    }
    let generation = numbers(disk, &location.dir, "cluster-map-").into_iter().max().unwrap_or(0);
    if let Err(error) = disk.replace(&location.dir.join(format!("{PREFIX}{generation}")), &[]) {
        tracing::warn!(dir = %location.dir.display(), %error, "cannot mark returned metadata, which may be newer than a recovery used");
    }
}

/// For each mark, the earliest restore generation to which the metadata can belong.
pub(crate) fn generations(disk: &dyn Disk, dir: &Path) -> Vec<u64> {
    numbers(disk, dir, PREFIX)
}

pub(crate) fn unmark(disk: &dyn Disk, dir: &Path, generation: u64) {
    let path = dir.join(format!("{PREFIX}{generation}"));
    if let Err(error) = disk.remove_file(&path).and_then(|()| disk.sync_dir(dir)) {
        tracing::warn!(path = %path.display(), %error, "cannot remove the mark of returned metadata");
    }
}

fn numbers(disk: &dyn Disk, dir: &Path, prefix: &str) -> Vec<u64> {
    let paths = disk.list(dir).unwrap_or_default().into_iter();
    paths
        .filter_map(|path| path.file_name()?.to_str()?.strip_prefix(prefix)?.parse().ok())
        .collect()
}
