//! A range that is fitted to a root which knows neither its bucket nor its split.

use super::consumers::{rule, subscribed};
use super::feed::{attributed, write};
use super::root::{Roots, done};
use super::settings::create_bucket;
use super::support::*;
use crate::{
    MapError, OrderedMap, Range, RangeReader, Reconciliation, Restoration, Root, View, Writes,
    recount, recount_root,
};
use ashlar_types::feed::{FeedAnswer, FeedQuery};
use ashlar_types::notification::{ConsumerStatus, Notifications};
use ashlar_types::*;
use std::sync::Mutex;

struct Map(Mutex<Rows>);

impl OrderedMap for Map {
    fn view(&self) -> Box<dyn View> {
        Box::new(self.0.lock().unwrap().clone())
    }

    fn write(&self, writes: Writes) -> Result<(), MapError> {
        self.0.lock().unwrap().write(&writes);
        Ok(())
    }

    fn sync(&self) -> Result<(), MapError> {
        Ok(())
    }
}

#[test]
fn each_part_has_its_own_objects_and_an_unknown_bucket_gets_a_name() {
    let mut old = Replicas::with_bucket();
    for (counter, key) in (0..).zip(["a", "a", "n", "z"]) {
        old.send(put_op(key, 1, extents(counter..counter + 1, 100)));
    }
    old.duty(RangeOp::PrepareSplit(SplitAt { child: RangeId(2), at: at("t") }));
    old.duty(RangeOp::StepSplit);

    let ((mut root, writes), root_rows) = (Root::create(), Map(Mutex::default()));
    root_rows.write(writes).unwrap();
    let whole = Interval { start: KeyPoint::least(), end: None };
    let ranges = vec![RangeDescriptor { interval: whole.clone(), ..descriptor() }];
    let op = RootOp::Bootstrap {
        cluster: ClusterId(5),
        nodes: Vec::new(),
        ranges,
        region: String::new(),
    };
    let batch = RootBatch { proposed_ms: 0, commands: vec![RootCommand { nonce: 1, op }] };
    root_rows.write(root.apply(&*root_rows.view(), 1, &batch).unwrap().1).unwrap();

    let mut all =
        Reconciliation::new(root, Restoration { holder: NodeId(1), root_index: LOST, lost: LOST });
    let middle = Interval { start: at("m"), end: descriptor().interval.end };
    let (sides, source, mut directory) = (whole.without(&middle), Some(RangeId(1)), Vec::new());
    for (interval, source, objects, garbage) in
        [(&sides[0], source, 1, 1), (&middle, source, 2, 0), (&sides[1], None, 0, 0)]
    {
        let rows = Map(Mutex::new(old.rows.clone()));
        let range = all.add_range(&rows, source, interval).unwrap();
        assert!(recount(&*rows.view(), range.id).unwrap().unwrap().is_right());
        let mut kept = Rows::default();
        crate::export(&*rows.view(), &range, &mut |row, value| {
            drop(kept.0.insert(row.to_vec(), value.to_vec()));
        })
        .unwrap();
        assert_eq!((kept.of(b'c').count(), kept.of(b'g').count()), (objects, garbage));
        directory.push(range);
    }
    assert_eq!(
        all.finish(&root_rows, None, "owner", false).unwrap(),
        ["recovered-0000000000000007"]
    );
    assert!(recount_root(&*root_rows.view()).unwrap().unwrap().is_right());
    let root = Root::load(&*root_rows.view()).unwrap().unwrap();
    assert_eq!(root.query(&RootQuery::Ranges), RootAnswer::Ranges(directory));
}

#[test]
fn c14_a_recovery_keeps_the_backlogs_and_reports_a_loss_where_a_rule_was_missing() {
    let mut old = subscribed(&[rule("kept", ""), rule("removed", "")]);
    (1..).zip(["a", "z"]).for_each(|(mark, key)| write(&mut old, key, mark));
    super::consumers::refused::raise(&mut old);
    super::consumers::refused::keep_all(&mut old, "kept");
    let mut roots = Roots::bootstrapped();
    roots.send(create_bucket(BUCKET.0));
    let rules = vec![rule("kept", ""), rule("new", "")];
    let change = SettingChange::Put(BucketSetting::Notifications(Notifications::new(2, rules)));
    let name = BucketName::parse("abc").unwrap();
    assert_eq!(roots.send(RootOp::ChangeSetting { name, bucket: BUCKET, change }), done());

    let restoration = Restoration { holder: NodeId(1), root_index: LOST, lost: LOST };
    let (rows, mut all) = (Map(Mutex::new(old.rows)), Reconciliation::new(roots.root, restoration));
    let right = Interval { start: at("m"), end: descriptor().interval.end };
    let id = all.add_range(&rows, Some(RangeId(1)), &right).unwrap().id;
    assert!(recount(&*rows.view(), id).unwrap().unwrap().is_right());

    let mut range = Range::load(&*rows.view(), id).unwrap().unwrap();
    let op = attributed(3, put_op("z", 3, inline("text")));
    let commands = vec![Command { caller: None, op }];
    let batch = Batch { epoch: range.descriptor().epoch, proposed_ms: 0, commands };
    rows.write(range.apply(&*rows.view(), LOST, false, &batch).unwrap().writes).unwrap();

    let view = rows.view();
    let reader = RangeReader::open(&*view, id).unwrap().unwrap();
    let ask = |query| match reader.query(&RangeQuery::Feed(query)).unwrap() {
        RangeAnswer::Feed(answer) => answer,
        other => panic!("{other:?}"),
    };
    let FeedAnswer::Consumers(consumers) = ask(FeedQuery::Consumers) else { panic!() };
    let state = |one: &ConsumerStatus| {
        let (target, after) = (one.target.name.clone(), Generation(0));
        let query = FeedQuery::Undelivered { bucket: BUCKET, target, after, limit: 9 };
        let FeedAnswer::Undelivered(page) = ask(query) else { panic!() };
        let marks = Vec::from_iter(page.events.iter().map(|one| one.event.source.time_ms()));
        format!("{} {marks:?} {}", one.target.name, one.has_new_loss)
    };
    let states = Vec::from_iter(consumers.iter().map(state));
    assert_eq!(states, ["kept [2, 3] false", "removed [2] false", "new [3] true"]);
    let refused = ask(FeedQuery::KeptSize { bucket: BUCKET, target: "kept".into() });
    assert!(matches!(refused, FeedAnswer::KeptSize { events: 1, .. }), "{refused:?}");
}

#[test]
fn a_recovery_keeps_hidden_versions_and_follows_the_history_setting_of_the_root() {
    use super::history::{recording, set_history, snapshot, write};
    use ashlar_types::history::*;
    for has_setting in [true, false] {
        let mut old = recording(Mode::Snapshots);
        write(&mut old, "a", 1);
        write(&mut old, "z", 2);
        snapshot(&mut old, 4);
        write(&mut old, "a", 3);
        write(&mut old, "z", 4);
        let (mut roots, mut history) = (Roots::bootstrapped(), History::default());
        roots.send(create_bucket(BUCKET.0));
        // The range has missed the second snapshot.
        for number in [4, 6] {
            history.begin_snapshot(&number.to_string(), Origin::Manual, number).unwrap();
        }
        history.revision = 9;
        if has_setting {
            assert_eq!(roots.send(set_history(BUCKET, history)), done());
        }

        let restoration = Restoration { holder: NodeId(1), root_index: LOST, lost: LOST };
        let (rows, mut all) =
            (Map(Mutex::new(old.rows)), Reconciliation::new(roots.root, restoration));
        let right = Interval { start: at("m"), end: descriptor().interval.end };
        let id = all.add_range(&rows, Some(RangeId(1)), &right).unwrap().id;
        let mut range = Range::load(&*rows.view(), id).unwrap().unwrap();
        let op = attributed(5, put_op("z", 5, inline("text")));
        let commands = vec![Command { caller: None, op }];
        let batch = Batch { epoch: range.descriptor().epoch, proposed_ms: 0, commands };
        rows.write(range.apply(&*rows.view(), LOST, false, &batch).unwrap().writes).unwrap();

        let view = rows.view();
        assert!(recount(&*view, id).unwrap().unwrap().is_right());
        let reader = RangeReader::open(&*view, id).unwrap().unwrap();
        let past = [4, 6].map(|number| {
            let past = Past::new(Point::Snapshot(number), 0);
            let query = RangeQuery::Object { at: at("z"), bucket_epoch: EPOCH, span: Span::All };
            let answer = reader.query(&query.at(BUCKET, Some(past))).unwrap();
            answer.into_object().map(|answer| answer.record.object.0)
        });
        let (expected, revision, versions) =
            if has_setting { ([Some(2), Some(4)], 9, 2) } else { ([None, None], 0, 1) };
        assert_eq!(past, expected);
        let state = RangeHistory::new(BUCKET, revision, None, versions, 5 * versions);
        let answer = reader.query(&RangeQuery::History(HistoryQuery::Buckets(None))).unwrap();
        assert_eq!(answer, RangeAnswer::History(HistoryAnswer::Buckets(vec![state])));
    }
}

#[test]
fn a_recovered_root_accounts_for_a_snapshot_that_only_a_range_knows() {
    let mut old = super::history::recording(history::Mode::Snapshots);
    super::history::snapshot(&mut old, 4);
    let mut roots = Roots::bootstrapped();
    roots.send(create_bucket(BUCKET.0));
    let restoration = Restoration { holder: NodeId(1), root_index: LOST, lost: LOST };
    let (rows, mut all) = (Map(Mutex::new(old.rows)), Reconciliation::new(roots.root, restoration));
    all.add_range(&rows, Some(RangeId(1)), &descriptor().interval).unwrap();
    let rest = Interval { start: descriptor().interval.end.unwrap(), end: None };
    all.add_range(&Map(Mutex::default()), None, &rest).unwrap();
    let root_rows = Map(Mutex::new(roots.rows));
    all.finish(&root_rows, None, "owner", false).unwrap();
    let root = Root::load(&*root_rows.view()).unwrap().unwrap();
    assert_eq!(Vec::from_iter(root.histories().map(|(_, history)| history.last_number)), [4]);
}
