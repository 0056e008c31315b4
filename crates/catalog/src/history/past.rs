//! Computes the rows of `c`, `v` and `j` as they were at a point, so that ordinary reads and listings work on the past.

use super::entries::{Entries, Entry};
use crate::key::{self, family};
use crate::row::{ForeignIdRow, NullRow, Version, VersionRow};
use crate::txn::Txn;
use crate::{CatalogError, View, Visit};
use ashlar_types::history::Point;
use ashlar_types::{KeyPoint, VersionName, encode};
use std::ops::ControlFlow;

pub(crate) struct PastRows<'a> {
    txn: Txn<'a>,
    point: Point,
}

impl<'a> PastRows<'a> {
    pub(crate) fn new(view: &'a dyn View, point: Point) -> Self {
        Self { txn: Txn::new(view), point }
    }

    /// Whether the row is of a family that is computed.
    pub(crate) fn has(row: &[u8]) -> bool {
        matches!(row, [family::CURRENT | family::VERSION | family::FOREIGN_ID, ..])
    }

    pub(crate) fn get(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, CatalogError> {
        let (at, _) = key::point_of(wanted)?;
        let mut found = None;
        self.walk(Entries::of_key(&self.txn, &at), wanted[0], &mut |at, version| {
            found = row_of(wanted, at, version);
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// Scans `c` or `v`. It omits the pointers to `null` versions, which no scan uses.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), CatalogError> {
        let scanned = from[0];
        // A version's row depends on the newer versions of its key, so whole keys are read.
        let span = |family| {
            let start =
                key_of(from).map_or_else(|| in_family(family, from), |at| key::of_key(family, &at));
            let end = match to.filter(|to| to.first() == Some(&scanned)) {
                Some(to) => match key_of(to) {
                    Some(at) => key::key_interval(family, &at).1,
                    None => Some(in_family(family, to)),
                },
                None => key::successor(&[family]),
            };
            (start, end)
        };
        self.walk(Entries::within(&self.txn, span), scanned, &mut |at, version| {
            let row = version.key(at);
            if row[0] != scanned || *row < *from {
                ControlFlow::Continue(())
            } else if to.is_some_and(|to| *row >= *to) {
                ControlFlow::Break(())
            } else {
                visit(&row, &version.encode())
            }
        })
    }

    /// Visits the versions that existed, each in the place that it had then. For `c`, only the newest of each key.
    fn walk(
        &self,
        mut entries: Entries<'_, '_>,
        wanted: u8,
        visit: &mut dyn FnMut(&KeyPoint, Version<'_>) -> ControlFlow<()>,
    ) -> Result<(), CatalogError> {
        let (mut last_key, mut has_null) = (None, false);
        while let Some(entry) = entries.next()? {
            if !entry.exists_at(self.point) {
                continue;
            }
            let Some(Entry { at, row, .. }) = self.with_content(entry)? else { continue };
            let is_newest = last_key.as_ref() != Some(&at);
            // If the clocks of two gateways differ, a `null` version can overlap its successor.
            let is_null = row.name() == VersionName::Null;
            if is_null && has_null && !is_newest {
                continue;
            }
            has_null = is_null || (has_null && !is_newest);
            let version = match &row {
                VersionRow::Object(row) if is_newest => Version::Current(row),
                other => other.as_older(),
            };
            if visit(&at, version).is_break() {
                break;
            }
            if wanted == family::CURRENT {
                entries.skip_key(&at);
            }
            last_key = Some(at);
        }
        Ok(())
    }

    /// Gives an earlier description the content of its owner. `None` if that was erased.
    fn with_content(&self, mut entry: Entry) -> Result<Option<Entry>, CatalogError> {
        if entry.is_description()
            && let VersionRow::Object(row) = &mut entry.row
        {
            let Some(owner) = self.txn.content_owner(&entry.at, row.object)? else {
                return Ok(None);
            };
            row.content = owner.content;
        }
        Ok(Some(entry))
    }
}

/// The value of the row `wanted`, if it belongs to this version.
fn row_of(wanted: &[u8], at: &KeyPoint, version: Version<'_>) -> Option<Vec<u8>> {
    let generation = version.generation();
    if wanted[0] == family::FOREIGN_ID {
        let id = version.foreign_id().filter(|id| key::foreign_id(at, id.id()) == wanted)?;
        return Some(encode(&ForeignIdRow { id: id.clone(), generation, expires_ms: None }));
    }
    if wanted[0] == family::VERSION && key::is_null_pointer(wanted) {
        let is_target =
            version.name() == VersionName::Null && !matches!(version, Version::Current(_));
        return is_target.then(|| encode(&NullRow(generation)));
    }
    (*version.key(at) == *wanted).then(|| version.encode())
}

/// The key among whose rows a bound lies; `None` if it lies between two keys.
fn key_of(bound: &[u8]) -> Option<KeyPoint> {
    key::point_of(bound).ok().map(|(at, _)| at)
}

fn in_family(family: u8, bound: &[u8]) -> Vec<u8> {
    [&[family], &bound[1..]].concat()
}
