//! Gathers the state of the cluster. Every source has a deadline and may be missing, because status matters most during
//! an outage.

mod devices;

use crate::api::all_nodes::ask_all;
use crate::api::key_protection;
use crate::api::metadata_space;
use crate::api::policy_review::PolicyReview;
use crate::api::problems;
use crate::api::quotas;
use crate::api::recovery::holds;
use crate::api::services::{Routes, Services};
use crate::api::uncounted_losses::{self, QuickAudit};
use crate::api::usage_totals::Totals;
use crate::api::voters;
use crate::api::{disk_health, history, sites, targets, usage};
use crate::operator::operations::{CheckStop, STOP_REPORT, StopReport};
use crate::operator::{Overview, removals, views};
use ashlar_admin::Call;
use ashlar_api::devices::DeviceClassStatus;
use ashlar_api::status::{
    self as api, Capacity, Health, NodeHealth, NodeStatus, Status, StatusDetails, Stored,
    Tolerance, TrafficSample,
};
use ashlar_api::targets::TargetInfo;
use ashlar_api::topology::{DiskInfo, NodeInfo};
use ashlar_api::{ApiError, Empty};
use ashlar_control::data::audit::{Assessment, CanStop, Margins};
use ashlar_control::ops::jobs;
use ashlar_types::{ClusterMap, NodeId, Profile};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longer than an election, and than the probes of unreachable nodes.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) fn add(routes: &mut Routes) {
    let (review, audit) = (Arc::<PolicyReview>::default(), QuickAudit::default());
    routes.add(&api::STATUS_DETAILS, move |services, _, _| {
        status(services, Arc::clone(&review), audit.clone())
    });
    routes.add(&api::NODE_HEALTH, node_health);
    routes.add(&STOP_REPORT, stop_report);
    routes.add(
        &devices::FORECAST,
        |services, _, _| async move { Ok(services.forecast.lock().clone()) },
    );
    routes.add(&api::TRAFFIC, traffic);
    routes.add(&api::NODE_TRAFFIC, |services, _, _| async move { Ok(services.traffic.report()) });
}

async fn status(
    services: Arc<Services>,
    review: Arc<PolicyReview>,
    audit: QuickAudit,
) -> Result<StatusDetails, ApiError> {
    Box::pin(disk_health::probe_briefly(&services)).await;
    let Report { mut status, mut device_classes, needs_audit, usage, full_accounts, .. } =
        Box::pin(gather(&services)).await;
    if needs_audit {
        let audited = async {
            audit.run(&services, &status).await.ok_or(())?;
            Ok::<_, ()>(Box::pin(gather(&services)).await.status)
        };
        let audited = within(&services, CLUSTER_TIMEOUT, audited).await;
        status = audited.unwrap_or(status);
    }
    if status.has_quorum {
        // Not part of `gather`, which also runs periodically for the metrics.
        let explained = history::space::explain(
            &services,
            &mut status.problems,
            &usage.buckets,
            &full_accounts,
        );
        let (_, _, notes) = tokio::join!(
            Box::pin(devices::add_forecast(&services, &mut device_classes)),
            within(&services, CLUSTER_TIMEOUT / 2, explained),
            review.notes(&services)
        );
        status.problems.extend(notes);
    }
    Ok(StatusDetails::new(status, device_classes))
}

/// The status, and the buckets and targets that it sums up.
pub(super) struct Report {
    pub(super) status: Status,
    pub(super) device_classes: Vec<DeviceClassStatus>,
    pub(super) usage: Arc<Totals>,
    pub(super) targets: Vec<TargetInfo>,
    full_accounts: Vec<quotas::FullAccount>,
    needs_audit: bool,
}

pub(super) async fn gather(services: &Services) -> Report {
    Box::pin(gather_for(services, Purpose::Request)).await
}

/// A request reads the repair index of every range. The periodic gauges leave idle ranges asleep.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Request,
    Gauges,
}

async fn assess(
    services: &Services,
    map: &ClusterMap,
    purpose: Purpose,
) -> anyhow::Result<Assessment> {
    let (auditor, replicas) = (&services.auditor, services.config.meta.replicas);
    match purpose {
        Purpose::Request => Box::pin(auditor.assess(map, replicas)).await,
        Purpose::Gauges => Box::pin(auditor.estimate(map, replicas)).await,
    }
}

pub(super) async fn gather_for(services: &Services, purpose: Purpose) -> Report {
    let client = &services.client;
    let current = within(services, CLUSTER_TIMEOUT, client.map_now()).await;
    let timeout = if current.is_some() { CLUSTER_TIMEOUT } else { Duration::ZERO };
    let map = match &current {
        Some(map) => ClusterMap::clone(map),
        None => ClusterMap::clone(&client.map()),
    };
    // This comes first, because it makes the nodes check their disks.
    let directory = services.auth.last_known();
    let (health, keys, targets) = futures::future::join3(
        ask_all(services, &map, &api::NODE_HEALTH),
        key_protection::gather(services, &map),
        Box::pin(targets::gather(services, &map, &directory, None)),
    )
    .await;
    let online: Vec<_> = map
        .nodes
        .values()
        .zip(&health)
        .filter(|(_, health)| health.is_ok())
        .map(|(node, _)| node.clone())
        .collect();
    let (pings, leaders, assessment, usage, jobs, removals, replicas, audit) = tokio::join!(
        Box::pin(client.ping_nodes(&map)),
        Box::pin(client.leaders_now()),
        within(services, timeout, assess(services, &map, purpose)),
        within(services, timeout, usage::cluster::count(services, online)),
        within(services, timeout, jobs::gather(client)),
        within(services, timeout, removals::progress(client)),
        within(services, timeout, client.replicas_now()),
        within(services, timeout, async {
            services.auditor.youngest_and_fingerprint().await.ok_or(())
        }),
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
        stored: usage.as_deref().map(stored),
        tolerance: assessment.as_ref().map(|found| tolerance(found.tolerance)),
        nodes: nodes.map(|(node, health)| node_status(node, health, &draining)).collect(),
        disks,
        jobs: jobs.map(|report| views::jobs(&report).jobs).unwrap_or_default(),
        removals: removals.unwrap_or_default(),
    };
    let is_unmet =
        |wanted: &Profile| overview.map.wide.is_some_and(|used| used.parity < wanted.parity);
    let now_ms = services.host.clock.wall_ms();
    let unreachable_objects = match (&assessment, &audit) {
        (Some(now), Some((report, Some(then)))) if now.agrees_with(report, *then) => {
            Some(report.durability.unreachable().objects)
        }
        _ => None,
    };
    let audit = audit.map(|(report, _)| report);
    let evidence = problems::Evidence {
        lost_objects: audit.as_ref().map_or(0, |report| report.durability.lost.objects),
        unreachable_objects,
        uncounted_losses: uncounted_losses::problem(&overview.map, audit.as_ref())
            .filter(|_| assessment.is_some() && unreachable_objects.is_none()),
        unmet_profile: services.config.profile().ok().flatten().filter(is_unmet),
        assessment,
        key_problem: key_protection::problem(&keys),
        target_problems: [
            sites::problems::find(services.sites.summary(), now_ms),
            targets::problems::find(&targets.targets, now_ms),
        ]
        .concat(),
    };
    if evidence.unreachable_objects > Some(0) {
        status.tolerance = Some(Tolerance { disks: -1, nodes: -1, zones: -1 });
    }
    status.problems = problems::find(&status, &evidence);
    let (policy, assessment) = (client.storage_policy(), evidence.assessment.as_ref());
    let device_classes = devices::classes(&mut status, &overview.map, &policy, assessment);
    metadata_space::report(&mut status, &overview.map, &leaders, replicas.as_ref());
    status.health = status.problems.first().map_or(Health::Healthy, |worst| worst.severity);
    if !targets.is_complete
        && !targets.targets.is_empty()
        && status.nodes.iter().all(|node| node.online)
    {
        status.problems.push(targets::problems::incomplete());
    }
    let usage = usage.unwrap_or_default();
    let exceeded = within(services, timeout / 2, quotas::exceeded(services, &usage)).await;
    let (notes, full_accounts) = exceeded.unwrap_or_default();
    status.problems.extend(notes);
    let notes = within(services, timeout / 2, holds::blocked_removals(client, &overview.map)).await;
    status.problems.extend(notes.unwrap_or_default());
    let note = voters::note(services, &overview.map, replicas.as_ref());
    status.problems.extend(within(services, timeout / 2, note).await.flatten());
    let needs_audit = match status.health {
        Health::Healthy => {
            unreachable_objects.is_none() && uncounted_losses::are_possible(&overview.map)
        }
        Health::Degraded => evidence.uncounted_losses.is_some(),
        Health::Critical => false,
    };
    Report { status, device_classes, usage, targets: targets.targets, full_accounts, needs_audit }
}

async fn stop_report(
    services: Arc<Services>,
    _: Call,
    request: CheckStop,
) -> Result<StopReport, ApiError> {
    let (node, age_max) = (NodeId(request.node), Duration::from_millis(request.age_ms));
    let map = services.client.map_now().await.map_err(ApiError::unavailable)?;
    if !map.nodes.contains_key(&node) {
        return Err(ApiError::not_found(format!("there is no {node}")));
    }
    Box::pin(disk_health::probe_all(&services, &map)).await;
    // This makes the nodes check their mounts.
    ask_all(&services, &map, &api::NODE_HEALTH).await;
    let checked = Box::pin(services.auditor.can_stop(node, age_max)).await;
    let (CanStop { refusals, remarks, .. }, audit) = checked.map_err(ApiError::unavailable)?;
    Ok(StopReport { refusals, remarks, audit })
}

async fn node_health(services: Arc<Services>, _: Call, _: Empty) -> Result<NodeHealth, ApiError> {
    if let Some(data) = &services.data {
        data.look_at_disks().await;
    }
    Ok(NodeHealth {
        node: services.node.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        metadata_mirrored: services.copies.as_ref().is_some_and(|copies| copies.count() > 1),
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

pub(crate) fn capacity(disks: &[DiskInfo], profile: Option<Profile>) -> Capacity {
    let online = || disks.iter().filter(|disk| disk.free_bytes.is_some() && disk.state != "dead");
    let writable = online().filter(|disk| !disk.state.starts_with("drain"));
    let free: Vec<u64> = writable.filter_map(|disk| disk.free_bytes).collect();
    let raw_free_bytes = free.iter().sum();
    Capacity {
        raw_bytes: online().map(|disk| disk.capacity_bytes).sum(),
        raw_used_bytes: online().filter_map(|disk| disk.shard_bytes).sum(),
        raw_free_bytes,
        usable_free_bytes: profile.map_or(0, |profile| usable_bytes(free, profile)),
    }
}

/// A disk takes at most one shard of an extent, so the emptiest disks may never fill.
fn usable_bytes(mut free: Vec<u64>, Profile { data, parity }: Profile) -> u64 {
    free.sort_unstable();
    let width = free.len().min(usize::from(data + parity));
    let without = |emptiest: usize| {
        free[..free.len() - emptiest].iter().sum::<u64>() / (width - emptiest) as u64
    };
    (0..width).map(without).min().unwrap_or(0) * u64::from(data)
}

fn stored(Totals { buckets, all, .. }: &Totals) -> Stored {
    Stored { buckets: buckets.len(), objects: all.objects, bytes: all.bytes }
}

pub(super) fn tolerance(Margins { disk, node, zone }: Margins) -> Tolerance {
    Tolerance { disks: disk.into(), nodes: node.into(), zones: zone.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_that_no_other_disk_can_match_is_not_usable() {
        let mirrored = Profile { data: 1, parity: 1 };
        assert_eq!(usable_bytes(vec![1000, 1], mirrored), 1);
        assert_eq!(usable_bytes(vec![1000, 30, 20], mirrored), 50);
        assert_eq!(usable_bytes(vec![100; 12], Profile::RS_4_2), 800);
    }
}
