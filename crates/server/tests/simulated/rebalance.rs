//! Rebalancing depends on the slot sizes that the disks report.

use crate::cluster::{Cluster, sleep_ms, until};
use crate::proxy::Proxy;
use ashlar_control::ops::jobs;
use ashlar_types::WorkKind;
use std::sync::Arc;
use tonic::Code;

#[tokio::test(start_paused = true)]
async fn rebalancing_waits_until_the_disks_report_their_slot_sizes() {
    let proxy = Arc::<Proxy>::default();
    // Like nodes of earlier releases, these fail the query for slot sizes.
    proxy.refused.lock().extend((0..3).map(|node| (node, "Data/Inventory", Code::Internal)));
    let mut cluster = Cluster::start_configured(1, Some(&proxy), |config| {
        config.data.assume_separate_devices = true;
    })
    .await;
    let client = cluster.client().clone();
    until("the groups exist", async || !client.map().groups.is_empty()).await;
    let before = client.map();
    let has_slot_moved = || {
        let map = client.map();
        before.groups.values().any(|old| {
            let group = &map.groups[&old.id];
            group.moving.is_some() || group.homes != old.homes
        })
    };

    let machine = &mut cluster.machines[0];
    machine.kill().await;
    machine.config.data.disks.push("/new".into());
    machine.boot().await;
    until("the rebalance is listed as waiting for slot sizes", async || {
        let Ok(report) = Box::pin(jobs::gather(&client)).await else { return false };
        report.jobs.iter().any(|listed| {
            listed.job.cause.kind == WorkKind::Rebalance
                && listed.job.held_up.as_ref().is_some_and(|reason| reason.contains("slot sizes"))
        })
    })
    .await;
    sleep_ms(10_000).await;
    assert!(!has_slot_moved());

    proxy.refused.lock().clear();
    until("a slot moves to the new disk", async || has_slot_moved()).await;
}
