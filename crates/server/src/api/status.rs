//! Gathers the state of the cluster. Every source has a deadline and may be missing, because status matters most during
//! an outage.

use crate::api::problems;
use crate::api::services::{Routes, Services};
use crate::mirror::Mirror;
use crate::operator::{Overview, removals, views};
use ashlar_admin::Call;
use ashlar_api::status::{
    self as api, Capacity, Health, NodeHealth, NodeStatus, Status, Stored, Tolerance, TrafficSample,
};
use ashlar_api::topology::{DiskInfo, NodeInfo};
use ashlar_api::{ApiError, Empty, Operation};
use ashlar_control::data::audit::Margins;
use ashlar_control::ops::bucket_usage::{self, BucketsReport};
use ashlar_control::ops::jobs;
use ashlar_types::{ClusterMap, Node, Profile};
use futures::future::join_all;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than an election, and than the probes of unreachable nodes.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) fn add(routes: &mut Routes) {
    routes.add(&api::STATUS, status);
    routes.add(&api::NODE_HEALTH, node_health);
    routes.add(&api::TRAFFIC, traffic);
    routes.add(&api::NODE_TRAFFIC, |services, _, _| async move { Ok(services.traffic.report()) });
}

async fn status(services: Arc<Services>, _: Call, _: Empty) -> Result<Status, ApiError> {
    let (services, client) = (&*services, &services.client);
    let current = within(services, CLUSTER_TIMEOUT, client.map_now()).await;
    let timeout = if current.is_some() { CLUSTER_TIMEOUT } else { Duration::ZERO };
    let map = match &current {
        Some(map) => ClusterMap::clone(map),
        None => ClusterMap::clone(&client.map()),
    };
    let (pings, health, margins, buckets, jobs, removals, replicas, audit) = tokio::join!(
        Box::pin(client.ping_nodes(&map)),
        ask_all(services, &map, &api::NODE_HEALTH),
        within(services, timeout, services.auditor.tolerance(&map)),
        within(services, timeout, bucket_usage::buckets(client)),
        within(services, timeout, jobs::gather(client)),
        within(services, timeout, removals::progress(client)),
        within(services, timeout, client.replicas_now()),
        within(services, timeout, async { services.auditor.youngest().await.ok_or(()) }),
    );
    let overview = Overview { map, nodes: pings };
    let draining: Vec<String> =
        replicas.iter().flat_map(|all| &all.drained).map(ToString::to_string).collect();
    let nodes = views::nodes(&overview).into_iter().zip(health);
    let mut disks = views::disks(&overview);
    disks.retain(|disk| disk.state != "removed");
    let mut status = Status {
        cluster: overview.map.cluster.to_string(),
        health: Health::Healthy,
        has_quorum: current.is_some(),
        problems: Vec::new(),
        profile: overview.map.wide.map(|profile| profile.to_string()),
        capacity: capacity(&disks, overview.map.wide),
        stored: buckets.as_ref().map(stored),
        tolerance: margins.map(tolerance),
        nodes: nodes.map(|(node, health)| node_status(node, health, &draining)).collect(),
        disks,
        jobs: jobs.map(|report| views::jobs(&report).jobs).unwrap_or_default(),
        removals: removals.unwrap_or_default(),
    };
    status.problems =
        problems::find(&status, audit.map_or(0, |audit| audit.durability.lost.objects));
    status.health = status.problems.first().map_or(Health::Healthy, |worst| worst.severity);
    Ok(status)
}

async fn node_health(services: Arc<Services>, _: Call, _: Empty) -> Result<NodeHealth, ApiError> {
    Ok(NodeHealth {
        node: services.node.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        metadata_mirrored: services.mirror.as_ref().is_some_and(Mirror::is_active),
        reasons: services.readiness.reasons(),
        remarks: services.readiness.remarks(),
    })
}

async fn traffic(
    services: Arc<Services>,
    _: Call,
    _: Empty,
) -> Result<Vec<TrafficSample>, ApiError> {
    let reports = ask_all(&services, &services.client.map(), &api::NODE_TRAFFIC).await;
    let by_process: BTreeMap<_, _> =
        reports.into_iter().flatten().map(|report| (report.process, report.samples)).collect();
    let mut sums = BTreeMap::<u64, TrafficSample>::new();
    for sample in by_process.into_values().flatten() {
        let sum = sums.entry(sample.at_ms).or_default();
        sum.at_ms = sample.at_ms;
        sum.requests += sample.requests;
        sum.errors += sample.errors;
        sum.written_bytes += sample.written_bytes;
        sum.read_bytes += sample.read_bytes;
    }
    Ok(sums.into_values().collect())
}

fn within<T, E>(
    services: &Services,
    timeout: Duration,
    request: impl Future<Output = Result<T, E>> + Send,
) -> impl Future<Output = Option<T>> {
    let request = Box::pin(request);
    async move { services.host.clock.timeout(timeout, request).await.ok()?.ok() }
}

/// Calls every node, in the order of their IDs.
async fn ask_all<R: DeserializeOwned>(
    services: &Services,
    map: &ClusterMap,
    operation: &Operation<Empty, R>,
) -> Vec<Result<R, ApiError>> {
    let ask = |node: &Node| {
        let api = services.member.beside(&node.address).api();
        async move {
            services
                .host
                .clock
                .timeout(NODE_TIMEOUT, api.call(operation, &Empty {}))
                .await
                .map_err(ApiError::unavailable)?
        }
    };
    join_all(map.nodes.values().map(ask)).await
}

fn node_status(
    info: NodeInfo,
    health: Result<NodeHealth, ApiError>,
    draining: &[String],
) -> NodeStatus {
    let NodeInfo { node, name, zone, roles, address, .. } = info;
    // Another node may have taken over the address.
    let online =
        health.as_ref().map_or_else(ApiError::is_unsupported, |health| health.node == node);
    let (draining, health) = (draining.contains(&node), health.ok().filter(|_| online));
    NodeStatus { node, name, zone, roles, address, online, draining, health }
}

fn capacity(disks: &[DiskInfo], profile: Option<Profile>) -> Capacity {
    let online = || disks.iter().filter(|disk| disk.free_bytes.is_some() && disk.state != "dead");
    let raw_free_bytes: u64 = online()
        .filter(|disk| !disk.state.starts_with("drain"))
        .filter_map(|disk| disk.free_bytes)
        .sum();
    let usable =
        |Profile { data, parity }| raw_free_bytes / u64::from(data + parity) * u64::from(data);
    Capacity {
        raw_bytes: online().map(|disk| disk.capacity_bytes).sum(),
        raw_used_bytes: online().filter_map(|disk| disk.shard_bytes).sum(),
        raw_free_bytes,
        usable_free_bytes: profile.map_or(0, usable),
    }
}

fn stored(BucketsReport { buckets, .. }: &BucketsReport) -> Stored {
    Stored {
        buckets: buckets.len(),
        objects: buckets.iter().map(|bucket| bucket.held.objects).sum(),
        bytes: buckets.iter().map(|bucket| bucket.held.bytes).sum(),
    }
}

pub(super) fn tolerance(Margins { disk, node, zone }: Margins) -> Tolerance {
    Tolerance { disks: disk.into(), nodes: node.into(), zones: zone.into() }
}
