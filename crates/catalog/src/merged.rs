//! Merges the rows of `c` and `v` into one sequence of versions: by key, then newest first.
//!
//! A version keeps its position when its row moves between the families. The only exception is an
//! object in an unversioned bucket, which gets a later generation when its description is replaced.

use crate::row::{ObjectRow, VersionRow};
use crate::txn::{Rows, Txn};
use crate::{CatalogError, KeySpan, key};
use ashlar_types::history::Point;
use ashlar_types::{BucketId, Generation, KeyPoint, ObjectId, decode};
use std::collections::VecDeque;

/// The size of the first batch. It is small, because a listing with a delimiter soon seeks
/// elsewhere.
const FIRST_ROWS: usize = 4;
const ROWS_MAX: usize = 256;

type Row = (Vec<u8>, Vec<u8>);

/// The rows of one family.
pub(crate) struct Cursor {
    /// The start of the unread rows; `None` at the end.
    next: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
    read: VecDeque<Row>,
    ask_for: usize,
    /// If set, it skips the blocks of versions that did not exist then.
    pub(crate) point: Option<Point>,
}

impl Cursor {
    pub(crate) fn new((start, end): KeySpan) -> Self {
        Self { next: Some(start), end, read: VecDeque::new(), ask_for: FIRST_ROWS, point: None }
    }

    fn fill(&mut self, txn: &Txn<'_>) -> Result<(), CatalogError> {
        self.fill_before(txn, None)
    }

    /// Reads no rows from `bound` on, but a later call can.
    fn fill_before(&mut self, txn: &Txn<'_>, bound: Option<Vec<u8>>) -> Result<(), CatalogError> {
        if !self.read.is_empty() {
            return Ok(());
        }
        let bound = bound.filter(|bound| self.end.as_ref().is_none_or(|end| bound < end));
        let is_before = |next: &mut Vec<u8>| bound.as_ref().is_none_or(|bound| *next < *bound);
        let Some(mut from) = self.next.take_if(is_before) else { return Ok(()) };
        if let Some(point) = self.point.filter(|_| self.ask_for > FIRST_ROWS) {
            from = txn.skip_blocks(&from, point)?;
        }
        let rows: Rows = txn.rows(&from, bound.as_deref().or(self.end.as_deref()), self.ask_for)?;
        self.next = match rows.len() == self.ask_for {
            true => rows.last().map(|(row, _)| [&row[..], &[0]].concat()),
            false => bound,
        };
        self.ask_for = (self.ask_for * 2).min(ROWS_MAX);
        self.read = rows.into();
        Ok(())
    }

    /// Continues at `from`, which must follow the rows already returned.
    fn seek(&mut self, from: Option<Vec<u8>>) {
        self.read.clear();
        (self.next, self.ask_for) = (from, FIRST_ROWS);
    }

    pub(crate) fn pop(&mut self, txn: &Txn<'_>) -> Result<Option<Row>, CatalogError> {
        self.fill(txn)?;
        Ok(self.read.pop_front())
    }

    /// Skips the rest of a key's rows in `family`, and keeps later rows that were read.
    pub(crate) fn skip_key(&mut self, family: u8, at: &KeyPoint) {
        if let (_, Some(end)) = key::key_interval(family, at) {
            self.skip_to(end);
        }
    }

    /// Skips the rows before `end`.
    pub(crate) fn skip_to(&mut self, end: Vec<u8>) {
        self.read.drain(..self.read.partition_point(|(row, _)| *row < end));
        if self.next.as_ref().is_some_and(|next| *next < end) {
            self.seek(Some(end));
        }
    }

    /// The sort key of the next row. The suffix that orders the rows of one key comes last.
    fn place(&self) -> Option<&[u8]> {
        self.read.front().map(|(row, _)| &row[1..])
    }
}

/// A version of a key.
pub(crate) struct Found {
    pub(crate) at: KeyPoint,
    /// Whether it lies in `c`.
    pub(crate) is_current: bool,
    pub(crate) row: VersionRow,
}

impl Found {
    pub(crate) fn generation(&self) -> Generation {
        self.row.generation()
    }

    fn has_content(&self, object: Option<ObjectId>) -> bool {
        matches!(&self.row, VersionRow::Object(row) if object == Some(row.object) && !row.is_shared)
    }
}

/// An iterator over the merged sequence.
pub(crate) struct Versions<'a, 'v> {
    txn: &'a Txn<'v>,
    currents: Cursor,
    pub(crate) olders: Cursor,
    /// This key's row in `c` is returned only if it is older than the generation or has the content
    /// id.
    older_than: Option<(KeyPoint, Generation, Option<ObjectId>)>,
}

impl<'a, 'v> Versions<'a, 'v> {
    /// The versions in these spans of `c` and `v`.
    pub(crate) fn new(txn: &'a Txn<'v>, currents: KeySpan, olders: KeySpan) -> Self {
        let (currents, olders) = (Cursor::new(currents), Cursor::new(olders));
        Self { txn, currents, olders, older_than: None }
    }

    /// Starts after this version of the first key. The span of `v` must already start after it.
    pub(crate) fn behind(mut self, at: KeyPoint, generation: Generation) -> Self {
        self.older_than = Some((at, generation, None));
        self
    }

    /// Starts at this version of the first key, which has the content `object`. The span of `v`
    /// must already start at it.
    pub(crate) fn starting_at(
        mut self,
        at: KeyPoint,
        generation: Generation,
        object: ObjectId,
    ) -> Self {
        self.older_than = Some((at, Generation(generation.0.saturating_add(1)), Some(object)));
        self
    }

    /// Skips all keys with this prefix.
    pub(crate) fn skip_prefix(&mut self, bucket: BucketId, prefix: &[u8]) {
        let behind = |family| key::successor(&key::point(family, bucket, prefix));
        self.currents.seek(behind(key::family::CURRENT));
        self.olders.seek(behind(key::family::VERSION));
    }

    /// Skips the remaining versions of a key.
    pub(crate) fn skip_key(&mut self, at: &KeyPoint) {
        self.currents.skip_key(key::family::CURRENT, at);
        self.olders.skip_key(key::family::VERSION, at);
    }

    pub(crate) fn next(&mut self) -> Result<Option<Found>, CatalogError> {
        loop {
            self.currents.fill(self.txn)?;
            // A scan of a past `v` visits every key, so it must not run ahead of `c` in search of a row (C4).
            let last = self.currents.read.back().filter(|_| self.txn.is_past());
            let bound = last.map(|(row, _)| [&[key::family::VERSION], &row[1..]].concat());
            self.olders.fill_before(self.txn, bound)?;
            let is_current = match (self.currents.place(), self.olders.place()) {
                (None, None) => return Ok(None),
                (Some(_), None) => true,
                (None, Some(_)) => false,
                // A row key in `c` is a prefix of the same object's row keys in `v`.
                (Some(current), Some(older)) => current < older,
            };
            let cursor = if is_current { &mut self.currents } else { &mut self.olders };
            let Some((row, value)) = cursor.read.pop_front() else { return Ok(None) };
            if !is_current && key::is_null_pointer(&row) {
                continue;
            }
            let found = found(&row, &value, is_current)?;
            let is_passed = |(at, than, object): &(KeyPoint, Generation, Option<ObjectId>)| {
                let is_older = found.generation() < *than || found.has_content(*object);
                is_current && *at == found.at && !is_older
            };
            if !self.older_than.as_ref().is_some_and(is_passed) {
                return Ok(Some(found));
            }
        }
    }
}

fn found(row: &[u8], value: &[u8], is_current: bool) -> Result<Found, CatalogError> {
    let (at, _) = key::point_of(row)?;
    let row = match is_current {
        true => VersionRow::Object(decode::<ObjectRow>(value)?),
        false => VersionRow::read(value)?,
    };
    Ok(Found { at, is_current, row })
}
