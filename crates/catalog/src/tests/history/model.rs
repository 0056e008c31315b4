//! Seeded changes, checked against a model that keeps a full copy of the bucket for every millisecond.

mod reads;
mod storage;
mod writes;

use super::{DONE, command, configure, snapshot};
use crate::tests::feed::{attributed, entry};
use crate::tests::support::*;
use ashlar_types::history::*;
use ashlar_types::*;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SEEDS: u64 = 8;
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
    revision: u64,
    description: Description,
    attributes: Attributes,
}

impl Version {
    fn new(name: VersionName, modified_ms: u64, object: Option<Object>) -> Self {
        let (description, attributes) = Default::default();
        Self { name, modified_ms, object, revision: 0, description, attributes }
    }

    /// Identifies this state of the version.
    fn id(&self) -> (u64, u64) {
        (self.modified_ms, self.revision)
    }

    /// What a comparison and a restore look at.
    fn state(&self) -> impl PartialEq {
        (&self.object, &self.description, &self.attributes)
    }
}

/// The recorded times of a state and of its content. Only a self-copy before apply version 15 makes them differ.
#[derive(Clone, Copy, Default)]
struct Times {
    state_ms: u64,
    content_ms: u64,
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
    /// By [`Version::id`].
    times: BTreeMap<(u64, u64), Times>,
    /// The states that a self-copy has replaced before apply version 15.
    descriptions: BTreeSet<(u64, u64)>,
    /// Contents that may be kept for such a state although it was purged.
    spared: BTreeSet<Object>,
    apply_version: u32,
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
    let all = "audit, blocks, conflict, edit, expiry, hidden repair, noncurrent edit, pinned, purge, restore Off, restore On, \
        restore Suspended, restored absence, restored description, restored parts, self-copy, shared repair, snapshot, split, time";
    assert_eq!(Vec::from_iter(covered).join(", "), all);
}

impl Model {
    fn new(seed: u64) -> Self {
        let apply_version = match seed % 8 {
            0 => HISTORY_VERSIONS.ranges,
            1..=3 => UNDO_VERSIONS.ranges - 1,
            _ => UNDO_VERSIONS.ranges,
        };
        let range = Replicas::applying_by(apply_version);
        Self {
            apply_version,
            times: BTreeMap::new(),
            descriptions: BTreeSet::new(),
            spared: BTreeSet::new(),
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
        if step == STEPS / 3 && self.apply_version == UNDO_VERSIONS.ranges - 1 {
            self.upgrade();
        }
        // One key gets enough versions for several blocks.
        let key = self.pick(&[&KEYS[..], &["a"; 3]].concat()).unwrap();
        let may_keep_versions = step >= STEPS / 2 || self.seed % 8 >= 6;
        match self.below(if self.shares_content() { 46 } else { 32 }) {
            0..=6 => self.put(key),
            7..=8 => self.multipart(key),
            9..=11 => self.delete(key),
            12..=15 if self.row.versioning == Versioning::Off => self.self_copy(key),
            12..=15 => self.delete_version(key),
            16 => self.expire(key),
            17..=18 if may_keep_versions => self.change_versioning(),
            17..=20 => self.maintain_extent(),
            21 => self.split(),
            22..=24 => self.take_snapshot(Origin::Manual),
            25..=26 => self.remove_snapshot(),
            27..=28 => self.change_window(),
            29..=31 => self.prune(),
            32..=38 => self.edit(key),
            39..=42 => self.restore(),
            43..=44 => self.pin(),
            _ => self.purge(),
        }
        self.states.insert(self.range.now_ms, self.present.clone());
        (0..3).for_each(|_| self.audit_page());
        if let Some(point) = self.pick(&self.points()) {
            self.check_point(point);
        }
    }

    /// First leaves a snapshot of descriptions whose content later versions own.
    fn upgrade(&mut self) {
        self.take_snapshot(Origin::Manual);
        for key in KEYS {
            self.tick();
            self.self_copy(key);
        }
        self.tick();
        self.apply_version += 1;
        self.everywhere(&RangeOp::RaiseApplyVersion { version: self.apply_version });
    }

    /// Starts another millisecond within a step.
    fn tick(&mut self) {
        self.states.insert(self.range.now_ms, self.present.clone());
        self.range.now_ms += 1;
    }

    fn shares_content(&self) -> bool {
        self.apply_version >= UNDO_VERSIONS.ranges
    }

    fn selection(&mut self) -> Selection {
        let [all, directory] = ["", "d/"].map(|prefix| Selection::Prefix(prefix.into()));
        self.pick(&[all, directory, Selection::Key("a".into())]).unwrap()
    }

    fn everywhere(&mut self, op: &RangeOp) {
        for of in self.range.ranges() {
            assert_eq!(entry(&mut self.range, of.id, op.clone()), DONE, "seed {}", self.seed);
        }
    }

    fn try_send(&mut self, mut op: RangeOp) -> Outcome {
        op.set_bucket_epoch(self.row.epoch);
        if !matches!(op, RangeOp::Recode(_)) {
            op = attributed(self.range.now_ms, op);
        }
        let caller = self.range.caller();
        self.range.send_as(Caller { answered_below: caller.seq, ..caller }, op)
    }

    fn send(&mut self, op: RangeOp) -> Applied {
        match self.try_send(op) {
            Outcome::Applied(applied) => applied,
            refused @ Outcome::Refused(_) => panic!("seed {}: {refused:?}", self.seed),
        }
    }

    fn new_extent(&mut self) -> Extent {
        let counter = self.fresh();
        self.extents.insert(counter);
        extent(counter, EXTENT_BYTES, if counter.is_multiple_of(3) { &[1] } else { &[] })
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
    fn take_snapshot(&mut self, origin: Origin) {
        let now_ms = self.range.now_ms;
        self.history.begin_snapshot(&now_ms.to_string(), origin, now_ms).unwrap();
        self.install();
        snapshot(&mut self.range, now_ms);
    }

    fn pin(&mut self) {
        let Some(start_ms) = self.window_start_ms() else { return };
        let time_ms = start_ms + self.below(self.range.now_ms - start_ms);
        self.take_snapshot(Origin::Pinned { time_ms });
        self.everywhere(&command(HistoryOp::Pin { time_ms, removals: self.history.removals }));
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
        let snapshots = self.history.snapshots.iter().map(Snapshot::point);
        snapshots.chain(times.map(Point::Time)).collect()
    }

    fn past(&self, point: Point) -> Past {
        Past::new(point, self.history.removals)
    }

    fn state_at(&self, point: Point) -> &State {
        let (Point::Snapshot(time_ms) | Point::Time(time_ms) | Point::Pinned { time_ms, .. }) =
            point;
        &self.states[&time_ms]
    }
}

fn current<'a>(state: &'a State, key: &str) -> Option<&'a Version> {
    state.get(key)?.first().filter(|newest| newest.object.is_some())
}
