//! The Prometheus page, and the few series of it that the node's own history keeps.

use ashlar_types::NodeId;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use std::sync::OnceLock;

/// From a group commit on a fast disk to a request that waits for a dead node.
const SECONDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The series that the history keeps: each the sum over its labels.
pub(crate) const MAIN_SERIES: [&str; 8] = [
    "ashlar_s3_requests_total",
    "ashlar_shard_bytes_total",
    "ashlar_store_written_bytes_total",
    "ashlar_wal_syncs_total",
    "ashlar_store_syncs_total",
    "ashlar_raft_proposals_total",
    "ashlar_client_decoded_cells_total",
    "ashlar_client_hedged_reads_total",
];

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
/// The rendered cluster gauges, and the node of this process that published them.
static CLUSTER_GAUGES: Mutex<Option<(NodeId, String)>> = Mutex::new(None);

/// Replaces the cluster gauges with those that `record` sets. The process's recorder cannot drop a series, so it would
/// keep deleted buckets and the figures of a former leader.
pub fn publish_cluster_gauges(node: NodeId, record: impl FnOnce()) {
    let recorder = PrometheusBuilder::new().build_recorder();
    crate::metric_help::describe_all(&recorder);
    metrics::with_local_recorder(&recorder, record);
    *CLUSTER_GAUGES.lock() = Some((node, recorder.handle().render()));
}

/// Removes the cluster gauges, if `node` published them.
pub fn withdraw_cluster_gauges(node: NodeId) {
    CLUSTER_GAUGES.lock().take_if(|(publisher, _)| *publisher == node);
}

/// All metrics of this process, in Prometheus's text format.
pub fn render_metrics() -> String {
    install_recorder().render() + &cluster_gauges()
}

pub(crate) fn cluster_gauges() -> String {
    CLUSTER_GAUGES.lock().as_ref().map(|(_, page)| page.clone()).unwrap_or_default()
}

/// The recorder of this process, installed by the first caller. All nodes of a process share it.
pub fn install_recorder() -> PrometheusHandle {
    let install = || {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)
            .expect("a constant list of buckets that is not empty");
        let recorder = builder.build_recorder();
        crate::metric_help::describe_all(&recorder);
        let handle = recorder.handle();
        // another recorder can only be there where a test has installed its own: then the page stays empty
        if metrics::set_global_recorder(recorder).is_err() {
            tracing::warn!("another metrics recorder was installed first: /metrics stays empty");
        }
        handle
    };
    HANDLE.get_or_init(install).clone()
}

/// The sum of a series over its labels; `None`: nothing was counted yet.
pub(crate) fn sum(page: &str, name: &str) -> Option<f64> {
    sum_where(page, name, "")
}

/// The sum over the series whose labels contain the text `labels`.
pub(crate) fn sum_where(page: &str, name: &str, labels: &str) -> Option<f64> {
    let value = |line: &str| {
        let rest = line.strip_prefix(name).filter(|rest| rest.contains(labels))?;
        (rest.starts_with(' ') || rest.starts_with('{')).then_some(())?;
        rest.rsplit(' ').next()?.parse::<f64>().ok()
    };
    page.lines().filter_map(value).fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_gauges_disappear_with_their_subject_or_publisher() {
        for (node, bucket) in [(1, "deleted"), (2, "current")] {
            publish_cluster_gauges(NodeId(node), || {
                metrics::gauge!("ashlar_bucket_bytes", "bucket" => bucket).set(5.0);
            });
        }
        withdraw_cluster_gauges(NodeId(1));
        assert_eq!(sum(&cluster_gauges(), "ashlar_bucket_bytes"), Some(5.0));
        withdraw_cluster_gauges(NodeId(2));
        assert_eq!(cluster_gauges(), "");
    }

    #[test]
    fn a_series_is_summed_over_its_labels_and_not_over_its_neighbours() {
        let page = "# TYPE a counter\na{op=\"put\"} 2\na{op=\"get\"} 3.5\na_seconds 9\nab 1\n";
        assert_eq!(sum(page, "a"), Some(5.5));
        assert_eq!(sum(page, "missing"), None);
    }
}
