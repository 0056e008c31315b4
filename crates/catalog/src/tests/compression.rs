//! The bytes that compression saves, and the mark of an incompressible extent.

use super::merge::split;
use super::support::*;
use super::workload::{ENTRIES, Workload};
use ashlar_types::*;

fn owner(key: &str, mark: u8) -> ExtentOwner {
    ExtentOwner::Object { at: at(key), object: ObjectId(mark.into()) }
}

fn put_compressed(key: &str, mark: u8, stored: u64) -> RangeOp {
    let extents = vec![compressed(extent(mark.into(), 100, &[]), stored)];
    put_op(key, mark, Content { extents, ..Content::default() })
}

fn mark(seen: Extent) -> RangeOp {
    RangeOp::MarkIncompressible(Box::new((owner("b", 2), seen)))
}

/// For the recorded log.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    vec![put_compressed("a", 1, 30), put_op("b", 2, extents(2..3, 5)), mark(extent(2, 5, &[]))]
}

#[test]
fn d7_saved_bytes_equal_the_sum_over_the_extents_after_every_entry() {
    let mut entries_with_savings = 0;
    for seed in 0..4 {
        let mut log = Workload::new(STORAGE_POLICY_VERSIONS.ranges, seed);
        for _ in 0..ENTRIES {
            let ops = log.next_ops();
            log.apply(ops);
            assert_eq!(crate::recount(&log.rows, RangeId(1)).unwrap().unwrap().usage, []);
            let reader = crate::RangeReader::open(&log.rows, RangeId(1)).unwrap().unwrap();
            let saved = reader.query(&RangeQuery::SavedBytes(BUCKET)).unwrap();
            entries_with_savings += u64::from(saved != RangeAnswer::SavedBytes(0));
        }
    }
    assert!(entries_with_savings > ENTRIES);
}

#[test]
fn a_split_divides_the_saved_bytes() {
    let mut range = Replicas::applying_by(STORAGE_POLICY_VERSIONS.ranges);
    range.send(put_compressed("a", 1, 30));
    range.send(put_compressed("z", 2, 90));
    split(&mut range, RangeId(1), RangeId(2), "m");
    let saved = [1, 2].map(|id| range.query_of(RangeId(id), &RangeQuery::SavedBytes(BUCKET)));
    assert_eq!(saved, [70, 10].map(RangeAnswer::SavedBytes));
}

#[test]
fn d2_a_mark_frees_nothing_and_needs_the_unchanged_extent() {
    let (mut range, seen) =
        (Replicas::applying_by(STORAGE_POLICY_VERSIONS.ranges), extent(2, 5, &[1]));
    range.send(put_op("b", 2, Content { extents: vec![seen.clone()], ..Content::default() }));
    assert_eq!(range.send(mark(seen.clone())), Outcome::Applied(Applied::Done));
    assert_eq!(range.send(mark(seen.clone())), Outcome::Refused(Refusal::ExtentChanged));
    assert!(range.garbage().is_empty());
    let repaired = RangeOp::Repaired { slots: seen.missing, extent: seen.into_incompressible() };
    assert_eq!(range.duty(repaired), Outcome::Applied(Applied::Done));
}
