//! One long request for a shard, consumed a cell at a time. TCP flow control holds back what has not been consumed.
//!
//! A remote node is asked for the stored block checksums instead of verifying the blocks itself, so that it need not touch the
//! bytes. A node that sends no checksums has verified them.

use super::shard::{Frames, Home, Reader, SLOW_MAX, ShardError, range_request};
use crate::cluster::inner::Inner;
use ashlar_crc::crc32c;
use ashlar_types::{BLOCK_BYTES, DiskId, ExtentId, Slot};
use ashlar_wire::shard::{BLOCK_CRCS_HEADER, ShardPath, parse_block_crcs};
use axum::body::Body;
use bytes::Bytes;
use http::HeaderValue;
use http_body_util::BodyExt;
use std::ops::Range;
use std::pin::pin;

/// A range of one shard that is read a cell at a time.
pub(super) struct ShardStream {
    extent: ExtentId,
    pub(super) slot: Slot,
    home: Home,
    /// The other disks that may hold the shard while its slot moves.
    other_homes: std::vec::IntoIter<Home>,
    /// The offsets that have not been returned.
    rest: Range<u64>,
    cell_bytes: u64,
    response: Option<Response>,
}

impl ShardStream {
    /// Sends no request yet. `range` covers whole cells. `homes` are the disks to try, in order.
    /// Returns `None` if there are none.
    pub(super) fn new(
        extent: ExtentId,
        slot: Slot,
        homes: Vec<Home>,
        range: Range<u64>,
        cell_bytes: u64,
    ) -> Option<Self> {
        let mut other_homes = homes.into_iter();
        let home = other_homes.next()?;
        Some(Self { extent, slot, home, other_homes, rest: range, cell_bytes, response: None })
    }

    pub(super) fn disk(&self) -> DiskId {
        self.home.disk
    }

    /// The next cell, verified. The caller sets the timeout, and drops the stream after an error or a cancelled call.
    pub(super) async fn next_cell(&mut self, inner: &Inner) -> Result<Frames, ShardError> {
        loop {
            match self.timed_read(inner).await {
                Ok(cell) => return Ok(cell),
                Err(error) => self.home = self.other_homes.next().ok_or(error)?,
            }
        }
    }

    /// Reads a cell from the current disk and records that disk's latency.
    async fn timed_read(&mut self, inner: &Inner) -> Result<Frames, ShardError> {
        let (clock, disk, is_first) = (&inner.host.clock, self.disk(), self.response.is_none());
        let started = clock.now();
        let mut reading = pin!(async {
            match self.read(inner).await {
                // The node may have closed a pooled connection, or the route to it may have changed.
                Err(ShardError::Broken(_)) => self.read(inner).await,
                other => other,
            }
        });
        let Ok(cell) = clock.timeout(SLOW_MAX, &mut reading).await else {
            inner.health.read_took(disk, SLOW_MAX);
            return reading.await;
        };
        let took = clock.now() - started;
        // A cell that was already buffered does not measure the disk's latency.
        if cell.is_ok() && (is_first || took >= inner.config.hedge_after_min) {
            inner.health.read_took(disk, took);
        }
        cell
    }

    async fn read(&mut self, inner: &Inner) -> Result<Frames, ShardError> {
        let mut response = match self.response.take() {
            Some(response) => response,
            None => Box::pin(self.request(inner)).await?,
        };
        let span = self.rest.start..self.rest.end.min(self.rest.start + self.cell_bytes);
        let length = span.end - span.start;
        let mut cell =
            inner.dialer.monitor(&self.home.address, pin!(response.take(length))).await?;
        if response.crcs.as_mut().is_some_and(|crcs| !blocks_match(&cell, crcs)) {
            // The node verifies this read. It either finds the damage and repairs the shard, or returns the correct bytes.
            let verified = inner.get_shard(&self.home, self.path(), span.clone(), Reader::Client);
            cell = Box::pin(verified).await?;
        }
        (self.rest.start, self.response) = (span.end, Some(response));
        Ok(cell)
    }

    /// Takes `&mut self` because a response body is not `Sync`.
    async fn request(&mut self, inner: &Inner) -> Result<Response, ShardError> {
        let mut request = range_request(&self.home, self.path(), &self.rest, Reader::Client)?;
        if self.home.node != inner.config.node && self.cell_bytes.is_multiple_of(BLOCK_BYTES.into())
        {
            request.headers_mut().insert(BLOCK_CRCS_HEADER, HeaderValue::from_static("1"));
        }
        let (head, body) = inner.ask(&self.home, request).await?.into_parts();
        let crcs = head.headers.get(BLOCK_CRCS_HEADER).map(parse_block_crcs).transpose();
        let crcs = crcs.map_err(|error| ShardError::Broken(error.to_string()))?;
        Ok(Response { body, buffered: Bytes::new(), crcs: crcs.map(Vec::into_iter) })
    }

    fn path(&self) -> ShardPath {
        ShardPath { disk: self.home.disk, extent: self.extent, slot: self.slot }
    }
}

struct Response {
    body: Body,
    /// The rest of the last frame.
    buffered: Bytes,
    /// The checksums of the remaining blocks, unless the node verifies them.
    crcs: Option<std::vec::IntoIter<u32>>,
}

impl Response {
    async fn take(&mut self, length: u64) -> Result<Frames, ShardError> {
        let (mut frames, mut left) = (Frames::new(), usize::try_from(length).unwrap_or(usize::MAX));
        while left > 0 {
            while self.buffered.is_empty() {
                let frame = self.body.frame().await;
                let frame = frame
                    .ok_or_else(|| ShardError::Broken("the response is too short".to_owned()))?;
                let frame = frame.map_err(|error| ShardError::Broken(error.to_string()))?;
                self.buffered = frame.into_data().unwrap_or_default();
            }
            let frame = self.buffered.split_to(left.min(self.buffered.len()));
            left -= frame.len();
            frames.push_back(frame);
        }
        Ok(frames)
    }
}

/// Consumes one checksum for each block of `cell`, also after a mismatch.
fn blocks_match(cell: &Frames, crcs: &mut impl Iterator<Item = u32>) -> bool {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let (mut crc, mut filled, mut all_match) = (0, 0, true);
    for frame in cell {
        let mut rest = &frame[..];
        while let Some((last, following)) = rest.split_at_checked(BLOCK - filled) {
            all_match &= crcs.next() == Some(crc32c(crc, last));
            (rest, crc, filled) = (following, 0, 0);
        }
        crc = crc32c(crc, rest);
        filled += rest.len();
    }
    if filled > 0 {
        all_match &= crcs.next() == Some(crc);
    }
    all_match
}
