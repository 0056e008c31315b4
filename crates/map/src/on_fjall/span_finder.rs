//! A thread that finds key spans which are mostly dead rows, and loads them into the span cache.
//!
//! Removals and slow scans give hints. From a hint the thread walks forward in bounded steps, for as long as the engine stores several
//! rows for each live one. Hints and counts only decide what is cached; no result of a scan depends on them.

use super::Change;
use super::span_cache::Piece;
use super::views::Views;
use ashlar_catalog::is_scanned;
use ashlar_host::Clock;
use fjall::{AbstractTree, Guard, Keyspace, Readable, SeqNo, UserKey};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Duration;

/// A prime, so that the hints reach each kind of row when every deletion removes several.
const REMOVALS_PER_HINT: usize = 251;
/// A step reads at most this many rows from the memtable and from each run of tables.
const STEP_ROWS: usize = 256;
/// A span is cached if the engine stores this many rows for each live one.
const STORED_PER_LIVE: usize = 4;
/// A walk fills at most this part of the cache, so that it does not evict its own beginning.
const WALKS_PER_CACHE: usize = 4;
/// After a false hint, the thread pauses this many times as long as the hint took.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) struct SpanFinder {
    walker: Arc<Walker>,
    removals: AtomicUsize,
    thread: Option<JoinHandle<()>>,
}

pub(super) struct Walker {
    views: Arc<Views>,
    must_stop: AtomicBool,
}

impl SpanFinder {
    pub(super) fn start(views: Arc<Views>, hints: Receiver<UserKey>) -> io::Result<Self> {
        let walker = Arc::new(Walker::new(views));
        let running = walker.clone();
        #[expect(clippy::disallowed_types, reason = "fjall never runs in a simulation")]
        let thread = std::thread::Builder::new()
            .name("span-finder".to_owned())
            .spawn(move || running.run(&hints))?;
        Ok(Self { walker, removals: AtomicUsize::new(0), thread: Some(thread) })
    }

    /// Call this after the commit.
    pub(super) fn note_removals(&self, changes: &[Change]) {
        for (key, _) in changes.iter().filter(|(key, value)| value.is_none() && is_scanned(key)) {
            if self.removals.fetch_add(1, Ordering::Relaxed).is_multiple_of(REMOVALS_PER_HINT) {
                self.walker.views.hint(key);
            }
        }
    }
}

impl Drop for SpanFinder {
    fn drop(&mut self) {
        self.walker.must_stop.store(true, Ordering::SeqCst);
        // The thread may be waiting for a hint, or pausing.
        self.walker.views.hint(&[]);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            drop(thread.join());
        }
    }
}

impl Walker {
    /// A cache must have only one.
    pub(super) fn new(views: Arc<Views>) -> Self {
        Self { views, must_stop: AtomicBool::new(false) }
    }

    fn may_run(&self) -> bool {
        !self.must_stop.load(Ordering::SeqCst)
    }

    fn run(&self, hints: &Receiver<UserKey>) {
        while self.may_run()
            && let Ok(hint) = hints.recv()
        {
            let began = self.views.clock.now();
            // A scan of the same keys reports the error.
            if !self.follow(&hint).unwrap_or(false) && self.may_run() {
                let pause = (self.views.clock.now() - began) * PAUSE_FACTOR;
                std::thread::park_timeout(pause.min(PAUSE_MAX));
            }
        }
    }

    /// Returns whether the key is now cached.
    pub(super) fn follow(&self, hint: &UserKey) -> fjall::Result<bool> {
        // A deletion in key order continues where the previous span ends.
        let previous = self.views.spans.lock().previous_end(hint);
        if let Some(end) = previous.filter(|end| end < hint && end.first() == hint.first()) {
            self.walk(end)?;
        }
        self.walk(hint.clone())?;
        Ok(self.piece(hint).span.is_some())
    }

    fn piece(&self, from: &UserKey) -> Piece {
        self.views.spans.lock().piece(from, u64::MAX)
    }

    /// Loads spans until it meets mostly live rows, a cached span or another kind of row.
    fn walk(&self, mut from: UserKey) -> fjall::Result<()> {
        let next_kind =
            from.first().filter(|_| is_scanned(&from)).and_then(|kind| kind.checked_add(1));
        let (Some(next_kind), Piece { span: None, end }) = (next_kind, self.piece(&from)) else {
            return Ok(());
        };
        let limit = end.into_iter().fold(UserKey::from([next_kind]), Ord::min);
        let mut bytes_left = self.views.spans.lock().bytes_max / WALKS_PER_CACHE;
        while from < limit && bytes_left > 0 && self.may_run() {
            let (end, stored_rows) = measure_step(&self.views.rows, &from, limit.clone())?;
            let Some(bytes) = self.load(&from, &end, stored_rows)? else { break };
            bytes_left = bytes_left.saturating_sub(bytes);
            from = end;
        }
        Ok(())
    }

    /// Returns the memory that the rows take, or `None` if the span is not worth caching.
    fn load(
        &self,
        from: &UserKey,
        end: &UserKey,
        stored_rows: usize,
    ) -> fjall::Result<Option<usize>> {
        let Views { rows, spans, .. } = &*self.views;
        if stored_rows < STEP_ROWS / 4 && spans.lock().previous_end(from).as_ref() != Some(from) {
            return Ok(None);
        }
        spans.lock().begin_load(from, end, stored_rows);
        let (view, live_max) = (self.views.open(), stored_rows / STORED_PER_LIVE);
        let live = view.snapshot.range::<&UserKey, _>(rows, from..end).take(live_max + 1);
        match live.map(Guard::into_inner).collect::<fjall::Result<Vec<_>>>() {
            Ok(live) if live.len() <= live_max => Ok(spans.lock().finish_load(view.version, &live)),
            dense_or_failed => {
                spans.lock().cancel_load();
                dense_or_failed.map(|_| None)
            }
        }
    }
}

/// The end of a step, at most `end`, and the number of live and dead rows in it. fjall hides the memtables that are being flushed.
fn measure_step(
    rows: &Keyspace,
    from: &UserKey,
    mut end: UserKey,
) -> fjall::Result<(UserKey, usize)> {
    let mut keys = Vec::new();
    let mut add = |found: Vec<UserKey>, end: &mut UserKey| {
        if let Some(last) = found.get(STEP_ROWS - 1) {
            *end = [&last[..], &[0]].concat().into();
        }
        keys.extend(found);
    };
    let memtable = rows.tree.active_memtable();
    // fjall does not export the type of a memtable's keys, so the bound is made from one of them.
    if let Some(mut start) = memtable.items.front().map(|row| row.key().clone()) {
        (start.user_key, start.seqno) = (from.clone(), SeqNo::MAX);
        let found = memtable.items.range(start..).map(|row| row.key().user_key.clone());
        add(found.take_while(|key| *key < end).take(STEP_ROWS).collect(), &mut end);
    }
    let version = rows.tree.current_version();
    for run in version.iter_levels().flat_map(|level| level.iter()) {
        let bounds = from.clone()..end.clone();
        let Some((first, last)) = run.range_overlap_indexes(&bounds) else { continue };
        let found = run[first..=last].iter().flat_map(|table| table.range(bounds.clone()));
        let found = found.take(STEP_ROWS).map(|row| row.map(|row| row.key.user_key));
        add(found.collect::<Result<_, _>>()?, &mut end);
    }
    let count = keys.iter().filter(|key| **key < end).count();
    Ok((end, count))
}
