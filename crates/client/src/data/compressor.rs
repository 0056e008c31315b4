//! Compresses the content of a new extent as it arrives.
//!
//! Disks must be told the length of a shard in advance, so the extent stays in memory until it is complete. It ends when it
//! reaches [`STORED_BYTES_MAX`], or before a frame that does not compress.

use super::frames::{FRAME_BYTES, FrameTable};
use super::shard::Frames;
use bytes::Bytes;

/// No frame is added to an extent of this stored length.
pub(super) const STORED_BYTES_MAX: u64 = 5 << 19;
/// A sample of this much content decides whether compression is tried.
pub(super) const SAMPLED_BYTES: usize = 64 << 10;

pub(super) struct Compressor {
    /// The most content that may still be added.
    left: u64,
    /// The content of the next frame.
    input: Vec<u8>,
    is_sampled: bool,
    table: FrameTable,
    frames: Frames,
    /// The length and checksum of the content in `frames`.
    length: u64,
    crc64: u64,
}

/// A complete extent.
pub(super) struct Compressed {
    pub(super) stored: Frames,
    pub(super) stored_length: u64,
    pub(super) length: u64,
    pub(super) crc64: u64,
}

impl Compressor {
    /// For an extent of at most `length` bytes.
    pub(super) fn new(length: u64) -> Self {
        let (input, table, frames) = Default::default();
        Self { left: length, input, is_sampled: false, table, frames, length: 0, crc64: 0 }
    }

    /// Consumes some of `bytes`. Returns `false` if the extent must end now.
    pub(super) fn push(&mut self, bytes: &mut Bytes) -> bool {
        let frame_bytes = usize::try_from(FRAME_BYTES.min(self.left + self.input.len() as u64));
        let frame_bytes = frame_bytes.expect("a frame fits into memory");
        let wanted = if self.is_sampled { frame_bytes } else { frame_bytes.min(SAMPLED_BYTES) };
        let piece = bytes.split_to(bytes.len().min(wanted - self.input.len()));
        self.input.reserve_exact(wanted - self.input.len());
        self.input.extend_from_slice(&piece);
        self.left -= piece.len() as u64;
        if self.input.len() < wanted {
            return true;
        }
        if !std::mem::replace(&mut self.is_sampled, true)
            && !ashlar_compress::is_compressible(&self.input)
        {
            return false;
        }
        self.input.len() < frame_bytes || self.end_frame()
    }

    fn end_frame(&mut self) -> bool {
        let Some(frame) = ashlar_compress::compress(&self.input) else { return false };
        self.crc64 = ashlar_crc::crc64(self.crc64, &self.input);
        self.length += self.input.len() as u64;
        self.input.clear();
        self.table.push(&frame);
        self.frames.push_back(frame.into());
        self.left > 0 && self.table.stored_length() < STORED_BYTES_MAX
    }

    /// The extent, unless it has no frame, and the consumed bytes that follow it.
    pub(super) fn finish(self) -> (Option<Compressed>, Bytes) {
        let Self { input, table, frames, length, crc64, .. } = self;
        let stored_length = table.stored_length();
        let extent = (length > 0).then(|| Compressed {
            stored: table.around(frames, crc64),
            stored_length,
            length,
            crc64,
        });
        (extent, if input.is_empty() { Bytes::new() } else { input.into() })
    }
}
