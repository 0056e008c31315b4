//! What is kept, and what stays refused, when an empty range ends and its left neighbour takes its keys.

use super::support::*;
use crate::key::family;
use ashlar_types::*;

const LEFT: RangeId = RangeId(1);
const RIGHT: RangeId = RangeId(2);

fn entry(range: &mut Replicas, of: RangeId, op: RangeOp) -> Outcome {
    range.apply_to(of, false, vec![Command { caller: None, op }]).remove(0)
}

fn done() -> Outcome {
    Outcome::Applied(Applied::Done)
}

fn refused(refusal: Refusal) -> Outcome {
    Outcome::Refused(refusal)
}

/// Two ranges, the right one from key `m` on, both at rest.
fn parted() -> Replicas {
    let mut range = Replicas::with_bucket();
    range.duty(RangeOp::RaiseApplyVersion { version: MERGE_VERSIONS.ranges });
    split(&mut range, LEFT, RIGHT, "m");
    range
}

pub(super) fn split(range: &mut Replicas, of: RangeId, child: RangeId, key: &str) {
    let split = || SplitAt { child, at: at(key) };
    assert_eq!(entry(range, of, RangeOp::PrepareSplit(split())), done());
    rest(range, of);
    assert_eq!(entry(range, of, RangeOp::Split(split())), done());
    rest(range, of);
}

/// Steps until none is left, and tells of the splits that were made.
pub(super) fn rest(range: &mut Replicas, of: RangeId) {
    while entry(range, of, RangeOp::StepSplit) == Outcome::Applied(Applied::Stepped { more: true })
    {
    }
    let RangeAnswer::SplitState(state) = range.query_of(of, &RangeQuery::SplitState) else {
        panic!("no state")
    };
    for done in state.untold {
        entry(range, of, RangeOp::SplitTold { child: done.right.id });
    }
}

pub(super) fn state_of(range: &Replicas, of: RangeId) -> MergeState {
    match range.query_of(of, &RangeQuery::MergeState) {
        RangeAnswer::MergeState(state) => *state,
        other => panic!("{other:?}"),
    }
}

fn end(range: &mut Replicas, of: RangeId) -> Estate {
    match entry(range, of, RangeOp::End(of)) {
        Outcome::Applied(Applied::Ended(estate)) => *estate,
        other => panic!("{other:?}"),
    }
}

fn epoch_of(range: &Replicas, of: RangeId) -> Epoch {
    range.ranges().into_iter().find(|known| known.id == of).unwrap().epoch
}

fn join(range: &Replicas, heir: RangeId, estate: Estate) -> RangeOp {
    RangeOp::Join(Box::new(Join { base: epoch_of(range, heir), estate }))
}

/// Ends the right range and gives its keys to the left one.
pub(super) fn merge(range: &mut Replicas) {
    let estate = end(range, RIGHT);
    let op = join(range, LEFT, estate);
    assert_eq!(entry(range, LEFT, op), done());
    assert_eq!(entry(range, LEFT, RangeOp::JoinTold { gone: RIGHT }), done());
}

fn collect(range: &mut Replicas) {
    let ids = range.garbage().into_iter().map(|counter| ExtentId { session: SESSION, counter });
    let extents = ids.collect();
    range.duty(RangeOp::CollectDone { extents });
}

#[test]
fn an_empty_range_ends_and_its_neighbour_goes_on_with_its_keys() {
    let mut range = parted();
    range.send(put_op("a", 1, inline("left")));
    for mark in 2..9 {
        range.send(put_op("z", mark, extents(u64::from(mark)..u64::from(mark) + 1, 5)));
    }
    let in_use = |why| refused(Refusal::RangeInUse(why));
    assert_eq!(entry(&mut range, RIGHT, RangeOp::End(RIGHT)), in_use(InUse::Objects));
    range.send(delete("z", WriteCondition::Always));
    assert_eq!(entry(&mut range, RIGHT, RangeOp::End(RIGHT)), in_use(InUse::Extents));
    collect(&mut range);
    assert_eq!(state_of(&range, RIGHT).in_use, None);

    let estate = end(&mut range, RIGHT);
    assert_eq!(end(&mut range, RIGHT), estate, "told again");
    assert_eq!(state_of(&range, RIGHT).ended.map(|estate| *estate), Some(estate.clone()));
    assert_eq!(range.send(put_op("z", 20, inline("early"))), refused(Refusal::OutsideRange));
    let op = join(&range, LEFT, estate.clone());
    assert_eq!(entry(&mut range, LEFT, op.clone()), done());
    assert_eq!(range.ranges().len(), 1);
    let whole = range.ranges().remove(0);
    assert_eq!(whole.interval, descriptor().interval);
    assert!(whole.epoch > estate.range.epoch.next(), "above both");
    let told = state_of(&range, LEFT).untold.unwrap();
    assert_eq!((told.whole, told.gone), (whole, RIGHT));

    let written = range.send(put_op("z", 20, inline("late")));
    let Outcome::Applied(Applied::Written { generation, .. }) = written else {
        panic!("{written:?}")
    };
    assert!(generation > estate.generation, "C9: versions of a key stay in order");
    assert_eq!(range.usage(), (2, 8), "D7");
    assert_eq!(range.list("", "", "", 9).0, ["a", "z"]);
    assert_eq!(entry(&mut range, LEFT, op), refused(Refusal::NotNeighbours), "told again");
    assert_eq!(entry(&mut range, LEFT, RangeOp::End(RIGHT)), done(), "its keys are here");
}

#[test]
fn only_who_is_at_rest_ends_and_takes_keys() {
    let mut range = parted();
    assert_eq!(entry(&mut range, LEFT, RangeOp::End(LEFT)), refused(Refusal::NotNeighbours));
    range.send(create_upload("z", 7));
    let in_use = refused(Refusal::RangeInUse(InUse::Objects));
    assert_eq!(entry(&mut range, RIGHT, RangeOp::End(RIGHT)), in_use);
    range.send(abort("z", 7));
    let split = SplitAt { child: RangeId(3), at: at("t") };
    assert_eq!(entry(&mut range, RIGHT, RangeOp::PrepareSplit(split)), done());
    assert_eq!(entry(&mut range, RIGHT, RangeOp::End(RIGHT)), refused(Refusal::Splitting));

    // of the last split rows are left that may say something of these very keys
    let mut range = Replicas::with_bucket();
    assert_eq!(entry(&mut range, LEFT, RangeOp::End(LEFT)), refused(Refusal::Unsupported));
    range.duty(RangeOp::RaiseApplyVersion { version: MERGE_VERSIONS.ranges });
    let split = || SplitAt { child: RIGHT, at: at("m") };
    entry(&mut range, LEFT, RangeOp::PrepareSplit(split()));
    rest(&mut range, LEFT);
    entry(&mut range, LEFT, RangeOp::Split(split()));
    assert!(!state_of(&range, LEFT).can_join);
    let estate = end(&mut range, RIGHT);
    let op = join(&range, LEFT, estate);
    assert_eq!(entry(&mut range, LEFT, op.clone()), refused(Refusal::Splitting));
    rest(&mut range, LEFT);
    assert_eq!(entry(&mut range, LEFT, op), done());
    // the root hears of the merge before the next split
    let again = || SplitAt { child: RangeId(3), at: at("k") };
    entry(&mut range, LEFT, RangeOp::PrepareSplit(again()));
    rest(&mut range, LEFT);
    assert_eq!(entry(&mut range, LEFT, RangeOp::Split(again())), refused(Refusal::Splitting));
    entry(&mut range, LEFT, RangeOp::JoinTold { gone: RIGHT });
    assert_eq!(entry(&mut range, LEFT, RangeOp::Split(again())), done());
}

#[test]
fn c7_what_an_ended_range_may_have_applied_is_not_applied_again() {
    let mut range = parted();
    let (left, right, unsent) = (range.caller(), range.caller(), range.caller());
    let ops = [put_op("a", 1, inline("x")), put_op("z", 2, inline("x"))];
    let answer = range.send_as(left, ops[0].clone());
    range.send_as(right, ops[1].clone());
    range.send(delete("z", WriteCondition::Always));
    merge(&mut range);
    // the object was deleted since: to put it again would bring it back (C6)
    assert_eq!(range.send_as(right, ops[1].clone()), refused(Refusal::Forgotten));
    assert_eq!(range.usage(), (1, 1));
    assert_eq!(range.send_as(left, ops[0].clone()), answer, "the neighbour knows its own");
    // a first send that knew too little of the range's log is told where that is, and may be sent again
    let late = put_op("z", 3, inline("x"));
    assert_eq!(range.send_as(unsent, late.clone()), refused(Refusal::Forgotten));
    let told = Caller { base_index: range.caller().base_index, ..unsent };
    assert!(matches!(range.send_as(told, late), Outcome::Applied(_)));

    // and so it is on both sides of a later split
    split(&mut range, LEFT, RangeId(3), "n");
    assert_eq!(range.send_as(right, ops[1].clone()), refused(Refusal::Forgotten));
    let before = Caller { seq: 1000, ..left };
    assert!(matches!(range.send_as(before, put_op("b", 4, inline("x"))), Outcome::Applied(_)));
    let between = Caller { seq: 1001, ..left };
    assert_eq!(range.send_as(between, put_op("m", 5, inline("x"))), refused(Refusal::Forgotten));
    assert!(matches!(range.send(put_op("m", 6, inline("x"))), Outcome::Applied(_)));
}

#[test]
fn c11_d2_what_either_range_has_refused_stays_refused() {
    let mut range = parted();
    // a bucket that lies behind `m` alone, and is gone
    let other = BucketId(8);
    let row = |epoch| BucketRow { bucket: other, ..bucket_row(Epoch(epoch)) };
    entry(&mut range, RIGHT, RangeOp::SetBucket(row(1)));
    entry(&mut range, RIGHT, RangeOp::FenceBucket { bucket: other, epoch: Epoch(2) });
    let floor = |floor, living: &[u64]| RangeOp::RaiseSessionFloor {
        floor: SessionId(floor),
        living: living.iter().copied().map(SessionId).collect(),
    };
    entry(&mut range, LEFT, floor(200, &[50, 100, 150]));
    entry(&mut range, RIGHT, floor(160, &[50, 100]));
    merge(&mut range);
    range.duty(RangeOp::SetBucket(row(1)));
    let mut late = put("k", 1, inline("x"));
    late.at = KeyPoint::new(other, *b"k");
    assert_eq!(range.send(RangeOp::Put(Box::new(late))), refused(Refusal::BucketFenced));
    let mut of = |session| {
        let caller = Caller { session: SessionId(session), ..range.caller() };
        range.send_as(caller, put_op("z", 1, inline("x")))
    };
    for session in [49, 150, 170] {
        assert_eq!(of(session), refused(Refusal::SessionFenced), "{session}");
    }
    for session in [50, 100, 200] {
        assert!(matches!(of(session), Outcome::Applied(_)), "{session}");
    }
}

#[test]
fn c11_a_fence_is_not_taken_for_keys_that_were_not_asked() {
    let mut range = parted();
    range.send(put_op("a", 1, inline("x")));
    // the deletion has come to the right range first, and is still to ask the left one
    let fence = RangeOp::FenceBucket { bucket: BUCKET, epoch: Epoch(2) };
    assert!(matches!(entry(&mut range, RIGHT, fence.clone()), Outcome::Applied(_)));
    merge(&mut range);
    assert_eq!(entry(&mut range, LEFT, fence), refused(Refusal::BucketNotEmpty));
    assert!(matches!(range.object("a", Span::All), RangeAnswer::Object { .. }));
}

#[test]
fn keys_that_were_given_away_again_are_not_taken_by_a_late_merge() {
    let mut range = parted();
    let estate = end(&mut range, RIGHT);
    let late = join(&range, LEFT, estate);
    assert_eq!(entry(&mut range, LEFT, late.clone()), done());
    entry(&mut range, LEFT, RangeOp::JoinTold { gone: RIGHT });
    split(&mut range, LEFT, RangeId(3), "m");
    range.send(put_op("z", 1, inline("x")));
    assert_eq!(entry(&mut range, LEFT, late), refused(Refusal::NotNeighbours));
    assert_eq!(range.ranges().len(), 2);
    assert_eq!(range.usage(), (1, 1));
}

/// A node that was behind when a range ended may have rows of it in its map until its neighbour takes the keys.
#[test]
fn r4_what_a_map_has_left_of_an_ended_range_is_nothing_to_its_heir() {
    let other = BucketId(8);
    let merged = |is_behind: bool| {
        let mut range = parted();
        let row = BucketRow { bucket: other, ..bucket_row(EPOCH) };
        assert_eq!(entry(&mut range, RIGHT, RangeOp::SetBucket(row)), done());
        let RangeOp::CreateUpload(mut upload) = create_upload("k", 7) else { panic!("no upload") };
        upload.at.bucket = other;
        assert_eq!(range.send(RangeOp::CreateUpload(upload)), done());
        let mut left = range.rows.0.clone();
        left.retain(|row, _| family::OF_OBJECTS.contains(&row[0]));
        assert_eq!(left.len(), 2);
        // the bucket is deleted, and its upload with it
        let fence = RangeOp::FenceBucket { bucket: other, epoch: Epoch(2) };
        assert!(matches!(entry(&mut range, RIGHT, fence), Outcome::Applied(_)));
        let estate = end(&mut range, RIGHT);
        let op = join(&range, LEFT, estate);
        if is_behind {
            range.rows.0.extend(left);
        }
        assert_eq!(entry(&mut range, LEFT, op), done());
        range.rows
    };
    assert!(merged(true) == merged(false));
}

#[test]
fn a_prepared_split_goes_on_while_the_range_takes_keys() {
    let mut range = parted();
    for key in ["a", "b", "c", "d"] {
        range.send(put_op(key, 1, inline("x")));
    }
    let split = SplitAt { child: RangeId(3), at: at("c") };
    entry(&mut range, LEFT, RangeOp::PrepareSplit(split.clone()));
    entry(&mut range, LEFT, RangeOp::StepSplit);
    merge(&mut range);
    range.send(put_op("z", 2, inline("late")));
    rest(&mut range, LEFT);
    assert_eq!(entry(&mut range, LEFT, RangeOp::Split(split)), done());
    assert_eq!((range.usage(), range.count(family::CURRENT)), ((5, 8), 5));
    let right = range.range_at(&at("z"));
    assert_eq!((right.id, right.interval.end), (RangeId(3), descriptor().interval.end));
}
