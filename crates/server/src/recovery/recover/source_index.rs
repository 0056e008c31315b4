//! Records the last entry of the root that a recovery used, in the name of an empty file (`docs/formats/backup.md`).

use ashlar_host::Disk;
use std::path::PathBuf;

const PREFIX: &str = "ashlar.recovered-";

/// Skips empty mount points and disks that fail. Blocks.
pub(super) fn write(disk: &(dyn Disk + 'static), dirs: &[PathBuf], index: u64) {
    for dir in dirs {
        if ["ashlar.super", "identity.json"].iter().any(|name| disk.exists(&dir.join(name)))
            && let Err(error) = disk.replace(&dir.join(format!("{PREFIX}{index}")), &[])
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot record the source of the recovery");
        }
    }
}

/// The log indices of all recoveries that these directories took part in. Blocks.
pub(crate) fn read(disk: &dyn Disk, dirs: &[PathBuf]) -> Vec<u64> {
    let files = dirs.iter().flat_map(|dir| disk.list(dir).unwrap_or_default());
    files
        .filter_map(|path| path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok())
        .collect()
}
