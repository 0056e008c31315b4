//! Publishes audit results as gauges.

use super::durability::{DOMAINS, Margins};
use super::liveness::Liveness;
use super::report::AuditReport;
use super::stop::CanStop;
use ashlar_types::{ClusterMap, SlotSet};
use std::collections::BTreeSet;

/// Publishes all of a report.
pub(super) fn show(report: &AuditReport, map: &ClusterMap) {
    metrics::gauge!("ashlar_audit_unknown_shards").set(as_gauge(report.shards.unknown));
    metrics::gauge!("ashlar_audit_missing_shards").set(as_gauge(report.shards.missing));
    metrics::gauge!("ashlar_audit_stray_shards").set(as_gauge(report.strays));
    metrics::gauge!("ashlar_audit_unnamed_extents").set(as_gauge(report.unnamed));
    show_lost(report);
    show_margins(report, None);
    show_stops(report, map);
}

pub(super) fn show_lost(report: &AuditReport) {
    metrics::gauge!("ashlar_durability_lost_objects").set(as_gauge(report.durability.lost.objects));
}

/// Resets the counts. The per-node gauges stay: an empty report would declare every node safe to stop.
pub(super) fn withdraw() {
    show(&AuditReport::default(), &ClusterMap::default());
}

/// Publishes objects and bytes by fault tolerance. Objects above `limit` are counted at `limit`.
pub(super) fn show_margins(report: &AuditReport, limit: Option<Margins>) {
    for domain in DOMAINS {
        let limit = limit.map_or(i16::MAX, |limit| limit.of(domain));
        let name = format!("{domain:?}").to_lowercase();
        // empty classes too, or their gauges would keep their last value
        for margin in -1..=3 {
            let counts = report.durability.by_margin.get(&domain).into_iter().flatten();
            let (objects, bytes) = counts
                .filter(|(audited, _)| limit.min(**audited) == margin)
                .fold((0, 0), |sum, (_, count)| (sum.0 + count.objects, sum.1 + count.bytes));
            let labels = [("domain", name.clone()), ("margin", margin.to_string())];
            metrics::gauge!("ashlar_durability_objects", &labels).set(as_gauge(objects));
            metrics::gauge!("ashlar_durability_bytes", &labels).set(as_gauge(bytes));
        }
    }
}

/// Publishes the verdict of `ashlar node can-stop` for each node.
pub(super) fn show_stops(report: &AuditReport, map: &ClusterMap) {
    let answering = report.answered.iter().copied().collect();
    for &node in map.nodes.keys() {
        let unreadable = report.durability.unreadable_without(node).objects;
        metrics::gauge!("ashlar_node_stop_unreadable_objects", "node" => node.to_string())
            .set(as_gauge(unreadable));
        let can = CanStop::judge(report, map, &answering, node).can();
        metrics::gauge!("ashlar_node_can_stop", "node" => node.to_string())
            .set(f64::from(u8::from(can)));
    }
}

/// Publishes which nodes can stop when `report` is outdated, assuming that every group holds data unless it is known to be empty.
/// `now` is `None` when the root range is unreachable.
pub(super) fn estimate_stops(report: &AuditReport, map: &ClusterMap, now: Option<&Liveness<'_>>) {
    let without_majority = now.map(Liveness::needed_voters).unwrap_or_default();
    let metadata = AuditReport { without_majority, ..AuditReport::default() };
    let groups = map.groups.values().filter(|group| report.left_in(group) != Some(0));
    let needed: BTreeSet<_> = groups
        .filter_map(|group| Some(now?.needed_by(group, SlotSet::EMPTY, 0)))
        .flatten()
        .collect();
    for &node in map.nodes.keys() {
        let can = !needed.contains(&node)
            && now.is_some_and(|now| CanStop::judge(&metadata, map, &now.nodes, node).can());
        metrics::gauge!("ashlar_node_can_stop", "node" => node.to_string())
            .set(f64::from(u8::from(can)));
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is for people")]
fn as_gauge(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::audit::liveness::tests::{live, ranges};
    use crate::data::audit::{Count, Domain};
    use crate::fixture::{put_group, two_disk_nodes};
    use ashlar_types::Profile;

    #[test]
    fn a_failure_after_the_audit_lowers_the_gauges() {
        let (mut map, mut report) = (two_disk_nodes(&["a"; 5]), AuditReport::default());
        put_group(&mut map, Profile::RS_2_1, &[20, 30, 40]);
        report
            .durability
            .by_margin
            .insert(Domain::Node, [(1, Count { objects: 7, bytes: 9 })].into());
        let now = live(&map, &ranges(&[&[1, 2, 3]]), &[1, 2, 4, 5]);
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            show(&report, &map);
            estimate_stops(&report, &map, Some(&now));
            show_margins(&report, Some(now.weakest()));
        });
        let page = recorder.handle().render();
        for line in [
            r#"objects{domain="node",margin="0"} 7"#,
            r#"objects{domain="node",margin="1"} 0"#,
            r#"can_stop{node="node-1"} 0"#,
            r#"can_stop{node="node-4"} 0"#,
            r#"can_stop{node="node-5"} 1"#,
        ] {
            assert!(page.contains(line), "no {line} in {page}");
        }
    }
}
