//! A node knows how far its disks have come, so that its next start refuses an older image of one (R10).
//!
//! The root knows of each boot, and refuses an image of before the last one. Of what a disk was given since, it knows
//! nothing. So about once a minute each disk that was written to is advanced ([`ashlar_store::Store::advance`]), and what
//! it has come to is kept beside the node's identity.
//!
//! That is kept a minute later: a disk that lost its last seconds with the power, against its word, has almost all, and is
//! served. And it is kept only of a disk that the root knows as it is open here: what the root has yet to judge may be the
//! image, and must not outrun the disk itself.
//!
//! What it cannot tell: an image that is younger than two minutes or so; and one of the whole machine, of which the voters of
//! the root tell (crate `meta`).

use crate::DataNode;
use ashlar_store::{Reached, Store};
use ashlar_types::DiskId;
use std::collections::BTreeMap;
use std::time::Duration;

/// So long a disk may take: one that does not answer is told of elsewhere.
const ADVANCE_PATIENCE: Duration = Duration::from_secs(5);

/// How far the disks of a node have come.
#[derive(Debug, Default)]
pub struct DisksReached {
    /// To be kept.
    due: BTreeMap<DiskId, Reached>,
    /// When they were advanced last.
    last: BTreeMap<DiskId, Reached>,
}

impl DisksReached {
    /// Goes on from what was kept.
    pub fn new(kept: BTreeMap<DiskId, Reached>) -> Self {
        Self { due: kept, last: BTreeMap::new() }
    }

    /// What is to be kept, and given to the next start.
    pub fn due(&self) -> &BTreeMap<DiskId, Reached> {
        &self.due
    }
}

impl DataNode {
    /// Advances the disks that were written to since the last call: a minute ago or so. `true`: there is more to be kept.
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
            match self.host.clock.timeout(ADVANCE_PATIENCE, store.advance()).await {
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

    /// Whether the root has taken this boot, and the disk with it.
    fn is_known_as_open(&self, store: &Store) -> bool {
        let map = self.map();
        let node = map.nodes.get(&self.config.node);
        let disk = map.disks.get(&store.disk_id());
        node.is_some_and(|node| node.incarnation == self.config.incarnation)
            && disk.is_some_and(|disk| disk.incarnation == store.incarnation())
    }
}
