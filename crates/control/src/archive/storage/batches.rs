//! Serves batches. Those of all leaders share the syncs of the disk's journal.

use super::{ArchiveDisk, Storage};
use crate::archive::protocol::{Action, Batch, BatchReply, Fault, StoreRequest, Stored};
use ashlar_host::Monotonic;
use ashlar_meta::archive::{JournalPin, Stream};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The least time between two syncs of a journal, however many leaders write to it.
const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter than a leader waits, so that one busy copy does not fail the whole batch.
const ITEM_TIMEOUT: Duration = Duration::from_secs(3);
/// The journal leaves this much of the archive's space to the logs.
const SPARE_BYTES: u64 = 1 << 20;

type Segments = Vec<(Stream, Bytes)>;

/// The batches that wait for the next sync of a journal.
#[derive(Default)]
pub(super) struct GroupCommit {
    waiting: Mutex<Vec<(Segments, oneshot::Sender<JournalPin>)>>,
    /// The task that holds this lock writes all waiting batches.
    next_sync: tokio::sync::Mutex<Monotonic>,
}

impl Storage {
    pub(in crate::archive) async fn serve_batch(
        &self,
        batch: Batch,
        data: Bytes,
    ) -> Result<BatchReply, Fault> {
        // An empty batch must also fail if the disk is out of service.
        drop(self.admission(batch.disk, 0)?);
        let (disk, items) = (self.disk(batch.disk)?, split(&batch, data)?);
        let must_probe = disk.claims.lock().renew(&batch, self.host.clock.now());
        let segments: Segments = items.iter().filter(|item| !item.1.is_empty()).cloned().collect();
        let pin = if segments.is_empty() { None } else { self.commit(&disk, segments).await };
        let mut calls = Vec::new();
        for (stream, segment) in items {
            let action = if segment.is_empty() { Action::Probe } else { Action::Append };
            let request = StoreRequest { disk: disk.id, stream, action };
            calls.push(self.serve_item(request, segment, pin.clone()));
        }
        Ok(BatchReply { must_probe, results: join_all(calls).await })
    }

    async fn serve_item(
        &self,
        request: StoreRequest,
        data: Bytes,
        pin: Option<JournalPin>,
    ) -> Stored {
        self.host.clock.timeout(ITEM_TIMEOUT, Box::pin(self.serve(request, data, pin))).await?
    }

    /// Returns `None` if the journal did not take the segments. Their logs must then be synced one by one.
    async fn commit(&self, disk: &Arc<ArchiveDisk>, segments: Segments) -> Option<JournalPin> {
        let (reply, mut committed) = oneshot::channel();
        {
            let mut waiting = disk.commits.waiting.lock();
            waiting.retain(|(_, reply)| !reply.is_closed());
            waiting.push((segments, reply));
        }
        let mut next_sync = disk.commits.next_sync.lock().await;
        match committed.try_recv() {
            Ok(pin) => return Some(pin),
            Err(TryRecvError::Closed) => return None,
            Err(TryRecvError::Empty) => {}
        }
        let clock = &self.host.clock;
        clock.sleep(*next_sync - clock.now()).await;
        *next_sync = clock.now() + SYNC_INTERVAL;
        if let Err(fault) = self.write_waiting(disk).await {
            tracing::debug!(disk = %disk.id, %fault, "cannot write the archive journal");
        }
        committed.try_recv().ok()
    }

    async fn write_waiting(&self, disk: &Arc<ArchiveDisk>) -> Result<(), Fault> {
        let waiting = std::mem::take(&mut *disk.commits.waiting.lock());
        let (batches, replies): (Vec<Segments>, Vec<_>) = waiting.into_iter().unzip();
        let segments: Segments = batches.into_iter().flatten().collect();
        let length: u64 = segments.iter().map(|(_, segment)| segment.len() as u64).sum();
        let (admit, disk) = (self.admission(disk.id, 2 * length + SPARE_BYTES)?, disk.clone());
        self.on_disk(disk.id, move || {
            // The next checkpoint frees the space of a sealed file.
            admit(false).inspect_err(|_| disk.journal.seal())?;
            let pin = disk.journal.append(&segments)?;
            for reply in replies {
                drop(reply.send(pin.clone()));
            }
            Ok(())
        })
        .await
    }
}

fn split(batch: &Batch, mut data: Bytes) -> Result<Segments, Fault> {
    let mut segments = Vec::new();
    for &(stream, length) in &batch.items {
        if length > data.len() {
            return Err(Fault::failed("the batch is truncated"));
        }
        segments.push((stream, data.split_to(length)));
    }
    Ok(segments)
}
