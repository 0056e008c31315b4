//! Confirms that ranges are archived on enough healthy disks, before another copy or a disk is given up.

use super::peers::Peers;
use super::placement;
use super::protocol::{Fault, Flushed};
use ashlar_types::{ClusterMap, DiskState, RangeDescriptor, RangeId, ReplicaDirectory, bug};
use futures::future::try_join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const FLUSHES_AT_ONCE: usize = 32;

/// One round of checks, in which each range is flushed at most once.
pub(super) struct Redundancy<'a> {
    peers: &'a Peers,
    pub(super) map: Arc<ClusterMap>,
    pub(super) directory: Arc<ReplicaDirectory>,
    replies: Mutex<BTreeMap<RangeId, Result<Flushed, Fault>>>,
    has_recovery_hold: Mutex<Option<bool>>,
}

impl<'a> Redundancy<'a> {
    pub(super) async fn new(peers: &'a Peers) -> Result<Self, Fault> {
        let (map, directory) =
            (Box::pin(peers.client.confirmed_map()).await?, peers.directory().await?);
        Ok(Self {
            peers,
            map,
            directory,
            replies: Mutex::default(),
            has_recovery_hold: Mutex::default(),
        })
    }

    /// Asks the root once.
    pub(super) async fn has_recovery_hold(&self) -> Result<bool, Fault> {
        let known = *self.has_recovery_hold.lock();
        if let Some(is_held) = known {
            return Ok(is_held);
        }
        let is_held = Box::pin(self.peers.client.holds()).await?.recovery().is_some();
        *self.has_recovery_hold.lock() = Some(is_held);
        Ok(is_held)
    }

    pub(super) async fn confirm(&self, range: &RangeDescriptor) -> Result<Flushed, Fault> {
        if !self.replies.lock().contains_key(&range.id) {
            let reply = self.peers.flush(range).await;
            self.replies.lock().insert(range.id, reply);
        }
        let flushed = self.replies.lock()[&range.id].clone()?;
        let disks = flushed.disks.iter().filter_map(|disk| self.map.disks.get(disk));
        let (healthy, required) = (
            disks.filter(|disk| disk.state == DiskState::Healthy).count(),
            placement::required(&self.map),
        );
        if healthy < required && !bug!("archive-leaves-too-early") {
            return Err(Fault::Failed(format!(
                "{} has {healthy} of {required} copies on healthy disks",
                range.id
            )));
        }
        Ok(flushed)
    }

    /// Confirms the root and every range that owns keys. Fails during a merge, when one of them has no voters.
    pub(super) async fn confirm_all(&self) -> Result<(), Fault> {
        let ranges = self.directory.ranges.iter().map(|one| &one.range);
        let ranges: Vec<_> = ranges
            .filter(|range| range.id == RangeId::ROOT || !range.interval.is_empty())
            .collect();
        for chunk in ranges.chunks(FLUSHES_AT_ONCE) {
            try_join_all(chunk.iter().map(|range| self.confirm(range))).await?;
        }
        Ok(())
    }
}
