//! Applies the disk's read policy and transfer limit to reads of large shards.

use super::Core;
use super::readers::Reading;
use crate::device::buffer::FRAME_BYTES;
use crate::device::read_policy::Access;
use crate::device::recent::BlockRange;
use crate::format::{Class, PAGE, crc};
use crate::segment::bulk::{Pieces, split};
use crate::segment::entry::{Entry, Row};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

impl Core {
    /// Counts a read, and decides whether it bypasses the page cache. Small shards and short parts of large ones never do.
    pub(crate) fn choose_access(&self, entry: &Entry, range: &Range<u64>) -> Access {
        let is_long = range.end - range.start >= entry.meta.length.clamp(1, FRAME_BYTES as u64);
        let may_bypass =
            self.config.direct_io && entry.segment.header.class == Class::Large && is_long;
        if may_bypass {
            self.read_policy.lock().admit(blocks_of(entry, range))
        } else {
            Access::Buffered
        }
    }

    /// Reads and verifies a whole large shard. Returns `None` on any error. Blocks.
    pub(crate) fn read_whole_direct(&self, entry: &Entry) -> Option<Bytes> {
        let place = entry.offset + PAGE..entry.offset + PAGE + entry.meta.length;
        let read = || entry.read_adjacent(&self.pool, Access::Direct, &[place]);
        let bytes = self.measured(Access::Direct, entry.meta.length, read)?.pop()?;
        (crc::checksum(&bytes) == entry.crc).then_some(bytes)
    }

    /// Reads one piece on the calling thread, if it was read through the page cache recently and is still there.
    pub(crate) fn read_recent(
        self: &Arc<Self>,
        shard: &Row,
        piece: Range<u64>,
        with_checksums: bool,
    ) -> Option<Pieces> {
        let _reading = Reading::enter(self);
        let entry = self.current_entry(shard, &self.cached_row(shard.meta.key)??)?;
        let (blocks, now) = (blocks_of(&entry, &piece), self.host.clock.now());
        let is_recent = self.recent.lock().contains(blocks, now);
        if !is_recent || !self.visits.is_responsive(&self.host) {
            return None;
        }
        let pieces = entry.read_pieces(&self.pool, Access::CacheOnly, piece, with_checksums)?;
        self.recent.lock().insert(blocks, now);
        Some(pieces)
    }

    /// Reads whole blocks on a disk thread, without verifying them. Returns `None` on any error.
    pub(crate) async fn read_window(
        self: &Arc<Self>,
        shard: Row,
        access: Access,
        range: Range<u64>,
        with_checksums: bool,
    ) -> Option<Pieces> {
        let (length, frames) = (range.end - range.start, split(range.clone()).count());
        // A stream's later reads queue even if they are short, or many streams without memory would fill the disk's queue.
        let permit = match with_checksums && length <= FRAME_BYTES as u64 {
            true => None,
            false => Some(self.large_reads.admit(&self.host, &self.visits, || frames).await.ok()?),
        };
        let core = self.clone();
        let read = move || {
            let _held = (permit, Reading::enter(&core));
            let entry = core.current_entry(&shard, &core.row(shard.meta.key).ok()??)?;
            let access = match access {
                Access::BufferedIfCached(blocks) => {
                    // A miss in `read_recent` may have loaded the start of the window.
                    let is_cached = entry.is_cached(range.end - 1);
                    core.read_policy.lock().after_probe(blocks, is_cached)
                }
                decided => decided,
            };
            let read = || entry.read_pieces(&core.pool, access, range.clone(), with_checksums);
            let pieces = core.measured(access, length, read)?;
            if access == Access::Buffered {
                let (now, mut recent) = (core.host.clock.now(), core.recent.lock());
                split(range).for_each(|piece| recent.insert(blocks_of(&entry, &piece), now));
            }
            Some(pieces)
        };
        self.visits.run(&self.host, read).await.ok()?
    }

    /// The location of a shard that compaction may have moved. Returns `None` if the record was replaced.
    fn current_entry(&self, shard: &Row, current: &Row) -> Option<Entry> {
        self.resolve(current).ok().filter(|entry| entry.sequence == shard.sequence)
    }

    fn measured<T>(&self, access: Access, bytes: u64, read: impl FnOnce() -> T) -> T {
        let start = self.host.clock.now();
        let result = self.transfer(bytes, read);
        // Cache hits would hide a slow disk, so buffered reads count only if there are no others.
        if access == Access::Direct || !self.config.direct_io {
            self.read_policy.lock().record(bytes, start, self.host.clock.now());
        }
        result
    }
}

fn blocks_of(entry: &Entry, range: &Range<u64>) -> BlockRange {
    entry.block_range(range.start, range.end - range.start)
}
