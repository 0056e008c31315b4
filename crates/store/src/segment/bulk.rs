//! Reads of large shards into frames, with one request for many of them.
//!
//! Content is not verified here, and errors have no details. After a failure or a mismatch the caller repeats the read with
//! [`Entry::read`], which locates the damage.

use super::entry::Entry;
use crate::device::buffer::{FRAME_BYTES, FramePool};
use crate::device::read_policy::Access;
use crate::format::{
    PAGE, TRAILER_HEAD_BYTES, blocks, crc, get_u32, round_up, size, trailer_offset,
};
use ashlar_types::BLOCK_BYTES;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The result of [`Entry::read_pieces`].
pub(crate) struct Pieces {
    /// With their offsets in the shard.
    pub(crate) content: Vec<(u64, Bytes)>,
    /// The CRC of each block of the shard, if requested.
    pub(crate) checksums: Option<Vec<u32>>,
    /// How they were read.
    pub(crate) access: Access,
}

/// Splits a range at multiples of the frame size.
pub(crate) fn split(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let piece = move |start: u64| {
        (start < range.end).then(|| start..round_up(start + 1, FRAME_BYTES as u64).min(range.end))
    };
    std::iter::successors(piece(range.start), move |last| piece(last.end))
}

impl Entry {
    /// Reads a range of whole blocks. The trailer follows the content, so it is read last, and by the same request if possible.
    pub(crate) fn read_pieces(
        &self,
        pool: &Arc<FramePool>,
        access: Access,
        range: Range<u64>,
        with_checksums: bool,
    ) -> Option<Pieces> {
        let start = self.offset + PAGE;
        let in_file = |piece: Range<u64>| start + piece.start..start + piece.end;
        let mut places: Vec<_> = split(range.clone()).map(in_file).collect();
        if with_checksums {
            let at = trailer_offset(self.offset, self.reserved);
            places.push(at..at + TRAILER_HEAD_BYTES as u64 + 4 * blocks(self.meta.length));
        }
        let mut read = Vec::with_capacity(places.len());
        for run in places.chunk_by(|left, right| round_up(left.end, PAGE) == right.start) {
            read.extend(self.read_adjacent(pool, access, run)?);
        }
        let checksums = if with_checksums { Some(self.checksums_in(&read.pop()?)?) } else { None };
        Some(Pieces {
            content: split(range).map(|piece| piece.start).zip(read).collect(),
            checksums,
            access,
        })
    }

    /// Whether the byte at `offset` of the shard is in the page cache. May block.
    pub(crate) fn is_cached(&self, offset: u64) -> bool {
        let at = self.offset + PAGE + offset;
        self.segment.file.open().is_ok_and(|file| file.read_cached(&mut [0], at))
    }

    /// Reads ranges of the file that start on a page and are adjacent when padded to whole pages.
    pub(crate) fn read_adjacent(
        &self,
        pool: &Arc<FramePool>,
        access: Access,
        places: &[Range<u64>],
    ) -> Option<Vec<Bytes>> {
        let lengths = places.iter().map(|place| size(place.end - place.start));
        let mut frames: Vec<_> =
            lengths.map(|length| (pool.take_at_least(length), length)).collect();
        let mut buffers: Vec<_> = frames
            .iter_mut()
            .map(|(frame, length)| &mut frame[..length.next_multiple_of(size(PAGE))])
            .collect();
        let (file, start) = (&self.segment.file, places.first()?.start);
        match access {
            Access::Direct => {
                file.open_direct().ok()?.read_scattered_at(&mut buffers, start).ok()?;
            }
            Access::Buffered | Access::BufferedIfCached(_) => {
                file.open().ok()?.read_scattered_at(&mut buffers, start).ok()?;
            }
            Access::CacheOnly => {
                let mut reads = buffers.into_iter().zip(places);
                reads.all(|(buffer, place)| file.read_cached(buffer, place.start)).then_some(())?;
            }
        }
        let bytes = frames.into_iter().map(|(frame, length)| match length > BLOCK_BYTES as usize {
            true => frame.into_bytes(length),
            // A slow consumer would hold a frame that is mostly empty.
            false => Bytes::copy_from_slice(&frame[..length]),
        });
        Some(bytes.collect())
    }

    /// The block CRCs of a trailer, if they combine to the CRC in the index.
    fn checksums_in(&self, trailer: &[u8]) -> Option<Vec<u32>> {
        let offsets = (TRAILER_HEAD_BYTES..trailer.len()).step_by(4);
        let checksums: Vec<_> =
            offsets.map(|at| self.segment.seed.mask(get_u32(trailer, at))).collect();
        let (mut whole, mut rest) = (0, size(self.meta.length));
        for &checksum in &checksums {
            let length = rest.min(BLOCK_BYTES as usize);
            whole = crc::combine(whole, checksum, length);
            rest -= length;
        }
        (whole == self.crc).then_some(checksums)
    }
}
