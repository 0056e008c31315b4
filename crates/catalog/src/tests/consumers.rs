//! Consumers of change feeds (C14): a target gets every event of its rules, or the loss is counted.

pub(super) mod refused;

use super::feed::{LEFT, RIGHT, disable, enable, entry, status, trim, write};
use super::format::hex;
use super::merge::{rest, split};
use super::support::*;
use crate::Restoration;
use crate::key::family;
use ashlar_types::feed::*;
use ashlar_types::identity::Entity;
use ashlar_types::notification::*;
use ashlar_types::*;

pub(super) fn rule(target: &str, prefix: &str) -> Rule {
    let mut rule = Rule::default();
    (rule.target, rule.prefix) = (target.into(), prefix.into());
    rule.types = [EventType::Put].into_iter().collect();
    rule
}

fn change(op: ConsumerOp) -> RangeOp {
    RangeOp::Feed(FeedOp::Consumer(BUCKET, op))
}

fn subscribe(revision: u64, rules: &[Rule]) -> RangeOp {
    let setting = Notifications::new(revision, rules.to_vec());
    let origin = BucketOrigin { account: "1".into(), created_ms: 5 };
    change(ConsumerOp::Subscribe { origin, setting })
}

fn checkpoint(target: &str, position: Generation) -> RangeOp {
    change(ConsumerOp::Checkpoint { target: target.into(), position })
}

/// The commands that `old_entries.txt` pins.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let put = |mark| super::feed::attributed(1, put_op("k", mark, inline("text")));
    let (bucket, revision) = (BUCKET, Generation(1));
    let mut ops = vec![subscribe(1, &[rule("a", "")]), enable()];
    ops.extend([subscribe(1, &[rule("a", ""), rule("b", "k")]), put(1), put(2), put(3)]);
    ops.extend([checkpoint("a", Generation(3)), subscribe(2, &[rule("b", "x")])]);
    ops.push(RangeOp::Feed(FeedOp::Expire { bucket, revision, before_ms: 2 }));
    ops.push(RangeOp::Feed(FeedOp::Shrink { bucket, bytes: 100 }));
    ops.push(RangeOp::Feed(FeedOp::Disable { bucket, revision }));
    ops.extend([change(ConsumerOp::DateLosses(9)), change(ConsumerOp::Close)]);
    ops.extend(["a", "b"].map(|target| change(ConsumerOp::Discard { target: target.into() })));
    ops.push(RangeOp::Feed(FeedOp::Disable { bucket, revision }));
    ops
}

pub(super) fn subscribed(rules: &[Rule]) -> Replicas {
    let mut range = Replicas::applying_by(NOTIFICATION_VERSIONS.ranges);
    range.duty(enable());
    assert_eq!(range.duty(subscribe(1, rules)), Outcome::Applied(Applied::Done));
    range
}

fn page(range: &Replicas, id: RangeId, target: &str, after: Generation) -> Undelivered {
    let query = FeedQuery::Undelivered { bucket: BUCKET, target: target.into(), after, limit: 2 };
    match range.query_of(id, &RangeQuery::Feed(query)) {
        RangeAnswer::Feed(FeedAnswer::Undelivered(page)) => page,
        other => panic!("{other:?}"),
    }
}

/// The times of the undelivered events, and the position after them.
fn backlog(range: &Replicas, id: RangeId, target: &str) -> (Vec<u64>, Generation) {
    let (mut marks, mut position) = (Vec::new(), Generation(0));
    loop {
        let page = page(range, id, target, position);
        marks.extend(page.events.iter().map(|one| one.event.source.time_ms()));
        position = page.position;
        if !page.more {
            return (marks, position);
        }
    }
}

fn deliver(range: &mut Replicas, id: RangeId, target: &str) -> Vec<u64> {
    let (marks, position) = backlog(range, id, target);
    entry(range, id, checkpoint(target, position));
    marks
}

fn consumers(range: &Replicas, id: RangeId) -> Vec<ConsumerStatus> {
    match range.query_of(id, &RangeQuery::Feed(FeedQuery::Consumers)) {
        RangeAnswer::Feed(FeedAnswer::Consumers(all)) => all,
        other => panic!("{other:?}"),
    }
}

fn expire(range: &mut Replicas) -> u64 {
    let revision = status(range, LEFT).unwrap().revision;
    trim(range, LEFT, &FeedOp::Expire { bucket: BUCKET, revision, before_ms: u64::MAX })
}

#[test]
fn c14_an_event_keeps_the_rules_under_which_it_was_committed() {
    let mut range = subscribed(&[rule("t", "a")]);
    let mut marks = 1..;
    for (revision, rules) in [(2, vec![rule("t", "b")]), (3, vec![]), (2, vec![rule("t", "")])] {
        for (key, mark) in ["a", "b"].into_iter().zip(&mut marks) {
            write(&mut range, key, mark);
        }
        range.duty(subscribe(revision, &rules));
    }
    write(&mut range, "a", 9);
    assert!(matches!(
        consumers(&range, LEFT)[..],
        [ConsumerStatus { is_active: false, is_behind: true, .. }]
    ));
    assert_eq!(deliver(&mut range, LEFT, "t"), [1, 4], "the late revision 2 has no effect");
    assert_eq!(consumers(&range, LEFT), []);
}

#[test]
fn c14_only_delivered_events_expire_and_the_feed_stays_while_it_has_a_consumer() {
    let mut range = subscribed(&[rule("fast", ""), rule("slow", "b")]);
    (1..).zip(["a", "b", "a"]).for_each(|(mark, key)| write(&mut range, key, mark));
    assert_eq!((expire(&mut range), status(&range, LEFT).unwrap().oldest_ms), (0, None));
    assert_eq!(deliver(&mut range, LEFT, "fast"), [1, 2, 3]);
    assert_eq!((expire(&mut range), disable(&mut range, LEFT)), (1, 0));
    range.duty(change(ConsumerOp::Discard { target: "slow".into() }));
    range.duty(change(ConsumerOp::Close));
    range.duty(subscribe(2, &[rule("late", "")]));
    assert_eq!(disable(&mut range, LEFT), 0);
    assert_eq!(deliver(&mut range, LEFT, "slow"), [2]);
    assert_eq!(disable(&mut range, LEFT), 2);
    assert_eq!([range.count(family::FEED), range.count(family::EVENT)], [0, 0]);
    assert_eq!(range.duty(subscribe(3, &[rule("t", "")])), Outcome::Refused(Refusal::FeedGap));
}

#[test]
fn c14_the_size_limit_counts_each_lost_event_once_across_a_split() {
    let mut range = subscribed(&[rule("up", ""), rule("down", "")]);
    let shrink = FeedOp::Shrink { bucket: BUCKET, bytes: 0 };
    let lost = |range: &Replicas, id| {
        Vec::from_iter(consumers(range, id).iter().map(|one| one.lost_events))
    };
    (1..=4).for_each(|mark| write(&mut range, "z", mark));
    deliver(&mut range, LEFT, "up");
    trim(&mut range, LEFT, &shrink);
    assert_eq!(lost(&range, LEFT), [0, 4]);

    (5..).zip(["a", "z", "z"]).for_each(|(mark, key)| write(&mut range, key, mark));
    let point = SplitAt { child: RIGHT, at: at("m") };
    entry(&mut range, LEFT, RangeOp::PrepareSplit(point.clone()));
    rest(&mut range, LEFT);
    entry(&mut range, LEFT, RangeOp::Split(point));
    for id in [LEFT, RIGHT] {
        trim(&mut range, id, &shrink);
    }
    assert_eq!([lost(&range, LEFT), lost(&range, RIGHT)], [[1, 5], [2, 2]]);
}

#[test]
fn c14_lost_events_stay_counted_after_a_merge() {
    // An empty key puts the whole bucket into the right range.
    for boundary in ["m", ""] {
        let mut range = subscribed(&[rule("down", "")]);
        range.duty(RangeOp::RaiseApplyVersion { version: SCALE_VERSIONS.ranges });
        split(&mut range, LEFT, RIGHT, boundary);
        (1..=4).for_each(|mark| write(&mut range, "z", mark));
        trim(&mut range, RIGHT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 });
        super::transfer::merge_rows(&mut range, LEFT, RIGHT);
        assert_eq!(consumers(&range, LEFT)[0].lost_events, 4, "{boundary:?}");
    }
}

#[test]
fn c14_both_sides_of_a_split_continue_from_the_checkpoint() {
    let mut range = subscribed(&[rule("t", "")]);
    write(&mut range, "z", 1);
    deliver(&mut range, LEFT, "t");
    (2..).zip(["a", "z"]).for_each(|(mark, key)| write(&mut range, key, mark));
    split(&mut range, LEFT, RIGHT, "m");
    assert_eq!(deliver(&mut range, LEFT, "t"), [2]);
    assert_eq!(deliver(&mut range, RIGHT, "t"), [3]);
    entry(&mut range, RIGHT, checkpoint("t", Generation(0)));
    assert!(!consumers(&range, RIGHT)[0].is_behind, "a late checkpoint has no effect");
    entry(&mut range, RIGHT, checkpoint("t", Generation(u64::MAX)));
    write(&mut range, "z", 4);
    assert_eq!(deliver(&mut range, RIGHT, "t"), [4]);
}

#[test]
fn c14_too_many_changes_of_the_rules_during_an_outage_are_reported_as_a_loss() {
    let rules = |mark: u8| [rule("t", &format!("key-{mark}"))];
    let mut range = subscribed(&rules(1));
    for mark in 2..9 {
        range.duty(subscribe(mark.into(), &rules(mark)));
    }
    for mark in 9..13 {
        assert_eq!(consumers(&range, LEFT)[0].has_new_loss, mark == 12, "{mark}");
        write(&mut range, &rules(mark - 1)[0].prefix, mark);
        range.duty(subscribe(mark.into(), &rules(mark)));
    }
    assert_eq!(deliver(&mut range, LEFT, "t"), [11, 12]);
}

#[test]
fn a_feed_keeps_only_the_latest_losses_of_former_targets() {
    let mut range = subscribed(&[]);
    for number in 2..9 {
        range.duty(subscribe(number.into(), &[rule(&number.to_string(), "")]));
        write(&mut range, "k", number);
        trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 });
    }
    let targets = Vec::from_iter(consumers(&range, LEFT).into_iter().map(|one| one.target.name));
    assert_eq!(targets, ["6", "7", "8"]);
}

#[test]
fn c14_a_backlog_survives_a_restore_and_its_size_is_estimated() {
    let mut range = subscribed(&[rule("t", "a")]);
    (1..=12).for_each(|mark| write(&mut range, if mark % 2 == 0 { "a" } else { "b" }, mark));
    range.restore(Restoration { holder: NodeId(9), root_index: LOST + 5, lost: LOST });
    assert_eq!(expire(&mut range), 1);
    let first = page(&range, LEFT, "t", Generation(0));
    assert!(first.more && (6..=7).contains(&first.backlog_events), "{first:?}");
    assert_eq!(deliver(&mut range, LEFT, "t"), [2, 4, 6, 8, 10, 12]);
}

#[test]
fn consumer_rows_keep_their_bytes() {
    let mut full = rule("t", "p");
    (full.id, full.arn, full.suffix) = ("i".into(), "a".into(), "s".into());
    (full.element, full.events) = (RuleElement::Topic, vec!["e".into()]);
    let rule_bytes = "016901016101740101650101700173";
    let setting = BucketSetting::Notifications(Notifications::new(3, vec![full.clone()]));
    assert_eq!(hex(&encode(&setting)), format!("010f0301{rule_bytes}"));

    let mut range = subscribed(&[full]);
    write(&mut range, "ps", 1);
    trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 });
    for time_ms in [8, 9] {
        range.duty(change(ConsumerOp::DateLosses(time_ms)));
    }
    let (key, value) = range.rows.of(family::FEED).next_back().unwrap();
    assert_eq!(hex(&key[9..]), "000000000000000700");
    assert_eq!(hex(value), format!("01013105010101740101{rule_bytes}01000101010108"));

    let mut target = Target::default();
    (target.id, target.account, target.name) = ("1/t".into(), "1".into(), "t".into());
    (target.kind, target.endpoint, target.topic) = ("k".into(), "e".into(), Some("o".into()));
    (target.is_operator_target, target.sealed_secrets) = (true, vec![9]);
    assert_eq!(hex(&encode(&Entity::from(target))), "011103312f7401310174016b016501016f00010109");
}
