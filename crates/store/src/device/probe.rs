//! Small reads and writes that test a device, and their latest result.

use ashlar_host::{Disk, OpenMode};
use std::io;
use std::path::Path;
use std::time::Duration;

pub(crate) const PROBE_NAME: &str = "ashlar.probe";
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// Each probe replaces the errors of the one before, so a disk that recovers is used again.
#[derive(Default)]
pub(crate) struct Probed {
    pub(crate) write_error: Option<String>,
    pub(crate) read_error: Option<String>,
    pub(crate) latency: Option<Duration>,
    pub(crate) has_file: bool,
}

/// Overwrites and syncs the probe file in `dir`. Creates a missing one if `may_create` is set. Blocks.
pub fn write_probe(disk: &dyn Disk, dir: &Path, may_create: bool) -> io::Result<()> {
    let path = dir.join(PROBE_NAME);
    let file = match disk.open(&path, OpenMode::ReadWrite) {
        Err(error) if may_create && error.kind() == io::ErrorKind::NotFound => {
            disk.create_private(&path)
        }
        opened => opened,
    }?;
    file.write_at(&[0; 4096], 0)?;
    file.sync_data()
}

/// Reads the start of a file from the device.
pub(crate) fn read_uncached(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    file.forget_cached()?;
    file.read_at(&mut [0; 4096], 0).map(drop)
}

/// Whether the device is at fault. A lack of space or descriptors and a deleted file are handled elsewhere.
pub(crate) fn is_fault(error: &io::Error) -> bool {
    !crate::StoreError::is_harmless(error)
        && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists)
        && !matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}
