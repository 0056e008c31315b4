//! Writes an object's content as a sequence of extents of at most 64 MiB, and a short tail that is
//! stored inline in the command.
//!
//! No metadata references the extents until a command is executed with the [`Ticket`]. Dropping the
//! writer abandons them. If an extent loses its quorum, recovery depends on where its content still
//! is:
//!
//! | Location of the content | Recovery |
//! |---|---|
//! | in memory (extents up to [`RETAINED_BYTES_MAX`], and longer ones until a quorum accepts them) | Write it again to another group. |
//! | in at least k shards | Seal it after its last stripe, read it back and write it to another group. Continue in a new extent. |
//! | neither | The write fails, and is certainly not applied. |
//!
//! The failed extent is never referenced, and is abandoned when the writer ends.
//!
//! When a slot of the group starts to move, its disks wait 5 s for streams of the older epoch and
//! then abort them (`docs/adr/0012-how-a-slot-moves.md`). This client learns the new epoch within
//! about a second, and checks it whenever content arrives. It then seals a long extent and
//! continues in a new one, or restarts the extent if its content is still in memory. No check
//! happens while the sender is idle. If the disks abort the streams during that time, content that
//! only they held is gone and the write fails.
//!
//! In a bucket with compression, each extent begins in a [`Compressor`]. If its first bytes do not compress, it is streamed as usual.

mod compressed;
mod copy;

use super::choose::Demand;
use super::compressor::Compressor;
use super::extent::{ExtentFailed, ExtentWriter, Rerouting, Sealed};
use super::frames::COMPRESSED_BYTES_MIN;
use super::source::Source;
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use crate::metadata::execute::Ticket;
use crate::state::session::OpenSeq;
use crate::{Client, Failure};
use ashlar_types::storage_policy::Compression;
use ashlar_types::{
    BucketId, Content, DiskId, EXTENT_BYTES_MAX, Extent, ExtentId, PgId, PlacementGroup, bug,
};
use bytes::{Bytes, BytesMut};
pub(super) use compressed::Form;
use copy::{CopyFailed, copy};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Extents up to this length stay in memory until they are acknowledged. Longer ones stay only
/// until they are accepted, because disks with a newer map refuse them at once or abort them soon.
const RETAINED_BYTES_MAX: u64 = 3 << 20;
/// The most memory of one writer: a stripe being filled, and two cells queued for each slot. Before
/// an extent is accepted, the content of those two stripes is kept in place of a third.
const MEMORY_BYTES_MAX: u64 = 5 << 20;
/// A write fails after this many extent failures without a successful extent in between.
const FAILURES_MAX: u32 = 4;
/// How long to wait for a newer map after an extent has failed.
const NEWER_MAP_TIMEOUT: Duration = Duration::from_millis(100);

/// Writes the content of one object or part to the data nodes.
#[must_use = "content that is not finished is abandoned"]
pub struct ObjectWriter {
    inner: Arc<Inner>,
    bucket: BucketId,
    /// The storage class or bucket whose tables are used.
    placed_as: BucketId,
    compresses: bool,
    /// The next extent, while it is being compressed. `extent` is `None` meanwhile.
    compressor: Option<Box<Compressor>>,
    /// Describes the extent that is being written.
    form: Form,
    seq: Option<OpenSeq>,
    length: u64,
    written: u64,
    content: Content,
    tail: BytesMut,
    extent: Option<Run>,
    /// Every extent that was begun and is not in `content`. These are abandoned when the writer
    /// finishes or is dropped.
    unreferenced: BTreeMap<ExtentId, Extent>,
    /// Failures since the last successful extent.
    failures: u32,
    failed_groups: BTreeSet<PgId>,
    /// Disks that stalled the last attempt.
    avoided: BTreeSet<DiskId>,
    /// Empty while the writer is suspended.
    memory: OwnedSemaphorePermit,
    /// An offset at which an extent must end.
    batch_end: u64,
    /// Fixed at the start, so that no extent can follow inline bytes.
    inline_limit: u64,
}

/// The extent that is being written.
struct Run {
    writer: ExtentWriter,
    /// The extent's content so far, while it is still kept in memory.
    retained: Option<Vec<Bytes>>,
}

impl std::fmt::Debug for ObjectWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (length, written) = (self.length, self.written);
        f.debug_struct("ObjectWriter")
            .field("length", &length)
            .field("written", &written)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Starts to write `length` bytes of content for an object in `bucket`. Waits for a share of
    /// the memory budget.
    pub async fn writer(
        &self,
        bucket: BucketId,
        length: Option<u64>,
    ) -> Result<ObjectWriter, Failure> {
        let length = length.ok_or(Failure::LengthRequired)?;
        let memory = self.0.reserve((length * 2).min(MEMORY_BYTES_MAX)).await?;
        let session = self.0.session().await?;
        Ok(ObjectWriter {
            inner: self.0.clone(),
            bucket,
            placed_as: bucket,
            compresses: self.compression(bucket) != Compression::Off,
            compressor: None,
            form: Form::Plain,
            seq: Some(session.open_seq()),
            length,
            written: 0,
            content: Content::default(),
            tail: BytesMut::new(),
            extent: None,
            unreferenced: BTreeMap::new(),
            failures: 0,
            failed_groups: BTreeSet::new(),
            avoided: BTreeSet::new(),
            memory,
            batch_end: length,
            inline_limit: self.inline_limit(),
        })
    }
}

impl ObjectWriter {
    /// Writes to the devices of this storage class, if it has a device rule. Otherwise re-encoding applies the class later.
    pub fn set_storage_class(&mut self, class: BucketId) {
        if self.inner.policy.load().1.rules.contains_key(&class) {
            self.placed_as = class;
        }
    }

    /// Writes the next bytes. Waits while the disks are busy, which applies back-pressure to the
    /// sender.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Failure> {
        let found = self.written + bytes.len() as u64;
        if found > self.length {
            return Err(Failure::LengthDiffers { announced: self.length, found });
        }
        for part in self.leave_old_epoch(bytes.len()).await? {
            self.write_all(part).await?;
        }
        self.write_all(bytes).await
    }

    /// Releases the writer's memory and its connections to data nodes. Returns the bytes that were not stored yet: the caller
    /// must write them again, after [`ObjectWriter::resume`].
    pub async fn suspend(&mut self) -> Result<Vec<Bytes>, Failure> {
        let unstored = self.interrupt().await?;
        drop(self.memory.split(self.memory.num_permits()));
        Ok(unstored)
    }

    /// Waits for memory after [`ObjectWriter::suspend`]. With `batch`, an extent ends after that many further bytes, so that
    /// suspending there leaves nothing to write again.
    pub async fn resume(&mut self, batch: Option<u64>) -> Result<(), Failure> {
        let rest = self.length - self.written;
        let batch = batch.map_or(rest, |batch| batch.min(rest));
        self.batch_end = self.written + batch;
        if self.memory.num_permits() == 0 {
            self.memory = self.inner.reserve((batch * 2).min(MEMORY_BYTES_MAX)).await?;
        }
        Ok(())
    }

    /// Ends the content after the bytes written so far, for a writer whose length was an upper bound.
    pub async fn truncate(&mut self) -> Result<(), Failure> {
        (self.length, self.batch_end) = (self.written, self.written);
        for bytes in self.interrupt().await? {
            self.write_all(bytes).await?;
        }
        Ok(())
    }

    /// Ends the current extent, if any, and returns the bytes that must be written again.
    async fn interrupt(&mut self) -> Result<Vec<Bytes>, Failure> {
        if self.compressor.is_some() {
            return Ok(Box::pin(self.end_compressed()).await?.into_iter().collect());
        }
        let Some(run) = self.extent.take() else { return Ok(Vec::new()) };
        if let Some(id) = run.writer.id_if_unsent() {
            self.unreferenced.remove(&id);
        }
        self.leave(run).await
    }

    /// Ends a long extent early if its group has a newer epoch, unless the `coming` bytes complete
    /// it anyway. Returns the bytes that must be written again: the whole extent if it is still in
    /// memory, and otherwise its partial last stripe.
    async fn leave_old_epoch(&mut self, coming: usize) -> Result<Vec<Bytes>, Failure> {
        let is_left = |run: &mut Run| {
            let goes_on = run.writer.left() > coming as u64;
            run.writer.length() > RETAINED_BYTES_MAX && goes_on && run.writer.is_outdated()
        };
        match self.extent.take_if(is_left) {
            Some(run) => self.leave(run).await,
            None => Ok(Vec::new()),
        }
    }

    /// Ends an extent early, and returns the bytes that must be written again.
    async fn leave(&mut self, Run { mut writer, retained }: Run) -> Result<Vec<Bytes>, Failure> {
        if let Some(parts) = retained {
            self.written -= writer.length() - writer.left();
            return Ok(parts);
        }
        let begun = writer.take_begun();
        self.written -= begun.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.end_streamed(writer).await?;
        Ok(begun)
    }

    async fn write_all(&mut self, mut bytes: Bytes) -> Result<(), Failure> {
        // Follows `bytes`, after the compressor has returned some.
        let mut later = VecDeque::new();
        loop {
            if bytes.is_empty() {
                let Some(next) = later.pop_front() else { return Ok(()) };
                bytes = next;
            } else if self.extent.is_some() {
                self.write_part(&mut bytes).await?;
            } else if self.compressor.is_some() {
                if let Some(returned) = Box::pin(self.compress_part(&mut bytes)).await? {
                    later.push_front(std::mem::replace(&mut bytes, returned));
                }
            } else if self.length - self.written <= self.inline_limit {
                self.written += bytes.len() as u64;
                self.tail.extend_from_slice(&std::mem::take(&mut bytes));
            } else if self.compresses && self.next_length() >= COMPRESSED_BYTES_MIN {
                self.compressor = Some(Box::new(Compressor::new(self.next_length())));
            } else {
                self.begin_extent(self.next_length(), Form::Plain).await?;
            }
        }
    }

    /// The most content that the next extent can have.
    fn next_length(&self) -> u64 {
        let end = if self.batch_end > self.written { self.batch_end } else { self.length };
        (end - self.written).min(EXTENT_BYTES_MAX)
    }

    async fn begin_extent(&mut self, length: u64, form: Form) -> Result<(), Failure> {
        self.form = form;
        let writer = self.open_extent(length).await?;
        self.extent = Some(Run { writer, retained: Some(Vec::new()) });
        Ok(())
    }

    /// For the current extent, which stores `length` bytes.
    fn demand(&self, length: u64) -> Demand {
        (self.placed_as, self.form.content_length().unwrap_or(length))
    }

    async fn open_extent(&mut self, length: u64) -> Result<ExtentWriter, Failure> {
        let id = self.next_extent();
        let (extent, tried) = (self.demand(length), &self.failed_groups);
        let group = if !self.avoided.is_empty()
            && let Some(group) = self.inner.group_without(id, extent, tried, &self.avoided)
        {
            group
        } else {
            self.avoided.clear();
            self.inner.choose_group(id, extent, tried).await?
        };
        let mut writer = self.extent_in(group, id, length);
        // In an overloaded cluster every group stalls, and each attempt adds load.
        let rerouting = match self.failures {
            0 => Rerouting::StalledDisks,
            1 => Rerouting::SilentNodes,
            _ => Rerouting::Never,
        };
        writer.set_rerouting(rerouting, extent, self.failed_groups.clone());
        Ok(writer)
    }

    fn next_extent(&self) -> ExtentId {
        let seq = self.seq.as_ref().expect("a writer has its seq until it is finished");
        seq.session.next_extent()
    }

    fn extent_in(&mut self, group: PlacementGroup, id: ExtentId, length: u64) -> ExtentWriter {
        let writer =
            ExtentWriter::new(self.inner.clone(), group, id, self.bucket, length, &self.avoided);
        self.unreferenced.insert(id, writer.as_abandoned());
        writer
    }

    /// Writes as much of `bytes` as fits in the current extent, and ends the extent if it is full
    /// or has failed.
    async fn write_part(&mut self, bytes: &mut Bytes) -> Result<(), Failure> {
        let Some(run) = self.extent.as_mut() else {
            return Ok(());
        };
        let _wait = self.inner.wait();
        let offered = bytes.clone();
        let end = run.writer.write(bytes).await;
        let taken = offered.slice(..offered.len() - bytes.len());
        self.form.observe(run.writer.length() - run.writer.left(), &taken);
        self.written += taken.len() as u64;
        if let Some(retained) = &mut run.retained {
            retained.push(taken);
            let is_long = run.writer.length() > RETAINED_BYTES_MAX;
            if is_long && end.is_ok() && run.writer.is_held() {
                run.retained = None;
                run.writer.mark_as_only_copy();
            }
        }
        if end.is_ok() && run.retained.is_none() {
            note_progress();
        }
        if end.is_ok() && run.writer.left() > 0 {
            return Ok(());
        }
        match self.extent.take() {
            Some(Run { writer, retained: Some(parts) }) => {
                self.end_retained(writer, parts, end).await
            }
            Some(Run { writer, retained: None }) => self.end_streamed(writer).await,
            None => Ok(()),
        }
    }

    /// Ends an extent whose content is in memory, writing it to another group after a failure.
    async fn end_retained(
        &mut self,
        mut writer: ExtentWriter,
        parts: Vec<Bytes>,
        mut end: Result<(), ExtentFailed>,
    ) -> Result<(), Failure> {
        let length = writer.length();
        loop {
            if end.is_ok() && writer.left() > 0 {
                self.extent = Some(Run { writer, retained: Some(parts) });
                return Ok(());
            }
            let failed = match end {
                Ok(()) => match writer.finish().await {
                    Ok(extent) => {
                        self.note_success(extent);
                        return Ok(());
                    }
                    Err(failed) => failed,
                },
                Err(failed) => {
                    drop(writer);
                    failed
                }
            };
            self.after_failure(length, failed).await?;
            writer = self.open_extent(length).await?;
            end = write_parts(&mut writer, &parts).await;
        }
    }

    /// Ends an extent whose content is only on its disks.
    async fn end_streamed(&mut self, writer: ExtentWriter) -> Result<(), Failure> {
        let length = writer.length();
        match writer.seal().await {
            Ok(Sealed::Safe(extent)) => {
                self.note_success(extent);
                Ok(())
            }
            Ok(Sealed::Short(extent, failed)) => {
                note_progress();
                self.after_failure(length, failed).await?;
                self.rewrite(&extent).await
            }
            Err(failed) => {
                Err(self.inner.placement_failure(self.demand(length), failed.to_string()))
            }
        }
    }

    /// Copies an extent that is readable but lacks a quorum into a new, durable one (D1).
    async fn rewrite(&mut self, short: &Extent) -> Result<(), Failure> {
        loop {
            let writer = self.open_extent(short.length).await?;
            match copy(&self.inner, Source::Stored(short.clone(), 0), writer, |_| ()).await {
                Ok(extent) => {
                    self.append(extent);
                    return Ok(());
                }
                Err(CopyFailed::Source(failure)) => {
                    return Err(Failure::unavailable(failure.to_string()));
                }
                Err(CopyFailed::Target(failed)) => self.after_failure(short.length, failed).await?,
            }
        }
    }

    /// Records a failed extent, so that the next attempt avoids its group. Waits briefly for a
    /// newer map. Before the last attempt it also waits for the next pings, which reveal nodes that
    /// have just started.
    async fn after_failure(&mut self, length: u64, failed: ExtentFailed) -> Result<(), Failure> {
        self.failed_groups.insert(failed.group);
        self.failures += 1;
        if self.failures >= FAILURES_MAX || self.inner.is_overdue() {
            return Err(self.inner.placement_failure(self.demand(length), failed.to_string()));
        }
        metrics::counter!("ashlar_client_rewritten_extents_total").increment(1);
        tracing::info!(%failed, "retrying an extent write in another placement group");
        self.avoided = failed.avoid;
        if !self.avoided.is_empty() {
            return Ok(());
        }
        let epoch = self.inner.map.load().epoch;
        self.inner.map_where(NEWER_MAP_TIMEOUT, |map| map.epoch > epoch).await;
        if self.failures + 1 == FAILURES_MAX {
            self.inner.host.clock.sleep(self.inner.config.ping_every).await;
        }
        Ok(())
    }

    fn note_success(&mut self, extent: Extent) {
        (self.failures, self.failed_groups) = (0, BTreeSet::new());
        self.avoided.clear();
        self.append(extent);
    }

    fn append(&mut self, extent: Extent) {
        note_progress();
        self.unreferenced.remove(&extent.id);
        self.content.extents.push(self.form.describe(extent));
    }

    /// Completes the write; all content is then durable (D1). The ticket permits the one command
    /// that may reference it.
    pub async fn finish(mut self) -> Result<(Content, Ticket), Failure> {
        if self.written != self.length {
            return Err(Failure::LengthDiffers { announced: self.length, found: self.written });
        }
        // A cancelled `write` call may have lost bytes that were already counted.
        let stored = self.content.length() + self.tail.len() as u64;
        if stored != self.length {
            return Err(Failure::LengthDiffers { announced: self.length, found: stored });
        }
        let mut content = std::mem::take(&mut self.content);
        content.tail = self.tail.split().freeze();
        let seq = self.seq.take().expect("a writer has its seq until it is finished");
        self.abandon_unreferenced(&seq);
        let ticket = Ticket::new(self.inner.clone(), seq, self.bucket, content.clone());
        Ok((content, ticket))
    }

    /// Abandons the failed extents under a separate seq.
    fn abandon_unreferenced(&mut self, seq: &OpenSeq) {
        let extents: Vec<Extent> = std::mem::take(&mut self.unreferenced).into_values().collect();
        if !extents.is_empty() {
            let content = Content { extents, tail: Bytes::new() };
            drop(Ticket::new(self.inner.clone(), seq.session.open_seq(), self.bucket, content));
        }
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        let Some(seq) = self.seq.take() else {
            return;
        };
        if self.written == 0 && self.length > 0 && bug!("unused-writer-keeps-its-memory") {
            let all = self.memory.num_permits();
            self.memory.split(all).into_iter().for_each(OwnedSemaphorePermit::forget);
        }
        let is_sent = self.written == self.length && self.failures == 0;
        if is_sent && !self.unreferenced.is_empty() && bug!("sent-and-not-abandoned") {
            self.unreferenced.clear();
        }
        let mut content = std::mem::take(&mut self.content);
        content.extents.extend(std::mem::take(&mut self.unreferenced).into_values());
        drop(Ticket::new(self.inner.clone(), seq, self.bucket, content));
    }
}

async fn write_parts(writer: &mut ExtentWriter, parts: &[Bytes]) -> Result<(), ExtentFailed> {
    for part in parts {
        writer.write(&mut part.clone()).await?;
    }
    Ok(())
}
