//! Collects the I/O errors and latency of disks.

use crate::api::all_nodes::ask_all;
use crate::api::services::{Routes, Services};
use ashlar_api::disk_health::{DISK_HEALTH, DiskHealth, LOCAL_DISK_HEALTH};
use std::collections::BTreeMap;

pub(super) fn add(routes: &mut Routes) {
    routes.add(&LOCAL_DISK_HEALTH, |services, _, _| async move { Ok(local(&services)) });
    routes.add(&DISK_HEALTH, |services, _, _| async move {
        let replies = ask_all(&services, &services.client.map(), &LOCAL_DISK_HEALTH).await;
        Ok(replies.into_iter().flatten().flatten().collect())
    });
}

fn local(services: &Services) -> BTreeMap<String, DiskHealth> {
    let stores = services.data.as_ref().map(|data| data.stores()).unwrap_or_default();
    let described = stores.iter().map(|(disk, store)| {
        let (measured, mut health) = (store.io_health(), DiskHealth::default());
        health.read_errors = Some(measured.read_errors);
        health.write_errors = Some(measured.write_errors);
        health.latency_ms = measured.latency.map(|latency| latency.as_micros() as f64 / 1000.0);
        (disk.to_string(), health)
    });
    described.collect()
}
