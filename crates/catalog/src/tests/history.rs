//! History and snapshots in a range: the snapshot protocol, pruning, and their effect on other commands.

mod bytes;
mod fixture;
mod growth;
mod log;
mod model;
mod pins;
mod restore;
mod seeks;
mod setting;

use super::attributes::{retag, self_copy};
use super::feed::{LEFT, RIGHT, attributed, entry};
use super::merge::{merge, split};
use super::support::*;
use super::workload::delete_version;
use crate::RangeReader;
use crate::key::{self, family};
use ashlar_types::history::*;
use ashlar_types::*;

const DONE: Outcome = Outcome::Applied(Applied::Done);
const CONFLICT: Outcome = Outcome::Refused(Refusal::ConditionFailed);
const ERASED: Outcome = Outcome::Refused(Refusal::History(HistoryRefusal::Erased));
const INTERRUPTED: Outcome = Outcome::Refused(Refusal::History(HistoryRefusal::Interrupted));

fn command(op: HistoryOp) -> RangeOp {
    RangeOp::History(BUCKET, op)
}

pub(super) fn configure(revision: u64, mode: Mode) -> RangeOp {
    command(HistoryOp::Configure { row: bucket_row(EPOCH), revision, mode })
}

/// For the bucket of [`super::settings::create_bucket`].
pub(super) fn set_history(bucket: BucketId, history: History) -> RootOp {
    let change = SettingChange::Put(BucketSetting::History(Box::new(history)));
    RootOp::ChangeSetting { name: BucketName::parse("abc").unwrap(), bucket, change }
}

pub(super) fn recording(mode: Mode) -> Replicas {
    let mut range = Replicas::applying_by(HISTORY_VERSIONS.ranges);
    assert_eq!(range.duty(configure(1, mode)), DONE);
    range
}

pub(super) fn snapshot(range: &mut Replicas, number: u64) {
    for op in [HistoryOp::Freeze(number), HistoryOp::Release(number)] {
        for of in range.ranges() {
            assert_eq!(entry(range, of.id, command(op.clone())), DONE);
        }
    }
}

/// A PUT of five bytes, whose time, content id and extent are all `mark`.
fn marked_put(key: &str, mark: u8) -> RangeOp {
    let counter = u64::from(mark);
    attributed(counter, put_op(key, mark, extents(counter..counter + 1, 5)))
}

pub(super) fn write(range: &mut Replicas, key: &str, mark: u8) {
    let outcome = range.send(marked_put(key, mark));
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
}

fn remove(range: &mut Replicas, key: &str, time_ms: u64) {
    let outcome = range.send(attributed(time_ms, delete(key, WriteCondition::Always)));
    assert_eq!(outcome, Outcome::Applied(Applied::Deleted { existed: true }));
}

/// The content id of the key's object at a point.
fn read(range: &Replicas, key: &str, point: Point, removals: u64) -> Result<u128, QueryRefusal> {
    let query = RangeQuery::Object { at: at(key), bucket_epoch: EPOCH, span: Span::All };
    let query = query.at(BUCKET, Some(Past::new(point, removals)));
    match range.query_of(range.range_at(&at(key)).id, &query) {
        RangeAnswer::Refused(refusal) => Err(refusal),
        answer => Ok(answer.into_object().unwrap().record.object.0),
    }
}

fn ask(range: &Replicas, key: &[u8], query: HistoryQuery) -> HistoryAnswer {
    let id = range.range_at(&KeyPoint::new(BUCKET, key)).id;
    match range.query_of(id, &RangeQuery::History(query)) {
        RangeAnswer::History(answer) => answer,
        other => panic!("{other:?}"),
    }
}

/// The state of the range that has this key.
fn state(range: &Replicas, key: &[u8]) -> Option<RangeHistory> {
    match ask(range, key, HistoryQuery::Buckets(Some(BUCKET))) {
        HistoryAnswer::Buckets(mut buckets) => buckets.pop(),
        other => panic!("{other:?}"),
    }
}

/// Keeps these snapshots and no window.
fn keeping(snapshots: &[u64], last_number: u64, removals: u64) -> Retention {
    let mut retention = History::default().retention(u64::MAX, u64::MAX);
    (retention.snapshots, retention.last_number, retention.removals) =
        (snapshots.to_vec(), last_number, removals);
    retention
}

/// Finds and frees what a retention does not need, in one key or in all.
pub(super) fn prune(range: &mut Replicas, retention: Option<&Retention>, only: Option<&str>) {
    let mut next = Some(HiddenId::start_of(only.unwrap_or_default().into()));
    while let Some(from) = next {
        let (key, retention, is_one_key) = (from.key.clone(), retention.cloned(), only.is_some());
        let query = HistoryQuery::Prunable {
            bucket: BUCKET,
            retention: retention.clone(),
            from,
            is_one_key,
        };
        let HistoryAnswer::Prunable(page) = ask(range, &key, query) else { panic!("no page") };
        if !page.versions.is_empty() {
            let id = range.range_at(&KeyPoint::new(BUCKET, key)).id;
            assert_eq!(entry(range, id, command(HistoryOp::Prune(retention, page.versions))), DONE);
        }
        next = page.next;
    }
}

/// Finds and frees the selected versions.
fn erase(range: &mut Replicas, erasure: &Erasure) {
    let (retention, start) = match erasure {
        Erasure::Unneeded(retention, _) => (Some(retention), &[][..]),
        Erasure::Purge(selection, _) => (None, selection.start()),
    };
    let mut next = Some(HiddenId::start_of(start.into()));
    while let Some(from) = next {
        let at = KeyPoint::new(BUCKET, &from.key[..]);
        let query = HistoryQuery::Erasable(BUCKET, Box::new(erasure.clone()), from);
        let HistoryAnswer::Prunable(page) = ask(range, &at.key, query) else { panic!("no page") };
        if !page.versions.is_empty() {
            let id = range.range_at(&at).id;
            assert_eq!(
                entry(range, id, command(HistoryOp::Prune(retention.cloned(), page.versions))),
                DONE
            );
        }
        next = page.next;
    }
}

fn differences(range: &Replicas, sides: [Side; 2], selection: &Selection) -> Vec<Difference> {
    let (mut found, mut next) = (Vec::new(), Some(selection.start().to_vec()));
    while let Some(from) = next {
        let compare = Box::new(Compare::new(BUCKET, sides, selection.clone(), from.clone()));
        let HistoryAnswer::Differences(page) = ask(range, &from, HistoryQuery::Compare(compare))
        else {
            panic!("no differences")
        };
        found.extend(page.differences);
        next = page.next;
    }
    found
}

/// The command that restores the key `k`, given the undo point and the source.
pub(super) fn restore_command(range: &Replicas, points: [Point; 2]) -> Box<RestoreKey> {
    let sides = points.map(|point| Side::Past(Past::new(point, u64::MAX)));
    let found = differences(range, sides, &Selection::Key("k".into()));
    Box::new(RestoreKey::new(&bucket_row(EPOCH), points, &found[0]))
}

/// Restores `k` from the time `source_ms`. Its old and new objects are those of [`marked_put`].
fn marked_restore(source_ms: u64, marks: [Option<u8>; 2]) -> RangeOp {
    let [old, new] =
        marks.map(|it| it.map(|mark| KeyState::new(5, mark.into(), etag(mark), mark.into())));
    let difference = Difference::between(b"k", old, new).unwrap();
    let points = [Point::Snapshot(9), Point::Time(source_ms)];
    RangeOp::RestoreKey(Box::new(RestoreKey::new(&bucket_row(EPOCH), points, &difference)))
}

/// The changes of the selected keys, from all pages and ranges.
pub(super) fn changes(range: &Replicas, mut log: Log) -> Vec<KeyChange> {
    let mut changes = Vec::new();
    loop {
        let query = HistoryQuery::Log(Box::new(log.clone()));
        let HistoryAnswer::Log(page) = ask(range, &log.from.key, query) else { panic!("no log") };
        changes.extend(page.changes);
        let Some(next) = page.next else { return changes };
        log.from = next;
    }
}

fn hidden_id(key: &str, generation: u64, id: u128) -> HiddenId {
    HiddenId::new(key.into(), Generation(generation), id)
}

/// The commands that `old_entries.txt` pins.
pub(super) fn recorded_commands() -> Vec<RangeOp> {
    let versioned = BucketRow { versioning: Versioning::On, ..bucket_row(EPOCH.next()) };
    let versions = vec![hidden_id("k", 3, 1), hidden_id("k", 1, 1), hidden_id("k", 5, 4)];
    vec![
        put_op("k", 1, extents(1..2, 5)),
        command(HistoryOp::Freeze(1)),
        configure(1, Mode::Snapshots),
        put_op("k", 2, inline("text")),
        command(HistoryOp::Freeze(1)),
        marked_put("k", 2),
        command(HistoryOp::Interrupt(1)),
        command(HistoryOp::Release(1)),
        marked_put("other", 2),
        command(HistoryOp::Freeze(2)),
        command(HistoryOp::Release(2)),
        attributed(3, self_copy("k", Generation(1), None)),
        marked_put("k", 3),
        marked_put("k", 4),
        configure(2, Mode::All),
        attributed(5, delete("k", WriteCondition::Always)),
        command(HistoryOp::Prune(Some(keeping(&[2], 2, 1)), versions.clone())),
        command(HistoryOp::Prune(None, versions)),
        RangeOp::SetBucket(versioned),
        attributed(6, delete("other", WriteCondition::Always)),
        attributed(7, delete_version("other", VersionName::Null)),
        configure(3, Mode::Off),
    ]
}

/// The same from apply version 15.
pub(super) fn recorded_undo_commands() -> Vec<RangeOp> {
    let versioned = BucketRow { versioning: Versioning::On, ..bucket_row(EPOCH.next()) };
    let versions = vec![hidden_id("k", 1, !2), hidden_id("k", 1, !4), hidden_id("k", 0, 1)];
    let mut ops = vec![
        configure(1, Mode::All),
        marked_put("k", 1),
        attributed(2, RangeOp::ChangeAttribute(retag("k", None, Some("v")))),
        marked_put("k", 3),
        command(HistoryOp::Pin { time_ms: 3, removals: 1 }),
        attributed(4, marked_restore(1, [Some(2), Some(1)])),
        attributed(4, marked_restore(1, [Some(3), Some(1)])),
        attributed(5, marked_restore(1, [Some(3), Some(1)])),
        command(HistoryOp::Prune(Some(keeping(&[], 0, 0)), versions.clone())),
        command(HistoryOp::Prune(Some(keeping(&[], 0, 1)), versions)),
        command(HistoryOp::Pin { time_ms: 1, removals: 2 }),
        attributed(5, marked_restore(1, [Some(3), Some(1)])),
        RangeOp::SetBucket(versioned),
        marked_put("k", 6),
        attributed(7, marked_restore(0, [Some(6), None])),
        attributed(8, marked_restore(6, [None, Some(6)])),
    ];
    ops.extend((9..12).map(|time_ms| attributed(time_ms, delete("k", WriteCondition::Always))));
    ops.push(attributed(12, delete_version("k", VersionName::Null)));
    ops
}

#[test]
fn an_older_apply_version_refuses_history() {
    let mut range = Replicas::applying_by(HISTORY_VERSIONS.ranges - 1);
    assert_eq!(range.duty(configure(1, Mode::All)), Outcome::Refused(Refusal::Unsupported));
}

#[test]
fn a_frozen_write_keeps_its_extents_and_succeeds_when_it_is_resent() {
    let mut range = recording(Mode::Snapshots);
    write(&mut range, "k", 1);
    range.duty(command(HistoryOp::Freeze(4)));
    let (caller, frozen) = (range.caller(), Outcome::Refused(Refusal::Frozen(4)));
    assert_eq!(range.send_as(caller, marked_put("k", 2)), frozen);
    assert_eq!(range.send(attributed(2, delete("k", WriteCondition::Always))), frozen);
    assert_eq!(range.duty(command(HistoryOp::Release(4))), DONE);
    assert!(matches!(range.send_as(caller, marked_put("k", 2)), Outcome::Applied(_)));
    assert_eq!((read(&range, "k", Point::Snapshot(4), 0), range.garbage()), (Ok(1), vec![]));
}

#[test]
fn lifecycle_actions_from_before_a_snapshot_change_nothing_after_it() {
    let mut range = recording(Mode::All);
    write(&mut range, "k", 1);
    snapshot(&mut range, 4);
    let (version, attributes) = (VersionName::Null, Attributes::default());
    let scanned = lifecycle::Scanned { version, modified_ms: 1, etag: Some(etag(1)), attributes };
    let actions = vec![("k".into(), lifecycle::Action::Expire(scanned))];
    let batch = lifecycle::LifecycleBatch { bucket: BUCKET, now_ms: 2, actions };
    let expire = |number| command(HistoryOp::Lifecycle(number, batch.clone()));
    assert_eq!(range.duty(expire(4)), Outcome::Refused(Refusal::Unsupported));
    range.duty(RangeOp::RaiseApplyVersion { version: UNDO_VERSIONS.ranges });
    for (number, objects) in [(3, 1), (4, 0)] {
        assert_eq!((range.duty(expire(number)), range.count(family::CURRENT)), (DONE, objects));
    }
}

#[test]
fn a_write_without_a_time_is_refused() {
    let outcome = recording(Mode::All).send(put_op("k", 1, inline("text")));
    assert_eq!(outcome, Outcome::Refused(Refusal::RequesterRequired));
}

#[test]
fn an_interrupted_snapshot_can_be_neither_released_nor_frozen_again() {
    let mut range = recording(Mode::Snapshots);
    for op in [HistoryOp::Freeze(4), HistoryOp::Interrupt(4), HistoryOp::Freeze(4)] {
        assert_eq!(range.duty(command(op)), DONE);
    }
    write(&mut range, "k", 1);
    assert_eq!(range.duty(command(HistoryOp::Release(4))), INTERRUPTED);
}

#[test]
fn repeated_and_late_commands_change_nothing() {
    let mut range = recording(Mode::Snapshots);
    snapshot(&mut range, 4);
    for op in [HistoryOp::Freeze(4), HistoryOp::Interrupt(4), HistoryOp::Release(4)] {
        assert_eq!(range.duty(command(op)), DONE);
        assert_eq!(state(&range, b"").unwrap().frozen, None);
    }
    range.duty(command(HistoryOp::Freeze(6)));
    for (op, outcome) in [
        (command(HistoryOp::Freeze(5)), INTERRUPTED),
        (command(HistoryOp::Release(4)), INTERRUPTED),
        (command(HistoryOp::Release(7)), INTERRUPTED),
        (command(HistoryOp::Interrupt(4)), DONE),
        (configure(1, Mode::Off), DONE),
    ] {
        assert_eq!(range.duty(op), outcome);
        assert_eq!(state(&range, b"").unwrap().frozen, Some(6));
    }
}

#[test]
fn a_freeze_ends_when_history_is_turned_off() {
    let mut range = recording(Mode::Snapshots);
    range.duty(command(HistoryOp::Freeze(4)));
    range.duty(configure(2, Mode::Off));
    write(&mut range, "k", 1);
    range.duty(configure(3, Mode::All));
    write(&mut range, "k", 2);
    assert_eq!(range.duty(command(HistoryOp::Release(4))), INTERRUPTED);
}

#[test]
fn both_sides_of_a_split_stay_frozen_until_each_is_released() {
    let mut range = recording(Mode::Snapshots);
    write(&mut range, "z", 1);
    range.duty(command(HistoryOp::Freeze(4)));
    split(&mut range, LEFT, RIGHT, "m");
    assert_eq!(entry(&mut range, LEFT, command(HistoryOp::Release(4))), DONE);
    write(&mut range, "a", 2);
    assert_eq!(range.send(marked_put("z", 3)), Outcome::Refused(Refusal::Frozen(4)));
    assert_eq!(entry(&mut range, RIGHT, command(HistoryOp::Release(4))), DONE);
    write(&mut range, "z", 3);
    let past = ["a", "z"].map(|key| read(&range, key, Point::Snapshot(4), 0));
    assert_eq!(past, [Err(QueryRefusal::NoSuchKey), Ok(1)]);
}

#[test]
fn a_range_ends_only_without_history_and_hidden_versions() {
    let mut range = recording(Mode::All);
    split(&mut range, LEFT, RIGHT, "m");
    let end = |range: &mut Replicas| entry(range, RIGHT, RangeOp::End(RIGHT));
    assert_eq!(end(&mut range), Outcome::Refused(Refusal::HasHistory));
    range.send(attributed(1, put_op("z", 1, inline("text"))));
    remove(&mut range, "z", 2);
    range.duty(configure(2, Mode::Off));
    assert_eq!(end(&mut range), Outcome::Refused(Refusal::RangeInUse(InUse::Objects)));
    prune(&mut range, None, None);
    merge(&mut range);
}

#[test]
fn a_bucket_is_deleted_only_without_history_and_hidden_versions() {
    let mut range = recording(Mode::All);
    let fence = || RangeOp::FenceBucket { bucket: BUCKET, epoch: EPOCH.next() };
    assert_eq!(range.duty(fence()), Outcome::Refused(Refusal::BucketNotEmpty));
    write(&mut range, "k", 1);
    remove(&mut range, "k", 2);
    range.duty(configure(2, Mode::Off));
    assert_eq!(range.duty(fence()), Outcome::Refused(Refusal::BucketNotEmpty));
    prune(&mut range, None, None);
    assert!(matches!(range.duty(fence()), Outcome::Applied(Applied::Fenced(_))));
    assert_eq!(range.duty(configure(3, Mode::All)), Outcome::Refused(Refusal::BucketFenced));
}

#[test]
fn a_late_prune_spares_a_snapshot_that_it_does_not_know() {
    let mut range = recording(Mode::Snapshots);
    write(&mut range, "k", 1);
    snapshot(&mut range, 4);
    write(&mut range, "k", 2);
    let late = |last_number| {
        command(HistoryOp::Prune(Some(keeping(&[], last_number, 0)), vec![hidden_id("k", 1, 1)]))
    };
    assert_eq!(range.duty(late(3)), DONE);
    assert_eq!((read(&range, "k", Point::Snapshot(4), 0), range.garbage()), (Ok(1), vec![]));
    for _repeated in 0..2 {
        assert_eq!(range.duty(late(4)), DONE);
        assert_eq!((range.usage(), range.garbage()), ((1, 5), vec![1]));
    }
}

#[test]
fn a_reader_that_has_missed_the_removal_of_a_snapshot_is_refused() {
    let mut range = recording(Mode::Snapshots);
    for mark in 1..=2 {
        write(&mut range, "k", mark);
        snapshot(&mut range, mark.into());
    }
    prune(&mut range, Some(&keeping(&[2], 2, 1)), None);
    assert_eq!(read(&range, "k", Point::Snapshot(1), 0), Err(QueryRefusal::SnapshotsChanged));
    assert_eq!(read(&range, "k", Point::Snapshot(2), 1), Ok(2));
    for point in [Point::Snapshot(3), Point::Time(2)] {
        assert_eq!(read(&range, "k", point, 1), Err(QueryRefusal::NoSuchPast));
    }
    range.duty(configure(2, Mode::Off));
    assert_eq!(read(&range, "k", Point::Snapshot(2), 1), Err(QueryRefusal::NoSuchPast));
}

#[test]
fn a_time_is_pruned_only_when_both_clocks_have_left_it_and_is_then_refused() {
    let mut range = recording(Mode::All);
    [10, 20, 30].into_iter().for_each(|mark| write(&mut range, "k", mark));
    let window = |from_cluster_ms| {
        let mut retention = keeping(&[], 0, 0);
        (retention.from_ms, retention.from_cluster_ms) = (25, from_cluster_ms);
        retention
    };
    let (cluster_ms, times) = (range.now_ms, [19, 20].map(Point::Time));
    prune(&mut range, Some(&window(cluster_ms)), None);
    assert_eq!(times.map(|time| read(&range, "k", time, 0)), [Ok(10), Ok(20)]);
    prune(&mut range, Some(&window(cluster_ms + 1)), None);
    assert_eq!(
        times.map(|time| read(&range, "k", time, 0)),
        [Err(QueryRefusal::NoSuchPast), Ok(20)]
    );
}

#[test]
fn a_purge_erases_the_past_of_one_key_and_leaves_the_snapshot_readable() {
    let mut range = recording(Mode::All);
    write(&mut range, "k", 1);
    write(&mut range, "kk", 2);
    snapshot(&mut range, 4);
    (3..8).for_each(|mark| write(&mut range, "k", mark));
    remove(&mut range, "kk", 8);
    prune(&mut range, None, Some("k"));
    let past = ["k", "kk"].map(|key| read(&range, key, Point::Snapshot(4), 0));
    assert_eq!(past, [Err(QueryRefusal::NoSuchKey), Ok(2)]);
    assert_eq!((range.usage(), range.garbage()), ((2, 10), vec![1, 3, 4, 5, 6]));
}

#[test]
fn a_read_continues_when_its_object_is_hidden() {
    let mut range = recording(Mode::All);
    write(&mut range, "k", 1);
    let more = RangeQuery::Pieces { at: at("k"), object: ObjectId(1), from: 0, to: 5 };
    write(&mut range, "k", 2);
    let piece = Piece::Extent { offset: 0, extent: extent(1, 5, &[]) };
    assert_eq!(range.query(&more), RangeAnswer::Pieces(vec![piece]));
    prune(&mut range, None, None);
    assert_eq!(range.query(&more), RangeAnswer::Refused(QueryRefusal::NoSuchKey));
}

#[test]
fn d7_an_overwrite_needs_quota_only_if_the_old_version_is_kept() {
    let mut range = recording(Mode::Snapshots);
    for (number, change) in [(1, SliceChange::Recall), (2, SliceChange::Grant(7))] {
        range.duty(RangeOp::ChangeSlice(SliceStep { at: at("k"), number, change }));
    }
    write(&mut range, "k", 1);
    write(&mut range, "k", 2);
    snapshot(&mut range, 4);
    let full = Outcome::Refused(Refusal::NoRoom { growth: 5, lacking: 3 });
    assert_eq!(range.send(marked_put("k", 3)), full);
    remove(&mut range, "k", 3);
    assert_eq!(range.send(marked_put("k", 3)), full);
    prune(&mut range, Some(&keeping(&[], 4, 1)), None);
    write(&mut range, "k", 3);
    assert_eq!((range.usage(), range.count(family::HIDDEN)), ((1, 5), 0));
}

#[test]
fn c4_a_page_of_past_versions_does_not_read_the_whole_bucket() {
    let mut range = recording(Mode::All);
    let put = |mark: u8| attributed(1, put_op(&format!("{mark:03}"), mark, inline("")));
    range.apply_to(
        LEFT,
        false,
        (0..200).map(|mark| Command { caller: None, op: put(mark) }).collect(),
    );
    let list = ListVersions {
        bucket: BUCKET,
        bucket_epoch: EPOCH,
        prefix: Vec::new(),
        delimiter: None,
        after: Vec::new(),
        after_version: None,
        limit: 1,
    };
    let past = Past::new(Point::Time(1), 0);
    let view = Noted::new(&range.rows, family::CURRENT);
    let reader = RangeReader::open(&view, LEFT).unwrap().unwrap();
    let answer = reader.query(&RangeQuery::ListVersions(list).at(BUCKET, Some(past))).unwrap();
    assert!(matches!(answer, RangeAnswer::Versions(Page { more: true, .. })), "{answer:?}");
    let furthest = view.begun().into_iter().max().unwrap();
    assert!(furthest < key::current(&at("020")).into_bytes(), "{furthest:?}");
}
