//! Limits the bytes that streams have in flight on a disk, in one direction.
//!
//! The limit saturates an SSD and takes a hard disk about 40 ms. Small reads and commits bypass it, so they wait for that much
//! at most, however many streams there are.

use super::visits::Visits;
use crate::StoreError;
use ashlar_host::Host;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The frames in flight, and so the largest transfer: 8 MiB.
pub(crate) const TRANSFER_FRAMES_MAX: usize = 32;

pub(crate) struct Transfers {
    /// Held by the first waiter. Each waiter has a reference.
    head: Arc<Mutex<()>>,
    frames: Arc<Semaphore>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self { head: Arc::default(), frames: Arc::new(Semaphore::new(TRANSFER_FRAMES_MAX)) }
    }
}

impl Transfers {
    /// The number of transfers that wait for admission.
    pub(crate) fn waiting(&self) -> usize {
        Arc::strong_count(&self.head) - 1
    }

    /// Admits transfers in order of arrival. `frames` is called at the head of the queue, so a write can grow while it waits.
    /// Fails if the disk stops responding.
    pub(crate) async fn admit(
        &self,
        host: &Host,
        visits: &Visits,
        frames: impl FnOnce() -> usize,
    ) -> Result<OwnedSemaphorePermit, StoreError> {
        let admission = async {
            let _head = self.head.clone().lock_owned().await;
            let count =
                u32::try_from(frames().min(TRANSFER_FRAMES_MAX)).expect("the limit is small");
            self.frames.clone().acquire_many_owned(count).await.map_err(|_| StoreError::Closed)
        };
        visits.wait(host, admission).await?
    }
}
