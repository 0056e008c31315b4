//! Summaries never understate the work, and ordinary writes leave them alone.

use super::merge::{merge, split};
use super::support::*;
use super::workload::{ENTRIES, Workload};
use crate::RangeReader;
use crate::key::family;
use crate::lifecycle::scanned;
use ashlar_types::lifecycle::{Due, Lifecycle, Noncurrent, Rule, VersionPlace};
use ashlar_types::summary::*;
use ashlar_types::*;

pub(super) fn step(scan: u64, step: ScanStep) -> RangeOp {
    RangeOp::Summary(Box::new(SummaryOp { bucket: BUCKET, scan, step }))
}

fn start_lifecycle(rules: Option<Lifecycle>) -> RangeOp {
    step(1, ScanStep::StartLifecycle { keys: descriptor().interval, digest: 9, rules })
}

fn rules(rule: Rule) -> Lifecycle {
    Lifecycle { day_ms: 1, minimum_size: None, rules: vec![Rule { enabled: true, ..rule }] }
}

/// Both kinds of scan, for the recorded log.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    vec![
        step(1, ScanStep::StartStorage),
        start_lifecycle(None),
        put_op("a", 1, Content { tail: "abc".into(), ..extents(1..2, 5) }),
        step(1, ScanStep::EndStorage(StorageSummary::default())),
        step(1, ScanStep::EndLifecycle(8)),
        put_op("b", 2, inline("longer")),
    ]
}

pub(super) fn ask(rows: &Rows, range: u64, query: SummaryQuery) -> SummaryAnswer {
    let reader = RangeReader::open(rows, RangeId(range)).unwrap().unwrap();
    match reader.query(&RangeQuery::Summary(Box::new(query))).unwrap() {
        RangeAnswer::Summary(answer) => answer,
        other => panic!("{other:?}"),
    }
}

fn due_ms(rows: &Rows, range: u64) -> u64 {
    match ask(rows, range, SummaryQuery::Lifecycle(BUCKET, 9)) {
        SummaryAnswer::Lifecycle(due_ms) => due_ms,
        other => panic!("{other:?}"),
    }
}

fn stored(range: &Replicas) -> Vec<(Vec<u8>, Vec<u8>)> {
    range.rows.of(family::SUMMARY).map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[test]
fn summary_rows_need_their_apply_version_and_keep_their_bytes() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges - 1);
    assert_eq!(range.duty(step(1, ScanStep::StartStorage)), Outcome::Refused(Refusal::Unsupported));
    range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
    range.duty(step(1, ScanStep::StartStorage));
    range.duty(start_lifecycle(None));
    range.send(put_op("a", 1, Content { tail: "abc".into(), ..extents(1..2, 5) }));
    range.duty(step(1, ScanStep::EndStorage(StorageSummary::default())));
    range.duty(step(1, ScanStep::EndLifecycle(8)));
    let key = |kind: u8| [&b"S\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x07"[..], &[kind]].concat();
    let storage = vec![1, 1, 1, 0, 0, 0, 1, 0, 4, 2, 5, 5, 0, 3];
    let expected = [(key(0), storage), (key(1), vec![1, 1, 9, 8, 0, 0])];
    assert_eq!(stored(&range), expected);
    range.send(put_op("b", 2, extents(2..3, 5)));
    assert_eq!(stored(&range), expected, "a similar write changes nothing");
}

#[test]
fn the_end_of_an_overtaken_scan_is_ignored() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    range.duty(step(1, ScanStep::StartStorage));
    range.send(put_op("a", 1, inline("abc")));
    range.duty(step(2, ScanStep::StartStorage));
    range.duty(step(1, ScanStep::EndStorage(StorageSummary::default())));
    let unknown = SummaryAnswer::Storage(vec![(BUCKET, None, StorageSummary::default())]);
    assert_eq!(ask(&range.rows, 1, SummaryQuery::Storage), unknown);
}

#[test]
fn a_split_copies_a_summary_and_a_merge_drops_it() {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    range.duty(start_lifecycle(Some(rules(Rule {
        abort_uploads_days: Some(2),
        ..Rule::default()
    }))));
    range.duty(step(1, ScanStep::EndLifecycle(50)));
    split(&mut range, RangeId(1), RangeId(2), "m");
    range.send(create_upload("a", 1));
    assert_eq!([1, 2].map(|id| due_ms(&range.rows, id)), [7, 50]);
    merge(&mut range);
    range.duty(step(1, ScanStep::EndLifecycle(50)));
    assert_eq!(due_ms(&range.rows, 1), 0);
}

/// What a scan of all versions finds.
fn exact_due_ms(log: &Workload, rules: &Lifecycle) -> u64 {
    let mut times = Vec::new();
    for key in ["a", "a\0", "b"] {
        let versions: Vec<_> = log.versions(key).iter().map(scanned).collect();
        let current = versions.first().filter(|it| it.etag.is_some() || versions.len() == 1);
        times.extend(current.map(|it| rules.due_ms(key.as_bytes(), 0, it, VersionPlace::Current)));
        for (newer, pair) in (0..).zip(versions.windows(2)) {
            let place = VersionPlace::Noncurrent { replaced_ms: pair[0].modified_ms, newer };
            times.push(rules.due_ms(key.as_bytes(), 0, &pair[1], place));
        }
    }
    times.into_iter().min().unwrap_or(u64::MAX)
}

#[test]
fn no_operation_makes_an_action_due_before_the_summary_says() {
    let noncurrent = |days, keep| Rule {
        noncurrent_expiration: Some(Noncurrent { days, keep }),
        ..Rule::default()
    };
    let all = [
        Rule { expiration: Some(Due::Days(3)), ..Rule::default() },
        Rule { transitions: vec![(Due::Days(3), "GLACIER".into())], ..Rule::default() },
        Rule { expired_markers: Some(true), ..Rule::default() },
        noncurrent(Some(3), None),
        noncurrent(None, Some(2)),
        noncurrent(None, Some(4)),
    ];
    let mut lowered = 0;
    for (seed, lifecycle) in (0..).zip(all.map(rules)) {
        let mut log = Workload::new(SCALE_VERSIONS.ranges, seed);
        for _ in 0..ENTRIES {
            let before_ms = exact_due_ms(&log, &lifecycle);
            let mut ops = vec![
                start_lifecycle(Some(lifecycle.clone())),
                step(1, ScanStep::EndLifecycle(before_ms)),
            ];
            ops.extend(log.next_ops());
            log.apply(ops);
            let after_ms = exact_due_ms(&log, &lifecycle);
            assert!(due_ms(&log.rows, 1) <= after_ms, "{lifecycle:?}");
            lowered += u32::from(after_ms < before_ms);
        }
    }
    assert!(lowered >= 5);
}
