//! Publishes the status report as metrics, on the root leader.

use crate::api::services::Services;
use crate::api::status::{Purpose, Report, gather_for};
use ashlar_admin::{publish_cluster_gauges, withdraw_cluster_gauges};
use ashlar_api::devices::DeviceClassStatus;
use ashlar_api::status::{Capacity, Health, Status};
use ashlar_api::targets::TargetInfo;
use ashlar_control::ops::bucket_usage::BucketUsage;
use ashlar_control::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_flow::site::Summary;
use ashlar_host::Monotonic;
use metrics::gauge;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// If a report is slow, the next one waits so many times as long.
const REST_FACTOR: u32 = 10;
const GROWTH_WINDOW: Duration = Duration::from_secs(6 * 3600);
const GROWTH_WINDOW_MIN: Duration = Duration::from_secs(600);

pub(crate) struct ClusterGauges(pub(crate) Arc<Services>);

impl Worker for ClusterGauges {
    /// For the cluster, under an empty name, and for each device class.
    type State = BTreeMap<String, Growth>;
    const NAME: &'static str = "cluster gauges";
    const SCOPE: Scope = Scope::RootLeader;

    fn schedule(&self) -> Schedule {
        Schedule::every(LEADER_CHECK_INTERVAL)
    }

    async fn step(&mut self, growth: &mut Self::State, step: Step) -> anyhow::Result<Next> {
        let Services { node, config, host, readiness, .. } = &*self.0;
        if growth.is_empty() && !readiness.is_ready() && step.now - step.since < REFRESH_INTERVAL {
            return Ok(Next::Regular);
        }
        let Report { status, device_classes, usage, targets, .. } =
            Box::pin(gather_for(&self.0, Purpose::Gauges)).await;
        let mut until_full = |name: &str, capacity| {
            growth.entry(name.to_owned()).or_default().seconds_until_full(step.now, capacity)
        };
        let all_until_full = until_full("", &status.capacity);
        let classes = device_classes.iter().map(|it| (it, until_full(&it.device, &it.capacity)));
        let classes = Vec::from_iter(classes);
        let finite = classes.iter().filter_map(|(class, seconds)| {
            Some((class.device.clone(), Duration::try_from_secs_f64(*seconds).ok()?.as_secs()))
        });
        *self.0.forecast.lock() = finite.collect();
        publish_cluster_gauges(*node, || {
            record_health(&status);
            record_space(&status);
            record_buckets(&usage.largest);
            record_targets(targets, config.admin.bucket_metrics_max);
            if let Some(site) = self.0.sites.summary() {
                record_site(&site, host.clock.wall_ms());
            }
            gauge!("ashlar_cluster_until_full_seconds").set(all_until_full);
            classes.iter().for_each(|(class, seconds)| record_class(class, *seconds));
        });
        Ok(Next::After(REFRESH_INTERVAL.max((host.clock.now() - step.now) * REST_FACTOR)))
    }

    fn step_down(&mut self, _: Self::State) -> Next {
        self.0.forecast.lock().clear();
        withdraw_cluster_gauges(self.0.node);
        Next::Regular
    }
}

/// Recent samples of the capacity, oldest first.
#[derive(Default)]
pub(crate) struct Growth(VecDeque<(Monotonic, Capacity)>);

impl Growth {
    /// Adds a sample. Growth is measured in shard bytes, because preallocation and drains make the free space jump.
    fn seconds_until_full(&mut self, now: Monotonic, capacity: &Capacity) -> f64 {
        self.0
            .retain(|(at, old)| now - *at <= GROWTH_WINDOW && old.raw_bytes == capacity.raw_bytes);
        self.0.push_back((now, capacity.clone()));
        let (since, first) = &self.0[0];
        let (span, grown) =
            (now - *since, capacity.raw_used_bytes.saturating_sub(first.raw_used_bytes));
        if grown == 0 || span < GROWTH_WINDOW_MIN {
            return f64::INFINITY;
        }
        float(capacity.raw_free_bytes) / float(grown) * span.as_secs_f64()
    }
}

fn record_health(status: &Status) {
    gauge!("ashlar_cluster_health").set(match status.health {
        Health::Healthy => 0.0,
        Health::Degraded => 1.0,
        Health::Critical => 2.0,
    });
    let Some(tolerance) = &status.tolerance else { return };
    for (domain, failures) in
        [("disk", tolerance.disks), ("node", tolerance.nodes), ("zone", tolerance.zones)]
    {
        gauge!("ashlar_cluster_fault_tolerance", "domain" => domain).set(float(failures));
    }
}

fn record_space(Status { capacity, stored, disks, .. }: &Status) {
    gauge!("ashlar_cluster_capacity_bytes").set(float(capacity.raw_bytes));
    gauge!("ashlar_cluster_used_bytes").set(float(capacity.raw_used_bytes));
    gauge!("ashlar_cluster_free_bytes").set(float(capacity.raw_free_bytes));
    gauge!("ashlar_cluster_usable_free_bytes").set(float(capacity.usable_free_bytes));
    if let Some(stored) = stored {
        gauge!("ashlar_cluster_buckets").set(float(stored.buckets as u64));
        gauge!("ashlar_cluster_objects").set(float(stored.objects));
        gauge!("ashlar_cluster_stored_bytes").set(float(stored.bytes));
    }
    for disk in disks {
        let Some(free_bytes) = disk.free_bytes else { continue };
        let labels = [("node", disk.node.clone()), ("disk", disk.disk.clone())];
        gauge!("ashlar_disk_capacity_bytes", &labels).set(float(disk.capacity_bytes));
        gauge!("ashlar_disk_free_bytes", &labels).set(float(free_bytes));
    }
}

fn record_class(class: &DeviceClassStatus, seconds_until_full: f64) {
    let (labels, capacity) = ([("device", class.device.clone())], &class.capacity);
    gauge!("ashlar_device_capacity_bytes", &labels).set(float(capacity.raw_bytes));
    gauge!("ashlar_device_free_bytes", &labels).set(float(capacity.raw_free_bytes));
    gauge!("ashlar_device_until_full_seconds", &labels).set(seconds_until_full);
    let Some(tolerance) = &class.tolerance else { return };
    for (domain, failures) in
        [("disk", tolerance.disks), ("node", tolerance.nodes), ("zone", tolerance.zones)]
    {
        gauge!("ashlar_device_fault_tolerance", "device" => class.device.clone(), "domain" => domain)
            .set(float(failures));
    }
}

fn record_buckets(buckets: &[BucketUsage]) {
    for bucket in buckets {
        let labels = [("bucket", bucket.name.as_str().to_owned())];
        gauge!("ashlar_bucket_bytes", &labels).set(float(bucket.held.bytes));
        gauge!("ashlar_bucket_objects", &labels).set(float(bucket.held.objects));
        if let Some(limit) = bucket.limit {
            gauge!("ashlar_bucket_quota_bytes", &labels).set(float(limit));
        }
    }
}

/// The names that tenants have chosen are revealed only if those of buckets are.
fn record_targets(mut targets: Vec<TargetInfo>, tenant_count_max: usize) {
    let count = targets
        .iter()
        .filter(|one| one.is_operator_target)
        .count()
        .saturating_add(tenant_count_max);
    targets.sort_by_key(|one| {
        Reverse((one.is_operator_target, one.backlog.last_loss_ms, one.backlog.lag_ms))
    });
    for TargetInfo { account, name, backlog, .. } in targets.into_iter().take(count) {
        let labels = [("account", account), ("target", name)];
        gauge!("ashlar_target_backlog_events", &labels).set(float(backlog.events));
        gauge!("ashlar_target_refused_events", &labels).set(float(backlog.refused_events));
        gauge!("ashlar_target_lag_seconds", &labels).set(float(backlog.lag_ms) / 1000.0);
        gauge!("ashlar_target_failing", &labels).set(u8::from(backlog.is_failing));
        gauge!("ashlar_target_lost_events", &labels).set(float(backlog.lost_events));
        gauge!("ashlar_target_last_loss_timestamp_seconds", &labels)
            .set(float(backlog.last_loss_ms.unwrap_or(0) / 1000));
    }
}

fn record_site(site: &Summary, now_ms: u64) {
    let failing_ms =
        site.failure.as_ref().map_or(0, |(since_ms, _)| now_ms.saturating_sub(*since_ms));
    gauge!("ashlar_site_primary").set(u8::from(site.is_primary));
    gauge!("ashlar_site_term").set(float(site.term));
    gauge!("ashlar_site_failing_seconds").set(float(failing_ms) / 1000.0);
    gauge!("ashlar_site_conflicts").set(float(site.conflicts.len() as u64));
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floating point")]
fn float(value: impl Into<i128>) -> f64 {
    value.into() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_follows_recent_growth_on_the_same_disks() {
        let mut growth = Growth::default();
        let mut hours_left = |minutes: u64, raw_used_bytes, raw_bytes| {
            let raw_free_bytes = raw_bytes - raw_used_bytes;
            let capacity =
                Capacity { raw_bytes, raw_used_bytes, raw_free_bytes, usable_free_bytes: 0 };
            growth.seconds_until_full(Monotonic(Duration::from_secs(minutes * 60)), &capacity)
                / 3600.0
        };
        assert_eq!([hours_left(0, 0, 100), hours_left(1, 5, 100)], [f64::INFINITY; 2]);
        assert_eq!(hours_left(60, 10, 100), 9.0);
        assert_eq!(hours_left(420, 10, 100), f64::INFINITY, "no growth for six hours");
        assert_eq!(hours_left(480, 50, 200), f64::INFINITY, "a disk has returned with its data");
    }
}
