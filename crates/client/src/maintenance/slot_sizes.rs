//! Asks the disks for the sizes of their slots.

use crate::Client;
use ashlar_types::{ClusterMap, DiskAnswer, DiskId, DiskQuery, PgId, Slot};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// Disks answer from memory, and a rebuild may be waiting.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Client {
    /// The bytes in each slot of the disks that answer. Nodes of older releases do not.
    pub async fn slot_reports(
        &self,
        map: &ClusterMap,
    ) -> BTreeMap<DiskId, BTreeMap<(PgId, Slot), u64>> {
        let mut calls = Vec::new();
        for disk in map.disks.values().filter(|disk| self.is_readable(disk.id)) {
            let (node, disk) = (disk.node, disk.id);
            calls.push(async move {
                let query = DiskQuery::SlotBytes { disk };
                let answer = Box::pin(self.ask_disk(map, node, &query));
                match self.0.host.clock.timeout(TIMEOUT, answer).await {
                    Ok(Ok(DiskAnswer::SlotBytes(slots))) => Some((disk, slots)),
                    _ => None,
                }
            });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }
}
