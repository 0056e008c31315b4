//! Gives the disks of this node their first device class.

use anyhow::{Result, ensure};
use ashlar_client::{Client, Failure};
use ashlar_host::Host;
use ashlar_node::DataNode;
use ashlar_types::devices::DeviceClass;
use ashlar_types::storage_policy::PolicyOp;
use ashlar_types::{ClusterMap, DiskId, DiskState, RootOp, STORAGE_POLICY_VERSIONS};
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Records the detected class whenever this node opens a disk that has none.
pub(crate) async fn keep_detected(host: Host, client: Client, data: Arc<DataNode>) {
    // Only a system that lists its mounts describes its devices.
    if host.disk.mount_points().is_empty() {
        return;
    }
    data.admitted().await;
    let mut stores = data.follow_stores();
    loop {
        stores.mark_unchanged();
        if let Err(error) = Box::pin(detect(&host, &client, &data)).await {
            tracing::debug!(%error, "cannot record the classes of this node's disks yet");
            host.clock.sleep(RETRY_INTERVAL).await;
        } else if stores.changed().await.is_err() {
            return;
        }
    }
}

async fn detect(host: &Host, client: &Client, data: &DataNode) -> Result<()> {
    let is_supported = client.apply_versions().await?.root >= STORAGE_POLICY_VERSIONS.root;
    ensure!(is_supported, "some nodes run an older release");
    let (map, policy) = (client.confirmed_map().await?, client.storage_policy());
    let dirs =
        Vec::from_iter(data.stores().iter().map(|(&id, store)| (id, store.dir().to_owned())));
    let mut result = Ok(());
    for (id, dir) in dirs {
        let is_removed = map.disks.get(&id).is_some_and(|disk| disk.state == DiskState::Removed);
        if is_removed || policy.disks.contains_key(&id) {
            continue;
        }
        let disk = host.disk.clone();
        let class = match host.tasks.run_blocking(move || disk.is_rotational(&dir)).await {
            Some(true) => DeviceClass::Hdd,
            Some(false) => DeviceClass::Ssd,
            None => continue,
        };
        // The root refuses a disk that is still being added.
        let recorded = client.root(RootOp::Policy(PolicyOp::DetectDiskClass(id, class))).await;
        if let Err(failure) = recorded {
            result = Err(failure);
        }
    }
    Ok(result?)
}

/// Gives a replacement the class of the `old` disk, whatever is detected, unless classes are unused or it has slots of one.
pub(super) async fn inherit(
    client: &Client,
    map: &ClusterMap,
    old: Option<DiskId>,
    new: DiskId,
) -> Result<(), Failure> {
    let uses_classes = map.groups.keys().any(|group| group.device().is_some());
    let has_slots =
        map.groups.values().any(|group| group.id.device().is_some() && group.names(new));
    let class = old.and_then(|old| client.storage_policy().disks.get(&old).copied());
    if let Some(class) = class.filter(|_| uses_classes && !has_slots) {
        client.root(RootOp::Policy(PolicyOp::SetDiskClass(new, class))).await?;
    }
    Ok(())
}
