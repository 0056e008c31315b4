//! The log of changes. A page covers three rows in these tests.

use super::changes;
use super::fixture::*;
use crate::tests::feed::{LEFT, RIGHT};
use crate::tests::merge::split;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::history::*;
use ashlar_types::lifecycle::{LifecycleBatch, Scanned};
use ashlar_types::*;

fn of_prefix(prefix: &str) -> Log {
    Log::new(BUCKET, Selection::Prefix(prefix.into()))
}

fn lines(bucket: &Fixture, log: Log) -> Vec<String> {
    let line = |it: KeyChange| {
        let principal = it.principal.as_deref().unwrap_or("-");
        format!("{} {} {:?} {principal}", it.key.escape_ascii(), it.time_ms, it.action)
    };
    changes(&bucket.range, log).into_iter().map(line).collect()
}

#[test]
fn every_change_is_listed_once_with_its_author() {
    let mut bucket = Fixture::new(Versioning::On);
    let first = bucket.put(1);
    for time_ms in 2..5 {
        bucket.send(time_ms, tag(&time_ms.to_string()));
    }
    let RangeOp::Attributed(mut requester, op) = request(5, delete_version("k", first)).op else {
        panic!("no requester")
    };
    requester.principal = "bob".into();
    bucket.range.send(RangeOp::Attributed(requester, op));
    bucket.restore(6, 1);
    let ObjectAnswer { version, attributes, .. } = bucket.current();
    let scanned =
        Scanned { version: version.unwrap(), modified_ms: 6, etag: Some(etag(1)), attributes };
    let actions = vec![("k".into(), lifecycle::Action::Expire(scanned))];
    bucket.range.duty(RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms: 2000, actions }));
    let expected = [
        "k 2000 Marked lifecycle",
        "k 6 Restored ann",
        "k 5 Removed bob",
        "k 4 Edited(Tags) ann",
        "k 3 Edited(Tags) ann",
        "k 2 Edited(Tags) ann",
        "k 1 Written ann",
    ];
    let mut log = of_prefix("");
    assert_eq!(lines(&bucket, log.clone()), expected);
    log.times_ms = 3..=5;
    assert_eq!(lines(&bucket, log), expected[2..5]);
}

#[test]
fn a_log_has_the_selected_keys_of_all_ranges() {
    let mut bucket = Fixture::new(Versioning::Off);
    let keys = ["a", "d", "d1", "d2", "d3", "d4", "d5", "z"];
    for key in keys {
        bucket.send(1, put_op(key, 1, inline("")));
        bucket.send(2, delete(key, WriteCondition::Always));
    }
    split(&mut bucket.range, LEFT, RIGHT, "d2");
    let expected = keys.map(|key| [format!("{key} 2 Removed ann"), format!("{key} 1 Written ann")]);
    assert_eq!(lines(&bucket, of_prefix("d")), expected[1..7].concat());
    assert_eq!(lines(&bucket, Log::new(BUCKET, Selection::Key("d".into()))), expected[1]);
}

#[test]
fn an_overwrite_from_before_the_upgrade_is_no_removal_at_the_start_of_a_page() {
    let mut bucket = Fixture::before_upgrade(Versioning::Off);
    bucket.put(1);
    bucket.send(2, delete_key());
    for mark in 3..9 {
        bucket.put(mark);
    }
    bucket.upgrade();
    let line =
        |time_ms| format!("k {time_ms} {} -", if time_ms == 2 { "Removed" } else { "Written" });
    assert_eq!(lines(&bucket, of_prefix("")), Vec::from_iter((1..9).rev().map(line)));
}
