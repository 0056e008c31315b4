//! Keeps the live rows of key spans that are mostly tombstones in memory, so that scans need not step over the tombstones.
//!
//! Remembering only the empty gaps would cost one seek for each surviving row, which is many times the cost of a scanned row.
//!
//! A version is the number of a batch. Every batch updates the cache, which keeps these invariants:
//! - Spans do not overlap.
//! - A span has every key that exists within its bounds at any version from `since` on. Older views do not use it.
//! - A row has been unchanged from its `version` on. Older views look the key up in the engine.

use super::Change;
use fjall::{KvPair, UserKey, UserValue};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A span that outgrows this is being refilled, and gives up its upper part. A write during a scan copies this many rows at most.
const ROWS_MAX: usize = 1024;
/// A span forgets its removed rows when it has more than this.
const REMOVED_MAX: usize = 64;
/// Spans are merged up to this many rows of the engine, which bounds the cost for a view that cannot use one.
const STORED_ROWS_MAX: usize = 1 << 18;
/// Larger values stay in the engine.
const VALUE_BYTES_MAX: usize = 2048;
/// Estimated memory in addition to keys and values.
const ROW_BYTES: usize = 144;
const SPAN_BYTES: usize = 1024;

pub(super) struct SpanCache {
    /// By first key.
    spans: BTreeMap<UserKey, Slot>,
    /// The span being loaded, with only the rows that were written meanwhile.
    loading: Option<Span>,
    pub(super) bytes: usize,
    pub(super) bytes_max: usize,
    uses: u64,
}

struct Slot {
    span: Arc<Span>,
    last_use: u64,
}

#[derive(Clone)]
pub(super) struct Span {
    start: UserKey,
    /// Exclusive.
    end: UserKey,
    since: u64,
    rows: BTreeMap<UserKey, Row>,
    removed: usize,
    row_bytes: usize,
    /// The live and dead rows that the engine had here when the span was loaded.
    stored_rows: usize,
}

#[derive(Clone)]
struct Row {
    version: u64,
    value: Value,
}

#[derive(Clone, PartialEq)]
enum Value {
    Cached(UserValue),
    TooLarge,
    Removed,
}

/// How a scan proceeds from a key.
pub(super) struct Piece {
    /// `None`: in the engine.
    pub(super) span: Option<Arc<Span>>,
    /// Where the next piece starts.
    pub(super) end: Option<UserKey>,
}

impl SpanCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { spans: BTreeMap::new(), loading: None, bytes: 0, bytes_max, uses: 0 }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    pub(super) fn piece(&mut self, from: &UserKey, version: u64) -> Piece {
        let Some(slot) = containing(&mut self.spans, from) else {
            let end = self.spans.range::<UserKey, _>(from..).next().map(|(start, _)| start.clone());
            return Piece { span: None, end };
        };
        self.uses += 1;
        slot.last_use = self.uses;
        let span = (slot.span.since <= version).then(|| slot.span.clone());
        Piece { span, end: Some(slot.span.end.clone()) }
    }

    /// The end of the last span that starts before `key`.
    pub(super) fn previous_end(&self, key: &UserKey) -> Option<UserKey> {
        self.spans.range::<UserKey, _>(..key).next_back().map(|(_, slot)| slot.span.end.clone())
    }

    pub(super) fn apply(&mut self, version: u64, changes: &[Change]) {
        for (key, value) in changes {
            let row = || Row::new(version, value.as_deref());
            if let Some(slot) = containing(&mut self.spans, key) {
                let span = Arc::make_mut(&mut slot.span);
                self.bytes -= span.bytes();
                span.set(key, row());
                span.trim();
                self.bytes += span.bytes();
            } else if let Some(span) = self.loading.as_mut().filter(|span| span.contains(key)) {
                span.set(key, row());
            }
        }
        self.loading.take_if(|span| span.rows.len() > ROWS_MAX);
        self.evict();
    }

    /// Starts recording the writes to uncached keys. Open the view for [`SpanCache::finish_load`] afterwards. One load runs at a time.
    pub(super) fn begin_load(&mut self, start: &[u8], end: &[u8], stored_rows: usize) {
        let (start, end, rows) = (start.into(), end.into(), BTreeMap::new());
        self.loading =
            Some(Span { start, end, since: 0, rows, removed: 0, row_bytes: 0, stored_rows });
    }

    pub(super) fn cancel_load(&mut self) {
        self.loading = None;
    }

    /// Adds the span, given all its rows at `version`. Returns their memory, or `None` if the load was cancelled.
    pub(super) fn finish_load(&mut self, version: u64, rows: &[KvPair]) -> Option<usize> {
        let mut span = Span { since: version, ..self.loading.take()? };
        for (key, value) in rows {
            if !span.rows.contains_key(key) {
                span.set(key, Row::new(version, Some(value)));
            }
        }
        let loaded_bytes = span.row_bytes;
        let previous = self.spans.range::<UserKey, _>(..&span.start).next_back();
        let previous = previous.filter(|(_, slot)| slot.span.can_append(&span));
        if let Some(previous) =
            previous.map(|(start, _)| start.clone()).and_then(|start| self.remove(&start))
        {
            span = Arc::unwrap_or_clone(previous).append(span);
        }
        span.trim();
        self.bytes += span.bytes();
        self.uses += 1;
        self.spans.insert(span.start.clone(), Slot { span: Arc::new(span), last_use: self.uses });
        self.evict();
        Some(loaded_bytes)
    }

    fn remove(&mut self, start: &UserKey) -> Option<Arc<Span>> {
        let span = self.spans.remove(start)?.span;
        self.bytes -= span.bytes();
        Some(span)
    }

    /// Drops the least recently used spans.
    fn evict(&mut self) {
        while self.bytes > self.bytes_max {
            let oldest = self.spans.values().min_by_key(|slot| slot.last_use);
            let start = oldest.expect("only spans take memory").span.start.clone();
            self.remove(&start);
        }
    }
}

fn containing<'a>(spans: &'a mut BTreeMap<UserKey, Slot>, key: &UserKey) -> Option<&'a mut Slot> {
    let (_, slot) = spans.range_mut::<UserKey, _>(..=key).next_back()?;
    slot.span.contains(key).then_some(slot)
}

impl Span {
    /// The keys that may exist at `version`. One without a value must be looked up in the engine.
    pub(super) fn rows(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        version: u64,
    ) -> impl Iterator<Item = (&UserKey, Option<&UserValue>)> {
        self.rows.range::<[u8], _>(bounds).filter_map(move |(key, row)| match &row.value {
            _ if row.version > version => Some((key, None)),
            Value::Cached(value) => Some((key, Some(value))),
            Value::TooLarge => Some((key, None)),
            Value::Removed => None,
        })
    }

    fn contains(&self, key: &UserKey) -> bool {
        self.start <= *key && *key < self.end
    }

    fn bytes(&self) -> usize {
        SPAN_BYTES + self.start.len() + self.end.len() + self.row_bytes
    }

    fn set(&mut self, key: &[u8], row: Row) {
        self.row_bytes += row.bytes(key);
        self.removed += usize::from(row.value == Value::Removed);
        if let Some(old) = self.rows.insert(key.into(), row) {
            self.subtract(key, &old);
        }
    }

    fn subtract(&mut self, key: &[u8], row: &Row) {
        self.row_bytes -= row.bytes(key);
        self.removed -= usize::from(row.value == Value::Removed);
    }

    /// Enforces [`REMOVED_MAX`] and [`ROWS_MAX`].
    fn trim(&mut self) {
        if self.removed > REMOVED_MAX {
            for (key, row) in self.rows.extract_if(.., |_, row| row.value == Value::Removed) {
                self.since = self.since.max(row.version);
                self.row_bytes -= row.bytes(&key);
            }
            self.removed = 0;
        }
        if self.rows.len() > ROWS_MAX {
            self.end = self.rows.keys().nth(ROWS_MAX / 2).expect("it has more rows").clone();
            for (key, row) in self.rows.split_off(&self.end) {
                self.subtract(&key, &row);
            }
        }
    }

    fn can_append(&self, next: &Self) -> bool {
        self.end == next.start
            && self.rows.len() + next.rows.len() <= ROWS_MAX / 2
            && self.stored_rows + next.stored_rows <= STORED_ROWS_MAX
    }

    fn append(mut self, next: Self) -> Self {
        next.rows.into_iter().for_each(|(key, row)| self.set(&key, row));
        let stored_rows = self.stored_rows + next.stored_rows;
        Self { end: next.end, since: self.since.max(next.since), stored_rows, ..self }
    }
}

impl Row {
    /// Copies the value, because a slice from a table keeps its whole block in memory.
    fn new(version: u64, value: Option<&[u8]>) -> Self {
        let value = match value {
            Some(value) if value.len() > VALUE_BYTES_MAX => Value::TooLarge,
            Some(value) => Value::Cached(value.into()),
            None => Value::Removed,
        };
        Self { version, value }
    }

    fn bytes(&self, key: &[u8]) -> usize {
        let value_bytes = if let Value::Cached(value) = &self.value { value.len() } else { 0 };
        ROW_BYTES + key.len() + value_bytes
    }
}
