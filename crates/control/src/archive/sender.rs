//! Keeps one copy of a range's archive current and compact. Each disk has its own sender, so a slow one delays no other.
//!
//! The sender of a current copy has no timer: it waits for new entries, or for its link to ask for a probe.

use super::link::{Link, PROBE_EVERY};
use super::peers::{Peers, find, successors};
use super::progress::{CopyProgress, LedRange};
use super::protocol::{Action, Fault, StoreRequest};
use ashlar_host::{Backoff, Monotonic};
use ashlar_meta::archive::{Base, CopyState};
use ashlar_types::{DiskId, Epoch, RangeId, bug};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Semaphore;

/// A segment of this size gets its own sync, instead of being written twice.
const DIRECT_BYTES: usize = 256 << 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// After a base did not fit, the next attempt waits a second for each so many bytes that were sent in vain.
const WASTED_BYTES_PER_SECOND: u64 = 256 << 10;
const COMPACT_RETRY: Duration = Duration::from_secs(30);
const COMPACT_BYTES_MIN: u64 = 256 << 10;

pub(super) struct Sender<'a> {
    peers: &'a Peers,
    led: Arc<LedRange>,
    /// Limits the bases that this node sends at once.
    bases: &'a Semaphore,
    disk: DiskId,
    link: Arc<Link>,
    /// The disk's last reply.
    copy: Mutex<Option<CopyState>>,
    /// No base is sent before this time.
    full_until: Mutex<Monotonic>,
    /// A disk accepts one base at a time.
    uploading: tokio::sync::Mutex<()>,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        peers: &'a Peers,
        led: Arc<LedRange>,
        bases: &'a Semaphore,
        link: Arc<Link>,
    ) -> Self {
        Self {
            peers,
            led,
            bases,
            disk: link.disk,
            link,
            copy: Mutex::default(),
            full_until: Mutex::default(),
            uploading: ().into(),
        }
    }

    pub(super) async fn run(self) {
        futures::future::join(self.keep_current(), self.keep_compact()).await;
    }

    async fn keep_current(&self) {
        let (clock, mut backoff) = (&self.peers.host.clock, BACKOFF);
        let mut invalidated = self.link.invalidated.subscribe();
        let (mut probes, mut uses_link) = (true, false);
        loop {
            if !uses_link && self.uses_link() {
                // The probe claims the copy.
                (probes, uses_link) = (true, true);
            }
            if probes {
                invalidated.mark_unchanged();
            }
            match Box::pin(self.catch_up(probes)).await {
                Ok(last) => {
                    self.publish(|copy| *copy = CopyProgress { last: Some(last), fault: None });
                    let more = self.led.until(|progress| (progress.cleared > last).then_some(()));
                    backoff.reset();
                    probes = if uses_link {
                        tokio::select! {
                            biased;
                            _ = invalidated.changed() => true,
                            () = more => false,
                        }
                    } else {
                        clock.timeout(PROBE_EVERY, more).await.is_err()
                    };
                }
                Err(fault) => {
                    tracing::debug!(range = %self.range(), disk = %self.disk, %fault, "cannot write the metadata archive");
                    let now = clock.now();
                    self.publish(|copy| {
                        copy.fault =
                            Some((copy.fault.take().map_or(now, |(since, _)| since), fault));
                    });
                    clock.tick(backoff.fail()).await;
                    probes = true;
                }
            }
        }
    }

    /// Sends what is cleared now, and returns the copy's last index.
    async fn catch_up(&self, probes: bool) -> Result<u64, Fault> {
        if probes {
            self.call(Action::Probe, Bytes::new()).await?;
        }
        let cleared = self.led.progress.borrow().cleared;
        loop {
            let segment = match self.intact_copy().map(|copy| copy.last_index) {
                Some(last) if last >= cleared => return Ok(last),
                Some(last) => {
                    let led = self.led.clone();
                    self.peers
                        .host
                        .tasks
                        .run_blocking(move || led.source.segment(last + 1, cleared))
                        .await
                }
                None => None,
            };
            if let Some(segment) = segment {
                self.call(Action::Append, segment).await?;
            } else {
                self.publish(|copy| copy.last = None);
                Box::pin(self.send_base()).await?;
            }
        }
    }

    async fn keep_compact(&self) {
        let host = &self.peers.host;
        // The estimate can be too low. Then a base as large as the last one would gain nothing.
        let mut last_estimate = None;
        loop {
            self.led.check_size.notified().await;
            let (Some(copy), Some(estimate)) =
                (self.intact_copy(), self.led.source.base_bytes_estimate())
            else {
                continue;
            };
            let may_gain = last_estimate.is_none_or(|last| estimate < last)
                || copy.log_bytes > copy.header.base_bytes;
            let is_due = may_gain && copy.bytes() > 2 * estimate + COMPACT_BYTES_MIN;
            if !is_due && !host.random.rarely("snapshot-early") {
                continue;
            }
            if let Err(fault) = Box::pin(self.send_base()).await {
                tracing::debug!(range = %self.range(), disk = %self.disk, %fault, "cannot compact the metadata archive");
                host.clock.sleep(COMPACT_RETRY).await;
            } else if self.intact_copy().is_some_and(|new| new.header != copy.header) {
                last_estimate = Some(estimate);
            }
        }
    }

    /// Sends nothing if the root's archive stalls meanwhile: that is not this disk's fault, and a waiting base would pin a view.
    async fn send_base(&self) -> Result<(), Fault> {
        let _one = self.uploading.lock().await;
        if self.peers.host.clock.now() < *self.full_until.lock() {
            return Err(Fault::Full);
        }
        self.led.until(|progress| progress.root_fault.is_none().then_some(())).await;
        let epoch_max = self.secure_successors().await?;
        // The holders of all permits may be waiting for the root.
        let _permit =
            if self.range() == RangeId::ROOT { None } else { self.bases.acquire().await.ok() };
        let led = self.led.clone();
        let base = self.peers.host.tasks.run_blocking(move || led.source.base()).await?;
        let header = base.header();
        if epoch_max.is_some_and(|epoch| header.epoch > epoch) {
            return Err(Fault::failed("the range is being split or merged"));
        }
        self.led.request(header.base_index);
        let is_cleared = self.led.until(|progress| {
            let is_cleared = progress.cleared >= header.base_index;
            (is_cleared || progress.root_fault.is_some()).then_some(is_cleared)
        });
        if is_cleared.await { self.upload(base).await } else { Ok(()) }
    }

    /// The old base may be the only archive of keys that have been split off. Returns the latest epoch that may replace it.
    async fn secure_successors(&self) -> Result<Option<Epoch>, Fault> {
        let Some(old) = self.copy.lock().map(|copy| copy.header.epoch) else { return Ok(None) };
        if self.range() == RangeId::ROOT || self.led.source.epoch() == Some(old) {
            return Ok(Some(old));
        }
        let directory = self.peers.directory().await?;
        let own = find(&directory, self.range())?;
        for child in successors(&directory, own, old) {
            if let Err(fault) = self.peers.flush(child).await
                && !bug!("base-before-the-child")
            {
                return Err(fault);
            }
        }
        Ok(Some(own.epoch))
    }

    async fn upload(&self, mut base: Base) -> Result<(), Fault> {
        let host = &self.peers.host;
        let id = host.random.next_u64();
        loop {
            let (header, part);
            (header, part, base) =
                host.tasks.run_blocking(move || (base.header(), base.next_part(), base)).await;
            let Some(part) = part? else {
                drop(base);
                return self.call(Action::Install { id, header }, Bytes::new()).await;
            };
            let sent = self.call(Action::Upload { id, offset: header.base_bytes }, part).await;
            if sent == Err(Fault::Full) {
                let delay = Duration::from_secs(header.base_bytes / WASTED_BYTES_PER_SECOND);
                *self.full_until.lock() = host.clock.now() + delay;
            }
            sent?;
        }
    }

    async fn call(&self, action: Action, data: Bytes) -> Result<(), Fault> {
        let request = StoreRequest { disk: self.disk, stream: self.led.source.stream(), action };
        let fits_batch =
            matches!(action, Action::Probe | Action::Append) && data.len() < DIRECT_BYTES;
        let is_batched = fits_batch && self.uses_link();
        let may_bypass =
            is_batched && matches!(action, Action::Append) && self.lacks_urgent_entries();
        let bypass = if may_bypass { self.link.bypass.try_lock().ok() } else { None };
        let copy = if is_batched && bypass.is_none() {
            self.link.store(self.peers, request.stream, data).await?
        } else {
            self.peers.store(request, data).await?
        };
        // Its reply could overwrite that of a later append.
        if !matches!(action, Action::Upload { .. }) {
            *self.copy.lock() = copy;
        }
        Ok(())
    }

    fn publish(&self, change: impl FnOnce(&mut CopyProgress)) {
        self.led
            .progress
            .send_if_modified(|progress| progress.copies.get_mut(&self.disk).map(change).is_some());
        self.peers.active.lock().insert(self.range());
    }

    /// The root never waits for a batch, because all other ranges and changes of access wait for the root.
    fn uses_link(&self) -> bool {
        self.range() != RangeId::ROOT && self.peers.uses_batches.load(Ordering::Relaxed)
    }

    fn lacks_urgent_entries(&self) -> bool {
        let urgent = self.led.progress.borrow().urgent;
        self.intact_copy().is_some_and(|copy| copy.last_index < urgent)
    }

    fn intact_copy(&self) -> Option<CopyState> {
        self.copy.lock().filter(|copy| !copy.is_damaged)
    }

    fn range(&self) -> RangeId {
        self.led.source.stream().range
    }
}

impl Drop for Sender<'_> {
    fn drop(&mut self) {
        if self.uses_link() {
            self.link.release(self.led.source.stream());
        }
    }
}
