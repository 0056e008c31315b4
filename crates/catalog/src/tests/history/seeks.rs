//! Later changes do not make the past expensive to read or to restore. The tests count rows.

use super::fixture::*;
use super::{DONE, restore_command, snapshot};
use crate::key::family;
use crate::tests::attributes::{self_copy, tagged, tags};
use crate::tests::feed::LEFT;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use crate::{MapError, RangeReader, View, Visit};
use ashlar_types::history::*;
use ashlar_types::*;
use std::cell::Cell;

const CHANGES: u64 = 2000;
const GOOD_MS: u64 = 10;
const SNAPSHOT: u64 = 4;
/// The rows other than blocks that one request may read.
const ROWS_MAX: usize = 200;
/// How often it may read each block. A listing of versions seeks a key three times, and each time also the owner of a
/// description. A listing that reaches its limit runs twice. A block has 2 rows in these tests, and otherwise 128.
const PASSES_MAX: usize = 2 * 6;

struct Counted<'a> {
    stored: &'a Rows,
    rows: Cell<usize>,
    blocks: Cell<usize>,
}

impl View for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MapError> {
        self.rows.set(self.rows.get() + 1);
        self.stored.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), MapError> {
        let count = if from[0] == family::BLOCK { &self.blocks } else { &self.rows };
        self.stored.scan(from, to, &mut |key, value| {
            count.set(count.get() + 1);
            visit(key, value)
        })
    }
}

fn bounded<T: std::fmt::Debug>(stored: &Rows, request: impl FnOnce(&dyn View) -> T) -> T {
    let view = Counted { stored, rows: Cell::new(0), blocks: Cell::new(0) };
    let result = request(&view);
    let (rows, blocks) = (view.rows.get(), view.blocks.get());
    let stored_blocks = stored.0.range(vec![family::BLOCK]..vec![family::BLOCK + 1]).count();
    assert!(rows <= ROWS_MAX, "{rows} rows for {result:?}");
    assert!(
        blocks <= PASSES_MAX * stored_blocks,
        "{blocks} of {stored_blocks} blocks for {result:?}"
    );
    result
}

impl Fixture {
    /// Writes the good state: `k` with the content 2 over the content 1, and `z`. Returns the versions of `k`.
    fn prepare(&mut self) -> [VersionName; 2] {
        let versions = [self.put(1), self.put(2)];
        self.send(3, put_op("z", 3, inline("text")));
        snapshot(&mut self.range, SNAPSHOT);
        versions
    }

    fn flood(&mut self, ops: impl Iterator<Item = RangeOp>) -> Vec<Outcome> {
        let commands = Vec::from_iter((100..).zip(ops).map(|(time_ms, op)| request(time_ms, op)));
        let entries = commands.chunks(500).map(|it| self.range.apply_to(LEFT, false, it.to_vec()));
        let outcomes = Vec::from_iter(entries.flatten());
        assert!(outcomes.iter().all(|it| matches!(it, Outcome::Applied(_))));
        outcomes
    }

    fn add_markers(&mut self) -> Vec<VersionName> {
        let name = |outcome| match outcome {
            Outcome::Applied(Applied::Marked { version }) => version,
            other => panic!("{other:?}"),
        };
        self.flood((0..CHANGES).map(|_| delete_key())).into_iter().map(name).collect()
    }

    fn ask(&self, query: &RangeQuery) -> RangeAnswer {
        bounded(&self.range.rows, |view| {
            RangeReader::open(view, LEFT).unwrap().unwrap().query(query).unwrap()
        })
    }

    fn content(&self, version: Option<VersionName>, point: Point) -> Option<u128> {
        Some(self.ask(&get(version, Some(point))).into_object()?.record.object.0)
    }

    fn count_listed(&self, point: Point, rows: ListedRows) -> usize {
        let (prefix, delimiter, after) = Default::default();
        let keys = ListObjects {
            bucket: BUCKET,
            bucket_epoch: LATEST,
            prefix,
            delimiter,
            after,
            limit: 1000,
        };
        let list = Box::new(RangeQuery::ListWith(Box::new(ListWith {
            keys,
            rows,
            kinds: vec![AttributeKind::Tags],
        })));
        let (mut count, mut from) = (0, at(""));
        while from.bucket == BUCKET {
            let query =
                RangeQuery::History(HistoryQuery::List(from, Past::new(point, 0), list.clone()));
            let RangeAnswer::History(HistoryAnswer::Listed(answer, end)) = self.ask(&query) else {
                panic!("no listing")
            };
            count += match *answer {
                RangeAnswer::Listed(ListedPage::Objects(page)) => page.entries.len(),
                RangeAnswer::Listed(ListedPage::Versions(page)) => page.entries.len(),
                other => panic!("{other:?}"),
            };
            from = end.unwrap();
        }
        count
    }

    /// Reads, lists, compares and restores the good state.
    fn check(mut self, [older, newer]: [VersionName; 2]) {
        let pinned = Point::Pinned { number: SNAPSHOT, time_ms: GOOD_MS };
        for point in [Point::Snapshot(SNAPSHOT), Point::Time(GOOD_MS), pinned] {
            let found = [None, Some(newer), Some(older)].map(|it| self.content(it, point));
            assert_eq!(found, [2, 2, if older == newer { 2 } else { 1 }].map(Some));
            assert_eq!(self.count_listed(point, ListedRows::Objects), 2);
            assert_eq!(
                self.count_listed(point, ListedRows::Versions(None)),
                2 + usize::from(older != newer)
            );
            let sides = [Side::Present, Side::Past(Past::new(point, 0))];
            let compare = Compare::new(BUCKET, sides, Selection::Prefix(String::new()), Vec::new());
            let answer = self.ask(&RangeQuery::History(HistoryQuery::Compare(Box::new(compare))));
            let RangeAnswer::History(HistoryAnswer::Differences(page)) = answer else {
                panic!("{answer:?}")
            };
            assert_eq!(page.differences[0].new.unwrap().etag, etag(2));
        }
        self.check_restore();
    }

    fn check_restore(&mut self) {
        let op = restore_command(&self.range, [u64::MAX, GOOD_MS].map(Point::Time));
        let commands = vec![request(2 * CHANGES, RangeOp::RestoreKey(op))];
        let batch = Batch { epoch: descriptor().epoch, proposed_ms: 0, commands };
        let Replicas { range, rows, .. } = &mut self.range;
        let applied = bounded(rows, |view| range.apply(view, 1000, false, &batch).unwrap());
        assert_eq!(applied.outcomes, [DONE]);
        rows.write(&applied.writes);
        let ObjectAnswer { pieces, attributes, .. } = self.current();
        assert_eq!(pieces, [Piece::Extent { offset: 0, extent: extent(2, 5, &[]) }]);
        assert_eq!(attributes, Attributes::default());
    }
}

fn overwrite(key: &str, number: u64) -> RangeOp {
    let object = ObjectId((100 + number).into());
    RangeOp::Put(Box::new(Put { object, ..put(key, 99, inline("")) }))
}

#[test]
fn later_markers_are_skipped() {
    for versioning in [Versioning::On, Versioning::Suspended] {
        let mut bucket = Fixture::new(versioning);
        let (good, markers) = (bucket.prepare(), bucket.add_markers());
        if versioning == Versioning::On {
            let answer = bucket.ask(&get(Some(markers[9]), Some(Point::Time(GOOD_MS))));
            assert_eq!(answer, RangeAnswer::Refused(QueryRefusal::NoSuchVersion));
        }
        assert!(bucket.range.count(family::BLOCK) as u64 <= CHANGES / 2 + 2);
        bucket.check(good);
    }
}

#[test]
fn markers_that_were_deleted_again_in_either_order_are_skipped() {
    for is_newest_first in [false, true] {
        let mut bucket = Fixture::new(Versioning::On);
        let (good, mut markers) = (bucket.prepare(), bucket.add_markers());
        if is_newest_first {
            markers.reverse();
        }
        bucket.flood(markers.into_iter().chain(good).map(|it| delete_version("k", it)));
        assert!(bucket.range.count(family::BLOCK) as u64 <= CHANGES / 2 + 2);
        bucket.check(good);
    }
}

#[test]
fn earlier_and_later_overwrites_are_skipped() {
    for versioning in [Versioning::Off, Versioning::On] {
        let mut bucket = Fixture::new(versioning);
        let good = bucket.prepare();
        bucket.flood((0..CHANGES).map(|number| overwrite("k", number)));
        assert_eq!(bucket.content(None, Point::Time(1000)), Some(1000));
        let oldest = if versioning == Versioning::On { 1 } else { 1000 };
        assert_eq!(bucket.content(Some(good[0]), Point::Time(1000)), Some(oldest));
        bucket.check(good);
    }
}

#[test]
fn later_tags_of_current_and_noncurrent_versions_are_skipped() {
    let mut bucket = Fixture::new(Versioning::On);
    let good = bucket.prepare();
    let values = (0..CHANGES).map(|number| Attribute::Tags(tags(&number.to_string())));
    bucket
        .flood(values.zip(good.iter().cycle()).map(|(value, version)| set(Some(*version), value)));
    bucket.check(good);
}

#[test]
fn each_query_covers_a_bounded_number_of_later_keys() {
    let mut bucket = Fixture::new(Versioning::Off);
    let good = bucket.prepare();
    bucket.flood((0..CHANGES).map(|number| overwrite(&format!("m{number}"), number)));
    bucket.flood(
        (0..CHANGES / 2).map(|number| delete(&format!("m{number}"), WriteCondition::Always)),
    );
    bucket.put(20);
    bucket.check(good);
}

#[test]
fn the_content_of_a_description_from_before_the_upgrade_is_found_without_a_scan() {
    let mut bucket = Fixture::before_upgrade(Versioning::Off);
    let good = bucket.prepare();
    for time_ms in 20..30 {
        bucket.send(time_ms, self_copy("k", bucket.current().record.generation, None));
    }
    bucket.upgrade();
    bucket.flood((0..CHANGES).map(|number| overwrite("k", number)));
    bucket.check(good);
}

#[test]
fn with_stamps_out_of_order_a_time_has_the_last_change_that_is_dated_up_to_it() {
    let times = Vec::from_iter((0..60).map(|index| 100 + index * 3 + index * 37 % 41));
    let changes: [fn(u64) -> RangeOp; 2] = [
        |index| tag(&index.to_string()),
        |index| {
            RangeOp::put(
                put("k", 10 + u8::try_from(index).unwrap(), inline("")),
                tagged(&index.to_string()),
            )
        },
    ];
    for (versioning, change) in
        [(Versioning::On, changes[0]), (Versioning::On, changes[1]), (Versioning::Off, changes[1])]
    {
        let mut bucket = Fixture::new(versioning);
        let first = bucket.put(1);
        let commands = (0..).zip(&times).map(|(index, time_ms)| request(*time_ms, change(index)));
        bucket.range.apply_to(LEFT, false, commands.collect());
        let has_one_version = bucket.current().version == Some(first);
        for time_ms in (100..330).step_by(3) {
            let (point, last) = (Point::Time(time_ms), times.iter().rposition(|it| *it <= time_ms));
            let found = bucket.read(None, Some(point)).unwrap().attributes;
            assert_eq!(found, tagged(&last.unwrap().to_string()), "{time_ms}");
            if has_one_version {
                assert_eq!(bucket.count_listed(point, ListedRows::Versions(None)), 1);
            }
        }
    }
}
