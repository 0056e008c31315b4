//! Writes the frames of a streamed shard while more arrive. Frames that queue up while the disk is busy share one write, so
//! writes grow with load. A short shard that arrives quickly is not written here at all, but by the committer.

use super::writer::FRAMES_MAX;
use crate::StoreError;
use crate::device::buffer::FRAME_BYTES;
use crate::device::transfers::TRANSFER_FRAMES_MAX;
use crate::engine::Core;
use crate::engine::large::{HeaderWrite, Reservation};
use crate::engine::queue::Chunk;
use crate::format::{Kind, PAGE};
use futures::FutureExt;
use parking_lot::Mutex;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

/// A write starts at this many frames.
const WRITE_FRAMES_MIN: usize = 4;
/// The longest shard that is kept for the committer. The extra frame is for the overhead of encryption on 2 MiB.
const KEPT_FRAMES_MAX: usize = 9;
/// How long frames or a header wait for more content. After that, a slow sender holds no memory.
pub(crate) const WRITE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The task that writes one shard. Dropping this discards the queued frames.
pub(crate) struct WriteBehind {
    shared: Arc<Shared>,
    done: oneshot::Receiver<Result<(), StoreError>>,
    result: Option<Result<(), StoreError>>,
}

struct Shared {
    core: Arc<Core>,
    queue: Mutex<Queue>,
    /// Wakes the task.
    added: Notify,
    /// Wakes the sender.
    removed: Notify,
}

#[derive(PartialEq, Eq)]
enum Phase {
    /// Nothing has been written, and the committer may write all of it.
    Keeping,
    Streaming,
    /// All content has been queued.
    Ended,
    /// The content went to the committer. The task must not write to the record any more.
    HandedOver,
}

struct Queue {
    chunks: Vec<Chunk>,
    phase: Phase,
    /// The queued frames are not to wait for more.
    is_due: bool,
}

impl WriteBehind {
    pub(crate) fn start(core: &Arc<Core>, reservation: Arc<Reservation>) -> Self {
        let is_short = reservation.header.meta.length <= (KEPT_FRAMES_MAX * FRAME_BYTES) as u64;
        // The committer writes the header too. The content of a move must be durable before its trailer is written.
        let may_keep = is_short
            && reservation.header_write == HeaderWrite::Deferred
            && reservation.header.kind != Kind::Move;
        let phase = if may_keep { Phase::Keeping } else { Phase::Streaming };
        let queue = Mutex::new(Queue { chunks: Vec::new(), phase, is_due: false });
        let shared = Arc::new(Shared {
            core: core.clone(),
            queue,
            added: Notify::new(),
            removed: Notify::new(),
        });
        let done = core.spawn_owned("shard write", shared.clone().write_all(reservation));
        Self { shared, done, result: None }
    }

    /// Waits until the sender may take another frame.
    pub(crate) async fn ready(&mut self) -> Result<(), StoreError> {
        if self.result.is_none() {
            self.result =
                (&mut self.done).now_or_never().map(|result| result.unwrap_or_else(|_| died()));
        }
        while self.result.is_none() {
            if self.shared.schedule() {
                return Ok(());
            }
            tokio::select! {
                biased;
                result = &mut self.done => self.result = Some(result.unwrap_or_else(|_| died())),
                () = self.shared.removed.notified() => {}
            }
        }
        self.finish().await.and(Err(StoreError::Closed))
    }

    /// Queues a chunk, after [`Self::ready`].
    pub(crate) fn push(&self, chunk: Chunk) {
        let mut queue = self.shared.queue.lock();
        queue.chunks.push(chunk);
        if queue.chunks.len() == 1 {
            self.shared.added.notify_one();
        }
        drop(queue);
        self.shared.schedule();
    }

    /// Takes the content back, if the shard is short and none of it has been written.
    pub(crate) fn take_whole(&self) -> Option<Vec<Chunk>> {
        let mut queue = self.shared.queue.lock();
        if queue.phase != Phase::Keeping || queue.chunks.is_empty() {
            return None;
        }
        queue.phase = Phase::HandedOver;
        Some(std::mem::take(&mut queue.chunks))
    }

    /// Waits until the header and all chunks are written. Repeated calls return the same result.
    pub(crate) async fn finish(&mut self) -> Result<(), StoreError> {
        if let Some(result) = &self.result {
            return result.clone();
        }
        self.shared.queue.lock().phase = Phase::Ended;
        self.shared.added.notify_one();
        self.result.insert((&mut self.done).await.unwrap_or_else(|_| died())).clone()
    }
}

impl Shared {
    /// Starts a write if one is due, and returns whether the queue may grow. While frames are scarce it must be empty, which
    /// limits each sender to two.
    fn schedule(&self) -> bool {
        let Core { frames, stream_frames, large_writes, .. } = self.core.as_ref();
        let mut queue = self.queue.lock();
        let (due_at, limit) = if frames.available_permits() < FRAMES_MAX / 2 {
            (1, 1)
        } else if queue.phase == Phase::Keeping {
            return true;
        } else {
            let share = stream_frames.load(Ordering::Relaxed) / 2 / (large_writes.waiting() + 1);
            (WRITE_FRAMES_MIN, share.clamp(WRITE_FRAMES_MIN, TRANSFER_FRAMES_MAX))
        };
        if queue.chunks.len() >= due_at && !queue.is_due {
            queue.is_due = true;
            self.added.notify_one();
        }
        queue.chunks.len() < limit
    }

    async fn write_all(self: Arc<Self>, reservation: Arc<Reservation>) -> Result<(), StoreError> {
        let Core { host, visits, .. } = self.core.as_ref();
        let mut needs_header = reservation.header_write == HeaderWrite::Deferred;
        let mut offset = reservation.header.offset + if needs_header { 0 } else { PAGE };
        loop {
            if !needs_header {
                self.until(|queue| !queue.chunks.is_empty()).await;
                if self.queue.lock().chunks.is_empty() {
                    return Ok(());
                }
            }
            let (count, permit) = self.next_write().await?;
            let Some(mut chunks) = self.take(count) else { return Ok(()) };
            let header = std::mem::take(&mut needs_header)
                .then(|| reservation.header.encode(reservation.segment.seed));
            let (reservation, core) = (reservation.clone(), self.core.clone());
            let write = move || {
                let _permit = permit;
                // The next open may not know of a reservation without a header, and reuse its space.
                if !core.is_writable() {
                    return Err(StoreError::NotWritable);
                }
                let header = header.map(|header| core.pool.pages_of(&header));
                let header = header.iter().map(|page| IoSlice::new(page));
                let slices: Vec<_> = header.chain(chunks.iter_mut().map(Chunk::pages)).collect();
                let length: usize = slices.iter().map(|slice| slice.len()).sum();
                reservation.write_pages(&slices, offset).map(|()| length as u64)
            };
            offset += visits.run(host, write).await??;
        }
    }

    /// Waits until a write may start, and returns the number of its chunks.
    async fn next_write(&self) -> Result<(usize, Option<OwnedSemaphorePermit>), StoreError> {
        let Core { host, visits, large_writes, coalesces_writes, .. } = self.core.as_ref();
        let queued = || self.queue.lock().chunks.len();
        if !coalesces_writes.load(Ordering::Relaxed) {
            return Ok((queued(), None));
        }
        let due = self.until(|queue| queue.is_due);
        host.clock.timeout(WRITE_DELAY_MAX, due).await.unwrap_or_default();
        let permit = large_writes.admit(host, visits, queued).await?;
        Ok((permit.num_permits(), Some(permit)))
    }

    /// Waits for a condition or the end of the content.
    async fn until(&self, condition: impl Fn(&Queue) -> bool) {
        let is_met = |queue: &Queue| queue.phase == Phase::Ended || condition(queue);
        while !is_met(&self.queue.lock()) {
            self.added.notified().await;
        }
    }

    /// Takes the chunks of the next write, unless the committer has them.
    fn take(&self, count: usize) -> Option<Vec<Chunk>> {
        let mut queue = self.queue.lock();
        match queue.phase {
            Phase::HandedOver => return None,
            Phase::Keeping => queue.phase = Phase::Streaming,
            Phase::Streaming | Phase::Ended => {}
        }
        let chunks = queue.chunks.drain(..count).collect();
        queue.is_due = queue.chunks.len() >= WRITE_FRAMES_MIN;
        self.removed.notify_one();
        Some(chunks)
    }
}

fn died() -> Result<(), StoreError> {
    Err(StoreError::Io("a disk thread died".to_owned()))
}
