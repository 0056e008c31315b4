//! Frees space: punches unreferenced ranges out of large segments, and recycles (small) or removes
//! (large) segments without live records.
//!
//! The order is always:
//!
//! 1. The tombstone is durable.
//! 2. The shard leaves the index.
//! 3. The last reader that may have looked it up finishes.
//! 4. Its bytes are durably removed.
//! 5. The dead record is forgotten, which releases its tombstone.
//!
//! A crash between two steps leaves only garbage, which the next open queues again. The committer
//! decides, and the helper thread does the I/O, one batch at a time.

use crate::ShardKey;
use crate::device::chores::Chore;
use crate::engine::Core;
use crate::engine::progress::Reclaimed;
use crate::engine::space::Recycled;
use crate::format::Class;
use crate::segment::dead_records::{DeadRecords, Tombstone};
use crate::segment::entry::{Condemned, Entry};
use crate::segment::{FREE_DIR, SEGMENT_DIR, Segment};
use ashlar_host::{Disk, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc::error::TrySendError;

/// The number of small segments kept for reuse. Further ones are removed.
const RECYCLED_MAX: usize = 4;

/// Work for the helper.
#[derive(Debug, Default)]
struct Order {
    gone: Vec<Arc<Segment>>,
    punches: BTreeMap<u64, Vec<Condemned>>,
}

/// Tracks dead records and the space that waits to be freed. Owned by the committer.
#[derive(Debug, Default)]
pub(crate) struct Reclaimer {
    pub(crate) dead_records: DeadRecords,
    condemned: Vec<Condemned>,
    /// Segments that may be empty, each with the last reader era that can still see its records.
    emptied: BTreeMap<u64, (Arc<Segment>, u64)>,
    /// The helper is working on an order.
    is_running: bool,
    /// Some space waits only for readers to finish.
    awaits_readers: bool,
    /// That space includes a whole segment.
    is_segment_read: bool,
    /// The last step found the helper's queue full.
    awaits_helper: bool,
}

impl Reclaimer {
    pub(crate) fn new(dead_records: DeadRecords, condemned: Vec<Condemned>) -> Self {
        Self { dead_records, condemned, ..Self::default() }
    }

    /// Records that an entry was deleted, replaced or moved.
    pub(crate) fn add(&mut self, entry: &Entry, era: u64) {
        let copy = entry.dead_copy();
        self.dead_records.add(copy);
        let segment = entry.segment.clone();
        if segment.header.class == Class::Large {
            let (from, to) = (copy.offset, copy.offset + copy.span);
            self.condemn(Condemned { segment: segment.clone(), from, to, copy: Some(copy), era });
        }
        self.look_at(segment, era);
    }

    /// Records a durable tombstone. The deleted entry must have been passed to [`Self::add`].
    pub(crate) fn mark(&mut self, key: ShardKey, sequence: u64, segment: &Arc<Segment>) {
        self.dead_records.add_uncheckpointed(sequence, key);
        self.mark_again(key, sequence, segment);
    }

    /// Records the position of a tombstone, for example after a move.
    pub(crate) fn mark_again(&mut self, key: ShardKey, sequence: u64, segment: &Arc<Segment>) {
        let generation = segment.header.generation;
        self.dead_records.mark(key, Tombstone { sequence, generation });
        // A segment with only tombstones never loses a shard, so nothing else would queue it.
        self.look_at(segment.clone(), 0);
    }

    /// Queues an unreferenced range for punching.
    pub(crate) fn condemn(&mut self, condemned: Condemned) {
        self.condemned.push(condemned);
    }

    /// Queues a segment that may have become empty.
    pub(crate) fn look_at(&mut self, segment: Arc<Segment>, era: u64) {
        let (_, known) = self.emptied.entry(segment.header.generation).or_insert((segment, era));
        *known = era.max(*known);
    }

    /// Whether space is about to be freed.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_running || self.awaits_readers || self.awaits_helper
    }

    /// Whether [`Self::step`] must run again as soon as the helper's queue has space.
    pub(crate) fn awaits_helper(&self) -> bool {
        self.awaits_helper
    }

    /// Whether the helper is freeing space now.
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether an emptied segment may be about to be freed.
    pub(crate) fn awaits_segment(&self) -> bool {
        self.is_running || self.is_segment_read
    }

    /// How many bytes wait to be punched.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.condemned.iter().map(|condemned| condemned.to - condemned.from).sum()
    }

    /// Applies the result of the helper's last order. Returns `false` if there is none.
    pub(crate) fn take_results(&mut self, core: &Core) -> bool {
        let done = core.reclaimed.lock().take();
        let Some(done) = done else { return false };
        self.is_running = false;
        for copy in &done.punched {
            self.dead_records.forget(copy);
        }
        let mut segments = core.segments.lock();
        for &generation in &done.gone {
            self.dead_records.forget_segment(generation);
            segments.remove(&generation);
        }
        drop(segments);
        core.figures().reclaimed_bytes += done.bytes;
        true
    }

    /// Gives the helper its next order, if it has none.
    pub(crate) fn step(&mut self, core: &Arc<Core>) {
        self.dead_records.show(core.checkpointed.load(Ordering::Acquire));
        let mut given_up = core.given_up.lock();
        let given_up = std::mem::take(&mut *given_up);
        for condemned in given_up {
            self.look_at(condemned.segment.clone(), condemned.era);
            self.condemn(condemned);
        }
        self.awaits_helper = false;
        if self.is_running || !core.is_writable() {
            return;
        }
        let slot = core.chores.try_reserve();
        self.awaits_helper = matches!(slot, Err(TrySendError::Full(())));
        let Ok(slot) = slot else { return };
        let gone = self.take_dead_segments(core);
        let punches = self.take_ready_punches(core, &gone);
        if gone.is_empty() && punches.is_empty() {
            return;
        }
        let (order, helper) = (Order { gone, punches }, core.clone());
        slot.send(Chore::Other(Box::new(move || {
            helper.carry_out(order);
            helper.after_reclaim();
        })));
        self.is_running = true;
    }

    fn take_dead_segments(&mut self, core: &Core) -> Vec<Arc<Segment>> {
        let allocator = core.allocator.lock();
        let filled = allocator.active.as_ref().map(|segment| segment.header.generation);
        drop(allocator);
        let (mut dead, mut awaits_readers) = (Vec::new(), false);
        self.emptied.retain(|&generation, (segment, era)| {
            let is_used = filled == Some(generation) || segment.is_in_use();
            if !is_needed(segment, &self.dead_records) && !is_used {
                if core.readers.have_left(*era) {
                    dead.push(segment.clone());
                    return false;
                }
                awaits_readers = true;
            }
            // Keep watching a segment with only tombstones, which may be released at any time. One
            // with shards is queued again when it loses a shard.
            segment.live_records() == 0
        });
        (self.awaits_readers, self.is_segment_read) = (awaits_readers, awaits_readers);
        dead
    }

    fn take_ready_punches(
        &mut self,
        core: &Core,
        gone: &[Arc<Segment>],
    ) -> BTreeMap<u64, Vec<Condemned>> {
        let mut punches: BTreeMap<u64, Vec<Condemned>> = BTreeMap::new();
        for condemned in std::mem::take(&mut self.condemned) {
            let generation = condemned.segment.header.generation;
            if gone.iter().any(|segment| segment.header.generation == generation) {
                continue;
            }
            if core.readers.have_left(condemned.era) {
                punches.entry(generation).or_default().push(condemned);
            } else {
                self.condemned.push(condemned);
                self.awaits_readers = true;
            }
        }
        punches
    }
}

/// Whether a segment has a live shard or a tombstone that is still needed.
pub(crate) fn is_needed(segment: &Segment, dead_records: &DeadRecords) -> bool {
    segment.live_records() > 0 || dead_records.needed_in(segment.header.generation) > 0
}

impl Core {
    /// Carries out an order on the helper thread. Blocks.
    fn carry_out(&self, order: Order) {
        let mut done = Reclaimed::default();
        for segment in order.gone {
            match self.remove(&segment) {
                Ok(bytes) => {
                    done.gone.push(segment.header.generation);
                    done.bytes += bytes;
                }
                Err(error) => {
                    self.write_failed("remove", &segment.path, &error);
                    tracing::warn!(?segment, %error, "an empty segment could not be removed: the next start tries again");
                }
            }
        }
        for ranges in order.punches.into_values() {
            let segment = &ranges[0].segment;
            match punch(self.host.disk.as_ref(), &segment.path, &ranges) {
                Ok(()) => {
                    done.bytes += ranges.iter().map(|range| range.to - range.from).sum::<u64>();
                    done.punched.extend(ranges.iter().filter_map(|range| range.copy));
                }
                Err(error) => {
                    self.write_failed("punch", &segment.path, &error);
                    tracing::warn!(?segment, %error, "cannot free the space of deleted shards: the next start tries again");
                }
            }
        }
        metrics::counter!("ashlar_store_reclaimed_bytes_total", "disk" => self.disk.to_string())
            .increment(done.bytes);
        *self.reclaimed.lock() = Some(done);
        self.wake();
    }

    /// Durably recycles or removes a segment's file, and returns its length.
    fn remove(&self, segment: &Segment) -> io::Result<u64> {
        let (disk, dir) = (self.host.disk.as_ref(), &self.config.dir);
        let bytes = segment.file.len()?;
        let recycled = self.recycled.lock().len();
        if segment.header.class == Class::Small && recycled < RECYCLED_MAX {
            let name = segment.path.file_name().expect("a segment has a name");
            let path = dir.join(FREE_DIR).join(name);
            disk.rename(&segment.path, &path)?;
            disk.sync_dir(&dir.join(FREE_DIR))?;
            disk.sync_dir(&dir.join(SEGMENT_DIR))?;
            let mut recycled = self.recycled.lock();
            recycled.push(Recycled { path, bytes });
            return Ok(bytes);
        }
        disk.remove_file(&segment.path)?;
        disk.sync_dir(&dir.join(SEGMENT_DIR))?;
        Ok(bytes)
    }
}

/// Uses its own file handle, so that this sync cannot consume an error that a batch's sync must
/// see.
fn punch(disk: &dyn Disk, path: &Path, ranges: &[Condemned]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    for range in ranges {
        file.punch_hole(range.from, range.to - range.from)?;
    }
    file.sync_data()
}
