//! The files of the log: their names, and the preparation of spares.
//!
//! A synced write into already written blocks costs half as much as one that grows a file, so
//! spares are zeroed before use. The writer never waits for that: without a spare it uses a growing
//! file, and switches early. The same happens on a nearly full disk, where a spare would take space
//! that the writer needs.

use crate::record::WalConfig;
use ashlar_host::{Disk, File, OpenMode};
use ashlar_types::bug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SUFFIX: &str = "log";
/// Spares are zeroed and synced in pieces of this size, so that the writer's syncs never wait long.
const ZERO_BYTES: u64 = 1 << 20;
/// Each spare is this much larger than the previous file, up to the configured size. An idle log starts small again.
const GROWTH_BYTES: u64 = 8 << 20;

/// A file with room for batches.
#[derive(Clone)]
pub(crate) struct WalFile {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    /// Batches go up to here; a first batch that is larger extends the file.
    pub(crate) limit: u64,
    /// Full-sized and preallocated, and therefore worth reusing.
    pub(crate) prepared: bool,
}

/// The path of the n-th file.
pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("wal-{number:010}.{SUFFIX}"))
}

/// The number of a file of the log; `None`: the path is something else.
pub(crate) fn number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix("wal-")?.strip_suffix(".log")?.parse().ok()
}

/// Whether it is a file that was still being zeroed.
pub(crate) fn is_unfinished(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "zero")
}

/// The limit of a file that was not zeroed. An early switch to a spare costs less than growing.
pub(crate) fn growing_limit(file_bytes: u64) -> u64 {
    (file_bytes / 16).max(1 << 20).min(file_bytes)
}

/// A new file that grows.
pub(crate) fn create_growing(
    disk: &dyn Disk,
    config: &WalConfig,
    number: u64,
) -> io::Result<WalFile> {
    let path = path(&config.dir, number);
    let file = disk.open(&path, OpenMode::CreateNew)?;
    if !bug!("log-name-without-sync") {
        disk.sync_dir(&config.dir)?;
    }
    let limit = growing_limit(config.file_bytes);
    Ok(WalFile { path, file: file.into(), limit, prepared: false })
}

/// Creates a zeroed file; `None` if `stop` cancelled it. Requires free space for two files, because
/// the writer continues meanwhile and the node stops if it runs out.
pub(crate) fn create_zeroed(
    disk: &dyn Disk,
    config: &WalConfig,
    number: u64,
    growth_steps: u64,
    stop: impl Fn() -> bool,
) -> io::Result<Option<WalFile>> {
    // If the free space is unknown, assume that there is enough.
    let usage = disk.usage(&config.dir);
    if usage.is_ok_and(|usage| usage.free_bytes < config.file_bytes.saturating_mul(2)) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = path(&config.dir, number);
    let unfinished = path.with_extension("zero");
    let file = disk.open(&unfinished, OpenMode::CreateNew)?;
    let limit = config.file_bytes.min(GROWTH_BYTES.saturating_mul(growth_steps.max(1)));
    let zeroed = write_zeroes(&*file, limit, stop);
    if !matches!(zeroed, Ok(true)) {
        // The partial file would otherwise stay until the next start.
        drop(file);
        disk.remove_file(&unfinished)?;
        return zeroed.map(|_| None);
    }
    disk.rename(&unfinished, &path)?;
    disk.sync_dir(&config.dir)?;
    Ok(Some(WalFile { path, file: file.into(), limit, prepared: limit == config.file_bytes }))
}

/// Returns `false` if `stop` cancelled it.
fn write_zeroes(file: &dyn File, file_bytes: u64, stop: impl Fn() -> bool) -> io::Result<bool> {
    let zeroes = vec![0; usize::try_from(ZERO_BYTES.min(file_bytes)).map_err(io::Error::other)?];
    let mut at = 0;
    while at < file_bytes {
        if stop() {
            return Ok(false);
        }
        let length =
            usize::try_from(file_bytes - at).map_or(zeroes.len(), |left| left.min(zeroes.len()));
        file.write_at(&zeroes[..length], at)?;
        file.sync_data()?;
        at += length as u64;
    }
    Ok(true)
}
