//! Collects the I/O errors and latency of disks.

use crate::api::all_nodes::ask_all;
use crate::api::services::{Routes, Services};
use ashlar_api::disk_health::{DISK_HEALTH, DiskHealth, LOCAL_DISK_HEALTH};
use ashlar_types::ClusterMap;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;

/// A disk with this latency may have begun to hang.
const SLOW: Duration = Duration::from_secs(1);
/// A node reports a disk as hung before an operation reaches this age.
const HUNG: Duration = Duration::from_secs(11);
const BRIEF_TIMEOUT: Duration = Duration::from_millis(300);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&LOCAL_DISK_HEALTH, |services, _, _| async move { Ok(local(&services).await) });
    routes.add(&DISK_HEALTH, |services, _, _| async move {
        let replies = ask_all(&services, &services.client.map(), &LOCAL_DISK_HEALTH).await;
        Ok(replies.into_iter().flatten().flatten().collect())
    });
}

/// Probes all disks. This reveals I/O errors, but does not wait for hung disks or offline nodes.
pub(super) async fn probe_briefly(services: &Services) {
    let map = services.client.map();
    let _late = services.host.clock.timeout(BRIEF_TIMEOUT, is_any_slow(services, &map)).await;
}

/// Probes all disks, and waits until each has responded or counts as hung.
pub(super) async fn probe_all(services: &Services, map: &ClusterMap) {
    let clock = &services.host.clock;
    let began = clock.now();
    while is_any_slow(services, map).await && clock.now() - began < HUNG {
        clock.sleep(SLOW).await;
    }
}

async fn is_any_slow(services: &Services, map: &ClusterMap) -> bool {
    let replies = ask_all(services, map, &LOCAL_DISK_HEALTH).await;
    let disks = replies.into_iter().flatten().flatten();
    let seconds = SLOW.as_secs_f64()..HUNG.as_secs_f64();
    disks.filter_map(|(_, health)| health.latency_ms).any(|ms| seconds.contains(&(ms / 1000.0)))
}

async fn local(services: &Services) -> BTreeMap<String, DiskHealth> {
    let stores = services.data.as_ref().map(|data| data.stores()).unwrap_or_default();
    let mut probes = Vec::new();
    for store in stores.values() {
        // Each probe of a hung disk would block another thread.
        if store.io_health().latency < Some(SLOW) {
            probes.push(services.host.clock.timeout(PROBE_TIMEOUT, store.probe()));
        }
    }
    join_all(probes).await;
    let described = stores.iter().map(|(disk, store)| {
        let (measured, mut health) = (store.io_health(), DiskHealth::default());
        health.read_errors = Some(measured.read_errors);
        health.write_errors = Some(measured.write_errors);
        health.latency_ms = measured.latency.map(|latency| latency.as_micros() as f64 / 1000.0);
        (disk.to_string(), health)
    });
    described.collect()
}
