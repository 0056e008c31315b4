//! Change feeds (C13): what is recorded, and that a cursor sees every event or a gap.

use super::format::hex;
use super::merge::{merge, rest, split, state_of};
use super::support::*;
use super::workload::{ENTRIES, SEEDS, Workload};
use crate::key::family;
use crate::row::VersionRow;
use crate::{RangeReader, Restoration};
use ashlar_types::feed::*;
use ashlar_types::migration::{Import, ImportAction, MigrationId, Mode, Phase, SetMode};
use ashlar_types::*;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const LEFT: RangeId = RangeId(1);
pub(super) const RIGHT: RangeId = RangeId(2);

pub(super) fn enable() -> RangeOp {
    let name = BucketName::parse("photos").unwrap();
    RangeOp::Feed(FeedOp::Enable { bucket: bucket_row(EPOCH), name })
}

pub(super) fn attributed(time_ms: u64, op: RangeOp) -> RangeOp {
    let mut requester = Box::<Requester>::default();
    (requester.principal, requester.time_ms) = ("ann".into(), time_ms);
    (requester.address, requester.request_id) = (Some([127, 0, 0, 1].into()), 9);
    RangeOp::Attributed(requester, Box::new(op))
}

/// The commands that `old_entries.txt` pins.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let (bucket, revision) = (BUCKET, Generation(1));
    let mut ops = vec![enable(), put_op("k", 1, inline("text"))];
    ops.extend((1..5).map(|mark| attributed(mark.into(), put_op("k", mark, inline("text")))));
    ops.push(attributed(5, delete("k", WriteCondition::Always)));
    ops.push(RangeOp::Feed(FeedOp::Expire { bucket, revision, before_ms: 2 }));
    ops.push(RangeOp::Feed(FeedOp::Shrink { bucket, bytes: 150 }));
    ops.push(RangeOp::Feed(FeedOp::Disable { bucket, revision }));
    ops
}

fn recording() -> Replicas {
    let mut range = Replicas::applying_by(FEED_VERSIONS.ranges);
    assert_eq!(range.duty(enable()), Outcome::Applied(Applied::Done));
    range
}

/// The event's time is `mark`.
pub(super) fn write(range: &mut Replicas, key: &str, mark: u8) {
    let outcome = range.send(attributed(mark.into(), put_op(key, mark, inline("text"))));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
}

pub(super) fn entry(range: &mut Replicas, of: RangeId, op: RangeOp) -> Outcome {
    range.apply_to(of, false, vec![Command { caller: None, op }]).remove(0)
}

/// Repeats a command until it is done, and returns how many events it removed.
pub(super) fn trim(range: &mut Replicas, of: RangeId, op: &FeedOp) -> u64 {
    match entry(range, of, RangeOp::Feed(op.clone())) {
        Outcome::Applied(Applied::FeedTrimmed { events, more: false }) => events,
        Outcome::Applied(Applied::FeedTrimmed { events, more: true }) => {
            events + trim(range, of, op)
        }
        other => panic!("{other:?}"),
    }
}

pub(super) fn status(range: &Replicas, of: RangeId) -> Option<FeedStatus> {
    match range.query_of(of, &RangeQuery::Feed(FeedQuery::List)) {
        RangeAnswer::Feed(FeedAnswer::Feeds(mut feeds)) => feeds.pop(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn disable(range: &mut Replicas, of: RangeId) -> u64 {
    let revision = status(range, of).unwrap().revision;
    trim(range, of, &FeedOp::Disable { bucket: BUCKET, revision })
}

/// All events after a position, read two at a time, and the position after them. `None` for a gap.
fn read(
    rows: &Rows,
    id: RangeId,
    prefix: &str,
    mut position: Position,
) -> Option<(Vec<Event>, Position)> {
    let (reader, mut events) = (RangeReader::open(rows, id).unwrap().unwrap(), Vec::new());
    let at = reader.descriptor().interval.start.clone().max(at(prefix));
    loop {
        let query = FeedQuery::Read { at: at.clone(), prefix: prefix.into(), position, limit: 2 };
        let page = match reader.query(&RangeQuery::Feed(query)).unwrap() {
            RangeAnswer::Feed(FeedAnswer::Events(page)) => page,
            RangeAnswer::Feed(FeedAnswer::Gap) => return None,
            other => panic!("{other:?}"),
        };
        assert!(page.events.len() <= 2);
        position = Position::After(page.position);
        events.extend(page.events);
        if !page.more {
            return Some((events, position));
        }
    }
}

fn latest(range: &Replicas, id: RangeId) -> Position {
    read(&range.rows, id, "", Position::Latest).unwrap().1
}

/// The times of the events after a position.
fn marks(range: &Replicas, id: RangeId, position: Position) -> Option<Vec<u64>> {
    let (events, _) = read(&range.rows, id, "", position)?;
    Some(events.iter().map(|event| event.source.time_ms()).collect())
}

#[test]
fn c13_each_visible_change_has_one_event_and_replaying_them_gives_the_current_objects() {
    const KEYS: [&str; 3] = ["a", "a\0", "b"];
    let visible = |log: &Workload| {
        KEYS.map(|key| {
            let shown = |row: &VersionRow| {
                (row.generation(), row.as_older().object().map(|it| it.revision))
            };
            log.versions(key).iter().map(shown).collect::<Vec<_>>()
        })
    };
    let mut kinds = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut log = Workload::new(FEED_VERSIONS.ranges, seed);
        log.apply(vec![enable()]);
        let (mut position, mut replayed) = (Position::Oldest, BTreeMap::new());
        for _ in 0..ENTRIES {
            for op in log.next_ops() {
                let is_internal =
                    op.key().is_none() || matches!(op, RangeOp::MarkLost(_) | RangeOp::Recode(_));
                let before = visible(&log);
                log.apply(vec![if is_internal { op.clone() } else { attributed(1, op.clone()) }]);
                let events;
                (events, position) = read(&log.rows, LEFT, "", position).unwrap();
                assert_eq!(events.len(), usize::from(before != visible(&log)), "{op:?}");
                for event in events {
                    kinds.insert(format!("{:?}", event.kind));
                    replayed.insert(
                        event.key.clone(),
                        event.current_object().and_then(|it| it.content),
                    );
                }
                for key in KEYS {
                    let newest = log.versions(key).into_iter().next();
                    let current =
                        newest.and_then(|row| row.as_older().object().map(|it| (it.size, it.etag)));
                    assert_eq!(replayed.get(key.as_bytes()).copied().flatten(), current, "{op:?}");
                }
            }
        }
    }
    assert_eq!(kinds.len(), 7, "the workload must reach every kind: {kinds:?}");
}

#[test]
fn c13_a_write_without_its_requester_is_refused_and_can_be_sent_again() {
    let mut range = recording();
    let (caller, op) = (range.caller(), put_op("k", 1, extents(1..2, 5)));
    assert_eq!(range.send_as(caller, op.clone()), Outcome::Refused(Refusal::RequesterRequired));
    assert!(range.garbage().is_empty());
    let first = range.send_as(caller, attributed(1, op.clone()));
    assert!(matches!(first, Outcome::Applied(_)));
    assert_eq!(range.send_as(caller, attributed(1, op.clone())), first);
    assert_eq!(range.send_as(caller, op), first, "the first send arrives late");
    assert_eq!(marks(&range, LEFT, Position::Oldest), Some(vec![1]));
}

#[test]
fn c11_enabling_a_feed_does_not_fence_a_bucket_whose_deletion_has_begun() {
    let mut range = recording();
    write(&mut range, "k", 1);
    let (epoch, name) = (EPOCH.next(), BucketName::parse("photos").unwrap());
    let bucket = BucketRow { state: BucketState::Fenced, ..bucket_row(epoch) };
    let enabled = range.duty(RangeOp::Feed(FeedOp::Enable { bucket, name }));
    assert_eq!(enabled, Outcome::Refused(Refusal::BucketFenced));
    let checked = range.duty(RangeOp::RefuseBucket { bucket: BUCKET, epoch });
    assert_eq!(checked, Outcome::Refused(Refusal::BucketNotEmpty));
}

#[test]
fn only_commands_of_clients_can_be_attributed() {
    let mut range = recording();
    let nested = attributed(1, put_op("k", 1, inline("text")));
    for op in [nested, enable(), RangeOp::End(LEFT)] {
        assert_eq!(range.send(attributed(1, op)), Outcome::Refused(Refusal::Unsupported));
    }
    let mut old = Replicas::applying_by(FEED_VERSIONS.ranges - 1);
    assert_eq!(old.duty(enable()), Outcome::Refused(Refusal::Unsupported));
}

#[test]
fn c13_a_cursor_from_before_a_split_sees_each_event_on_exactly_one_side() {
    let mut range = recording();
    let cursor = latest(&range, LEFT);
    let (point, mut sides, mut mark) =
        (SplitAt { child: RIGHT, at: at("m") }, [Vec::new(), Vec::new()], 0);
    let mut write_both = |range: &mut Replicas| {
        for (side, key) in sides.iter_mut().zip(["a", "z"]) {
            mark += 1;
            write(range, key, mark);
            side.push(u64::from(mark));
        }
    };
    write_both(&mut range);
    entry(&mut range, LEFT, RangeOp::PrepareSplit(point.clone()));
    for _ in 0..6 {
        write_both(&mut range);
        entry(&mut range, LEFT, RangeOp::StepSplit);
    }
    rest(&mut range, LEFT);
    write_both(&mut range);
    assert_eq!(entry(&mut range, LEFT, RangeOp::Split(point)), Outcome::Applied(Applied::Done));
    write_both(&mut range);
    let expected = sides.map(Some);
    assert_eq!([LEFT, RIGHT].map(|id| marks(&range, id, cursor)), expected);
    rest(&mut range, LEFT);
    assert_eq!([LEFT, RIGHT].map(|id| marks(&range, id, cursor)), expected);
    assert_eq!(range.count(family::EVENT), 18);
}

#[test]
fn a_prefix_skips_other_keys_however_many_there_are() {
    let mut range = recording();
    for mark in 1..=20 {
        write(&mut range, if mark % 9 == 0 { "logs/a" } else { "other" }, mark);
    }
    let (events, end) = read(&range.rows, LEFT, "logs/", Position::Oldest).unwrap();
    assert_eq!(events.iter().map(|event| event.source.time_ms()).collect::<Vec<_>>(), [9, 18]);
    assert_eq!(end, latest(&range, LEFT));
}

#[test]
fn c13_trimming_expires_exactly_the_cursors_that_it_overtakes() {
    let mut range = recording();
    let mut cursors = vec![latest(&range, LEFT)];
    for mark in 1..=9 {
        write(&mut range, "k", mark);
        cursors.push(latest(&range, LEFT));
    }
    let FeedStatus { revision, bytes, oldest_ms, .. } = status(&range, LEFT).unwrap();
    assert_eq!(oldest_ms, Some(1));
    assert_eq!(
        trim(&mut range, LEFT, &FeedOp::Expire { bucket: BUCKET, revision, before_ms: 6 }),
        5
    );
    assert_eq!(marks(&range, LEFT, cursors[4]), None);
    assert_eq!(marks(&range, LEFT, cursors[5]), Some(vec![6, 7, 8, 9]));

    assert_eq!(trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: bytes / 4 }), 2);
    assert_eq!(marks(&range, LEFT, cursors[6]), None);
    assert_eq!(marks(&range, LEFT, Position::Oldest), Some(vec![8, 9]));
    let stored = range.rows.of(family::EVENT).map(|(row, value)| (row.len() + value.len()) as u64);
    assert_eq!(status(&range, LEFT).unwrap().bytes, stored.sum::<u64>());

    assert_eq!(trim(&mut range, LEFT, &FeedOp::Shrink { bucket: BUCKET, bytes: 0 }), 2);
    assert_eq!(marks(&range, LEFT, cursors[9]), Some(vec![]), "an idle cursor stays valid");
    assert_eq!(marks(&range, LEFT, Position::After(Generation(u64::MAX))), None);
}

#[test]
fn c13_a_late_command_of_a_worker_does_not_affect_a_feed_that_was_enabled_again() {
    let mut range = recording();
    let (cursor, revision) = (latest(&range, LEFT), status(&range, LEFT).unwrap().revision);
    write(&mut range, "k", 1);
    range.duty(enable());
    trim(&mut range, LEFT, &FeedOp::Expire { bucket: BUCKET, revision, before_ms: 9 });
    trim(&mut range, LEFT, &FeedOp::Disable { bucket: BUCKET, revision });
    assert_eq!(marks(&range, LEFT, cursor), Some(vec![1]));
}

#[test]
fn c13_a_cursor_does_not_outlast_a_time_without_recording() {
    let mut range = recording();
    (1..=5).for_each(|mark| write(&mut range, "k", mark));
    let (cursor, revision) = (latest(&range, LEFT), status(&range, LEFT).unwrap().revision);
    // One command leaves some of the events.
    range.duty(RangeOp::Feed(FeedOp::Disable { bucket: BUCKET, revision }));
    assert_eq!(marks(&range, LEFT, cursor), None);
    assert!(matches!(range.send(put_op("k", 6, inline("text"))), Outcome::Applied(_)));
    range.duty(enable());
    write(&mut range, "k", 7);
    assert_eq!(marks(&range, LEFT, cursor), None);
    assert_eq!(marks(&range, LEFT, Position::Oldest), Some(vec![7]));

    assert_eq!(disable(&mut range, LEFT), 3);
    assert_eq!([range.count(family::FEED), range.count(family::EVENT)], [0, 0]);
    assert_eq!(range.rows.of(family::BUCKET).next().unwrap().1[0], 1, "the row has its old format");
}

#[test]
fn c13_a_restore_expires_every_cursor() {
    let mut range = recording();
    write(&mut range, "k", 1);
    let cursor = latest(&range, LEFT);
    range.restore(Restoration { holder: NodeId(9), root_index: LOST + 5, lost: LOST });
    assert_eq!(marks(&range, LEFT, cursor), None);
    assert_eq!(status(&range, LEFT).unwrap().oldest_ms, Some(0));
    write(&mut range, "k", 2);
    assert_eq!(marks(&range, LEFT, Position::Oldest), Some(vec![2]));
}

#[test]
fn c13_a_recording_range_does_not_end_and_taking_unrecorded_keys_expires_cursors() {
    let mut range = recording();
    split(&mut range, LEFT, RIGHT, "m");
    assert_eq!(entry(&mut range, RIGHT, RangeOp::End(RIGHT)), Outcome::Refused(Refusal::HasFeed));
    assert!(state_of(&range, RIGHT).in_use.is_some());
    let cursor = latest(&range, RIGHT);
    disable(&mut range, RIGHT);
    merge(&mut range);
    assert_eq!(marks(&range, LEFT, cursor), None);
    write(&mut range, "z", 1);
    assert_eq!(marks(&range, LEFT, Position::Oldest), Some(vec![1]));
}

#[test]
fn an_import_is_recorded_with_its_foreign_id() {
    let mut range = recording();
    let bucket = BucketRow { versioning: Versioning::On, ..bucket_row(EPOCH.next()) };
    let (mode, bucket_epoch) =
        (Mode { migration: MigrationId(1), phase: Phase::Copy }, bucket.epoch);
    range.duty(RangeOp::SetMode(SetMode { bucket, mode }));
    let id = ForeignId::new("source-version-1");
    let action = ImportAction::Marker { id: id.clone(), modified_ms: 1 };
    let import = Import { at: at("k"), bucket_epoch, mode, revision: 0, action, settle: None };
    range.send(RangeOp::Import(Box::new(import)));
    let (events, _) = read(&range.rows, LEFT, "", Position::Oldest).unwrap();
    let [Event { kind: EventKind::Marked, source: Source::Import(_), version, .. }] = &events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!(version.foreign_id, id);
}

#[test]
fn feed_rows_keep_their_bytes() {
    let mut range = recording();
    write(&mut range, "k", 1);
    let row = |family| {
        let (key, value) = range.rows.of(family).next().unwrap();
        format!("{} {}", hex(&key[9..]), hex(value))
    };
    assert_eq!(row(family::BUCKET), "0000000000000007 0407010000000001");
    assert_eq!(row(family::FEED), "0000000000000007 010670686f746f730101014500");
    let (requester, etag) = ("0003616e6e01007f000001090100", "01".repeat(16));
    assert_eq!(
        row(family::EVENT),
        format!("00000000000000070000000000000003 010003016b0000{requester}00000104{etag}000100")
    );
    assert_eq!(hex(&encode(&BucketSetting::ChangeFeed(FeedSetting::DEFAULT))), "010e18");
}
