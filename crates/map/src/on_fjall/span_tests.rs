//! Scans through the span cache return what the engine holds, and step over few dead rows.

use super::span_finder::Walker;
use super::tests::{count, row};
use super::*;
use ashlar_host::{Clock, Random, RealClock, SeededRandom};
use fjall::{KvPair, Readable};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::mpsc::Receiver;
use views::FjallView;

const KEYS: u32 = 3000;

/// A store whose cache is loaded by the test.
struct Store {
    walker: Walker,
    views: Arc<Views>,
    hints: Mutex<Receiver<UserKey>>,
    _dir: tempfile::TempDir,
}

impl Store {
    fn new(span_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let db = Database::builder(dir.path()).worker_threads(WORKERS).open().unwrap();
        let rows = db.keyspace("rows", fjall::KeyspaceCreateOptions::default).unwrap();
        let (views, hints) = Views::new(&db, &rows, span_bytes);
        Self { walker: Walker::new(views.clone()), views, hints: hints.into(), _dir: dir }
    }
}

struct Dice(SeededRandom);

impl Dice {
    fn below(&self, bound: u32) -> u32 {
        u32::try_from(self.0.next_u64() % u64::from(bound)).unwrap()
    }

    fn keys(&self) -> Range<u32> {
        let (first, most) = (self.below(KEYS), [3, 30, 200, 2000][self.below(4) as usize]);
        first..KEYS.min(first + 1 + self.below(most))
    }

    /// Fills or clears a run of keys, with some exceptions.
    fn batch(&self) -> Vec<Change> {
        let (fills, gap) = (self.below(4) == 0, 2 + self.below(60));
        let tag = self.0.next_u64().to_le_bytes();
        let change = |number: u32| {
            let value = || tag.repeat(if number.is_multiple_of(97) { 300 } else { 1 }).into();
            (row(number).into(), (fills != number.is_multiple_of(gap)).then(value))
        };
        self.keys().map(change).collect()
    }
}

fn scan(view: &dyn View, from: &[u8], to: Option<&[u8]>, limit: usize) -> Vec<KvPair> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push((key.into(), value.into()));
        if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    view.scan(from, to, &mut visit).unwrap();
    rows
}

fn stored(views: &Views, view: &FjallView, keys: Range<&[u8]>) -> Vec<KvPair> {
    view.snapshot.range(&views.rows, keys).map(|row| row.into_inner().unwrap()).collect()
}

fn cached_keys(views: &Views, numbers: Range<u32>) -> usize {
    let is_cached =
        |number: &u32| views.spans.lock().piece(&row(*number).into(), u64::MAX).span.is_some();
    numbers.filter(is_cached).count()
}

/// Interleaves batches, the three steps of a load, walks, flushes and scans of old and new views.
fn compare_with_model(seed: u64) {
    let dice = Dice(SeededRandom::new(seed));
    let store = Store::new(if seed.is_multiple_of(3) { 40_000 } else { 1 << 20 });
    let (views, model) = (&store.views, Mutex::new(BTreeMap::new()));
    let write = |batches| {
        for batch in (0..batches).map(|_| dice.batch()) {
            views.commit(&batch).unwrap();
            let mut model = model.lock();
            for (key, value) in batch {
                match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
            }
        }
    };
    let mut held = Vec::new();
    for step in 0..100 {
        let keys = dice.keys();
        let [from, to] = [keys.start, keys.end].map(|number| UserKey::from(row(number)));
        let piece = views.spans.lock().piece(&from, u64::MAX);
        match dice.below(40) {
            0 => views.rows.tree.flush_active_memtable(0).unwrap(),
            1 | 2 => views.spans.lock().clear(),
            3..10 => drop(store.walker.follow(&from).unwrap()),
            10..25 if piece.span.is_none() => {
                let end = piece.end.into_iter().fold(to.clone(), Ord::min);
                views.spans.lock().begin_load(&from, &end, 1000);
                write(dice.below(2));
                let view = views.open();
                write(dice.below(3));
                views.spans.lock().finish_load(view.version, &stored(views, &view, &from..&end));
            }
            _ => write(1),
        }
        held.push((views.open(), model.lock().clone().into_iter().collect::<Vec<KvPair>>()));
        if held.len() > 3 {
            held.remove(dice.below(3) as usize);
        }
        for (view, rows) in &held {
            assert!(scan(view, b"", None, usize::MAX) == *rows, "seed {seed}, step {step}");
            let limit = 1 + dice.below(50) as usize;
            let page = rows.iter().filter(|(key, _)| from <= *key && *key < to).take(limit);
            assert!(page.eq(&scan(view, &from, Some(&to), limit)), "seed {seed}, step {step}");
        }
        let spans = views.spans.lock();
        assert!(spans.bytes <= spans.bytes_max);
    }
}

#[test]
fn c4_every_view_matches_a_model() {
    (0..6).for_each(compare_with_model);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test needs real concurrency")]
fn c4_scans_match_the_engine_during_concurrent_writes_and_loads() {
    let store = Store::new(60_000);
    let views = &store.views;
    let [writes, walks] = [1, 2].map(|seed| Dice(SeededRandom::new(seed)));
    let write = || (0..5).for_each(|_| views.commit(&writes.batch()).unwrap());
    let walk = || {
        for _ in 0..3 {
            store.walker.follow(&row(walks.below(KEYS)).into()).unwrap();
        }
    };
    let check = || {
        let view = views.open();
        assert!(scan(&view, b"", None, usize::MAX) == stored(views, &view, b"c"..b"d"));
    };
    let mut cached = 0;
    for round in 0..40 {
        std::thread::scope(|scope| {
            scope.spawn(write);
            scope.spawn(walk);
            check();
        });
        check();
        cached += cached_keys(views, 0..KEYS);
        if round % 2 == 0 {
            views.spans.lock().clear();
        }
    }
    assert!(cached > KEYS as usize, "{cached}");
}

#[test]
fn c4_a_slow_scan_leads_to_the_dead_rows_and_live_ones_stay_uncached() {
    let store = Store::new(1 << 20);
    let views = &store.views;
    let puts = (0..22_000).map(|number| (row(number).into(), Some(b"value".into())));
    let removals = (0..20_000).map(|number| (row(number).into(), None));
    for changes in [puts.collect::<Vec<Change>>(), removals.collect()] {
        views.commit(&changes).unwrap();
        views.rows.tree.flush_active_memtable(0).unwrap();
    }
    scan(&views.open(), b"c", None, 1);
    assert!(store.walker.follow(&store.hints.lock().try_recv().unwrap()).unwrap());
    assert!(!store.walker.follow(&row(21_000).into()).unwrap());
    assert!(cached_keys(views, 0..20_000) > 19_700);
    assert_eq!((cached_keys(views, 20_300..22_000), count(&views.open())), (0, 2000));
    assert!(views.spans.lock().bytes < 30_000);
}

#[test]
fn c4_a_mass_deletion_is_cached_without_a_scan_or_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let map = FjallMap::open(dir.path()).unwrap();
    map.write(Writes((0..20_000).map(|number| (row(number), Some(vec![7]))).collect())).unwrap();
    for first in (0..20_000).step_by(200) {
        map.write(Writes((first + 1..first + 200).map(|number| (row(number), None)).collect()))
            .unwrap();
    }
    let clock = RealClock::default();
    let began = clock.now();
    while cached_keys(&map.views, 0..20_000) < 19_000 {
        assert!((clock.now() - began).as_secs() < 120, "the finder has not cached the span");
        std::thread::yield_now();
    }
    assert_eq!(count(&*map.view()), 100);
}

mod deep {
    #[test]
    fn c4_every_view_matches_a_model_with_many_seeds() {
        (6..60).for_each(super::compare_with_model);
    }
}
