//! Appends batches to small segments. The helper thread prefills a segment with zeros ahead of the
//! writer, so that a batch changes no file system metadata.
//!
//! The writer owns the bytes before `prefilled`, and the running prefill those after it. A writer
//! that catches up waits for the prefill and then extends the file itself, which is only slower. A
//! prefill that has not started is cancelled instead, because the helper may be busy with a
//! checkpoint for seconds.

use super::compaction::is_mostly_garbage;
use crate::StoreError;
use crate::device::chores::Chore;
use crate::engine::Core;
use crate::format::{Class, PAGE};
use crate::segment::{Segment, Writing};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// The size of one prefill: worth a sync, yet done in a few milliseconds.
const PREFILL_BYTES: u64 = 4 << 20;
/// Prefilling starts when less than this is left: about one full batch.
const PREFILL_BELOW: u64 = 4 << 20;
/// The unused tail of a segment is freed if it exceeds the segment size divided by this.
const REST_PART: u64 = 64;

/// The writer of an active small segment. Owned by the committer.
///
/// The segment's end never exceeds `prefilled`, even if the file is shorter: a segment that a crash
/// closed counts as full, but its file may end with its last record.
pub(crate) struct SmallWriter {
    active: Option<Arc<Segment>>,
    /// Keeps the file open while the segment is active.
    writing: Option<Writing>,
    prefilled: u64,
    running: Option<Running>,
}

/// A prefill that was sent to the helper.
struct Running {
    to: u64,
    done: oneshot::Receiver<io::Result<()>>,
    /// Set by the helper when it starts, or by the writer to cancel. The first to set it wins.
    turn: Arc<AtomicBool>,
    is_overtaken: bool,
}

impl SmallWriter {
    /// Continues to append to `active`, if given.
    pub(crate) fn new(active: Option<Arc<Segment>>) -> Self {
        let prefilled = active.as_ref().map_or(0, |segment| {
            let mut taken = segment.taken();
            taken.is_filled = true;
            segment.file.len().unwrap_or_default().max(taken.end)
        });
        Self { active, writing: None, prefilled, running: None }
    }

    /// Closes and returns the active segment if `is_over` holds. The next batch starts a new one.
    pub(crate) fn leave_if(
        &mut self,
        is_over: impl FnOnce(&Segment) -> bool,
    ) -> Option<Arc<Segment>> {
        let left = self.active.take_if(|segment| is_over(segment))?;
        left.taken().is_filled = false;
        self.writing = None;
        Some(left)
    }

    /// Closes the active segment, and frees its unused tail if that is worth a sync.
    pub(crate) fn end(&mut self, core: &Core) -> Result<Option<Arc<Segment>>, StoreError> {
        let is_prefilled = self.running.as_ref().is_some_and(|running| !running.is_overtaken);
        let left = self.leave_if(|_| true);
        // A running prefill would allocate the tail again.
        if let Some(left) = left.as_ref().filter(|_| !is_prefilled) {
            let ended = left.truncate_tail(left.header.bytes / REST_PART);
            ended.map_err(|error| core.write_failed("end", &left.path, &error))?;
        }
        Ok(left)
    }

    /// Ends the segment if a sixteenth of it is used and most of that is garbage.
    pub(crate) async fn end_if_garbage(
        &mut self,
        core: &Core,
    ) -> Result<Option<Arc<Segment>>, StoreError> {
        let Some(segment) = &self.active else { return Ok(None) };
        // A recycled file has its full length from the start.
        let used =
            segment.taken().end.max(self.prefilled.saturating_sub(PREFILL_BELOW + PREFILL_BYTES));
        if used < segment.header.bytes / 16 || !is_mostly_garbage(used, segment.live_bytes()) {
            return Ok(None);
        }
        self.await_prefill(core).await?;
        self.end(core)
    }

    /// The largest batch that still fits into the active segment.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.active.as_ref().map_or(0, |segment| segment.bytes_left() / PAGE * PAGE)
    }

    /// The space that is allocated but unwritten, including that of a prefill not yet polled.
    pub(crate) fn prefilled_bytes(&self) -> u64 {
        let Some(segment) = &self.active else { return 0 };
        let length = segment.file.len().unwrap_or(self.prefilled);
        length.saturating_sub(segment.taken().end)
    }

    /// The segment and offset at which the next `bytes` go.
    pub(crate) async fn place(
        &mut self,
        core: &Core,
        bytes: u64,
    ) -> Result<(Arc<Segment>, u64), StoreError> {
        if let Some(segment) = self.active.clone().filter(|segment| segment.bytes_left() >= bytes) {
            self.hold(core, &segment)?;
            let end = segment.taken().end;
            return Ok((segment, end));
        }
        self.await_prefill(core).await?;
        let size = core.config.small_segment_bytes.max(PAGE + bytes);
        let segment = core.new_segment(Class::Small, size)?;
        let length = segment.file.len();
        self.prefilled = length.map_err(|e| StoreError::io("measure", &segment.path, &e))?;
        self.end(core)?;
        segment.taken().is_filled = true;
        self.active = Some(segment.clone());
        self.hold(core, &segment)?;
        Ok((segment, PAGE))
    }

    fn hold(&mut self, core: &Core, segment: &Segment) -> Result<(), StoreError> {
        if self.writing.is_none() {
            let writing = segment.write(core.host.disk.as_ref(), false);
            self.writing = Some(writing.map_err(|e| StoreError::io("open", &segment.path, &e))?);
        }
        Ok(())
    }

    /// Writes a batch at the position from [`SmallWriter::place`], without a sync.
    pub(crate) async fn write(
        &mut self,
        core: &Core,
        segment: &Arc<Segment>,
        slices: &[IoSlice<'_>],
        offset: u64,
        end: u64,
    ) -> Result<(), StoreError> {
        if end > self.prefilled {
            self.await_prefill(core).await?;
        }
        while let Err(error) = segment.file.write_vectored_at(slices, offset) {
            let is_full = error.kind() == io::ErrorKind::StorageFull;
            if !is_full || self.take_back(segment, offset).is_err() {
                core.poison("write", &segment.path, &error);
                return Err(StoreError::io("write", &segment.path, &error));
            }
            if core.recycled_bytes() == 0 {
                return Err(StoreError::Full);
            }
            // Recycled files count as free space, so release them and retry.
            core.remove_recycled()?;
        }
        self.prefilled = self.prefilled.max(end);
        segment.taken().end = end;
        Ok(())
    }

    /// Durably truncates a batch that ran out of space. No part of it can then reappear, so the
    /// disk stays writable.
    fn take_back(&mut self, segment: &Segment, offset: u64) -> io::Result<()> {
        segment.file.set_len(offset)?;
        segment.file.sync_data()?;
        self.prefilled = offset;
        Ok(())
    }

    /// Starts a prefill if little prefilled space is left. Call it after replying to a batch.
    pub(crate) fn prefill_ahead(&mut self, core: &Core) {
        let Some(segment) = &self.active else { return };
        let end = segment.taken().end;
        let to = (self.prefilled + PREFILL_BYTES).min(segment.header.bytes);
        if self.running.is_some() || self.prefilled - end >= PREFILL_BELOW || to <= self.prefilled {
            return;
        }
        let spare = core.disk_usage().map_or(0, |usage| usage.free_bytes);
        if spare < core.kept_bytes() + PREFILL_BYTES {
            return;
        }
        let (told, done) = oneshot::channel();
        let (turn, path, from) =
            (Arc::new(AtomicBool::new(false)), segment.path.clone(), self.prefilled);
        let chore = Chore::Prefill { path, from, to, turn: turn.clone(), done: told };
        if core.chores.try_send(chore).is_ok() {
            self.running = Some(Running { to, done, turn, is_overtaken: false });
        }
    }

    /// Collects the result of a finished prefill, without waiting.
    pub(crate) fn poll_prefill(&mut self, core: &Core) -> Result<(), StoreError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let Ok(result) = running.done.try_recv() else { return Ok(()) };
        let Running { to, is_overtaken, .. } = *running;
        self.running = None;
        if is_overtaken { Ok(()) } else { self.prefill_ended(core, to, result) }
    }

    /// Waits for a running prefill, or cancels one that has not started. Afterwards none is
    /// writing.
    pub(crate) async fn await_prefill(&mut self, core: &Core) -> Result<(), StoreError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        running.is_overtaken |= !running.turn.swap(true, Ordering::AcqRel);
        if running.is_overtaken {
            return Ok(());
        }
        let result = (&mut running.done).await;
        let (to, result) = (
            running.to,
            result.unwrap_or_else(|_| Err(io::Error::other("the operation was cancelled"))),
        );
        self.running = None;
        self.prefill_ended(core, to, result)
    }

    fn prefill_ended(
        &mut self,
        core: &Core,
        to: u64,
        result: io::Result<()>,
    ) -> Result<(), StoreError> {
        match result {
            Ok(()) => {
                self.prefilled = to;
                Ok(())
            }
            // Another user of the file system took the space. The batch handles that if it is
            // affected.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            Err(error) => {
                // The disk has failed even if the segment was closed in the meantime.
                let path = self.active.as_ref().map_or(&core.config.dir, |segment| &segment.path);
                core.poison("prefill", path, &error);
                Err(StoreError::io("prefill", path, &error))
            }
        }
    }
}
