//! The settings of a disk, and their scaling to a small one.

use ashlar_types::DiskId;
use std::path::PathBuf;

/// The default of `data.reserve_bytes`. Any other value is used as it is.
const DEFAULT_RESERVE_BYTES: u64 = 2 << 30;

/// The settings of one disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreConfig {
    /// The disk's directory, which must exist.
    pub dir: PathBuf,
    /// The maximum size of a small segment.
    pub small_segment_bytes: u64,
    /// The most space that is preallocated for one large segment, unless a single shard needs more.
    pub large_segment_bytes: u64,
    /// The space that shards leave free for tombstones and compaction: at least two small segments.
    /// With a large index they also leave space for the next checkpoint.
    pub reserve_bytes: u64,
    /// The disk that the directory is known to hold. If set, an empty directory is an error and is
    /// not formatted.
    pub expects: Option<DiskId>,
    /// Whether large shards bypass the page cache, if the file system supports that.
    pub direct_io: bool,
}

impl StoreConfig {
    /// The defaults for a dedicated disk.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            small_segment_bytes: 64 << 20,
            large_segment_bytes: 1 << 30,
            reserve_bytes: 256 << 20,
            expects: None,
            direct_io: true,
        }
    }

    pub(crate) fn fit_to_disk(&mut self, capacity_bytes: u64) {
        let reserve_bytes = fitted_reserve(self.reserve_bytes, capacity_bytes);
        if reserve_bytes < self.reserve_bytes {
            let segment_bytes = (reserve_bytes / 32).next_multiple_of(1 << 20);
            self.small_segment_bytes = self.small_segment_bytes.min(segment_bytes);
            self.reserve_bytes = reserve_bytes;
        }
    }
}

/// The reserve in effect on a file system of this size. It stays above the quarter that the metadata reserves.
pub fn fitted_reserve(reserve_bytes: u64, capacity_bytes: u64) -> u64 {
    if reserve_bytes != DEFAULT_RESERVE_BYTES || capacity_bytes == 0 {
        return reserve_bytes;
    }
    reserve_bytes.min(capacity_bytes / 16 * 5)
}
