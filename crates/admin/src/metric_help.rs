//! The description of every metric, read from `metrics.txt`.

use metrics::Recorder;

/// The description of one metric.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct MetricHelp {
    /// The name on `/metrics`.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: &'static str,
    /// Label names, separated by commas.
    pub labels: &'static str,
    /// The help text.
    pub help: &'static str,
}

/// All metrics that a node can export.
pub fn metric_help() -> impl Iterator<Item = MetricHelp> {
    let rows = include_str!("metrics.txt").lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| {
        let mut cells = row.splitn(4, '|').map(str::trim);
        let (name, kind) = (cells.next()?, cells.next()?);
        Some(MetricHelp { name, kind, labels: cells.next()?, help: cells.next()? })
    })
}

/// Registers the help texts.
pub(crate) fn describe_all(recorder: &impl Recorder) {
    for MetricHelp { name, kind, help, .. } in metric_help() {
        match kind {
            "counter" => recorder.describe_counter(name.into(), None, help.into()),
            "gauge" => recorder.describe_gauge(name.into(), None, help.into()),
            _ => recorder.describe_histogram(name.into(), None, help.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_page_has_help_for_every_type_of_metric() {
        let handle = crate::install_recorder();
        metrics::counter!("ashlar_gc_extents_total").increment(1);
        metrics::gauge!("ashlar_moves_running").set(1.0);
        metrics::histogram!("ashlar_wal_sync_seconds").record(1.0);
        metrics::histogram!("ashlar_wal_batch_records").record(1.0);
        let page = handle.render();
        let described =
            super::metric_help().filter(|super::MetricHelp { name, kind, help, .. }| {
                page.contains(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"))
            });
        let kinds: std::collections::BTreeSet<_> = described.map(|metric| metric.kind).collect();
        assert_eq!(kinds, ["counter", "gauge", "histogram", "summary"].into(), "{page}");
    }
}
