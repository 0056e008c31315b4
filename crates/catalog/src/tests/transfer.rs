//! Merges of ranges that have rows.

use super::feed::{LEFT, RIGHT, enable, entry, trim, write};
use super::format::hex;
use super::merge::{split, state_of};
use super::support::*;
use crate::key::family;
use ashlar_types::feed::{FeedAnswer, FeedOp, FeedQuery, Position};
use ashlar_types::history::{HistoryOp, Mode};
use ashlar_types::migration::{self, MigrationId, Phase, SetMode};
use ashlar_types::*;

const DONE: Outcome = Outcome::Applied(Applied::Done);

fn parted() -> Replicas {
    let mut range = Replicas::applying_by(SCALE_VERSIONS.ranges);
    split(&mut range, LEFT, RIGHT, "m");
    range
}

/// Both ranges, with one object in each.
fn filled() -> Replicas {
    let mut range = parted();
    range.send(put_op("a", 1, inline("abc")));
    range.send(put_op("z", 2, inline("defg")));
    range
}

pub(super) fn merge_rows(range: &mut Replicas, left: RangeId, right: RangeId) {
    for op in [RangeOp::EndWithRows(right), RangeOp::EndWithRows(right), RangeOp::End(right)] {
        assert_eq!(entry(range, right, op), DONE);
    }
    assert_eq!(state_of(range, right).ended, None, "the keys must not move without the rows");
    let RangeAnswer::Transfer(state) = range.query_of(right, &RangeQuery::Transfer) else {
        panic!("no transfer state")
    };
    let TransferState::Ended(transfer) = *state else { panic!("it has not ended") };
    let base = range.ranges().into_iter().find(|it| it.id == left).unwrap().epoch;
    let join = RangeOp::JoinWithRows(base, transfer);
    assert_eq!(entry(range, left, join.clone()), DONE);
    assert_eq!(entry(range, left, join), Outcome::Refused(Refusal::NotNeighbours));
    assert_eq!(entry(range, left, RangeOp::JoinTold { gone: right }), DONE);
}

#[test]
fn d2_objects_uploads_garbage_and_repairs_move() {
    let mut range = filled();
    range.send(put_op("x", 3, extents(1..3, 5)));
    range.send(put_op("x", 4, Content { extents: vec![extent(3, 5, &[0])], ..inline("") }));
    range.send(create_upload("y", 7));
    let objects = |range: &Replicas| {
        let mut rows = range.rows.0.clone();
        rows.retain(|row, _| family::OF_OBJECTS.contains(&row[0]));
        rows
    };
    let before = objects(&range);
    merge_rows(&mut range, LEFT, RIGHT);
    assert_eq!(objects(&range), before);
    assert_eq!((range.usage(), range.garbage(), range.missing()), ((3, 12), vec![1, 2], vec![3]));
    let queue = range.query_of(LEFT, &RangeQuery::Collectable { after: None, limit: 9 });
    let RangeAnswer::Garbage { extents, generation, .. } = queue else { panic!("no queue") };
    assert!(extents.iter().all(|(_, freed)| *freed == generation), "earlier holds cover it");
}

#[test]
fn a_large_range_does_not_end() {
    let (mut range, text) = (parted(), "x".repeat(Transfer::BYTES_MAX / 128));
    for mark in 0..128 {
        range.send(put_op(&format!("z{mark}"), mark, inline(&text)));
    }
    let outcome = entry(&mut range, RIGHT, RangeOp::EndWithRows(RIGHT));
    assert_eq!((outcome, range.usage().0), (Outcome::Refused(Refusal::TooLargeToMerge), 128));
}

#[test]
fn c11_a_check_for_emptiness_does_not_cover_merged_objects() {
    let mode = migration::Mode { migration: MigrationId(1), phase: Phase::Copy };
    let migrate = RangeOp::SetMode(SetMode { bucket: bucket_row(EPOCH), mode });
    for op in [migrate, RangeOp::RefuseBucket { bucket: BUCKET, epoch: EPOCH.next() }] {
        for (checked, key) in [(LEFT, "z"), (RIGHT, "a")] {
            let mut range = parted();
            range.send(put_op(key, 1, inline("x")));
            assert!(matches!(entry(&mut range, checked, op.clone()), Outcome::Applied(_)));
            merge_rows(&mut range, LEFT, RIGHT);
            assert_eq!(range.duty(op.clone()), Outcome::Refused(Refusal::BucketNotEmpty));
        }
    }
}

#[test]
fn a_merge_does_not_resume_a_migration_that_has_ended_on_the_left() {
    let set = |id, phase| {
        let mode = migration::Mode { migration: MigrationId(id), phase };
        RangeOp::SetMode(SetMode { bucket: bucket_row(EPOCH), mode })
    };
    let mut range = parted();
    for side in [LEFT, RIGHT] {
        assert_eq!(entry(&mut range, side, set(1, Phase::Closing)), DONE);
    }
    assert_eq!(entry(&mut range, LEFT, set(1, Phase::Ended)), DONE);
    merge_rows(&mut range, LEFT, RIGHT);
    assert_eq!(entry(&mut range, LEFT, set(2, Phase::Copy)), DONE);
}

#[test]
fn d7_a_quota_counts_both_sides_once() {
    let recall = |key: &str, number| {
        RangeOp::ChangeSlice(SliceStep { at: at(key), number, change: SliceChange::Recall })
    };
    let changed = |was, is| Outcome::Applied(Applied::SliceChanged(SliceChanged { was, is }));
    let mut range = filled();
    entry(&mut range, LEFT, recall("", 1));
    entry(&mut range, RIGHT, recall("m", 2));
    merge_rows(&mut range, LEFT, RIGHT);
    assert_eq!(range.duty(recall("m", 2)), changed(0, 4));
    assert_eq!(range.duty(recall("m", 3)), changed(7, 7));

    // The quota has reached only the left side.
    let mut range = filled();
    entry(&mut range, LEFT, recall("", 1));
    merge_rows(&mut range, LEFT, RIGHT);
    let incomplete = Applied::SliceIncomplete(SliceChanged { was: 0, is: 3 });
    assert_eq!(range.duty(recall("", 1)), Outcome::Applied(incomplete));
    split(&mut range, LEFT, RangeId(3), "t");
    assert_eq!(entry(&mut range, LEFT, recall("m", 2)), changed(3, 3));
    assert_eq!(entry(&mut range, RangeId(3), recall("t", 3)), changed(0, 4));
}

#[test]
fn c17_a_snapshot_survives_unless_either_side_was_interrupted() {
    let history = |op| RangeOp::History(BUCKET, op);
    for interrupted in [None, Some(LEFT), Some(RIGHT)] {
        let (mut range, row) = (filled(), bucket_row(EPOCH));
        range.duty(history(HistoryOp::Configure { row, revision: 1, mode: Mode::All }));
        range.duty(history(HistoryOp::Freeze(1)));
        if let Some(side) = interrupted {
            entry(&mut range, side, history(HistoryOp::Interrupt(1)));
        }
        merge_rows(&mut range, LEFT, RIGHT);
        assert_eq!(range.duty(history(HistoryOp::Release(1))) == DONE, interrupted.is_none());
    }
}

/// The number of events of `key`, and the position after them. `None` for a gap.
fn events(range: &Replicas, key: &str, position: Position) -> Option<(usize, Position)> {
    let query = FeedQuery::Read { at: at(key), prefix: key.into(), position, limit: 100 };
    match range.query_of(range.range_at(&at(key)).id, &RangeQuery::Feed(query)) {
        RangeAnswer::Feed(FeedAnswer::Events(page)) => {
            Some((page.events.len(), Position::After(page.position)))
        }
        RangeAnswer::Feed(FeedAnswer::Gap) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn c13_cursors_of_both_sides_stay_valid_unless_they_missed_an_event() {
    let shrink = FeedOp::Shrink { bucket: BUCKET, bytes: 0 };
    // Either side can have the higher floor.
    for left_writes in [0, 9] {
        let mut range = parted();
        range.duty(enable());
        (0..left_writes).for_each(|mark| write(&mut range, "a", mark));
        trim(&mut range, LEFT, &shrink);
        let latest = |range: &Replicas, key: &str| events(range, key, Position::Latest).unwrap().1;
        let (left, behind) = (latest(&range, "a"), latest(&range, "z"));
        write(&mut range, "a", 10);
        write(&mut range, "z", 11);
        let right = latest(&range, "z");
        let early = entry(&mut range, RIGHT, RangeOp::EndWithRows(RIGHT));
        assert_eq!(early, Outcome::Refused(Refusal::HasEvents));
        trim(&mut range, RIGHT, &shrink);
        merge_rows(&mut range, LEFT, RIGHT);
        write(&mut range, "z", 12);
        let counts = |range: &Replicas| {
            [("a", left), ("z", right), ("z", behind)]
                .map(|(key, position)| events(range, key, position).map(|(count, _)| count))
        };
        assert_eq!(counts(&range), [Some(1), Some(1), None]);
        trim(&mut range, LEFT, &shrink);
        assert_eq!(counts(&range), [None; 3]);
    }
}

/// Written by commit 388ad1b7.
#[test]
fn the_formats_of_a_merge_are_stable() {
    let interval = Interval { start: KeyPoint::new(BucketId(7), "m"), end: None };
    let range = RangeDescriptor { id: RIGHT, epoch: Epoch(3), interval, voters: vec![NodeId(1)] };
    let (generation, floor) = (Generation(4), SessionId(6));
    let estate = Estate { range, generation, time_ms: 5, floor, living: vec![], buckets: vec![] };
    let transfer = Transfer::new(estate, vec![BucketId(8)], vec![(vec![0x63], vec![9])]);
    assert_eq!(hex(&encode(&transfer)), "01020307016d000101040506000001080101630109");

    let mut range = parted();
    range.duty(enable());
    merge_rows(&mut range, LEFT, RIGHT);
    let (_, feed) = range.rows.of(family::FEED).next().unwrap();
    assert_eq!(hex(feed), "020670686f746f73020101000001016d0102");
}
