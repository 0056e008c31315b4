//! Probes the disks in service, and opens those that were hung at the start once they respond.

use crate::{DataNode, DiskCondition, DiskReport};
use ashlar_store::{NOT_RESPONDING, Store};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
/// A disk that keeps completing writes is probed only once in this many intervals.
const BUSY_INTERVALS: u32 = 5;

impl DataNode {
    /// Makes errors and hangs of idle disks visible. Runs until it is dropped.
    pub async fn probe_disks(&self) {
        let (mut running, mut dirs) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            for report in self.disk_reports() {
                // A hung disk holds one probe, and delays neither the others nor its replacement.
                let key = (report.dir.clone(), report.disk);
                if dirs.insert(key.clone()) {
                    running.push(async move {
                        self.probe_round(report).await;
                        key
                    });
                }
            }
            if let Ok(ended) = self.host.clock.timeout(INTERVAL, running.next()).await {
                match ended {
                    Some(key) => _ = dirs.remove(&key),
                    None => self.host.clock.tick(INTERVAL).await,
                }
            }
        }
    }

    async fn probe_round(&self, DiskReport { dir, disk, condition }: DiskReport) {
        let store = || self.store(disk?);
        if let Some(store) = store() {
            store.probe().await;
        } else if condition == DiskCondition::Out(NOT_RESPONDING.to_owned())
            && let Some(disk) = disk.filter(|disk| !self.is_lost(*disk))
        {
            let (files, paths) = (self.host.disk.clone(), [dir.clone()]);
            if self.host.tasks.run_at_disk(move || files.responds(&paths)).await {
                self.open_late(&dir, disk);
            }
        }
        let newest = || store().as_ref().map(Store::newest_record);
        for _ in 0..BUSY_INTERVALS {
            let before = newest();
            self.host.clock.tick(INTERVAL).await;
            if newest() == before {
                return;
            }
        }
    }
}
