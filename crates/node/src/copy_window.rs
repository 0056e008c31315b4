//! How many shards of a move are copied at once.
//!
//! Shards in flight together share the target's group commit and let the source's disk merge reads. The window starts small
//! and grows with each shard copied, so that a source that hangs gets few requests. Concurrent moves divide the limits.

/// The most that is read of one shard at a time.
pub(crate) const READ_AHEAD_BYTES: u64 = 1 << 20;
/// A node has the budget of at most this many disks, because reconstruction uses the memory for client streams.
pub(crate) const DISKS_PER_NODE: usize = 4;
const SHARDS_PER_DISK: usize = 32;
const BYTES_PER_DISK: u64 = 8 << 20;

/// The current conditions of a move.
#[derive(Clone, Copy)]
pub(crate) struct Allowance {
    /// The initial window, in shards.
    pub(crate) shards: usize,
    pub(crate) may_grow: bool,
    /// The move gets one in this many parts of a disk's budget.
    pub(crate) parts: usize,
}

#[derive(Default)]
pub(crate) struct Window {
    shards: usize,
    bytes: u64,
    copied: usize,
}

impl Window {
    /// Adds a shard if it fits. The first one always does.
    pub(crate) fn try_add(&mut self, length: u64, allowance: Allowance) -> bool {
        let parts = allowance.parts.max(1);
        let growth = if allowance.may_grow { self.copied } else { 0 };
        let shards_max = (allowance.shards + growth).min(SHARDS_PER_DISK / parts);
        let bytes = self.bytes + length.min(READ_AHEAD_BYTES);
        if self.shards > 0 && (self.shards >= shards_max || bytes > BYTES_PER_DISK / parts as u64) {
            return false;
        }
        (self.shards, self.bytes) = (self.shards + 1, bytes);
        true
    }

    pub(crate) fn remove(&mut self, length: u64, is_copied: bool) {
        self.shards -= 1;
        self.bytes -= length.min(READ_AHEAD_BYTES);
        self.copied += usize::from(is_copied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of five successive batches.
    fn batches(length: u64, may_grow: bool, parts: usize, is_copied: bool) -> [usize; 5] {
        let (mut window, allowance) = (Window::default(), Allowance { shards: 4, may_grow, parts });
        std::array::from_fn(|_| {
            let count = (0..1000).take_while(|_| window.try_add(length, allowance)).count();
            (0..count).for_each(|_| window.remove(length, is_copied));
            count
        })
    }

    #[test]
    fn s5_the_window_grows_with_success_up_to_its_share_of_the_budget() {
        assert_eq!(batches(100, true, 1, true), [4, 8, 16, 32, 32]);
        assert_eq!(batches(100, true, 2, true), [4, 8, 16, 16, 16]);
        assert_eq!(batches(16 << 20, true, 1, true), [4, 8, 8, 8, 8]);
        assert_eq!(batches(16 << 20, true, 100, true), [1; 5]);
        assert_eq!(batches(100, false, 1, true), [4; 5]);
        assert_eq!(batches(100, true, 1, false), [4; 5]);
    }
}
