//! Combines the appends and probes of all ranges that this node leads into batches for one disk.
//!
//! An idle link sends an empty batch. That renews its claims on the disk's copies, and the reply reports whether they must be probed.

use super::peers::{Peers, STORE_TIMEOUT};
use super::protocol::{Batch, Fault, RENEW_AFTER_MAX, Stored};
use ashlar_meta::archive::Stream;
use ashlar_types::DiskId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// A probe finds lost files, and notifies the disk's node that the copies are in use.
pub(super) const PROBE_EVERY: Duration = Duration::from_secs(10);
/// Lets the other ranges of a round join the batch.
const GATHER_FOR: Duration = Duration::from_millis(20);
/// A batch is closed at either limit.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_ITEMS: usize = 1024;

pub(super) struct Link {
    pub(super) disk: DiskId,
    /// Changes when what is known of the disk's copies may no longer be true.
    pub(super) invalidated: watch::Sender<()>,
    /// Held by an urgent append that bypasses the queue. Others join a batch meanwhile, which limits the syncs.
    pub(super) bypass: tokio::sync::Mutex<()>,
    queue: Mutex<VecDeque<Item>>,
    queued: Notify,
    released: Mutex<BTreeSet<Stream>>,
}

struct Item {
    stream: Stream,
    segment: Bytes,
    reply: oneshot::Sender<Stored>,
}

impl Link {
    pub(super) fn new(disk: DiskId) -> Self {
        Self {
            disk,
            invalidated: watch::Sender::default(),
            bypass: ().into(),
            queue: Mutex::default(),
            queued: Notify::new(),
            released: Mutex::default(),
        }
    }

    /// Appends a segment, or probes the copy if it is empty. Either claims the copy.
    pub(super) async fn store(&self, peers: &Peers, stream: Stream, segment: Bytes) -> Stored {
        let (reply, stored) = oneshot::channel();
        self.queue.lock().push_back(Item { stream, segment, reply });
        self.queued.notify_one();
        peers.host.clock.timeout(STORE_TIMEOUT, stored).await?.map_err(Fault::failed)?
    }

    /// Ends the claim on a copy with the next batch.
    pub(super) fn release(&self, stream: Stream) {
        self.released.lock().insert(stream);
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self, peers: &Peers) {
        let host = &peers.host;
        // The first item shows that the cluster supports batches.
        self.until_queued().await;
        let mut session = host.random.next_u64();
        let mut renew_after = PROBE_EVERY;
        loop {
            if host.clock.timeout(renew_after, self.until_queued()).await.is_ok() {
                host.clock.sleep(GATHER_FOR).await;
            }
            renew_after = renewal_interval(peers.linked_nodes.load(Ordering::Relaxed));
            let (batch, data, waiting) = self.next_batch(session, renew_after);
            let (results, must_probe) = match peers.store_batch(batch, data).await {
                Ok(reply) => (reply.results, reply.must_probe),
                Err(fault) => {
                    // It is unknown which claims the old session holds now.
                    session = host.random.next_u64();
                    (vec![Err(fault); waiting.len()], true)
                }
            };
            if must_probe {
                self.invalidated.send_replace(());
            }
            for (reply, result) in waiting.into_iter().zip(results) {
                drop(reply.send(result));
            }
        }
    }

    async fn until_queued(&self) {
        while self.queue.lock().is_empty() {
            self.queued.notified().await;
        }
    }

    fn next_batch(
        &self,
        session: u64,
        renew_after: Duration,
    ) -> (Batch, Bytes, Vec<oneshot::Sender<Stored>>) {
        let released = std::mem::take(&mut *self.released.lock());
        let mut batch =
            Batch { disk: self.disk, session, renew_after, released, items: Vec::new() };
        let (mut data, mut waiting) = (Vec::<u8>::new(), Vec::new());
        let mut queue = self.queue.lock();
        queue.retain(|item| !item.reply.is_closed());
        while data.len() < BATCH_BYTES && waiting.len() < BATCH_ITEMS {
            let Some(item) = queue.pop_front() else { break };
            batch.items.push((item.stream, item.segment.len()));
            data.extend_from_slice(&item.segment);
            waiting.push(item.reply);
        }
        (batch, data.into(), waiting)
    }
}

/// An idle leader contacts about one node a second, however many hold its copies.
fn renewal_interval(linked_nodes: usize) -> Duration {
    Duration::from_secs(linked_nodes as u64).clamp(PROBE_EVERY, RENEW_AFTER_MAX)
}
