//! Reports a disk that returns after a recovery and shows that the recovery used outdated metadata.
//!
//! The evidence is the disk's copy of the cluster map. Every restart and every change of a disk's state raises its epoch.

use crate::member::kept_map;
use crate::periodic::next_round;
use ashlar_admin::Readiness;
use ashlar_client::Client;
use ashlar_host::Host;
use ashlar_node::DataNode;
use ashlar_types::holds::Holds;
use ashlar_types::{ClusterMap, Epoch, LOST};
use std::sync::Arc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Keeps the report current until the recovery is redone or its hold is released.
pub(crate) async fn watch(host: Host, client: Client, data: Arc<DataNode>, readiness: Readiness) {
    let mut checked = None;
    while next_round(&host, CHECK_EVERY).await {
        let epoch = client.map().epoch;
        let generations = 0..ClusterMap::restorations_at(epoch);
        if generations.is_empty() {
            continue;
        }
        let state = Some((epoch, data.stores().len()));
        if checked == state {
            continue;
        }
        let Ok(holds) = Box::pin(client.holds()).await else { continue };
        let mut paths = Vec::new();
        for generation in generations.filter(|&generation| holds.covers_generation(generation)) {
            for store in data.stores().values().filter(|store| !store.is_silent()) {
                paths.push(store.dir().join(format!("cluster-map-{generation}")));
            }
        }
        let disk = host.disk.clone();
        let search = move || {
            let maps = paths.iter().filter_map(|path| kept_map::read(&*disk, path).ok());
            maps.map(|map| map.epoch).find(|&epoch| was_missed(&holds, epoch))
        };
        let missed = host.tasks.run_blocking(search).await.map(ClusterMap::restorations_at);
        checked = state.filter(|_| missed.is_none());
        let remark = missed.map(|generation| {
            format!("a disk has newer metadata than the recovery or restore used, so objects may be missing and revoked keys may work; `ashlar recover --from-generation {generation}` returns to it, and discards the writes since")
        });
        readiness.remark("newer metadata", remark);
    }
}

/// Whether the cluster continues from the generation of `epoch`, but from an earlier map.
fn was_missed(holds: &Holds, epoch: Epoch) -> bool {
    let first = Epoch(ClusterMap::restorations_at(epoch) * LOST + 1);
    holds.placement_descends_from(first) && !holds.placement_descends_from(epoch)
}
