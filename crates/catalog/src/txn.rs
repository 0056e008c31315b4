//! The transaction of one entry. Reads see the entry's earlier writes, and all writes become one
//! batch.
//!
//! The state hash is the sum, modulo 2^128, of the hashes of all rows. It is maintained
//! incrementally: a batch subtracts the rows that it replaces and adds those that it writes.

use crate::change::Permit;
use crate::history::{Budget, PastRows};
use crate::key::{VersionKey, family};
use crate::{CatalogError, KeySpan, View, Visit, Writes};
use ashlar_types::history::Point;
use ashlar_types::{Versioned, decode, encode};
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// Rows with their keys, in order.
pub(crate) type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// The rows of a view. With a point, its versions are replaced by those that existed then.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) point: Option<Point>,
    pub(crate) budget: Option<&'a Budget>,
}

impl Source<'_> {
    fn get(self, key: &[u8]) -> Result<Option<Vec<u8>>, CatalogError> {
        match self.point.filter(|_| PastRows::has(key)) {
            Some(point) => PastRows::new(self.view, point, None).get(key),
            None => Ok(self.view.get(key)?),
        }
    }

    /// See [`View::scan`]. The span must lie in one family.
    pub(crate) fn scan(
        self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), CatalogError> {
        match self.point.filter(|_| PastRows::has(from)) {
            Some(point) => PastRows::new(self.view, point, self.budget).scan(from, to, visit),
            None => Ok(self.view.scan(from, to, visit)?),
        }
    }

    fn scan_batched(
        self,
        from: &[u8],
        to: Option<&[u8]>,
        rows: usize,
        visit: Visit<'_>,
    ) -> Result<(), CatalogError> {
        match self.point {
            Some(_) => self.scan(from, to, visit),
            None => Ok(self.view.scan_batched(from, to, rows, visit)?),
        }
    }
}

/// A view with pending writes on top.
pub(crate) struct Txn<'a> {
    view: Source<'a>,
    writes: Writes,
    /// Spans in which the view's rows are ignored.
    gone: Vec<KeySpan>,
}

impl<'a> Txn<'a> {
    pub(crate) fn new(view: &'a dyn View) -> Self {
        Self::over(Source { view, point: None, budget: None })
    }

    pub(crate) fn over(view: Source<'a>) -> Self {
        Self { view, writes: Writes::default(), gone: Vec::new() }
    }

    pub(crate) fn get_bytes(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CatalogError> {
        match self.writes.0.get(key) {
            Some(written) => Ok(written.clone()),
            None => self.before(key),
        }
    }

    pub(crate) fn get<T: Versioned>(&self, key: &[u8]) -> Result<Option<T>, CatalogError> {
        let Some(bytes) = self.get_bytes(key)? else { return Ok(None) };
        Ok(Some(decode(&bytes)?))
    }

    pub(crate) fn put<T: Versioned>(&mut self, key: Vec<u8>, value: &T) {
        self.put_bytes(key, encode(value));
    }

    pub(crate) fn put_bytes(&mut self, key: Vec<u8>, value: Vec<u8>) {
        assert_not_version(&key);
        self.writes.put(key, value);
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        assert_not_version(&key);
        self.writes.remove(key);
    }

    /// Writes a row of `c` or `v`, or removes it if `value` is `None`.
    pub(crate) fn write_version(&mut self, _: Permit, key: VersionKey, value: Option<Vec<u8>>) {
        self.writes.0.insert(key.into_bytes(), value);
    }

    /// Writes or removes a row of any family that a merge moves unchanged between ranges.
    pub(crate) fn move_row(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.writes.0.insert(key, value);
    }

    /// Ignores the view's rows in these spans, which the caller removes before it writes the batch.
    /// They are leftovers that only some replicas have, and not part of the state.
    pub(crate) fn forget(&mut self, spans: Vec<KeySpan>) {
        self.gone.extend(spans);
    }

    fn is_gone(&self, key: &[u8]) -> bool {
        let has = |(from, to): &KeySpan| *key >= **from && to.as_ref().is_none_or(|to| *key < **to);
        self.gone.iter().any(has)
    }

    /// The first `limit` rows from `from` up to and without `to`.
    pub(crate) fn rows(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Rows, CatalogError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(Vec::new());
        }
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let written = || self.writes.0.range::<[u8], _>((Bound::Included(from), upper));
        let wanted = limit.saturating_add(written().count());
        let mut rows = BTreeMap::new();
        self.view.scan_batched(from, to, wanted, &mut |key, value| {
            if !self.is_gone(key) {
                rows.insert(key.to_vec(), value.to_vec());
            }
            if rows.len() < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for (key, value) in written() {
            match value {
                Some(value) => drop(rows.insert(key.clone(), value.clone())),
                None => drop(rows.remove(key)),
            }
        }
        Ok(rows.into_iter().take(limit).collect())
    }

    /// All rows whose keys begin with `prefix`.
    pub(crate) fn rows_under(&self, prefix: &[u8]) -> Result<Rows, CatalogError> {
        self.rows(prefix, crate::key::successor(prefix).as_deref(), usize::MAX)
    }

    /// The writes so far.
    pub(crate) fn written(&self) -> &Writes {
        &self.writes
    }

    /// Whether version rows are computed for a past point.
    pub(crate) fn is_past(&self) -> bool {
        self.view.point.is_some()
    }

    /// A row as it was before anything was written.
    pub(crate) fn before(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CatalogError> {
        if self.is_gone(key) { Ok(None) } else { self.view.get(key) }
    }

    /// The change of the state hash that writing this row causes.
    pub(crate) fn hash_change(
        &self,
        key: &[u8],
        written: Option<&Vec<u8>>,
    ) -> Result<u128, CatalogError> {
        let added = written.map_or(0, |new| row_hash(key, new));
        let taken = self.before(key)?.map_or(0, |old| row_hash(key, &old));
        Ok(added.wrapping_sub(taken))
    }

    /// Returns the writes and the resulting state hash.
    pub(crate) fn finish(self, hash: u128) -> Result<(Writes, u128), CatalogError> {
        let mut hash = hash;
        for (key, value) in &self.writes.0 {
            hash = hash.wrapping_add(self.hash_change(key, value.as_ref())?);
        }
        Ok((self.writes, hash))
    }
}

/// Catches version keys that were copied or came from a scan. Only in tests, because some keys are taken from stored
/// rows, and a damaged row must not cause a panic.
fn assert_not_version(key: &[u8]) {
    if cfg!(test) {
        let is_version = matches!(key, [family::CURRENT | family::VERSION, ..]);
        assert!(!is_version, "version rows must be written through Step::change");
    }
}

/// The hash of a row: XXH3-128 of its value, seeded with XXH3-64 of its key.
pub(crate) fn row_hash(key: &[u8], value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(key))
}
