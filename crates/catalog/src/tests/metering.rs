//! Usage totals. `Roots` reloads the root from its rows before every entry.

use super::format::is_kept;
use super::root::{Roots, done};
use ashlar_types::metering::*;
use ashlar_types::*;

fn rows(reads: u64, stored_bytes: u64) -> UsageRows {
    [((9, "a".to_owned()), DailyUsage { reads, stored_bytes, ..DailyUsage::default() })].into()
}

fn report(node: u64, incarnation: u64, sequence: u64) -> RootOp {
    let sender = Some((NodeId(node), ReportNumber { incarnation, sequence }));
    RootOp::RecordUsage(UsageReport { sender, rows: rows(1, 0) })
}

#[test]
fn repeated_and_late_reports_count_once_and_samples_keep_the_peak() {
    let mut roots = Roots::bootstrapped();
    let sample = |bytes| RootOp::RecordUsage(UsageReport { sender: None, rows: rows(0, bytes) });
    let reports =
        [report(1, 1, 5), report(1, 1, 5), report(1, 2, 1), report(1, 1, 5), report(2, 1, 1)];
    for op in reports.into_iter().chain([sample(70), sample(20)]) {
        assert_eq!(roots.send(op), done());
    }
    let after =
        |account: &str| roots.root.query(&RootQuery::DailyUsage { after: (9, account.to_owned()) });
    assert_eq!(after(""), RootAnswer::DailyUsage(rows(3, 70)));
    assert_eq!(after("a"), RootAnswer::DailyUsage(UsageRows::new()));
}

#[test]
fn bytes_of_usage() {
    let usage = DailyUsage {
        reads: 1,
        writes: 2,
        throttled: 3,
        uploaded_bytes: 4,
        downloaded_bytes: 5,
        stored_bytes: 6,
    };
    is_kept(&usage, "01010203040506");
    is_kept(&RootCommand { nonce: 7, op: report(1, 2, 3) }, "01072c0101020301090161010000000000");
}
