//! The format of a compressed extent: a table of frame lengths, the frames, and a checksum. See `docs/formats/compression.md`.

use super::shard::Frames;
use crate::Failure;
use ashlar_crc::crc64;
use ashlar_types::Extent;
use ashlar_types::layout::Encoding;
use bytes::Bytes;
use std::ops::Range;

/// The content in every frame but the last. A range read decompresses less than two frames more than it returns.
pub(super) const FRAME_BYTES: u64 = 512 << 10;
/// Shorter extents fit in one disk block anyway.
pub(super) const COMPRESSED_BYTES_MIN: u64 = 4097;
const ENTRY_BYTES: u64 = 4;
const TRAILER_BYTES: u64 = 8;

/// The stored length of each frame of an extent. A frame that is as long as its content is not compressed.
#[derive(Debug, Default)]
pub(super) struct FrameTable(Vec<u32>);

impl FrameTable {
    /// The length of the table at the start of `extent`.
    pub(super) fn length_in(extent: &Extent) -> u64 {
        extent.length.div_ceil(FRAME_BYTES) * ENTRY_BYTES
    }

    /// `None` if the table contradicts the extent's record, or a frame is longer than its content.
    pub(super) fn read(extent: &Extent, bytes: &[u8]) -> Option<Self> {
        let table = Self(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect());
        let fits = |(index, &stored): (usize, &u32)| {
            let content = content_span(extent, index);
            (1..=content.end - content.start).contains(&u64::from(stored))
        };
        let is_valid = bytes.len() as u64 == Self::length_in(extent)
            && table.stored_length() == extent.stored_length()
            && table.0.iter().enumerate().all(fits);
        is_valid.then_some(table)
    }

    /// The table of an extent with one frame follows from its record.
    pub(super) fn of_single_frame(extent: &Extent) -> Option<Self> {
        let length = extent.stored_length().checked_sub(ENTRY_BYTES + TRAILER_BYTES)?;
        Self::read(extent, &u32::try_from(length).ok()?.to_le_bytes())
    }

    pub(super) fn push(&mut self, frame: &[u8]) {
        self.0.push(u32::try_from(frame.len()).expect("a frame has at most 512 KiB"));
    }

    pub(super) fn encode(&self) -> Bytes {
        self.0.iter().flat_map(|length| length.to_le_bytes()).collect()
    }

    /// The length of the whole extent.
    pub(super) fn stored_length(&self) -> u64 {
        self.start_of(self.0.len()) + TRAILER_BYTES
    }

    /// Where a frame is in the stored bytes.
    pub(super) fn span(&self, index: usize) -> Range<u64> {
        self.start_of(index)..self.start_of(index + 1)
    }

    fn start_of(&self, index: usize) -> u64 {
        let before: u64 = self.0[..index].iter().copied().map(u64::from).sum();
        self.0.len() as u64 * ENTRY_BYTES + before
    }

    /// All stored bytes of the extent that has these `frames`, and whose content has this checksum.
    pub(super) fn around(&self, mut frames: Frames, content_crc64: u64) -> Frames {
        frames.push_front(self.encode());
        frames.push_back(trailer(
            frames.iter().fold(0, |crc, bytes| crc64(crc, bytes)),
            content_crc64,
        ));
        frames
    }
}

/// Ends an extent, given the checksums of its other stored bytes and of its content.
pub(super) fn trailer(stored: u64, content: u64) -> Bytes {
    Bytes::copy_from_slice(&(stored ^ content).to_le_bytes())
}

/// The checksum of all stored bytes of an extent. The trailer cancels that of the bytes before it.
pub(super) fn stored_crc64(extent: &Extent) -> u64 {
    match extent.encoding() {
        Encoding::Zstd => crc64(0, &extent.crc64.to_le_bytes()),
        _ => extent.crc64,
    }
}

/// The frame that holds a byte of the content.
pub(super) fn frame_at(offset: u64) -> usize {
    usize::try_from(offset / FRAME_BYTES).unwrap_or(usize::MAX)
}

/// The part of the content that a frame holds.
pub(super) fn content_span(extent: &Extent, index: usize) -> Range<u64> {
    let start = index as u64 * FRAME_BYTES;
    start..extent.length.min(start + FRAME_BYTES)
}

/// Reports an extent whose bytes contradict its record.
pub(super) fn corrupt(extent: &Extent) -> Failure {
    metrics::counter!("ashlar_client_corrupt_extents_total").increment(1);
    tracing::error!(extent = %extent.id, "extent checksum does not match the metadata");
    Failure::Corrupt { extent: Box::new(extent.clone()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::shard::joined;
    use ashlar_types::{CELL_BYTES_MAX, ExtentId, Ownership, PgId, Profile, SessionId, SlotSet};

    fn extent(stored: u64, length: u64) -> Extent {
        let plain = Extent {
            id: ExtentId { session: SessionId(1), counter: 2 },
            pg: PgId(3),
            profile: Profile::RS_4_2,
            cell_bytes: CELL_BYTES_MAX,
            length: stored,
            missing: SlotSet::EMPTY,
            ownership: Ownership::Owned,
            crc64: 0,
        };
        plain.into_compressed(length, 0x1234)
    }

    #[test]
    fn bytes_of_format_1() {
        // Four blocks of 128 KiB that repeat `a`, then a frame that is not compressed.
        let runs = b"\x28\xb5\x2f\xfd\xa0\0\0\x08\0\x02\0\x10a\x02\0\x10a\x02\0\x10a\x03\0\x10a";
        let frames = Frames::from([Bytes::from_static(runs), Bytes::from_static(b"end")]);
        let mut table = FrameTable::default();
        frames.iter().for_each(|frame| table.push(frame));
        let stored = joined(&table.around(frames, 0x1234));
        assert_eq!(stored[..36], [&[25, 0, 0, 0, 3, 0, 0, 0][..], runs, b"end"].concat());
        let extent = extent(44, FRAME_BYTES + 3);
        assert_eq!(crc64(0, &stored), stored_crc64(&extent));
        assert_eq!(FrameTable::read(&extent, &stored[..8]).unwrap().span(1), 33..36);
        let mut content = vec![0; 512 << 10];
        assert!(ashlar_compress::decompress(runs, &mut content) && content == [b'a'; 512 << 10]);
    }

    #[test]
    fn s5_a_table_cannot_claim_more_than_the_record() {
        let read = |stored, lengths: [u32; 2]| {
            FrameTable::read(&extent(stored, FRAME_BYTES + 3), &FrameTable(lengths.into()).encode())
        };
        assert!(read(44, [25, 3]).is_some());
        for lengths in [[24, 4], [28, 0], [26, 3], [u32::MAX, 3]] {
            assert!(read(44, lengths).is_none(), "{lengths:?}");
        }
    }
}
