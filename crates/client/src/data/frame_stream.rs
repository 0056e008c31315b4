//! Reads a range of a compressed extent, one frame at a time.

use super::frames::{FrameTable, content_span, corrupt, frame_at};
use super::shard::{Frames, joined};
use crate::Failure;
use crate::cluster::inner::Inner;
use ashlar_types::Extent;
use bytes::Bytes;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

/// The stored bytes of one request. The next request runs while they are decompressed.
const WINDOW_BYTES: u64 = 1 << 20;

/// The table of an extent, once any of its streams has read it.
pub(super) type SharedTable = Arc<OnceLock<FrameTable>>;

pub(super) struct FrameStream {
    inner: Arc<Inner>,
    pub(super) extent: Arc<Extent>,
    table: SharedTable,
    /// The content that is still to be returned.
    rest: Range<u64>,
    buffer: Frames,
    /// The stored offsets of `buffer`.
    buffered: Range<u64>,
    /// The window that follows `buffer`.
    ahead: Option<oneshot::Receiver<Result<Frames, Failure>>>,
}

impl FrameStream {
    pub(super) fn new(
        inner: Arc<Inner>,
        extent: Arc<Extent>,
        table: SharedTable,
        rest: Range<u64>,
    ) -> Self {
        Self { inner, extent, table, rest, buffer: Frames::new(), buffered: 0..0, ahead: None }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.rest.is_empty()
    }

    /// The wanted part of the next frame, and its offsets in the content.
    pub(super) async fn next_frame(&mut self) -> Result<(Range<u64>, Bytes), Failure> {
        let shared = self.table.clone();
        let table = match shared.get() {
            Some(table) => table,
            None if frame_at(self.extent.length - 1) == 0
                && self.rest != (0..self.extent.length) =>
            {
                let table = FrameTable::of_single_frame(&self.extent);
                let table = table.ok_or_else(|| corrupt(&self.extent))?;
                shared.get_or_init(|| table)
            }
            None => {
                let table = self.read_table().await?;
                shared.get_or_init(|| table)
            }
        };
        let index = frame_at(self.rest.start);
        let end = table.span(frame_at(self.rest.end - 1)).end;
        let span = content_span(&self.extent, index);
        let wanted = self.rest.start..self.rest.end.min(span.end);
        // The caller has reserved memory only for the bytes that it wants (S5).
        let is_short = (wanted.end - wanted.start) * 2 < span.end - span.start;
        let _turn = match is_short {
            true => self.inner.short_reads.clone().acquire_owned().await.ok(),
            false => None,
        };
        let stored = self.take(table.span(index), end).await?;
        let within = |offset: u64| usize::try_from(offset - span.start).unwrap_or(usize::MAX);
        let content = if stored.len() == within(span.end) {
            stored
        } else {
            let mut content = self.inner.pool.take(within(span.end));
            if !ashlar_compress::decompress(&stored, &mut content) {
                return Err(corrupt(&self.extent));
            }
            metrics::counter!("ashlar_decompressed_bytes_total").increment(span.end - span.start);
            content.freeze()
        };
        self.rest.start = wanted.end;
        let bytes = content.slice(within(wanted.start)..within(wanted.end));
        Ok((wanted, if is_short { Bytes::copy_from_slice(&bytes) } else { bytes }))
    }

    async fn read_table(&mut self) -> Result<FrameTable, Failure> {
        let (length, stored) = (FrameTable::length_in(&self.extent), self.extent.stored_length());
        if length >= stored {
            return Err(corrupt(&self.extent));
        }
        // If all frames are needed, the first of them come with the table.
        let needs_all = self.rest == (0..self.extent.length);
        let bytes = self.take(0..length, if needs_all { stored } else { length }).await?;
        FrameTable::read(&self.extent, &bytes).ok_or_else(|| corrupt(&self.extent))
    }

    /// The stored bytes of `span`. Reads ahead, but not beyond `end`.
    async fn take(&mut self, span: Range<u64>, end: u64) -> Result<Bytes, Failure> {
        if self.buffered.start != span.start {
            (self.buffer, self.ahead) = (Frames::new(), None);
            self.buffered = span.start..span.start;
        }
        while self.buffered.end < span.end {
            self.fetch(end).await?;
        }
        self.buffered.start = span.end;
        let (mut missing, mut pieces) = (span.end - span.start, Frames::new());
        while missing > 0 {
            let mut piece = self.buffer.pop_front().expect("the span is buffered");
            let wanted = usize::try_from(missing).unwrap_or(usize::MAX);
            if piece.len() > wanted {
                self.buffer.push_front(piece.split_off(wanted));
            }
            missing -= piece.len() as u64;
            pieces.push_back(piece);
        }
        Ok(if pieces.len() == 1 { pieces[0].clone() } else { joined(&pieces).into() })
    }

    async fn fetch(&mut self, end: u64) -> Result<(), Failure> {
        let read = |from: u64| {
            let (inner, extent) = (self.inner.clone(), self.extent.clone());
            let aligned = (from / WINDOW_BYTES + 1) * WINDOW_BYTES;
            let to = if end - from <= WINDOW_BYTES { end } else { aligned };
            Box::pin(async move { inner.read_window(&extent, from, to).await })
        };
        let frames = match self.ahead.take() {
            Some(ahead) => {
                ahead.await.map_err(|_| Failure::unavailable("the read was cancelled"))?
            }
            None => read(self.buffered.end).await,
        }?;
        self.buffered.end += frames.iter().map(|frame| frame.len() as u64).sum::<u64>();
        self.buffer.extend(frames);
        if self.buffered.end < end {
            self.ahead = Some(self.inner.run_in_task("window", read(self.buffered.end)));
        }
        Ok(())
    }
}
