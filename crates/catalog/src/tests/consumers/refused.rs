//! Kept events, recorded metadata and the meaning of filters.

use super::*;
use crate::tests::feed::attributed;

fn minio_rule(prefix: &str) -> Rule {
    let mut rule = rule("t", prefix);
    rule.arn = "arn:minio:".into();
    rule
}

pub(in crate::tests) fn raise(range: &mut Replicas) {
    range.duty(RangeOp::RaiseApplyVersion { version: DELIVERY_VERSIONS.ranges });
}

fn keep(target: &str, key: &[u8], sequencer: Generation) -> RangeOp {
    let events = vec![((key.to_vec(), sequencer), Some("no".to_owned()))];
    change(ConsumerOp::Keep { target: target.into(), events })
}

/// Keeps every undelivered event, without a checkpoint.
pub(in crate::tests) fn keep_all(range: &mut Replicas, target: &str) {
    let mut after = Generation(0);
    while let Some(first) = page(range, LEFT, target, after).events.first() {
        after = first.event.sequencer;
        range.duty(keep(target, &first.event.key, after));
    }
}

/// The commands that `old_entries.txt` pins.
pub(in crate::tests) fn recorded_commands() -> Vec<RangeOp> {
    let mut ops = vec![enable(), subscribe(1, &[minio_rule("?")])];
    ops.extend((1..3).map(|mark| attributed(1, put_op("k", mark, inline("text")))));
    ops.extend((3..6).map(|sequencer| keep("t", b"k", Generation(sequencer))));
    let events = vec![(b"k".to_vec(), Generation(3))];
    ops.push(change(ConsumerOp::Release { target: "t".into(), events }));
    ops.push(RangeOp::Feed(FeedOp::Shrink { bucket: BUCKET, bytes: 0 }));
    ops.extend([change(ConsumerOp::Close), change(ConsumerOp::Discard { target: "t".into() })]);
    ops
}

fn refusing(keys: &[&str]) -> Replicas {
    let mut range = subscribed(&[minio_rule("")]);
    raise(&mut range);
    (1..).zip(keys).for_each(|(mark, key)| write(&mut range, key, mark));
    keep_all(&mut range, "t");
    range
}

fn kept(range: &Replicas, id: RangeId) -> Vec<KeptEvent> {
    let from = (Vec::new(), Generation(0));
    let query = FeedQuery::Kept { bucket: BUCKET, target: "t".into(), from, limit: 9 };
    match range.query_of(id, &RangeQuery::Feed(query)) {
        RangeAnswer::Feed(FeedAnswer::Kept(page)) => page.events,
        other => panic!("{other:?}"),
    }
}

fn marks(range: &Replicas, id: RangeId) -> Vec<u64> {
    kept(range, id).iter().map(|one| one.matched.event.source.time_ms()).collect()
}

#[test]
fn c14_a_kept_event_blocks_only_its_own_key() {
    let mut range = refusing(&["ab"]);
    (2..).zip(["a", "ab", "ab\0"]).for_each(|(mark, key)| write(&mut range, key, mark));
    let query = FeedQuery::Deliverable {
        bucket: BUCKET,
        target: "t".into(),
        after: Generation(0),
        limit: 9,
    };
    let answer = range.query_of(LEFT, &RangeQuery::Feed(query));
    let RangeAnswer::Feed(FeedAnswer::Deliverable(read)) = answer else { panic!() };
    let blocked = read.page.events.iter().map(|one| read.blocked.contains(&one.event.sequencer));
    assert_eq!(Vec::from_iter(blocked), [false, true, false]);
    assert_eq!(read.descriptions.len(), 3);
}

#[test]
fn c14_kept_events_outlast_the_feed_their_rule_and_a_split() {
    let mut range = refusing(&["z", "a", "m", "z"]);
    deliver(&mut range, LEFT, "t");
    range.duty(change(ConsumerOp::Close));
    assert_eq!(trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 }), 4);
    split(&mut range, LEFT, RIGHT, "m");
    assert_eq!([marks(&range, LEFT), marks(&range, RIGHT)], [vec![2], vec![3, 1, 4]]);

    let events = vec![kept(&range, LEFT)[0].id()];
    entry(&mut range, LEFT, change(ConsumerOp::Release { target: "t".into(), events }));
    assert_eq!(consumers(&range, LEFT), []);
    for _ in 0..2 {
        assert!(consumers(&range, RIGHT)[0].is_behind);
        entry(&mut range, RIGHT, change(ConsumerOp::Discard { target: "t".into() }));
    }
    assert_eq!(consumers(&range, RIGHT), []);
    assert_eq!(range.count(family::KEPT), 0);
}

#[test]
fn c14_a_merge_moves_kept_events_and_their_consumer() {
    let mut range = refusing(&["z", "a", "m", "z"]);
    range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
    deliver(&mut range, LEFT, "t");
    range.duty(change(ConsumerOp::Close));
    trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 });
    split(&mut range, LEFT, RIGHT, "m");
    entry(&mut range, LEFT, change(ConsumerOp::Discard { target: "t".into() }));
    assert_eq!(consumers(&range, LEFT), []);
    crate::tests::transfer::merge_rows(&mut range, LEFT, RIGHT);
    assert_eq!(marks(&range, LEFT), [3, 1, 4]);
    assert!(consumers(&range, LEFT)[0].is_behind);
}

#[test]
fn c14_the_left_side_of_a_split_hides_the_kept_events_of_a_later_bucket() {
    let mut range = refusing(&["k"; 8]);
    let at = SplitAt { at: KeyPoint::new(BucketId(BUCKET.0 - 1), "m"), child: RIGHT };
    entry(&mut range, LEFT, RangeOp::PrepareSplit(at.clone()));
    rest(&mut range, LEFT);
    entry(&mut range, LEFT, RangeOp::Split(at));
    assert!(range.count(family::KEPT) > 8, "the left side is already trimmed");
    assert_eq!([LEFT, RIGHT].map(|id| kept(&range, id).len()), [0, 8]);
}

#[test]
fn apply_takes_a_filter_literally_until_the_version_is_raised() {
    let mut range = subscribed(&[minio_rule("?")]);
    write(&mut range, "k", 1);
    assert_eq!(expire(&mut range), 1);
    raise(&mut range);
    write(&mut range, "k", 2);
    assert_eq!(expire(&mut range), 0);
}

#[test]
fn kept_events_and_descriptions_keep_their_bytes() {
    let mut range = refusing(&[]);
    let mut op = put("k", 1, inline("text"));
    op.description = Description { headers: Vec::new(), metadata: vec![("a".into(), "b".into())] };
    range.send(attributed(1, RangeOp::Put(Box::new(op))));
    keep_all(&mut range, "t");
    // The event itself has a fixture among the tests of feeds.
    let event = &kept(&range, LEFT)[0].matched.event;
    let (event, description) = (hex(&postcard::to_vec(event).unwrap()), "01000101610162");
    let (_, value) = range.rows.of(family::EVENT).next().unwrap();
    assert_eq!(hex(value), format!("0200{event}{description}"));
    let (key, value) = range.rows.of(family::KEPT).next().unwrap();
    assert_eq!(hex(&key[17..]), "74006b00000000000000000003");
    assert_eq!(hex(value), format!("01{event}0001{description}01026e6f"));
}
