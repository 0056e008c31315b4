//! Computes the rows of `c`, `v` and `j` as they were at a point, so that ordinary reads and listings work on the past.

use super::entries::{Entries, Entry};
use crate::key::{self, family};
use crate::row::{ForeignIdRow, NullRow, Version, VersionRow};
use crate::txn::Txn;
use crate::{CatalogError, View, Visit};
use ashlar_types::history::Point;
use ashlar_types::{Generation, KeyPoint, VersionId, VersionName, encode};
use std::cell::{Cell, OnceCell};
use std::ops::ControlFlow;

/// A query that lists the past ends with the key at which it has examined this many versions.
const EXAMINED_MAX: usize = if cfg!(test) { 16 } else { 8192 };

/// Ends the scans of one query early, so that keys which did not exist then cannot make it time out.
#[derive(Default)]
pub(crate) struct Budget {
    examined: Cell<usize>,
    /// If set, the answer is invalid, and the query must be repeated for the keys before this one.
    pub(crate) end: OnceCell<KeyPoint>,
}

impl Budget {
    fn spend(&self, at: &KeyPoint) -> bool {
        self.examined.set(self.examined.get() + 1);
        if self.examined.get() > EXAMINED_MAX {
            self.end.get_or_init(|| KeyPoint::new(at.bucket, [&at.key[..], &[0]].concat()));
        }
        self.end.get().is_none()
    }
}

pub(crate) struct PastRows<'a> {
    txn: Txn<'a>,
    point: Point,
    budget: Option<&'a Budget>,
}

impl<'a> PastRows<'a> {
    pub(crate) fn new(view: &'a dyn View, point: Point, budget: Option<&'a Budget>) -> Self {
        Self { txn: Txn::new(view), point, budget }
    }

    /// Whether the row is of a family that is computed.
    pub(crate) fn has(row: &[u8]) -> bool {
        matches!(row, [family::CURRENT | family::VERSION | family::FOREIGN_ID, ..])
    }

    pub(crate) fn get(&self, wanted: &[u8]) -> Result<Option<Vec<u8>>, CatalogError> {
        let (at, rest) = key::point_of(wanted)?;
        if wanted[0] == family::FOREIGN_ID && self.is_native_id(&at, rest)? {
            return Ok(None);
        }
        let (mut found, last) = (None, version_of(wanted).map(|(_, generation)| generation));
        self.walk(Entries::of_key(&self.txn, &at), wanted, &mut |at, version| {
            found = row_of(wanted, at, version);
            if found.is_some() || Some(version.generation()) <= last {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok(found)
    }

    /// Whether the id in the key of a row of `j` is that of a version which was not imported. This avoids a search of all versions.
    fn is_native_id(&self, at: &KeyPoint, id: &[u8]) -> Result<bool, CatalogError> {
        let [Some(generation), Some(tag)] =
            [id.get(..8), id.get(8..)].map(|it| it.and_then(key::read_u64))
        else {
            return Ok(false);
        };
        let (generation, mut is_native) = (Generation(generation), false);
        self.walk(
            Entries::of_key(&self.txn, at),
            &key::version(at, generation),
            &mut |_, version| {
                is_native = version.foreign_id().is_none()
                    && version.name() == VersionName::Id(VersionId { generation, tag });
                if version.generation() <= generation {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            },
        )?;
        Ok(is_native)
    }

    /// Scans `c` or `v`. It omits the pointers to `null` versions, which no scan uses.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), CatalogError> {
        let scanned = from[0];
        // A version's row depends on the newest version of its key, so the scan starts there.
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
        self.walk(Entries::within(&self.txn, span), from, &mut |at, version| {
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

    /// Visits the versions that existed, each in the place that it had then. If `from` is in `c`, only the newest of each key.
    /// If it names a version, those between the newest and that one are skipped.
    fn walk(
        &self,
        entries: Entries<'_, '_>,
        from: &[u8],
        visit: &mut dyn FnMut(&KeyPoint, Version<'_>) -> ControlFlow<()>,
    ) -> Result<(), CatalogError> {
        let (mut entries, start) = (entries.near(self.point), version_of(from));
        let (mut last, mut has_null) = (None::<(KeyPoint, Generation)>, false);
        while let Some(entry) = entries.next()? {
            if self.budget.is_some_and(|budget| !budget.spend(&entry.at)) {
                break;
            }
            if !entry.exists_at(self.point) {
                continue;
            }
            let Some(Entry { at, row, .. }) = self.with_content(entry)? else { continue };
            let newer =
                last.as_ref().filter(|(key, _)| *key == at).map(|(_, generation)| *generation);
            let (is_newest, start) =
                (newer.is_none(), start.as_ref().filter(|(key, _)| *key == at));
            // If the clocks of two gateways differ, a `null` version or a state of any version can overlap its successor.
            let is_null = row.name() == VersionName::Null;
            if newer == Some(row.generation())
                || (is_null
                    && !is_newest
                    && (has_null || (start.is_some() && self.has_newer_null(&at, &row)?)))
            {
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
            if from[0] == family::CURRENT {
                entries.skip_key(&at);
            } else if let Some((_, generation)) = start.filter(|_| is_newest) {
                entries.skip_newer(&at, *generation);
            }
            last = Some((at, row.generation()));
        }
        Ok(())
    }

    fn has_newer_null(&self, at: &KeyPoint, null: &VersionRow) -> Result<bool, CatalogError> {
        Ok(!matches!(self.point, Point::Snapshot(_))
            && self.get(&key::null_pointer(at))? != Some(encode(&NullRow(null.generation()))))
    }

    /// Gives an earlier description the content of its owner. `None` if that was erased.
    fn with_content(&self, mut entry: Entry) -> Result<Option<Entry>, CatalogError> {
        if entry.is_description()
            && let VersionRow::Object(row) = &mut entry.row
        {
            let Some(owner) = self.txn.content_owner(&entry.at, row.object, Some(self.point))?
            else {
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

/// The version at or just before a bound in `v`.
fn version_of(bound: &[u8]) -> Option<(KeyPoint, Generation)> {
    let (at, rest) = key::point_of(bound).ok().filter(|_| bound[0] == family::VERSION)?;
    let generation = !key::read_u64(rest.get(..8)?)?;
    (generation > 0).then_some((at, Generation(generation)))
}

/// The key among whose rows a bound lies; `None` if it lies between two keys.
fn key_of(bound: &[u8]) -> Option<KeyPoint> {
    key::point_of(bound).ok().map(|(at, _)| at)
}

fn in_family(family: u8, bound: &[u8]) -> Vec<u8> {
    [&[family], &bound[1..]].concat()
}
