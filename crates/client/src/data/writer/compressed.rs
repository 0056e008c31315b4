//! Writes the extents that a [`super::Compressor`] produces, and records what is known about those that it declines.

use super::{ObjectWriter, write_parts};
use crate::Failure;
use crate::data::compressor::Compressed;
use crate::data::frames::FRAME_BYTES;
use crate::data::source::SAMPLE_EVERY_BYTES;
use ashlar_types::Extent;
use ashlar_types::layout::Encoding;
use bytes::Bytes;

/// Shorter pieces say too little about the content.
const OBSERVED_BYTES_MIN: usize = 1024;

/// What the stored bytes of an extent stand for.
#[derive(Debug, Clone, Copy)]
pub(in crate::data) enum Form {
    Plain,
    /// No sample has compressed so far. The next is taken at this offset.
    Incompressible(u64),
    Compressed {
        length: u64,
        crc64: u64,
    },
}

impl Form {
    /// The form of a copy of `extent` in `encoding`.
    pub(in crate::data) fn of_copy(extent: &Extent, encoding: Encoding) -> Self {
        match encoding {
            Encoding::Zstd => Self::Compressed { length: extent.length, crc64: extent.crc64 },
            Encoding::Incompressible => Self::Incompressible(u64::MAX),
            _ => Self::Plain,
        }
    }

    pub(super) fn content_length(self) -> Option<u64> {
        match self {
            Self::Compressed { length, .. } => Some(length),
            Self::Plain | Self::Incompressible(_) => None,
        }
    }

    /// Samples the `piece` that ends at `offset`, if a sample is due. An extent with compressible parts stays plain, so that
    /// re-encoding examines it.
    pub(super) fn observe(&mut self, offset: u64, piece: &[u8]) {
        if matches!(*self, Self::Incompressible(due) if offset > due && piece.len() >= OBSERVED_BYTES_MIN)
        {
            *self = match ashlar_compress::is_compressible(piece) {
                true => Self::Plain,
                false => Self::Incompressible(offset + SAMPLE_EVERY_BYTES),
            };
        }
    }

    pub(super) fn describe(self, stored: Extent) -> Extent {
        match self {
            Self::Plain => stored,
            Self::Incompressible(_) => stored.into_incompressible(),
            Self::Compressed { length, crc64 } => stored.into_compressed(length, crc64),
        }
    }
}

impl ObjectWriter {
    /// Passes some of `bytes` to the compressor, and writes its extent if that ends. Returns the bytes that must be written again.
    pub(super) async fn compress_part(
        &mut self,
        bytes: &mut Bytes,
    ) -> Result<Option<Bytes>, Failure> {
        let Some(compressor) = &mut self.compressor else { return Ok(None) };
        let offered = bytes.len();
        let goes_on = compressor.push(bytes);
        self.written += (offered - bytes.len()) as u64;
        if goes_on {
            return Ok(None);
        }
        let extents = self.content.extents.len();
        let returned = self.end_compressed().await?;
        if self.content.extents.len() == extents {
            self.begin_extent(self.next_length(), Form::Incompressible(FRAME_BYTES)).await?;
        }
        Ok(returned)
    }

    /// Writes the complete frames as an extent, and returns the bytes that follow them.
    pub(super) async fn end_compressed(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(compressor) = self.compressor.take() else { return Ok(None) };
        let (extent, rest) = compressor.finish();
        self.written -= rest.len() as u64;
        if let Some(Compressed { stored, stored_length, length, crc64 }) = extent {
            let (_wait, parts) = (self.inner.wait(), Vec::from(stored));
            self.form = Form::Compressed { length, crc64 };
            let mut writer = self.open_extent(stored_length).await?;
            let end = write_parts(&mut writer, &parts).await;
            self.end_retained(writer, parts, end).await?;
        }
        Ok((!rest.is_empty()).then_some(rest))
    }
}
