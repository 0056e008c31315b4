//! The location of a shard, and verified reads of it.

use super::dead_records::DeadCopy;
use crate::device::buffer::{FRAME_BYTES, FramePool};
use crate::device::recent::BlockRange;
use crate::format::{
    Class, HEADER_BYTES, PAGE, TRAILER_HEAD_BYTES, blocks, crc, get_u32, large_span, round_up,
    size, small_span, trailer_offset,
};
use crate::segment::Segment;
use crate::{ShardKey, ShardMeta, StoreError};
use ashlar_types::{BLOCK_BYTES, bug};
use bytes::Bytes;
use std::io;
use std::sync::Arc;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Where a read may get its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Disk,
    /// The page cache only. A miss is [`StoreError::Busy`].
    Cache,
}

/// The attributes and location of a shard, with a reference to its segment.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) meta: ShardMeta,
    pub(crate) segment: Arc<Segment>,
    /// The offset of the record header.
    pub(crate) offset: u64,
    /// The length for which its record was laid out.
    pub(crate) reserved: u64,
    /// Of the records of one key, that with the highest sequence is current.
    pub(crate) sequence: u64,
    /// CRC-32C of the whole content.
    pub(crate) crc: u32,
}

impl Entry {
    /// The space that the record takes in its segment.
    pub(crate) fn span(&self) -> u64 {
        match self.segment.header.class {
            Class::Small => small_span(self.meta.length),
            Class::Large => large_span(self.reserved),
        }
    }

    /// The segment generation and offset.
    pub(crate) fn place(&self) -> (u64, u64) {
        (self.segment.header.generation, self.offset)
    }

    /// Describes the record for tracking once it is obsolete.
    pub(crate) fn dead_copy(&self) -> DeadCopy {
        let generation = self.segment.header.generation;
        DeadCopy { generation, key: self.meta.key, offset: self.offset, span: self.span() }
    }

    /// The space between content and trailer that was reserved but not used, if any.
    pub(crate) fn unfilled(&self, era: u64) -> Option<Condemned> {
        let from = self.offset + PAGE + round_up(self.meta.length, PAGE);
        let to = trailer_offset(self.offset, self.reserved);
        let is_short = self.segment.header.class == Class::Large && from < to;
        let segment = self.segment.clone();
        is_short.then_some(Condemned { segment, from, to, copy: None, era })
    }

    /// Reads a byte range, after verifying every block that it touches (D5). Blocking I/O.
    pub(crate) fn read(
        &self,
        pool: &Arc<FramePool>,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, StoreError> {
        self.read_from(Source::Disk, pool, offset, length)
    }

    /// As [`Self::read`], from the page cache. Returns `None` on a miss or any error.
    pub(crate) fn read_cached(
        &self,
        pool: &Arc<FramePool>,
        offset: u64,
        length: u64,
    ) -> Option<Bytes> {
        self.read_from(Source::Cache, pool, offset, length).ok()
    }

    /// The blocks that a read touches.
    pub(crate) fn block_range(&self, offset: u64, length: u64) -> BlockRange {
        (self.place(), offset / BLOCK, offset.saturating_add(length).div_ceil(BLOCK))
    }

    fn read_from(
        &self,
        source: Source,
        pool: &Arc<FramePool>,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, StoreError> {
        let end = offset.checked_add(length).filter(|&end| end <= self.meta.length);
        let end = end.ok_or(StoreError::BadRange { length: self.meta.length })?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        match self.segment.header.class {
            Class::Small => {
                let whole = self.read_small(source)?;
                Ok(whole.slice(size(offset)..size(end)))
            }
            Class::Large => {
                let from = offset / BLOCK;
                let covered = self.read_blocks(source, pool, from, end.div_ceil(BLOCK))?;
                // The index has the checksum of the whole shard, which saves reading the trailer.
                let is_whole = covered.len() as u64 == self.meta.length;
                if !is_whole || crc::checksum(&covered) != self.crc {
                    self.check(source, &covered, from)?;
                }
                let skip = size(offset - from * BLOCK);
                Ok(covered.slice(skip..skip + size(length)))
            }
        }
    }

    /// Verifies the whole shard. Blocking I/O.
    pub(crate) fn verify(&self, pool: &Arc<FramePool>) -> Result<(), StoreError> {
        if self.segment.header.class == Class::Small {
            return self.read_small(Source::Disk).map(drop);
        }
        let step = FRAME_BYTES as u64 / BLOCK;
        let (mut from, count) = (0, blocks(self.meta.length));
        while from < count {
            let to = (from + step).min(count);
            self.verify_blocks(pool, from, to)?;
            from = to;
        }
        Ok(())
    }

    /// Verifies the blocks `from..to` of a large shard. Blocking I/O.
    pub(crate) fn verify_blocks(
        &self,
        pool: &Arc<FramePool>,
        from: u64,
        to: u64,
    ) -> Result<(), StoreError> {
        self.check(Source::Disk, &self.read_blocks(Source::Disk, pool, from, to)?, from)
    }

    /// Reads a small shard without verifying it, so that compaction can move a damaged one
    /// unchanged. Blocking I/O.
    pub(crate) fn read_unverified(&self) -> Result<Vec<u8>, StoreError> {
        self.small_content(Source::Disk)
    }

    fn small_content(&self, source: Source) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; size(self.meta.length)];
        self.fill(source, &mut bytes, self.offset + HEADER_BYTES as u64)?;
        Ok(bytes)
    }

    fn read_small(&self, source: Source) -> Result<Bytes, StoreError> {
        let bytes = self.small_content(source)?;
        if crc::checksum(&bytes) != self.crc && !bug!("served-unchecked") {
            return Err(self.corrupt(0));
        }
        Ok(Bytes::from(bytes))
    }

    /// The blocks `from..to` of a large shard, not yet verified.
    fn read_blocks(
        &self,
        source: Source,
        pool: &Arc<FramePool>,
        from: u64,
        to: u64,
    ) -> Result<Bytes, StoreError> {
        let start = from * BLOCK;
        let length = size((to * BLOCK).min(self.meta.length) - start);
        let at = self.offset + PAGE + start;
        // A single block would waste most of a frame.
        if length > size(BLOCK) {
            let mut frame = pool.take_at_least(length);
            self.fill(source, &mut frame[..length], at)?;
            return Ok(frame.into_bytes(length));
        }
        let mut bytes = vec![0; length];
        self.fill(source, &mut bytes, at)?;
        Ok(Bytes::from(bytes))
    }

    /// Compares blocks with the CRC array of the trailer.
    fn check(&self, source: Source, bytes: &[u8], from: u64) -> Result<(), StoreError> {
        let count = bytes.len().div_ceil(size(BLOCK));
        let mut array = vec![0; 4 * count];
        let head = trailer_offset(self.offset, self.reserved) + TRAILER_HEAD_BYTES as u64;
        self.fill(source, &mut array, head + 4 * from)?;
        for (index, block) in bytes.chunks(size(BLOCK)).enumerate() {
            let stored = self.segment.seed.mask(get_u32(&array, 4 * index));
            if crc::checksum(block) != stored {
                return Err(self.corrupt(from + index as u64));
            }
        }
        Ok(())
    }

    fn fill(&self, source: Source, bytes: &mut [u8], at: u64) -> Result<(), StoreError> {
        if source == Source::Cache {
            return self.segment.file.read_cached(bytes, at).then_some(()).ok_or(StoreError::Busy);
        }
        match self.segment.file.read_exact_at(bytes, at) {
            Ok(()) => Ok(()),
            // The file has been truncated.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.corrupt(0)),
            Err(error) => Err(StoreError::io("read", &self.segment.path, &error)),
        }
    }

    fn corrupt(&self, block: u64) -> StoreError {
        let ShardKey { extent, slot } = self.meta.key;
        tracing::warn!(%extent, %slot, block, segment = ?self.segment, "a stored block is damaged");
        StoreError::Corrupt
    }
}

/// The stored form of an [`Entry`], which references its segment by generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) meta: ShardMeta,
    pub(crate) generation: u64,
    pub(crate) offset: u64,
    pub(crate) reserved: u64,
    pub(crate) sequence: u64,
    pub(crate) crc: u32,
}

impl Row {
    /// The entry for this row. `segment` must have the row's generation.
    pub(crate) fn entry(&self, segment: &Arc<Segment>) -> Entry {
        let Self { meta, offset, reserved, sequence, crc, .. } = *self;
        Entry { meta, segment: segment.clone(), offset, reserved, sequence, crc }
    }
}

impl From<&Entry> for Row {
    fn from(entry: &Entry) -> Self {
        Self {
            meta: entry.meta,
            generation: entry.segment.header.generation,
            offset: entry.offset,
            reserved: entry.reserved,
            sequence: entry.sequence,
            crc: entry.crc,
        }
    }
}

/// An unreferenced range of a large segment that waits to be punched.
#[derive(Debug)]
pub(crate) struct Condemned {
    pub(crate) segment: Arc<Segment>,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The dead record that punching removes, if any.
    pub(crate) copy: Option<DeadCopy>,
    /// The last era whose readers may still access the range.
    pub(crate) era: u64,
}
