//! Records the progress of each disk, so that the next start refuses a stale image (R10).
//!
//! The root records every boot, and so detects an image from before the last one, but it does not
//! see later writes. About once a minute, each disk with new writes is therefore advanced
//! ([`ashlar_store::Store::advance`]), and the result is saved beside the node's identity.
//!
//! A result is saved one interval late, so that a disk that loses its last seconds of synced writes
//! in a power failure is still served. It is saved only if the root has registered the disk's
//! current incarnation: an unchecked disk may be an image, and must not overtake the original.
//!
//! This does not detect an image younger than about two minutes. An image of the whole machine is
//! left to the root's voters (crate `meta`).

use crate::DataNode;
use ashlar_store::{Reached, Store};
use ashlar_types::DiskId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long to wait for a disk. A hung one is reported elsewhere.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of a node's disks.
#[derive(Debug, Default)]
pub struct DisksReached {
    /// The progress to save.
    due: BTreeMap<DiskId, Reached>,
    /// The latest progress, which becomes due in the next interval.
    last: BTreeMap<DiskId, Reached>,
}

impl DisksReached {
    /// Continues from the saved progress.
    pub fn new(kept: BTreeMap<DiskId, Reached>) -> Self {
        Self { due: kept, last: BTreeMap::new() }
    }

    /// The progress to save and pass to the next start.
    pub fn due(&self) -> &BTreeMap<DiskId, Reached> {
        &self.due
    }
}

impl DataNode {
    /// Advances the disks with writes since the previous call. Call it about once a minute. Returns
    /// whether [`DisksReached::due()`] has changed.
    pub async fn advance_disks(&self, reached: &mut DisksReached) -> bool {
        let before = reached.due.clone();
        let stores = self.stores();
        for (&disk, store) in stores.iter() {
            if !self.is_known_as_open(store) {
                continue;
            }
            let last = reached.last.get(&disk).copied();
            reached.due.extend(last.map(|last| (disk, last)));
            let is_idle = last.is_some_and(|last| last.record == store.newest_record());
            if is_idle || !store.usage().writable {
                continue;
            }
            match self.host.clock.timeout(ADVANCE_TIMEOUT, store.advance()).await {
                Ok(Ok(now)) => {
                    reached.last.insert(disk, now);
                }
                Ok(Err(error)) => {
                    tracing::debug!(%disk, %error, "cannot advance the disk's generation yet");
                }
                Err(_) => tracing::debug!(%disk, "timed out advancing the disk's generation"),
            }
        }
        reached.due != before
    }

    /// Whether the map has the current incarnations of this node and the disk.
    fn is_known_as_open(&self, store: &Store) -> bool {
        let map = self.map();
        let node = map.nodes.get(&self.config.node);
        let disk = map.disks.get(&store.disk_id());
        node.is_some_and(|node| node.incarnation == self.config.incarnation)
            && disk.is_some_and(|disk| disk.incarnation == store.incarnation())
    }
}
