//! Writes a large shard. Bytes collect in a frame, and a full frame is checksummed and written
//! while the next one fills. A sender that is faster than the disk waits.
//!
//! Slow clients may keep thousands of writers open for half an hour, so the limit is on frames, not
//! on writers. An idle writer holds no frame, because each cell that it receives fills one.

use super::write_behind::WriteBehind;
use crate::device::buffer::FRAME_BYTES;
use crate::device::visits::ANSWER_MAX;
use crate::engine::large::{HeaderWrite, Reservation};
use crate::engine::queue::{Chunk, Filled, Work};
use crate::format::crc;
use crate::segment::entry::Entry;
use crate::store::{Committed, Store};
use crate::{ShardMeta, StoreError};
use ashlar_types::BLOCK_BYTES;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The limit on frames that the writers of one disk hold: 128 MiB. It lets 256 writers run at full
/// speed, and more would not increase throughput.
pub(crate) const FRAMES_MAX: usize = 512;
/// How long a new large write waits for a frame. It is short, because other disks can take the
/// shard.
pub const BEGIN_PATIENCE: Duration = Duration::from_secs(1);

/// The destination of a writer's content.
pub(crate) enum Target {
    /// A reservation. The shard may replace the damaged record with sequence `replaces`, or be a
    /// copy of the entry `moves`.
    Fresh { reservation: Arc<Reservation>, replaces: Option<u64>, moves: Option<Entry> },
    /// One frame, which the committer writes. Space is reserved at the commit, so that the records
    /// of a batch are adjacent.
    Whole,
    /// None: the shard already exists, and only its length and CRC are compared.
    Compare(Entry),
}

/// A large shard that is being written. Dropping it releases the reserved space.
pub struct ShardWriter {
    store: Store,
    meta: ShardMeta,
    target: Target,
    /// The frame that is being filled.
    chunk: Option<Chunk>,
    /// The bytes before that frame.
    flushed: u64,
    /// The CRC-32C of the flushed bytes. `blocks` has that of each block.
    crc: u32,
    blocks: Vec<u32>,
    behind: Option<WriteBehind>,
    /// The complete content, if the committer is to write it.
    content: Option<Vec<Chunk>>,
    is_finished: bool,
}

impl ShardWriter {
    pub(crate) fn new(store: Store, meta: ShardMeta, target: Target) -> Self {
        let behind = match &target {
            Target::Fresh { reservation, .. } => {
                Some(WriteBehind::start(&store.core, reservation.clone()))
            }
            Target::Whole | Target::Compare(_) => None,
        };
        let (chunk, content) = (None, None);
        Self {
            store,
            meta,
            target,
            chunk,
            flushed: 0,
            crc: 0,
            blocks: Vec::new(),
            behind,
            content,
            is_finished: false,
        }
    }

    /// The number of bytes received.
    pub fn received(&self) -> u64 {
        self.flushed + self.chunk.as_ref().map_or(0, |chunk| chunk.length as u64)
    }

    /// Appends bytes. Waits if the disk cannot keep up.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), StoreError> {
        let limit = if self.is_finished { self.flushed } else { self.meta.length };
        if self.received() + bytes.len() as u64 > limit {
            return Err(StoreError::TooLong);
        }
        while !bytes.is_empty() {
            let chunk = match self.chunk.take() {
                Some(begun) => begun,
                None => self.next_chunk().await?,
            };
            let chunk = self.chunk.insert(chunk);
            let piece = bytes.split_to(bytes.len().min(FRAME_BYTES - chunk.length));
            chunk.frame[chunk.length..][..piece.len()].copy_from_slice(&piece);
            chunk.length += piece.len();
            if chunk.length == FRAME_BYTES {
                self.flush();
            }
        }
        Ok(())
    }

    /// Ends the content and returns its CRC-32C, to be compared before [`ShardWriter::commit`].
    pub async fn finish(&mut self) -> Result<u32, StoreError> {
        self.flush();
        self.is_finished = true;
        if let Some(behind) = &mut self.behind {
            self.content =
                (self.flushed == self.meta.length).then(|| behind.take_whole()).flatten();
            if self.content.is_none() {
                behind.finish().await?;
            }
        }
        self.behind = None;
        Ok(self.crc)
    }

    /// Makes the shard durable and visible, with the length received, which may be less than
    /// declared.
    pub async fn commit(mut self) -> Result<Committed, StoreError> {
        let crc = self.finish().await?;
        let meta = ShardMeta { length: self.flushed, ..self.meta };
        let (reservation, replaces, moves) = match self.target {
            Target::Compare(entry) => {
                let is_same = entry.meta.length == meta.length && entry.crc == crc;
                return if is_same { Ok(Committed { crc }) } else { Err(StoreError::Conflict) };
            }
            Target::Fresh { reservation, replaces, moves } => (reservation, replaces, moves),
            Target::Whole => {
                let header =
                    if self.content.is_some() { HeaderWrite::Deferred } else { HeaderWrite::Now };
                (Arc::new(self.store.reserve_or_wait(meta, header).await?), None, None)
            }
        };
        let (blocks, content) = (self.blocks, self.content);
        let filled = Filled { reservation, meta, crc, blocks, content, replaces, moves };
        if filled.moves.is_some() {
            self.store.commit_move(filled).await?;
        } else {
            self.store.submit(Work::Commit(Box::new(filled))).await?;
        }
        Ok(Committed { crc })
    }

    async fn next_chunk(&mut self) -> Result<Chunk, StoreError> {
        let core = &self.store.core;
        if let Some(behind) = &mut self.behind {
            behind.ready().await?;
        }
        // Wait as long as for the disk itself, because a failure loses the content received so far.
        let permit = core.frame_permit(ANSWER_MAX).await?;
        Ok(Chunk { frame: core.pool.take(), length: 0, _permit: permit })
    }

    /// Checksums the current frame while it is in the processor's cache, and passes it on.
    fn flush(&mut self) {
        let Some(chunk) = self.chunk.take() else { return };
        for block in chunk.frame[..chunk.length].chunks(BLOCK_BYTES as usize) {
            let checksum = crc::checksum(block);
            self.blocks.push(checksum);
            self.crc = crc::combine(self.crc, checksum, block.len());
        }
        self.flushed += chunk.length as u64;
        if let Some(behind) = &self.behind {
            behind.push(chunk);
        } else if matches!(self.target, Target::Whole) {
            self.content = Some(vec![chunk]);
        }
    }
}

impl std::fmt::Debug for ShardWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ShardWriter({:?})", self.meta.key)
    }
}

impl crate::engine::Core {
    /// Acquires a permit for one frame, in order of arrival. The wait is bounded, because extents
    /// that hold frames on several disks could otherwise deadlock.
    pub(crate) async fn frame_permit(
        &self,
        max_wait: Duration,
    ) -> Result<OwnedSemaphorePermit, StoreError> {
        let frames = self.frames.clone();
        if let Ok(place) = frames.clone().try_acquire_owned() {
            return Ok(place);
        }
        match self.host.clock.timeout(max_wait, frames.acquire_owned()).await {
            Ok(place) => place.map_err(|_| StoreError::Closed),
            Err(_) => {
                metrics::counter!("ashlar_store_busy_total", "disk" => self.disk.to_string())
                    .increment(1);
                Err(StoreError::Busy)
            }
        }
    }
}
