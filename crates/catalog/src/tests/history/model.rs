//! Seeded changes, checked against a model that keeps a full copy of the bucket for every millisecond.

use super::{DONE, ask, configure, prune, snapshot, state};
use crate::key::family;
use crate::tests::feed::{attributed, entry};
use crate::tests::merge::split;
use crate::tests::support::*;
use crate::tests::workload::delete_version;
use ashlar_types::history::*;
use ashlar_types::lifecycle::{Action, LifecycleBatch, Scanned};
use ashlar_types::*;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SEEDS: u64 = 4;
const STEPS: u64 = 120;
const KEYS: [&str; 5] = ["a", "a\0", "d/b", "d/c", "z"];
const SPLIT_KEYS: [&str; 3] = ["a\0", "d/c", "m"];
const WINDOW_MS: u64 = 15;
const EXTENT_BYTES: u64 = 10;
const TAIL_BYTES: u64 = 8;

#[derive(Debug, Clone, PartialEq)]
struct Version {
    name: VersionName,
    /// Unique, because each millisecond has one change.
    modified_ms: u64,
    /// `None` for a delete marker.
    object: Option<Object>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Object {
    id: u64,
    size: u64,
    /// Of its extents. A re-encoding keeps them.
    checksums: Vec<u64>,
}

/// The versions of each key, newest first.
type State = BTreeMap<&'static str, Vec<Version>>;

/// A listed key or common prefix; for a key also the version, whether it is the latest, its time and its size.
type Listed = (Vec<u8>, Option<(VersionName, bool, u64, Option<u64>)>);

/// An inventory scan of all ranges that is interleaved with changes.
#[derive(Default)]
struct Audit {
    range: usize,
    after: Option<InventoryPosition>,
    /// The extents that were committed before the scan and that it has not met.
    unseen: BTreeSet<u64>,
}

struct Model {
    range: Replicas,
    seed: u64,
    counter: u64,
    row: BucketRow,
    history: History,
    installed: Mode,
    present: State,
    /// By time.
    states: BTreeMap<u64, State>,
    /// The ids of all committed extents. None is ever collected.
    extents: BTreeSet<u64>,
    audit: Audit,
    /// What the run has covered.
    covered: BTreeSet<&'static str>,
}

#[test]
fn every_snapshot_and_time_reads_as_it_was_until_it_is_pruned() {
    let mut covered = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut model = Model::new(seed);
        for step in 0..STEPS {
            model.step(step);
        }
        model.points().into_iter().for_each(|point| model.check_point(point));
        covered.append(&mut model.covered);
        model.check_nothing_is_left();
    }
    let all = ["audit", "expiry", "hidden repair", "self-copy", "snapshot", "split", "time"];
    assert_eq!(Vec::from_iter(covered), all);
}

impl Model {
    fn new(seed: u64) -> Self {
        let range = Replicas::applying_by(HISTORY_VERSIONS.ranges);
        Self {
            states: BTreeMap::from([(range.now_ms, State::new())]),
            range,
            seed,
            counter: 100,
            row: bucket_row(EPOCH),
            history: History::default(),
            installed: Mode::Off,
            present: State::new(),
            extents: BTreeSet::new(),
            audit: Audit::default(),
            covered: BTreeSet::new(),
        }
    }

    fn fresh(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        let random = xxh3_64_with_seed(&self.fresh().to_le_bytes(), self.seed);
        let index = usize::try_from(random.checked_rem(all.len() as u64)?).unwrap();
        Some(all[index].clone())
    }

    fn below(&mut self, end: u64) -> u64 {
        self.pick(&Vec::from_iter(0..end)).unwrap()
    }

    fn step(&mut self, step: u64) {
        self.range.now_ms += 1;
        let key = self.pick(&KEYS).unwrap();
        match self.below(32) {
            0..=6 => self.put(key),
            7..=8 => self.multipart(key),
            9..=11 => self.delete(key),
            12..=15 if self.row.versioning == Versioning::Off => self.self_copy(key),
            12..=15 => self.delete_version(key),
            16 => self.expire(key),
            17..=18 if step >= STEPS / 2 => self.change_versioning(),
            17..=20 => self.maintain_extent(),
            21 => self.split(),
            22..=24 => self.take_snapshot(),
            25..=26 => self.remove_snapshot(),
            27..=28 => self.change_window(),
            _ => self.prune(),
        }
        self.states.insert(self.range.now_ms, self.present.clone());
        (0..3).for_each(|_| self.audit_page());
        if let Some(point) = self.pick(&self.points()) {
            self.check_point(point);
        }
    }

    fn send(&mut self, mut op: RangeOp) -> Applied {
        op.set_bucket_epoch(self.row.epoch);
        if !matches!(op, RangeOp::Recode(_)) {
            op = attributed(self.range.now_ms, op);
        }
        let caller = self.range.caller();
        match self.range.send_as(Caller { answered_below: caller.seq, ..caller }, op) {
            Outcome::Applied(applied) => applied,
            refused @ Outcome::Refused(_) => panic!("seed {}: {refused:?}", self.seed),
        }
    }

    fn new_extent(&mut self) -> Extent {
        let counter = self.fresh();
        self.extents.insert(counter);
        extent(counter, EXTENT_BYTES, if counter.is_multiple_of(3) { &[1] } else { &[] })
    }

    /// Follows a write or a delete without a version id.
    fn add(&mut self, key: &'static str, name: VersionName, object: Option<Object>) {
        let versions = self.present.entry(key).or_default();
        versions.retain(|version| version.name != name);
        if object.is_some() || self.row.versioning != Versioning::Off {
            versions.insert(0, Version { name, modified_ms: self.range.now_ms, object });
        }
    }

    fn write(&mut self, key: &'static str, op: RangeOp, object: Object) {
        let version = self.send(op).into_write().unwrap().version;
        self.add(key, version.unwrap_or(VersionName::Null), Some(object));
    }

    fn put(&mut self, key: &'static str) {
        let (id, extent) = (self.fresh(), self.new_extent());
        let object = Object { id, size: EXTENT_BYTES + TAIL_BYTES, checksums: vec![extent.crc64] };
        let content = Content { extents: vec![extent], tail: id.to_le_bytes().to_vec().into() };
        let op = Put {
            object: ObjectId(id.into()),
            modified_ms: self.range.now_ms,
            etag: etag_of(id),
            ..put(key, 0, content)
        };
        self.write(key, RangeOp::Put(Box::new(op)), object);
    }

    fn multipart(&mut self, key: &'static str) {
        let (id, mut checksums) = (self.fresh(), Vec::new());
        self.send(create_upload(key, id.into()));
        let parts = [1, 2].map(|number| {
            let (part, extent) = (self.fresh().into(), self.new_extent());
            checksums.push(extent.crc64);
            let content = Content { extents: vec![extent], ..Content::default() };
            self.send(put_part(key, id.into(), number, part, content));
            (number, EXTENT_BYTES, part)
        });
        let op = CompleteUpload {
            modified_ms: self.range.now_ms,
            etag: etag_of(id),
            ..complete(key, id.into(), id.into(), &parts)
        };
        let object = Object { id, size: 2 * EXTENT_BYTES, checksums };
        self.write(key, RangeOp::CompleteUpload(Box::new(op)), object);
    }

    fn self_copy(&mut self, key: &'static str) {
        let Some((_, object)) = current(&self.present, key) else { return };
        let record = self.read(key, None, None).into_object().unwrap().record;
        let metadata = vec![("time".into(), self.range.now_ms.to_string())];
        let op = Redescribe {
            at: at(key),
            bucket_epoch: EPOCH,
            condition: WriteCondition::Always,
            generation: record.generation,
            modified_ms: self.range.now_ms,
            description: Description { headers: Vec::new(), metadata },
            checksums: Vec::new(),
            token: None,
        };
        self.write(key, RangeOp::Redescribe(Box::new(op)), object);
        self.covered.insert("self-copy");
    }

    fn delete(&mut self, key: &'static str) {
        let RangeOp::Delete(op) = delete(key, WriteCondition::Always) else { panic!("no delete") };
        match self.send(RangeOp::Delete(Delete { deleted_ms: self.range.now_ms, ..op })) {
            Applied::Marked { version } => self.add(key, version, None),
            _ => self.add(key, VersionName::Null, None),
        }
    }

    fn delete_version(&mut self, key: &'static str) {
        let versions = self.present.entry(key).or_default().clone();
        let Some(version) = self.pick(&versions) else { return };
        self.send(delete_version(key, version.name));
        self.present.entry(key).or_default().retain(|other| *other != version);
    }

    fn expire(&mut self, key: &'static str) {
        let Some((modified_ms, object)) = current(&self.present, key) else { return };
        let (version, etag) = (self.present[key][0].name, Some(etag_of(object.id)));
        let scanned = Scanned { version, modified_ms, etag, attributes: Attributes::default() };
        let (now_ms, actions) = (self.range.now_ms, vec![(key.into(), Action::Expire(scanned))]);
        self.range.duty(RangeOp::Lifecycle(LifecycleBatch { bucket: BUCKET, now_ms, actions }));
        match self.read(key, None, None) {
            RangeAnswer::Refused(QueryRefusal::DeleteMarker { version, .. }) => {
                self.add(key, version, None);
            }
            _ => self.add(key, VersionName::Null, None),
        }
        self.covered.insert("expiry");
    }

    fn change_versioning(&mut self) {
        self.row.versioning = self.pick(&[Versioning::On, Versioning::Suspended]).unwrap();
        self.row.epoch = self.row.epoch.next();
        assert_eq!(self.range.duty(RangeOp::SetBucket(self.row.clone())), DONE);
    }

    /// The extents of all versions, with their owners.
    fn referenced(&self) -> Vec<(ExtentOwner, Extent)> {
        let ranges = self.range.ranges();
        let entries = ranges.iter().flat_map(|of| self.range.inventory_of(of.id, None, 1000).0);
        let contents = entries.flat_map(|entry| match entry {
            InventoryEntry::Plain { content, .. } => vec![content],
            InventoryEntry::Composite { parts, .. } => parts,
            other => panic!("{other:?}"),
        });
        contents.map(|mut content| (content.owner, content.extents.remove(0))).collect()
    }

    /// Repairs one extent, and re-encodes another or reports the loss of its shard. Hidden ones are preferred.
    fn maintain_extent(&mut self) {
        let missing = self.range.missing_entries();
        if let Some(MissingExtent { extent, owner }) = self.pick(&missing) {
            let (id, slots) = (self.range.range_at(owner.at()).id, extent.missing);
            assert_eq!(entry(&mut self.range, id, RangeOp::Repaired { extent, slots }), DONE);
        }
        let (live, mut all) = (checksums_of(objects_of([&self.present])), self.referenced());
        if all.iter().any(|(_, extent)| !live.contains(&extent.crc64)) && self.below(3) > 0 {
            all.retain(|(_, extent)| !live.contains(&extent.crc64));
            self.covered.insert("hidden repair");
        }
        let Some((owner, extent)) = self.pick(&all) else { return };
        if extent.missing.is_empty() && self.below(2) == 0 {
            let op = MarkLost { owner, extent, slots: [Slot(0)].into_iter().collect() };
            assert_eq!(self.range.duty(RangeOp::MarkLost(Box::new(op))), DONE);
        } else {
            let copy = recoded(&extent, self.new_extent().id.counter, &[2]);
            self.send(recode(owner, extent, copy));
        }
    }

    fn split(&mut self) {
        let key = self.pick(&SPLIT_KEYS).unwrap();
        let (parent, child) = (self.range.range_at(&at(key)), RangeId(self.fresh()));
        if parent.interval.start != at(key) {
            split(&mut self.range, parent.id, child, key);
            self.audit = Audit::default();
            self.covered.insert("split");
        }
    }

    fn install(&mut self) {
        if self.installed != self.history.mode() {
            self.installed = self.history.mode();
            self.history.revision += 1;
            assert_eq!(self.range.duty(configure(self.history.revision, self.installed)), DONE);
            self.history.since_ms = (self.installed == Mode::All).then_some(self.range.now_ms);
        }
    }

    /// Its number is the current time.
    fn take_snapshot(&mut self) {
        let now_ms = self.range.now_ms;
        self.history.begin_snapshot(&now_ms.to_string(), Origin::Manual, now_ms).unwrap();
        self.install();
        snapshot(&mut self.range, now_ms);
    }

    fn remove_snapshot(&mut self) {
        let removed = self.pick(&self.history.snapshots.clone());
        self.history.remove_snapshots(|snapshot| Some(snapshot) == removed.as_ref());
        self.install();
    }

    fn change_window(&mut self) {
        let keep_ms = self.pick(&[0, WINDOW_MS, WINDOW_MS]).unwrap();
        self.history.set_keep(keep_ms, self.range.now_ms);
        self.install();
    }

    fn window_start_ms(&self) -> Option<u64> {
        self.history.window_start_ms(self.range.now_ms)
    }

    /// All that must be readable.
    fn points(&self) -> Vec<Point> {
        let times = self.window_start_ms().into_iter().flat_map(|start| start..=self.range.now_ms);
        let snapshots = self.history.snapshots.iter().map(|it| Point::Snapshot(it.number));
        snapshots.chain(times.map(Point::Time)).collect()
    }

    /// Afterwards the range must hold exactly the contents that are needed.
    fn prune(&mut self) {
        let now_ms = self.range.now_ms;
        let from_ms = self.window_start_ms().unwrap_or(now_ms);
        let mut retention = self.history.retention(now_ms, now_ms);
        (retention.from_ms, retention.from_cluster_ms) = (from_ms, from_ms);
        prune(&mut self.range, Some(&retention), None);
        self.free_remaining_parts();

        // A version that was removed at the start of the window is kept.
        let times = retention.snapshots.iter().copied().chain(from_ms - 1..now_ms);
        let needed = objects_of(times.map(|time| &self.states[&time]));
        let bytes_of = |objects: &BTreeSet<Object>| objects.iter().map(|it| it.size).sum::<u64>();
        let live = self.present.values().flatten().count() as u64;
        let hidden = self.range.count(family::HIDDEN) as u64;
        let hidden_bytes = bytes_of(&needed) - bytes_of(&objects_of([&self.present]));
        assert_eq!(self.range.usage(), (live + hidden, bytes_of(&needed)), "seed {}", self.seed);
        let starts = self.range.ranges().into_iter().map(|of| of.interval.start.key);
        let states = starts.filter_map(|key| state(&self.range, &key));
        let told = states.fold((0, 0), |sum, it| (sum.0 + it.versions, sum.1 + it.bytes));
        assert_eq!(told, (hidden, hidden_bytes));

        let referenced = Vec::from_iter(self.referenced().into_iter().map(|(_, extent)| extent));
        let checksums = BTreeSet::from_iter(referenced.iter().map(|extent| extent.crc64));
        assert_eq!(checksums, checksums_of(needed));
        let mut all = self.range.garbage();
        all.extend(referenced.iter().map(|extent| extent.id.counter));
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(self.extents.clone()), "each extent is in one place");
    }

    /// An entry frees only a few parts, and leaves the rest to later ones.
    fn free_remaining_parts(&mut self) {
        let is_due = |range: &crate::Range| range.next_expiry_ms() <= range.time_ms();
        while is_due(&self.range.range) || self.range.children.iter().any(is_due) {
            self.range.duty(RangeOp::ReportHash);
        }
    }

    fn audit_page(&mut self) {
        use InventoryPosition::{Garbage, Objects, Part, Parts};
        let (ranges, after) = (self.range.ranges(), self.audit.after.take());
        let is_past_objects = matches!(after, Some(Objects | Part { .. } | Parts | Garbage(_)));
        let limit = if is_past_objects { 1000 } else { 1 };
        let (entries, next) = self.range.inventory_of(ranges[self.audit.range].id, after, limit);
        for extent in entries.iter().flat_map(extents_in) {
            self.audit.unseen.remove(&extent.id.counter);
        }
        self.audit.range += usize::from(next.is_none());
        self.audit.after = next;
        if self.audit.range == ranges.len() {
            assert_eq!(self.audit.unseen, BTreeSet::new(), "seed {}", self.seed);
            self.audit = Audit { unseen: self.extents.clone(), ..Audit::default() };
            self.covered.insert("audit");
        }
    }

    fn check_nothing_is_left(mut self) {
        self.range.now_ms += 1;
        self.history.remove_snapshots(|_| true);
        self.history.set_keep(0, self.range.now_ms);
        self.install();
        self.prune();
        assert_eq!(self.range.count(family::HIDDEN), 0);
        self.change_versioning();
        for (key, versions) in self.present.clone() {
            versions.iter().for_each(|version| drop(self.send(delete_version(key, version.name))));
        }
        self.free_remaining_parts();
        // The results of completed uploads expire later.
        let rows = self.range.rows_of_objects() - self.range.count(family::UPLOAD_STATE);
        assert_eq!((rows, self.range.usage(), self.range.missing()), (0, (0, 0), vec![]));
        assert_eq!(BTreeSet::from_iter(self.range.garbage()), self.extents);
    }

    fn past(&self, point: Point) -> Past {
        Past::new(point, self.history.removals)
    }

    fn state_at(&self, point: Point) -> &State {
        let (Point::Snapshot(time_ms) | Point::Time(time_ms) | Point::Pinned { time_ms, .. }) =
            point;
        &self.states[&time_ms]
    }

    fn check_point(&mut self, point: Point) {
        self.covered.insert(if matches!(point, Point::Time(_)) { "time" } else { "snapshot" });
        let context = format!("seed {}, {point:?} at {}", self.seed, self.range.now_ms);
        self.check_reads(point, &context);

        let (prefix, delimiter) =
            self.pick(&[("", ""), ("", "/"), ("d/", "/"), ("a", "")]).unwrap();
        let limit = self.pick(&[1, 2, 1000]).unwrap();
        for has_versions in [false, true] {
            let list = ListVersions {
                bucket: BUCKET,
                bucket_epoch: self.row.epoch,
                prefix: prefix.into(),
                delimiter: Some(delimiter.into()),
                after: Vec::new(),
                after_version: None,
                limit,
            };
            let expected = expected_list(self.state_at(point), &list, has_versions);
            assert_eq!(self.list(point, list, has_versions), expected, "{context}");
        }

        let other = self.pick(&self.points()).unwrap();
        let other = self.pick(&[Side::Empty, Side::Present, Side::Past(self.past(other))]).unwrap();
        let [all, directory] = ["", "d/"].map(|prefix| Selection::Prefix(prefix.into()));
        let selection = self.pick(&[all, directory, Selection::Key("a".into())]).unwrap();
        self.check_comparison([other, Side::Past(self.past(point))], &selection, &context);
    }

    fn read(&self, key: &str, version: Option<VersionName>, past: Option<Past>) -> RangeAnswer {
        let (at, bucket_epoch) = (at(key), self.row.epoch);
        let id = self.range.range_at(&at).id;
        let query = RangeQuery::Version { at, bucket_epoch, version, span: Span::All };
        self.range.query_of(id, &query.at(BUCKET, past))
    }

    /// Reads each key's newest version, and by name each version that it had then or has now.
    fn check_reads(&self, point: Point, context: &str) {
        let garbage = self.range.garbage();
        for key in KEYS {
            let then = self.state_at(point).get(key).map_or(&[][..], Vec::as_slice);
            let now = self.present.get(key).into_iter().flatten().filter(|it| !then.contains(it));
            for name in then.iter().chain(now).map(|version| Some(version.name)).chain([None]) {
                let expected = then.iter().find(|it| name.is_none_or(|name| it.name == name));
                let found = version_in(self.read(key, name, Some(self.past(point))), &garbage);
                assert_eq!(found.as_ref(), expected, "{context}: {key:?} {name:?}");
            }
        }
    }

    fn list(&self, point: Point, mut list: ListVersions, has_versions: bool) -> Vec<Listed> {
        let mut listed = Vec::new();
        for of in self.range.ranges() {
            let mut has_more = true;
            while has_more {
                let ListVersions { bucket, bucket_epoch, prefix, delimiter, after, limit, .. } =
                    list.clone();
                let objects = ListObjects { bucket, bucket_epoch, prefix, delimiter, after, limit };
                let query = match has_versions {
                    true => RangeQuery::ListVersions(list.clone()),
                    false => RangeQuery::List(objects),
                };
                has_more =
                    match self.range.query_of(of.id, &query.at(BUCKET, Some(self.past(point)))) {
                        RangeAnswer::Page(page) => {
                            listed.extend(page.entries.into_iter().map(listed_object));
                            page.more
                        }
                        RangeAnswer::Versions(page) => {
                            listed.extend(page.entries.into_iter().map(listed_version));
                            page.more
                        }
                        other => panic!("{other:?}"),
                    };
                assert!(listed.len() < 1000, "the listing does not end");
                if let Some((key, version)) = listed.last() {
                    (list.after, list.after_version) = (key.clone(), version.map(|it| it.0));
                }
            }
        }
        listed
    }

    fn check_comparison(&self, sides: [Side; 2], selection: &Selection, context: &str) {
        let (mut found, mut next) = (Vec::new(), Some(selection.start().to_vec()));
        while let Some(from) = next {
            let (bucket, selection, key) = (BUCKET, selection.clone(), from.clone());
            let query =
                HistoryQuery::Compare(Box::new(Compare::new(bucket, sides, selection, from)));
            let HistoryAnswer::Differences(page) = ask(&self.range, &key, query) else {
                panic!("no differences")
            };
            found.extend(page.differences.into_iter().map(
                |Difference { key, old, new, .. }| {
                    (key, [old, new].map(|state| state.map(|state| state.modified_ms)))
                },
            ));
            next = page.next;
        }
        let time_of = |key, side| match side {
            Side::Empty => None,
            Side::Present => current(&self.present, key).map(|it| it.0),
            Side::Past(past) => current(self.state_at(past.point), key).map(|it| it.0),
        };
        let keys = KEYS.into_iter().filter(|key| selection.contains(key.as_bytes()));
        let times = keys.map(|key| (Vec::from(key), sides.map(|side| time_of(key, side))));
        let expected = Vec::from_iter(times.filter(|(_, [old, new])| old != new));
        assert_eq!(found, expected, "{context}: {sides:?} {selection:?}");
    }
}

fn etag_of(id: u64) -> Etag {
    Etag { md5: u128::from(id).to_le_bytes(), parts: 0 }
}

/// The modification time and content of a key's current object.
fn current(state: &State, key: &str) -> Option<(u64, Object)> {
    let newest = state.get(key)?.first()?;
    Some((newest.modified_ms, newest.object.clone()?))
}

fn objects_of<'a>(states: impl IntoIterator<Item = &'a State>) -> BTreeSet<Object> {
    let versions = states.into_iter().flat_map(State::values).flatten();
    versions.filter_map(|version| version.object.clone()).collect()
}

fn checksums_of(objects: BTreeSet<Object>) -> BTreeSet<u64> {
    objects.into_iter().flat_map(|object| object.checksums).collect()
}

/// The version that a read returns. Its content must not have been freed.
fn version_in(answer: RangeAnswer, garbage: &[u64]) -> Option<Version> {
    let ObjectAnswer { record, version, pieces, .. } = match answer {
        RangeAnswer::Refused(QueryRefusal::NoSuchKey | QueryRefusal::NoSuchVersion) => return None,
        RangeAnswer::Refused(QueryRefusal::DeleteMarker { version, modified_ms }) => {
            return Some(Version { name: version, modified_ms, object: None });
        }
        RangeAnswer::Refused(other) => panic!("{other:?}"),
        answer => answer.into_object().unwrap(),
    };
    let (id, mut checksums) = (u64::try_from(record.object.0).unwrap(), Vec::new());
    for piece in pieces {
        match piece {
            Piece::Extent { extent, .. } => {
                assert!(!garbage.contains(&extent.id.counter), "{extent:?}");
                checksums.push(extent.crc64);
            }
            Piece::Inline { bytes, .. } => assert_eq!(bytes[..], id.to_le_bytes()),
        }
    }
    let object = Some(Object { id, size: record.size, checksums });
    Some(Version { name: version.unwrap(), modified_ms: record.modified_ms, object })
}

fn listed_object(entry: ListEntry) -> Listed {
    match entry {
        ListEntry::Key { key, summary } => {
            (key, Some((VersionName::Null, true, summary.modified_ms, Some(summary.size))))
        }
        ListEntry::CommonPrefix(prefix) => (prefix, None),
    }
}

fn listed_version(entry: VersionEntry) -> Listed {
    match entry {
        VersionEntry::Object { key, version, latest, summary } => {
            (key, Some((version, latest, summary.modified_ms, Some(summary.size))))
        }
        VersionEntry::Marker { key, version, latest, modified_ms } => {
            (key, Some((version, latest, modified_ms, None)))
        }
        VersionEntry::CommonPrefix(prefix) => (prefix, None),
    }
}

fn expected_list(state: &State, list: &ListVersions, has_versions: bool) -> Vec<Listed> {
    let mut listed = Vec::new();
    for (key, versions) in state.iter().filter(|(key, _)| key.as_bytes().starts_with(&list.prefix))
    {
        for (index, Version { name, modified_ms, object }) in versions.iter().enumerate() {
            let (is_latest, size) = (index == 0, object.as_ref().map(|object| object.size));
            if has_versions || (is_latest && size.is_some()) {
                let name = if has_versions { *name } else { VersionName::Null };
                let prefix = common_prefix(key.as_bytes(), &list.prefix, list.delimiter.as_deref());
                listed.push(match prefix {
                    Some(prefix) => (prefix.to_vec(), None),
                    None => (Vec::from(*key), Some((name, is_latest, *modified_ms, size))),
                });
            }
        }
    }
    listed.dedup();
    listed
}
