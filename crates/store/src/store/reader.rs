//! Sequential reads of a shard. One disk request reads a window of several MiB, and the next window is read while the consumer
//! takes that one.
//!
//! Each window looks the shard up again, so an idle reader does not delay the reuse of space. After any failure the reader
//! continues with [`Store::read`], which records damage and reports it at the piece that has it.

use super::Store;
use crate::device::read_ahead::{Lease, Window};
use crate::device::read_policy::Access;
use crate::device::transfers::TRANSFER_FRAMES_MAX;
use crate::engine::readers::Reading;
use crate::format::{Class, blocks, crc, round_up, size};
use crate::segment::bulk::split;
use crate::segment::entry::Row;
use crate::{ShardKey, StoreError};
use ashlar_types::BLOCK_BYTES;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Reads a range of a shard in order. Dropping it cancels the read-ahead.
pub struct ShardReader {
    store: Store,
    shard: Row,
    /// The bytes that have not been returned yet.
    rest: Range<u64>,
    /// `None` for a small shard and after a failure.
    access: Option<Access>,
    /// Of all blocks of the shard. They come with the first window.
    checksums: Option<Vec<u32>>,
    verifies: bool,
    /// The blocks of the next piece, once they are loaded.
    loaded: Option<Bytes>,
    window: Arc<Window>,
    next_window: Option<oneshot::Receiver<Option<Arc<Window>>>>,
    /// The end of the last window that was requested.
    requested: u64,
    /// Shrinks when a window is evicted.
    window_frames_max: usize,
}

impl Store {
    /// Opens a range of a shard for sequential reading. Read-ahead stops at the end of the range.
    pub async fn reader(
        &self,
        key: ShardKey,
        range: Range<u64>,
    ) -> Result<ShardReader, StoreError> {
        let _reading = Reading::enter(&self.core);
        let entry = self.core.fetch(key).await?.ok_or(StoreError::NotFound)?;
        if range.start > range.end || range.end > entry.meta.length {
            return Err(StoreError::BadRange { length: entry.meta.length });
        }
        let has_blocks = entry.segment.header.class == Class::Large && !range.is_empty();
        Ok(ShardReader {
            store: self.clone(),
            shard: Row::from(&entry),
            access: has_blocks.then(|| self.core.choose_access(&entry, &range)),
            rest: range,
            checksums: None,
            verifies: true,
            loaded: None,
            window: Arc::default(),
            next_window: None,
            requested: 0,
            window_frames_max: TRANSFER_FRAMES_MAX,
        })
    }
}

impl ShardReader {
    /// Returns the CRC-32C of each remaining 64 KiB block. The caller must then verify the content itself (D5).
    ///
    /// Returns `None`, and keeps verifying, for a small shard, a range that splits a block, or a failed read.
    pub async fn skip_verification(&mut self) -> Result<Option<Vec<u32>>, StoreError> {
        if self.rest.is_empty() || self.rest != self.rest_in_blocks() {
            return Ok(None);
        }
        self.load().await;
        let wanted = size(self.rest.start / BLOCK)..size(blocks(self.rest.end));
        self.verifies = self.checksums.is_none();
        Ok(self.checksums.as_ref().map(|checksums| checksums[wanted].to_vec()))
    }

    /// The next piece, which ends at a multiple of 256 KiB or with the range. Cancelling the call loses no data.
    pub async fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        let Some(Range { start, end }) = split(self.rest.clone()).next() else { return Ok(None) };
        // A series of cached pieces would otherwise never yield.
        tokio::task::coop::consume_budget().await;
        self.load().await;
        let piece = match self.loaded.take().filter(|bytes| !self.verifies || self.is_intact(bytes))
        {
            Some(bytes) => bytes.slice(size(start % BLOCK)..size(start % BLOCK + end - start)),
            None => self.store.read(self.shard.meta.key, start, end - start).await?,
        };
        self.rest.start = end;
        Ok(Some(piece))
    }

    fn rest_in_blocks(&self) -> Range<u64> {
        self.rest.start / BLOCK * BLOCK..round_up(self.rest.end, BLOCK).min(self.shard.meta.length)
    }

    fn is_intact(&self, bytes: &[u8]) -> bool {
        self.checksums.as_ref().is_some_and(|checksums| {
            let expected = &checksums[size(self.rest.start / BLOCK)..];
            bytes.chunks(size(BLOCK)).zip(expected).all(|(block, &crc)| crc::checksum(block) == crc)
        })
    }

    async fn load(&mut self) {
        let Some(access) = self.access.filter(|_| self.loaded.is_none()) else { return };
        self.loaded = match self.window.take(self.rest.start) {
            Some(bytes) => Some(bytes),
            None => self.advance_window(access).await,
        };
        if self.loaded.is_none() {
            self.access = None;
        }
    }

    /// Moves to the window that starts with the next piece, and returns that piece.
    async fn advance_window(&mut self, access: Access) -> Option<Bytes> {
        let piece = split(self.rest_in_blocks()).next()?;
        if let Some(next_window) = &mut self.next_window {
            let window = next_window.await;
            self.next_window = None;
            let window = window.ok()??;
            if let Some(bytes) = window.take(piece.start) {
                self.window = window;
                self.read_ahead(access);
                return Some(bytes);
            }
        }
        if piece.start < std::mem::take(&mut self.requested) {
            self.window_frames_max = (self.window_frames() / 4).max(1);
        }
        let (core, with_checksums) = (self.store.core.clone(), self.checksums.is_none());
        if let Some(mut cached) = core.read_recent(&self.shard, piece.clone(), with_checksums) {
            self.checksums = self.checksums.take().or(cached.checksums);
            return cached.content.pop().map(|(_, bytes)| bytes);
        }
        // The first piece goes to the consumer at once, so a reader never waits for memory.
        let (leases, end) = self.lease(piece.end, self.window_frames() - 1);
        let (disk, shard) = (core.clone(), self.shard);
        // In a task, because a caller that stops polling would block the disk's queue for all streams.
        let read = core.spawn_owned("shard read", async move {
            disk.read_window(shard, access, piece.start..end, with_checksums).await
        });
        let mut read = read.await.ok()??;
        let (_, bytes) = read.content.remove(0);
        self.checksums = self.checksums.take().or(read.checksums);
        self.window = core.read_ahead.keep(read.content, leases, core.host.clock.now());
        (self.requested, self.access) = (end, Some(read.access));
        self.read_ahead(read.access);
        Some(bytes)
    }

    fn read_ahead(&mut self, access: Access) {
        let (leases, end) = self.lease(self.requested, self.window_frames());
        if leases.is_empty() {
            return;
        }
        let range = std::mem::replace(&mut self.requested, end)..end;
        let (core, shard) = (self.store.core.clone(), self.shard);
        self.next_window = Some(self.store.core.spawn_owned("shard read", async move {
            let read = core.read_window(shard, access, range, false).await?;
            Some(core.read_ahead.keep(read.content, leases, core.host.clock.now()))
        }));
    }

    fn window_frames(&self) -> usize {
        self.store.core.read_policy.lock().window_frames().min(self.window_frames_max)
    }

    /// Leases memory for up to `frames` pieces from `start`, and returns where they end.
    fn lease(&self, start: u64, frames: usize) -> (Vec<Lease>, u64) {
        let core = &self.store.core;
        let pieces = |count| split(start..self.rest_in_blocks().end).take(count);
        let limit = core.stream_frames.load(Ordering::Relaxed);
        let leases = core.read_ahead.lease(pieces(frames).count(), limit, core.host.clock.now());
        let end = pieces(leases.len()).last().map_or(start, |piece| piece.end);
        (leases, end)
    }
}

impl std::fmt::Debug for ShardReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ShardReader({:?}, {:?})", self.shard.meta.key, self.rest)
    }
}
