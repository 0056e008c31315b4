//! The versions of keys including hidden ones, as one sequence: by key, then from the newest generation on.
//!
//! A version keeps its place in it when it is hidden.

use super::rows::{HiddenRow, Removal, Role, parse_key};
use crate::key::{self, family};
use crate::merged::{Cursor, Found, Versions};
use crate::row::{ObjectRow, VersionRow};
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::history::Point;
use ashlar_types::{Generation, KeyPoint, ObjectId};
use std::cmp::Reverse;

/// The family of a version's row.
#[derive(Clone, Copy)]
pub(crate) enum Place {
    Current,
    Noncurrent,
    Hidden(Removal),
}

pub(crate) struct Entry {
    pub(crate) at: KeyPoint,
    /// Orders the versions that have the same generation.
    pub(crate) id: u128,
    pub(crate) place: Place,
    /// Of a hidden version.
    pub(super) role: Role,
    pub(crate) row: VersionRow,
}

impl Entry {
    pub(super) fn live(Found { at, is_current, row }: Found) -> Self {
        let id = row.as_older().object().map_or(0, |row| row.object.0);
        Self {
            at,
            id,
            place: if is_current { Place::Current } else { Place::Noncurrent },
            role: Role::Unrecorded,
            row,
        }
    }

    fn hidden((key, value): (Vec<u8>, Vec<u8>)) -> Result<Self, CatalogError> {
        let ((at, id), HiddenRow { removal, role, row }) =
            (parse_key(&key)?, HiddenRow::read(&value)?);
        Ok(Self { at, id, place: Place::Hidden(removal), role, row })
    }

    pub(super) fn order(&self) -> (&KeyPoint, Reverse<Generation>, u128) {
        (&self.at, Reverse(self.row.generation()), self.id)
    }

    /// Whether the version was committed and not yet removed at `point`.
    pub(super) fn exists_at(&self, point: Point) -> bool {
        let is_removed =
            matches!(self.place, Place::Hidden(removal) if removal.until.precedes(point));
        self.row.as_older().since().precedes(point) && !is_removed
    }

    pub(super) fn is_description(&self) -> bool {
        matches!(self.place, Place::Hidden(removal) if removal.is_description)
    }

    /// The object, if this version owns a content.
    pub(crate) fn into_owner(self) -> Option<ObjectRow> {
        let is_owner = !self.is_description();
        match self.row {
            VersionRow::Object(row) if is_owner && !row.is_shared => Some(row),
            _ => None,
        }
    }
}

pub(crate) struct Entries<'a, 'v> {
    txn: &'a Txn<'v>,
    live: Versions<'a, 'v>,
    hidden: Cursor,
    next_live: Option<Entry>,
    next_hidden: Option<Entry>,
}

impl<'a, 'v> Entries<'a, 'v> {
    pub(crate) fn new(txn: &'a Txn<'v>, live: Versions<'a, 'v>, hidden: KeySpan) -> Self {
        Self { txn, live, hidden: Cursor::new(hidden), next_live: None, next_hidden: None }
    }

    /// `span` returns the rows to read in a family.
    pub(crate) fn within(txn: &'a Txn<'v>, span: impl Fn(u8) -> KeySpan) -> Self {
        let live = Versions::new(txn, span(family::CURRENT), span(family::VERSION));
        Self::new(txn, live, span(family::HIDDEN))
    }

    pub(crate) fn of_key(txn: &'a Txn<'v>, at: &KeyPoint) -> Self {
        Self::within(txn, |family| key::key_interval(family, at))
    }

    /// Allows it to omit versions that did not exist at `point`.
    pub(super) fn near(mut self, point: Point) -> Self {
        (self.live.olders.point, self.hidden.point) = (Some(point), Some(point));
        self
    }

    /// Skips the versions of the key being read that are newer than `generation`.
    pub(super) fn skip_newer(&mut self, at: &KeyPoint, generation: Generation) {
        for next in [&mut self.next_live, &mut self.next_hidden] {
            next.take_if(|next| next.at == *at && next.row.generation() > generation);
        }
        self.live.olders.skip_to(key::version(at, generation).into_bytes());
        self.hidden.skip_to(key::hidden(at, generation, 0));
    }

    fn find(mut self, is_wanted: impl Fn(&Entry) -> bool) -> Result<Option<Entry>, CatalogError> {
        while let Some(entry) = self.next()? {
            if is_wanted(&entry) {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    pub(crate) fn next(&mut self) -> Result<Option<Entry>, CatalogError> {
        if self.next_live.is_none() {
            self.next_live = self.live.next()?.map(Entry::live);
        }
        if self.next_hidden.is_none() {
            self.next_hidden = self.hidden.pop(self.txn)?.map(Entry::hidden).transpose()?;
        }
        Ok(match (&self.next_live, &self.next_hidden) {
            (Some(live), Some(hidden)) if hidden.order() < live.order() => self.next_hidden.take(),
            (Some(_), _) => self.next_live.take(),
            (None, _) => self.next_hidden.take(),
        })
    }

    /// Skips the remaining versions of a key.
    pub(super) fn skip_key(&mut self, at: &KeyPoint) {
        if self.next_live.as_ref().is_none_or(|next| next.at == *at) {
            self.next_live = None;
            self.live.skip_key(at);
        }
        if self.next_hidden.as_ref().is_none_or(|next| next.at == *at) {
            self.next_hidden = None;
            self.hidden.skip_key(family::HIDDEN, at);
        }
    }
}

impl Txn<'_> {
    /// The version of a key that owns a content, wherever it is stored.
    pub(crate) fn content_owner(
        &self,
        at: &KeyPoint,
        object: ObjectId,
        needed_at: Option<Point>,
    ) -> Result<Option<ObjectRow>, CatalogError> {
        match self.content_row(at, object)? {
            Some(shared) => Ok(shared.into_owner()),
            None => Ok(self.content_user(at, object, needed_at)?.and_then(Entry::into_owner)),
        }
    }

    /// A version that owns or shares a content. The search starts with the blocks that `needed_at` needs.
    pub(super) fn content_user(
        &self,
        at: &KeyPoint,
        object: ObjectId,
        needed_at: Option<Point>,
    ) -> Result<Option<Entry>, CatalogError> {
        let is_user = |entry: &Entry| {
            !entry.is_description()
                && !matches!(entry.role, Role::Content { .. })
                && entry.row.as_older().object().is_some_and(|row| row.object == object)
        };
        if let Some(point) = needed_at
            && let Some(found) = Entries::of_key(self, at).near(point).find(is_user)?
        {
            return Ok(Some(found));
        }
        // Stamps can be out of order.
        Entries::of_key(self, at).find(is_user)
    }

    /// The newest version that a key had at a point.
    pub(super) fn newest_at(
        &self,
        at: &KeyPoint,
        point: Point,
    ) -> Result<Option<Entry>, CatalogError> {
        Entries::of_key(self, at).near(point).find(|entry| entry.exists_at(point))
    }
}
