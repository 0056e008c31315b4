//! The metrics reference, generated from the help that `/metrics` serves.

use super::page::{assert_current, item, repository, sources};
use ashlar_admin::metric_help;
use std::collections::BTreeSet;

const INTRODUCTION: &str = "\
# Metrics reference

Each node serves `/metrics` on its admin port in the Prometheus text format. A metric appears once it has a value.
Nodes that share a process (`ashlar demo` without `--processes`) share their metrics. The *root leader* is the node
that leads the root range; `ashlar range ls` shows it.

Each node also keeps 24 hours of its main series at one-minute resolution, at `/api/v1/history?series=NAME`.
An unknown name returns the list of available series.

Labels are in braces. Only the root leader reports the metrics marked *leader*.

";

const BY_LEADER: &str = " Reported by the root leader.";

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for metric in metric_help() {
        let name = match metric.labels.replace(", ", ",") {
            labels if labels.is_empty() => metric.name.to_owned(),
            labels => format!("{}{{{labels}}}", metric.name),
        };
        let reporter = if metric.help.contains(BY_LEADER) { "leader" } else { "" };
        page += &item(&name, &[metric.kind, reporter], &metric.help.replace(BY_LEADER, ""));
    }
    assert_current("metrics.md", &page);
}

#[test]
fn exactly_the_metrics_in_the_code_are_described() {
    let code = sources(&repository().join("crates"));
    let mut used = BTreeSet::new();
    for kind in ["counter", "gauge", "histogram"] {
        let call = format!("{kind}!(");
        let names = code
            .split(&call)
            .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
        used.extend(names.map(|name| [kind, name]));
    }
    // a histogram without buckets is exported as a summary
    let described = metric_help()
        .map(|metric| {
            [if metric.kind == "summary" { "histogram" } else { metric.kind }, metric.name]
        })
        .collect();
    let wrong: Vec<_> = used.symmetric_difference(&described).collect();
    assert!(wrong.is_empty(), "add or remove in crates/admin/src/metrics.txt: {wrong:?}");
}
