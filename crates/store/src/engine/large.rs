//! Allocates space in large segments, sequentially. Each large shard gets a reservation for its
//! header, content and trailer. The header is usually written together with the first content.

use crate::device::activity::SYNC_BYTES;
use crate::engine::Core;
use crate::format::{Class, HEADER_BYTES, Kind, PAGE, RecordHeader, SegmentHeader, large_span};
use crate::segment::entry::Condemned;
use crate::segment::{Segment, Writing, allocate};
use crate::{ShardMeta, StoreError};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Large segments are sized in steps of this.
pub(crate) const SEGMENT_STEP: u64 = 1 << 20;
/// The size of the first large segment of a disk.
const FIRST_SEGMENT_BYTES: u64 = 16 << 20;

/// The space for one large shard. It is freed if the last reference is dropped before
/// [`Reservation::settle`]. A thread that still writes to it holds a reference.
pub(crate) struct Reservation {
    core: Arc<Core>,
    pub(crate) segment: Arc<Segment>,
    writing: Arc<Writing>,
    pub(crate) header: RecordHeader,
    pub(crate) header_write: HeaderWrite,
    is_settled: AtomicBool,
}

/// When the header of a reservation is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderWrite {
    /// At once, so that recovery can skip and free a reservation that stayed open.
    Now,
    /// With the first content.
    Deferred,
}

/// The allocation state of the large segments.
#[derive(Default)]
pub(crate) struct LargeAllocator {
    /// The segment that is being filled.
    pub(crate) active: Option<Arc<Segment>>,
    /// Its files, once something was written.
    pub(crate) writing: Option<Arc<Writing>>,
    /// Set on close. The final checkpoint records where the next open continues, so nothing may be
    /// reserved after it.
    pub(crate) is_closed: bool,
    /// Compaction took the active segment from the reserve. New shards stay out until that is restored.
    pub(crate) is_borrowed: bool,
}

impl Core {
    /// Reserves space for a new or moved shard of at most `meta.length` bytes. Blocks.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        kind: Kind,
        meta: ShardMeta,
        header_write: HeaderWrite,
    ) -> Result<Reservation, StoreError> {
        let span = large_span(meta.length);
        let mut allocator = self.allocator.lock();
        if allocator.is_closed {
            return Err(StoreError::Closed);
        }
        if allocator.is_borrowed && kind != Kind::Move {
            if self.spare_bytes()? == 0 {
                return Err(StoreError::Full);
            }
            allocator.is_borrowed = false;
        }
        let segment = match allocator.active.clone().filter(|segment| segment.bytes_left() >= span)
        {
            Some(segment) => segment,
            None => {
                // On failure the old segment stays active, because a shorter shard may still fit.
                let segment = match self.new_large_segment(span) {
                    Err(StoreError::Full) if kind == Kind::Move && !self.holes_free_space => {
                        allocator.is_borrowed = true;
                        self.borrow_large_segment(span)?
                    }
                    created => created?,
                };
                allocator.active = Some(segment.clone());
                allocator.writing = None;
                segment
            }
        };
        let writing = match &allocator.writing {
            Some(writing) => writing.clone(),
            None => {
                let opened = segment.write(self.host.disk.as_ref(), self.config.direct_io);
                Arc::new(opened.map_err(|e| StoreError::io("open", &segment.path, &e))?)
            }
        };
        allocator.writing = Some(writing.clone());
        let header = self.next_header(&segment, kind, meta);
        if header_write == HeaderWrite::Now
            && let Err(error) =
                segment.file.write_at(&header_page(&header, &segment), header.offset)
        {
            self.poison("write", &segment.path, &error);
            return Err(StoreError::io("write", &segment.path, &error));
        }
        Ok(self.claim(segment, writing, header, header_write))
    }

    /// Reserves space as for [`HeaderWrite::Deferred`], if that needs neither I/O nor waiting.
    pub(crate) fn try_reserve(self: &Arc<Self>, meta: ShardMeta) -> Option<Reservation> {
        let allocator = self.allocator.try_lock().filter(|allocator| !allocator.is_closed)?;
        let (segment, writing) = (allocator.active.clone()?, allocator.writing.clone()?);
        if allocator.is_borrowed || segment.bytes_left() < large_span(meta.length) {
            return None;
        }
        let header = self.next_header(&segment, Kind::Shard, meta);
        Some(self.claim(segment, writing, header, HeaderWrite::Deferred))
    }

    /// The caller holds the allocator until it has called [`Self::claim`].
    fn next_header(&self, segment: &Segment, kind: Kind, meta: ShardMeta) -> RecordHeader {
        RecordHeader {
            kind,
            meta,
            generation: segment.header.generation,
            sequence: self.next_number(),
            offset: segment.taken().end,
            span: large_span(meta.length),
            acked: self.acked(),
            crc: 0,
        }
    }

    fn claim(
        self: &Arc<Self>,
        segment: Arc<Segment>,
        writing: Arc<Writing>,
        header: RecordHeader,
        header_write: HeaderWrite,
    ) -> Reservation {
        let mut taken = segment.taken();
        taken.open.insert(header.offset);
        taken.end = header.offset + header.span;
        drop(taken);
        self.preallocated_bytes.store(segment.bytes_left(), Ordering::Relaxed);
        let (core, is_settled) = (self.clone(), AtomicBool::new(false));
        Reservation { core, segment, writing, header, header_write, is_settled }
    }

    /// Refuses further reservations, which would overlap those of the next open.
    pub(crate) fn end_reservations(&self) {
        self.allocator.lock().is_closed = true;
    }

    /// After a crash, reallocates the tail of the active large segment. Blocks.
    ///
    /// Reservations after the last one that the scan found may have been punched with their
    /// headers, so it is unknown how much of the tail is allocated. The tail is truncated and
    /// allocated again; without space for that, the segment is closed. A segment with an unreadable
    /// page in its tail counts as full and is not touched, because the page may belong to a shard
    /// (D4).
    pub(crate) fn reallocate_tail(&self) -> Result<(), StoreError> {
        let active = self.allocator.lock().active.clone();
        let Some(segment) = active.filter(|segment| segment.bytes_left() > 0) else {
            return Ok(());
        };
        let failed =
            |error: io::Error| StoreError::io("reallocate space for", &segment.path, &error);
        let (end, bytes) = (segment.taken().end, segment.header.bytes);
        let file = segment.file.open().map_err(failed)?;
        file.set_len(end).map_err(failed)?;
        let renewed = if self.spare_bytes()? >= bytes - end {
            allocate(file.as_ref(), end, bytes)
        } else {
            Err(io::ErrorKind::StorageFull.into())
        };
        if let Err(error) = renewed {
            if !StoreError::is_harmless(&error) {
                return Err(failed(error));
            }
            // The allocation may have partly succeeded.
            file.set_len(end).map_err(failed)?;
            segment.taken().end = bytes;
        }
        file.sync_data().map_err(failed)?;
        self.preallocated_bytes.store(segment.bytes_left(), Ordering::Relaxed);
        Ok(())
    }

    /// After a crash, frees the unused tails of the small segments, which take no more records.
    /// Otherwise each crash would cost a full disk two segments, and soon the space that compaction
    /// needs. Blocks.
    pub(crate) fn end_small_segments(&self) -> Result<(), StoreError> {
        let segments = self.segments.lock();
        for segment in segments.values().filter(|segment| segment.header.class == Class::Small) {
            let ended = segment.truncate_tail(0);
            ended.map_err(|error| StoreError::io("end", &segment.path, &error))?;
        }
        Ok(())
    }

    fn new_large_segment(&self, span: u64) -> Result<Arc<Segment>, StoreError> {
        let spare = self.spare_bytes()?;
        let spare = if spare < PAGE + span {
            self.remove_recycled()?;
            self.spare_bytes()?
        } else {
            spare
        };
        let whole = |bytes: u64| bytes / SEGMENT_STEP * SEGMENT_STEP;
        let wanted = self.config.large_segment_bytes.min(whole(spare.min(self.growth_bytes())));
        // Preallocated space is lost to small shards even if it is never used, so leave them half.
        let wanted = if wanted > spare / 2 { whole(spare / 2) } else { wanted };
        // Compacting a full disk must be able to copy a whole segment into the reserve.
        let movable = whole(self.config.reserve_bytes / 4);
        let wanted = if self.holes_free_space { wanted } else { wanted.min(movable) };
        let bytes = wanted.max(PAGE + span);
        if bytes > spare {
            return Err(StoreError::Full);
        }
        self.new_segment(Class::Large, bytes)
    }

    /// Creates a segment for compaction in the first half of the reserve.
    fn borrow_large_segment(&self, span: u64) -> Result<Arc<Segment>, StoreError> {
        let available = self.disk_usage()?.free_bytes.saturating_sub(self.kept_bytes() / 2);
        let wanted = (self.config.reserve_bytes / 16).min(available);
        let bytes = (wanted / SEGMENT_STEP * SEGMENT_STEP).max(PAGE + span);
        if bytes > available {
            return Err(StoreError::Full);
        }
        self.new_segment(Class::Large, bytes)
    }

    /// Preallocation follows use: a new large segment is no larger than the existing ones together, or twice their live shards.
    pub(crate) fn growth_bytes(&self) -> u64 {
        let segments = self.segments.lock();
        let large = || segments.values().filter(|segment| segment.header.class == Class::Large);
        let allocated: u64 = large().map(|segment| segment.header.bytes).sum();
        let live: u64 = large().map(|segment| segment.live_bytes()).sum();
        allocated.min(2 * live).max(FIRST_SEGMENT_BYTES)
    }

    /// The free space that shards may use.
    fn spare_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.disk_usage()?.free_bytes.saturating_sub(self.shard_floor_bytes()))
    }

    /// Creates and registers a segment.
    pub(crate) fn new_segment(&self, class: Class, bytes: u64) -> Result<Arc<Segment>, StoreError> {
        let header =
            SegmentHeader { class, disk: self.disk, generation: self.next_number(), bytes };
        let recycled = match class {
            Class::Small => self.take_recycled(),
            Class::Large => None,
        };
        let disk = self.host.disk.as_ref();
        let recycled = recycled.as_ref().map(|recycled| recycled.path.as_path());
        let create = || Segment::create(disk, &self.files, &self.config, header, recycled);
        let made = self.transfer(2 * SYNC_BYTES, create);
        let segment = Arc::new(made.inspect_err(|error| self.segment_failed(error))?);
        let mut segments = self.segments.lock();
        segments.insert(header.generation, segment.clone());
        Ok(segment)
    }
}

impl Core {
    fn segment_failed(&self, error: &StoreError) {
        if *error != StoreError::Full {
            self.poison("create a segment in", &self.config.dir, error);
        }
    }
}

impl Reservation {
    /// Writes aligned pages at an offset of the segment, bypassing the page cache if possible. Blocks.
    pub(crate) fn write_pages(&self, pages: &[IoSlice<'_>], offset: u64) -> Result<(), StoreError> {
        let bytes = pages.iter().map(|slice| slice.len() as u64).sum();
        let written = self.core.transfer(bytes, || match &self.writing.direct {
            Some(direct) => direct.write_vectored_at(pages, offset),
            None => self.segment.file.write_vectored_at(pages, offset),
        });
        written.map_err(|error| {
            self.core.poison("write", &self.segment.path, &error);
            StoreError::io("write", &self.segment.path, &error)
        })
    }

    /// Keeps the space, because the shard has been published.
    pub(crate) fn settle(&self) {
        self.is_settled.store(true, Ordering::Relaxed);
        self.segment.taken().open.remove(&self.header.offset);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.is_settled.load(Ordering::Relaxed) {
            return;
        }
        let (from, segment) = (self.header.offset, self.segment.clone());
        // An unpublished shard has no readers, so era 0 will do.
        let condemned =
            Condemned { to: from + self.header.span, segment, from, copy: None, era: 0 };
        self.core.given_up.lock().push(condemned);
        self.segment.taken().open.remove(&from);
        self.core.wake();
    }
}

fn header_page(header: &RecordHeader, segment: &Segment) -> Vec<u8> {
    let mut page = vec![0; 4096];
    page[..HEADER_BYTES].copy_from_slice(&header.encode(segment.seed));
    page
}
