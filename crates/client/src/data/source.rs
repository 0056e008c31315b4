//! The bytes that a copy of an extent stores, read piece by piece (S5).

use super::compressor::{SAMPLED_BYTES, STORED_BYTES_MAX};
use super::frame_stream::{FrameStream, SharedTable};
use super::frames::{
    FRAME_BYTES, FrameTable, content_span, corrupt, frame_at, stored_crc64, trailer,
};
use super::shard::{Frames, joined};
use super::window::geometry;
use crate::Failure;
use crate::cluster::inner::Inner;
use ashlar_crc::crc64;
use ashlar_types::Extent;
use bytes::Bytes;
use std::sync::Arc;

/// An extent is sampled at most at so many offsets.
const SAMPLES_MAX: u64 = 16;
/// The smallest distance between two samples.
pub(super) const SAMPLE_EVERY_BYTES: u64 = 4 << 20;

pub(super) enum Source {
    Memory(Frames),
    /// The stored bytes of an extent, from this offset.
    Stored(Extent, u64),
    Decompressing(Box<FrameStream>),
    Compressing(Box<Compressing>),
}

/// The second pass over an extent whose compressed form is too long for memory.
pub(super) struct Compressing {
    extent: Extent,
    /// From the first pass.
    table: FrameTable,
    next: usize,
    content_crc64: u64,
    stored_crc64: u64,
}

impl Source {
    pub(super) fn decompressed(inner: &Arc<Inner>, extent: &Extent) -> Self {
        let (inner, all) = (inner.clone(), 0..extent.length);
        let stream = FrameStream::new(inner, Arc::new(extent.clone()), SharedTable::default(), all);
        Self::Decompressing(Box::new(stream))
    }

    /// The compressed form of a plain extent, and its length. `None` if it saves too little.
    pub(super) async fn compressed(
        inner: &Arc<Inner>,
        extent: &Extent,
    ) -> Result<Option<(Self, u64)>, Failure> {
        if !has_compressible_sample(inner, extent).await? {
            return Ok(None);
        }
        // The write of the copy is throttled too, but may be far shorter.
        let homes = inner.map.load().groups.get(&extent.pg).map(|group| group.homes.clone());
        let shard_bytes = geometry(extent)?.shard_bytes();
        inner.throttle_background(&homes.unwrap_or_default(), shard_bytes).await.sends(shard_bytes);
        let (mut table, mut kept, mut crc) = (FrameTable::default(), Some(Frames::new()), 0);
        for index in 0..=frame_at(extent.length - 1) {
            let frame = compress_frame(inner, extent, index, &mut crc).await?;
            table.push(&frame);
            kept.take_if(|_| table.stored_length() > STORED_BYTES_MAX);
            kept.iter_mut().for_each(|frames| frames.push_back(frame.clone()));
        }
        let (stored, length) = (table.stored_length(), usize::try_from(extent.length));
        if stored > ashlar_compress::useful_length(length.unwrap_or(0)) as u64 {
            return Ok(None);
        }
        let source = match kept {
            Some(frames) => Self::Memory(table.around(frames, extent.crc64)),
            None => Self::Compressing(Box::new(Compressing {
                extent: extent.clone(),
                table,
                next: 0,
                content_crc64: 0,
                stored_crc64: 0,
            })),
        };
        Ok(Some((source, stored)))
    }

    /// The next bytes, or `None` at the end.
    pub(super) async fn next(&mut self, inner: &Arc<Inner>) -> Result<Option<Frames>, Failure> {
        Ok(match self {
            Self::Memory(frames) => frames.pop_front().map(|frame| [frame].into()),
            Self::Stored(extent, next) => {
                let (geometry, from) = (geometry(extent)?, *next);
                *next = geometry.length().min(from + geometry.stripe_bytes());
                match from < *next {
                    true => Some(inner.read_window(extent, from, *next).await?),
                    false => None,
                }
            }
            Self::Decompressing(stream) if stream.has_ended() => None,
            Self::Decompressing(stream) => Some([stream.next_frame().await?.1].into()),
            Self::Compressing(pass) => pass.next(inner).await?,
        })
    }

    /// Compares the checksum of all returned bytes with the record of the extent that was read.
    pub(super) fn check(&self, crc: u64) -> Result<(), Failure> {
        let (extent, expected) = match self {
            Self::Stored(extent, _) => (extent, stored_crc64(extent)),
            Self::Decompressing(stream) => (&*stream.extent, stream.extent.crc64),
            Self::Memory(_) | Self::Compressing(_) => return Ok(()),
        };
        if crc == expected { Ok(()) } else { Err(corrupt(extent)) }
    }
}

impl Compressing {
    async fn next(&mut self, inner: &Arc<Inner>) -> Result<Option<Frames>, Failure> {
        let (index, last) = (self.next, frame_at(self.extent.length - 1));
        if index > last {
            return Ok(None);
        }
        let frame = compress_frame(inner, &self.extent, index, &mut self.content_crc64).await?;
        let span = self.table.span(index);
        if frame.len() as u64 != span.end - span.start {
            return Err(corrupt(&self.extent));
        }
        let mut pieces = Frames::from_iter((index == 0).then(|| self.table.encode()));
        pieces.push_back(frame);
        self.stored_crc64 = pieces.iter().fold(self.stored_crc64, |crc, piece| crc64(crc, piece));
        pieces.extend((index == last).then(|| trailer(self.stored_crc64, self.content_crc64)));
        self.next += 1;
        Ok(Some(pieces))
    }
}

async fn has_compressible_sample(inner: &Arc<Inner>, extent: &Extent) -> Result<bool, Failure> {
    if extent.length <= SAMPLED_BYTES as u64 {
        return Ok(true);
    }
    // The second sample finds an extent that merely begins with a compressed header or file.
    let later = (1..SAMPLES_MAX).map(|count| count * SAMPLE_EVERY_BYTES);
    for from in [0, FRAME_BYTES].into_iter().chain(later).take_while(|&from| from < extent.length) {
        let to = extent.length.min(from + SAMPLED_BYTES as u64);
        if ashlar_compress::is_compressible(&joined(&inner.read_window(extent, from, to).await?)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads and compresses one frame, and verifies that it decompresses (D4). `crc` covers the content so far, and is compared
/// with the record after the last frame.
async fn compress_frame(
    inner: &Arc<Inner>,
    extent: &Extent,
    index: usize,
    crc: &mut u64,
) -> Result<Bytes, Failure> {
    let span = content_span(extent, index);
    let content = joined(&inner.read_window(extent, span.start, span.end).await?);
    *crc = crc64(*crc, &content);
    if span.end == extent.length && *crc != extent.crc64 {
        return Err(corrupt(extent));
    }
    let is_reversible = |frame: &Vec<u8>| {
        let mut again = inner.pool.take(content.len());
        ashlar_compress::decompress(frame, &mut again) && again[..] == content[..]
    };
    let frame = ashlar_compress::compress(&content).filter(is_reversible);
    Ok(frame.unwrap_or(content).into())
}
