//! Decides whether the report of an earlier audit can answer a request.
//!
//! No report is reused after membership or liveness has changed. Beyond that the rule depends on the cost of a new audit: on a
//! large cluster it takes hours, and slots move and ranges split all the time.

use super::liveness::Liveness;
use super::report::{AuditReport, ShardCounts};
use std::time::Duration;

/// A report stays recent for this multiple of the time that its audit took.
const AGE_FACTOR: u32 = 8;
/// An operator can wait this long for a new audit.
const QUICK_MS: u64 = 10_000;

pub(super) fn is_quick(report: &AuditReport) -> bool {
    report.took_ms <= QUICK_MS
}

/// The fingerprint of those parts of the cluster state whose change makes `report` outdated.
pub(super) fn fingerprint(report: &AuditReport, [without_placement, with]: [u64; 2]) -> u64 {
    if is_quick(report) { with } else { without_placement }
}

/// Whether `report`, made under the fingerprint `then`, still describes the cluster.
pub(super) fn is_current(report: &AuditReport, then: u64, now: &Liveness<'_>) -> bool {
    then == now.fingerprint(is_quick(report))
}

/// Whether repair or re-encoding is about to change the figures, and a new audit is cheap.
pub(super) fn is_transient(report: &AuditReport) -> bool {
    let ShardCounts { found: _, missing, lost, damaged, unknown } = report.shards;
    let to_recode: u64 = report.closed.values().sum();
    is_quick(report) && missing + lost + damaged + unknown + to_recode > 0
}

/// Whether `report` is young enough. An `age_max` of zero always demands a new audit.
pub(super) fn is_recent(report: &AuditReport, age_max: Duration) -> bool {
    let by_cost = Duration::from_millis(report.took_ms).saturating_mul(AGE_FACTOR);
    !age_max.is_zero() && Duration::from_millis(report.age_ms) <= age_max.max(by_cost)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// L1: otherwise `can-stop` would be unusable on a cluster whose audit takes hours.
    #[test]
    fn l1_a_report_may_be_older_where_a_new_one_takes_long() {
        let seconds = Duration::from_secs;
        let is_recent = |took_s: u64, age_s: u64, age_max| {
            let (took_ms, age_ms) = (took_s * 1000, age_s * 1000);
            is_recent(&AuditReport { took_ms, age_ms, ..AuditReport::default() }, age_max)
        };
        assert!(is_recent(10, 600, seconds(600)) && !is_recent(10, 601, seconds(600)));
        assert!(is_recent(4 * 3600, 28 * 3600, seconds(600)), "that of yesterday");
        assert!(!is_recent(4 * 3600, 40 * 3600, seconds(600)));
        assert!(!is_recent(4 * 3600, 0, Duration::ZERO), "all is counted now");
    }
}
