//! The disk space that compactions may use.

use super::full_compaction::TABLE_BYTES;
use ashlar_host::{Disk, RealDisk};
use std::path::{Path, PathBuf};

/// A compaction leaves this much free, or a sixteenth of a small disk.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The free space above the minimum; 0 if it is unknown.
pub(super) fn spare_bytes(dir: &Path) -> u64 {
    RealDisk.usage(dir).map_or(0, |usage| {
        usage.free_bytes.saturating_sub(FREE_BYTES_MIN.min(usage.total_bytes / 16))
    })
}

/// Returns a test of whether a compaction that starts now must stop.
pub(super) fn watch(dir: PathBuf) -> impl Fn() -> bool + Send {
    let before = spare_bytes(&dir);
    move || {
        let now = spare_bytes(&dir);
        // A table's index is written last, when it is too late to cancel. With long keys it is large.
        let index_bytes = before.saturating_sub(now).min(TABLE_BYTES) / 2;
        now <= index_bytes
    }
}
