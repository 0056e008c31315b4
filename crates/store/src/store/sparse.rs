//! Compaction of large segments: copies the live shards of mostly empty segments into the active
//! one, so that the old files can be removed.
//!
//! **Purpose.** Punched holes take no space, but each file has a cost at startup, and the last
//! shard in a gigabyte may live for years. Compaction keeps the number of files proportional to the
//! live data. On file systems that cannot punch holes, it is the only way to free space.
//!
//! **Threshold.** The garbage threshold is that of small segments, so moves stay below 30% of
//! client writes. If holes free no space, it is lower, and moves may use half of the reserve. The
//! caller sets the pace.
//!
//! **Safety.** A copy is verified as it is made, and synced *before* its trailer is written. The
//! trailer keeps the shard's old, acknowledged sequence, so recovery trusts it without reading the
//! content. The committer discards the copy if the shard was deleted, replaced or moved in the
//! meantime. A shard listed as damaged is not moved until it is repaired.

use super::writer::{BEGIN_PATIENCE, ShardWriter, Target};
use crate::StoreError;
use crate::commit::compaction::{VICTIMS_MAX, is_mostly_garbage, residents};
use crate::engine::Core;
use crate::engine::large::HeaderWrite;
use crate::engine::progress::{Resident, Sparse};
use crate::engine::queue::{Filled, Work};
use crate::engine::readers::Reading;
use crate::format::{Class, Kind, PAGE};
use crate::segment::Segment;
use crate::store::Store;
use parking_lot::MutexGuard;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Copied at once.
const PIECE_BYTES: u64 = 256 * 1024;

impl Store {
    /// Moves about `budget_bytes`, and at least one shard, out of large segments that are mostly
    /// garbage. Returns the bytes moved: 0 if there is nothing to move, or the disk is full or
    /// busy. The caller sets the pace.
    pub async fn compact_step(&self, budget_bytes: u64) -> u64 {
        let mut moved = 0;
        while moved < budget_bytes.max(1) && self.core.takes_writes() {
            let Some(resident) = self.next_resident().await else { break };
            match self.move_out(resident).await {
                Ok(bytes) => moved += bytes,
                Err(StoreError::Full | StoreError::Busy) => {
                    // Further deletions may make another segment cheaper.
                    self.core.sparse().queue.clear();
                    break;
                }
                Err(error) => {
                    let extent = resident.key.extent;
                    tracing::warn!(%extent, %error, "compaction cannot move a shard; keeping its segment");
                    self.core.pass_over(resident.generation);
                }
            }
        }
        moved
    }

    async fn next_resident(&self) -> Option<Resident> {
        let next = self.core.sparse().queue.pop_front();
        if next.is_some() {
            return next;
        }
        let core = self.core.clone();
        let survey = move || core.survey_sparse();
        let found = self.core.visits.run(&self.core.host, survey).await.unwrap_or_default();
        let mut sparse = self.core.sparse();
        sparse.queue = found;
        sparse.queue.pop_front()
    }

    /// Returns the bytes moved, or 0 if the shard is no longer at that position.
    async fn move_out(&self, resident: Resident) -> Result<u64, StoreError> {
        // Do not reserve space while all frames are in use.
        drop(self.core.frame_permit(BEGIN_PATIENCE).await?);
        let reading = Reading::enter(&self.core);
        let place = resident.offset.map(|offset| (resident.generation, offset));
        let entry =
            self.core.fetch(resident.key).await?.filter(|entry| Some(entry.place()) == place);
        let Some(entry) = entry else { return Ok(0) };
        if self.core.is_listed(&entry) {
            return Err(StoreError::Corrupt);
        }
        let (core, meta) = (self.core.clone(), entry.meta);
        let reserve = move || core.reserve(Kind::Move, meta, HeaderWrite::Now);
        let reservation = self.core.visits.run(&self.core.host, reserve).await??;
        let (reservation, moves) = (Arc::new(reservation), Some(entry.clone()));
        let target = Target::Fresh { reservation, replaces: None, moves };
        let mut writer = ShardWriter::new(self.clone(), meta, target);
        let mut from = 0;
        while from < meta.length {
            let length = PIECE_BYTES.min(meta.length - from);
            let (core, entry) = (self.core.clone(), entry.clone());
            let read = move || core.read(&entry, from, length);
            writer.write(self.core.visits.run(&self.core.host, read).await??).await?;
            from += length;
        }
        drop(reading);
        writer.commit().await?;
        Ok(entry.span())
    }

    /// Syncs the content of a copy, and only then has the committer write its trailer.
    pub(crate) async fn commit_move(&self, filled: Filled) -> Result<(), StoreError> {
        let is_same = filled.moves.as_ref().is_some_and(|entry| entry.crc == filled.crc);
        if !is_same {
            return Err(StoreError::Corrupt);
        }
        let (core, segment) = (self.core.clone(), filled.reservation.segment.clone());
        let sync = move || {
            segment.file.sync_data().map_err(|error| {
                core.poison("sync", &segment.path, &error);
                StoreError::io("sync", &segment.path, &error)
            })
        };
        self.core.visits.run(&self.core.host, sync).await??;
        self.submit(Work::Commit(Box::new(filled))).await.map(drop)
    }
}

impl Core {
    fn sparse(&self) -> MutexGuard<'_, Sparse> {
        self.sparse.lock()
    }

    fn pass_over(&self, generation: u64) {
        let segments = self.segments.lock();
        let lives = segments.get(&generation).map(|segment| segment.live_bytes());
        drop(segments);
        let mut sparse = self.sparse();
        sparse.passed_over.extend(lives.map(|lives| (generation, lives)));
        sparse.queue.retain(|resident| resident.generation != generation);
    }

    /// Lists the live shards of the segments to compact. Blocks.
    fn survey_sparse(&self) -> VecDeque<Resident> {
        let list = |generation| residents(self, generation, 0, usize::MAX);
        self.choose_sparse().into_iter().filter_map(list).flatten().collect()
    }

    /// Whether a large segment has enough garbage to be compacted.
    pub(crate) fn is_sparse(&self, segment: &Segment) -> bool {
        let (used, live) = (segment.taken().end.saturating_sub(PAGE), segment.live_bytes());
        if self.holes_free_space {
            return is_mostly_garbage(used, live);
        }
        let percent = if self.last_spare_bytes() < self.capacity() / 8 { 10 } else { 40 };
        used.saturating_sub(live) * 100 >= percent * used
    }

    /// Chooses the sparse segments with the fewest live bytes.
    fn choose_sparse(&self) -> BTreeSet<u64> {
        let allocator = self.allocator.lock();
        let filled = allocator.active.as_ref().map(|segment| segment.header.generation);
        drop(allocator);
        let segments = self.segments.lock();
        let mut sparse = self.sparse();
        sparse.passed_over.retain(|generation, _| segments.contains_key(generation));
        let mut candidates: Vec<(u64, u64)> = segments
            .iter()
            .filter(|(generation, segment)| {
                segment.header.class == Class::Large && filled != Some(**generation)
            })
            .map(|(&generation, segment)| (segment.live_bytes(), generation, segment))
            // The reclaimer removes segments without live shards.
            .filter(|(lives, generation, _)| {
                *lives > 0 && sparse.passed_over.get(generation) != Some(lives)
            })
            .filter(|(_, _, segment)| !segment.is_in_use() && self.is_sparse(segment))
            .map(|(lives, generation, _)| (lives, generation))
            .collect();
        candidates.sort_unstable();
        // One at a time, so that the cheapest frees space for the next.
        let count = if self.holes_free_space { VICTIMS_MAX } else { 1 };
        candidates.into_iter().take(count).map(|(_, generation)| generation).collect()
    }
}
