//! The bounds of the log, each with its reason.

/// One payload: far above what a proposal holds (512 KiB), far below what the format can say (4 GiB).
pub(crate) const RECORD_BYTES_MAX: u64 = 1 << 30;

/// Bounds that tests make small.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The size of the queue at which submitters wait. A batch takes the whole queue, so this also
    /// bounds one sync: 32 MiB take 0.1 s on a slow disk.
    pub(crate) queue_bytes: u64,
    /// The node's payload cache. Followers that lag by less cause no disk reads.
    pub(crate) cache_bytes: u64,
    /// The number of files that old entries may pin before they are moved; twice this if the oldest
    /// file has much live data.
    pub(crate) pinned_files: usize,
    /// Bytes moved with one batch: no more than a few milliseconds of its sync.
    pub(crate) move_bytes: u64,
    /// Sealed files get no indexes while together they hold at most this much, which a start reads in milliseconds.
    pub(crate) unindexed_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_bytes: 32 << 20,
            cache_bytes: 16 << 20,
            pinned_files: 8,
            move_bytes: 1 << 20,
            unindexed_bytes: 16 << 20,
        }
    }
}
