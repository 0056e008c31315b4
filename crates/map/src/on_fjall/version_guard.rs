//! Keeps releases without a value log out of a store, even if its discard mark was deleted.
//!
//! fjall reads its `version` file only while it opens a store. At other times the file names a version that fjall rejects, so an
//! older release rebuilds the store instead of taking pointers for content.

use ashlar_host::{Disk, OpenMode, RealDisk};
use std::io;
use std::path::Path;

const FILE_NAME: &str = "version";
/// These differ in one byte, so a write cannot be torn.
const PLAIN: &[u8] = b"FJL\x03";
const GUARDED: &[u8] = b"FJLV";

/// Runs `open` without the guard. Then sets the guard if it was there before, or if `is_wanted`.
pub(crate) fn lifted<T>(dir: &Path, is_wanted: bool, open: impl FnOnce() -> T) -> T {
    let was_set = replace(dir, GUARDED, PLAIN);
    let opened = open();
    if was_set || is_wanted {
        replace(dir, PLAIN, GUARDED);
    }
    opened
}

/// Returns whether the file contained `old`. It is written in place, because the disk may be full.
fn replace(dir: &Path, old: &[u8], new: &[u8]) -> bool {
    let (disk, path): (&dyn Disk, _) = (&RealDisk, dir.join(FILE_NAME));
    let write = || -> io::Result<()> {
        let file = disk.open(&path, OpenMode::ReadWrite)?;
        file.write_at(new, 0)?;
        file.sync_data()
    };
    let is_old = disk.read(&path).is_ok_and(|found| found == old);
    if is_old && let Err(error) = write() {
        tracing::warn!(path = %path.display(), %error, "cannot update the metadata store's version file");
    }
    is_old
}
