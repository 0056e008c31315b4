//! Lists keys in pages, in byte order, rolled up to a delimiter.
//!
//! The cost of a page depends only on its entries (C4), because one seek skips all keys under a
//! common prefix. Nothing at or before `after` is returned: a common prefix that equals or contains
//! `after` was on an earlier page.

use crate::key::{self, family};
use crate::merged::{Found, Versions};
use crate::row::{MarkerRow, ObjectRow, VersionRow, summary};
use crate::txn::{Source, Txn};
use crate::{CatalogError, KeySpan};
use ashlar_types::{
    AttributeKind, Attributes, BucketId, Interval, KeyPoint, ListEntry, ListVersions,
    PAGE_ENTRIES_MAX, Page, PageWith, RangeId, VersionEntry, VersionName, bug, common_prefix,
    decode,
};
use std::ops::ControlFlow;

/// A page with descriptions or tags ends after about this many bytes.
pub(crate) const PAGE_BYTES_MAX: usize = 1 << 20;

/// The parameters of a listing.
pub(crate) struct Walk<'a> {
    pub(crate) view: Source<'a>,
    pub(crate) interval: &'a Interval,
    pub(crate) family: u8,
    pub(crate) bucket: BucketId,
    pub(crate) prefix: &'a [u8],
    pub(crate) delimiter: Option<&'a [u8]>,
    pub(crate) limit: u32,
}

/// A row of the walk.
pub(crate) struct Row<'a> {
    pub(crate) key: Vec<u8>,
    pub(crate) value: &'a [u8],
}

impl Walk<'_> {
    /// The first row key to read after `after`; `None` if nothing can follow.
    pub(crate) fn start_behind(&self, after: &[u8]) -> Option<Vec<u8>> {
        let prefix = key::point(self.family, self.bucket, self.prefix);
        if after.is_empty() {
            return Some(prefix);
        }
        let behind = match self.common_prefix(after) {
            Some(rolled) => key::successor(&key::point(self.family, self.bucket, rolled)),
            None => key::successor(&key::of_key(self.family, &KeyPoint::new(self.bucket, after))),
        };
        behind.map(|behind| behind.max(prefix))
    }

    /// The first row key to read if the previous page ended at `row`, among the rows of `after`.
    pub(crate) fn start_inside(&self, after: &[u8], row: Vec<u8>) -> Option<Vec<u8>> {
        match self.common_prefix(after) {
            Some(_) => self.start_behind(after),
            None => Some(row.max(key::point(self.family, self.bucket, self.prefix))),
        }
    }

    /// The page that begins at `start`.
    pub(crate) fn page<T>(
        &self,
        start: Option<Vec<u8>>,
        mut entry: impl FnMut(Row<'_>) -> Result<(T, Attributes), CatalogError>,
        rolled_up: impl Fn(Vec<u8>) -> T,
    ) -> Result<PageWith<T>, CatalogError> {
        let mut page = Page { entries: Vec::new(), more: false };
        let limit = self.limit.min(PAGE_ENTRIES_MAX) as usize;
        let (least, end) = self.bounds();
        let mut next = start.filter(|_| limit > 0).map(|start| start.max(least));
        let (mut failed, mut bytes) = (None, 0);
        while let Some(from) = next.take() {
            if end.as_ref().is_some_and(|end| *end <= from) {
                break;
            }
            self.view.scan(&from, end.as_deref(), &mut |row, value| {
                if page.entries.len() == limit || bytes >= PAGE_BYTES_MAX {
                    page.more = !bug!("page-without-more");
                    return ControlFlow::Break(());
                }
                let Some((key, _)) = key::split(row) else {
                    failed = Some(CatalogError::Inconsistent("malformed key in a listed row"));
                    return ControlFlow::Break(());
                };
                if let Some(rolled) = self.common_prefix(&key) {
                    next = key::successor(&key::point(self.family, self.bucket, rolled));
                    page.entries.push((rolled_up(rolled.to_vec()), Attributes::default()));
                    return ControlFlow::Break(());
                }
                match entry(Row { key, value }) {
                    Ok(entry) => {
                        bytes += detail_bytes(&entry.1);
                        page.entries.push(entry);
                    }
                    Err(error) => failed = Some(error),
                }
                if failed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if let Some(error) = failed {
                return Err(error);
            }
        }
        Ok(page)
    }

    /// The span to scan from `start` on.
    pub(crate) fn span(&self, start: Vec<u8>) -> KeySpan {
        let (least, end) = self.bounds();
        (start.max(least), end)
    }

    /// The rows of the prefix that this range owns.
    fn bounds(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let prefix = key::point(self.family, self.bucket, self.prefix);
        let prefix_end = key::successor(&prefix);
        let (start, end) = key::object_interval(self.family, self.interval);
        let end = match (prefix_end, end) {
            (Some(left), Some(right)) => Some(left.min(right)),
            (left, right) => left.or(right),
        };
        (start.max(prefix), end)
    }

    /// The common prefix that a key is rolled up to, if any.
    fn common_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        common_prefix(key, self.prefix, self.delimiter)
    }
}

/// The family in which objects are listed.
pub(crate) const OBJECTS: u8 = family::CURRENT;
/// The family in which uploads are listed.
pub(crate) const UPLOADS: u8 = family::UPLOAD;
/// The family in which older versions are listed.
pub(crate) const VERSIONS: u8 = family::VERSION;

/// Selects the attributes of listed objects.
pub(crate) struct Listed<'a> {
    pub(crate) txn: &'a Txn<'a>,
    pub(crate) bucket: BucketId,
    pub(crate) kinds: &'a [AttributeKind],
    /// The range, if the replication status is wanted and the bucket has one.
    pub(crate) status_in: Option<RangeId>,
}

impl Listed<'_> {
    /// The entry of a current object. Rows of formats 1, 2 and 4 have no stored attributes, so often only their summary is decoded.
    pub(crate) fn object_entry(
        &self,
        Row { key, value }: Row<'_>,
    ) -> Result<(ListEntry, Attributes), CatalogError> {
        let has_stored = matches!(value, [3 | 5.., ..]) && !self.kinds.is_empty();
        let attributes = match has_stored || self.has_description() || self.status_in.is_some() {
            true => self.take_attributes(&key, &mut decode(value)?)?,
            false => Attributes::default(),
        };
        Ok((ListEntry::Key { key, summary: summary(value)? }, attributes))
    }

    fn version_entry(
        &self,
        found: Found,
        latest: bool,
    ) -> Result<(VersionEntry, Attributes), CatalogError> {
        let (key, version) = (found.at.key, found.row.name());
        Ok(match found.row {
            VersionRow::Marker(marker @ MarkerRow { modified_ms, .. }) => (
                VersionEntry::Marker { key, version, latest, modified_ms },
                marker.attributes().select(self.kinds),
            ),
            VersionRow::Object(mut row) => {
                let attributes = self.take_attributes(&key, &mut row)?;
                (VersionEntry::Object { key, version, latest, summary: row.summary() }, attributes)
            }
        })
    }

    fn has_description(&self) -> bool {
        self.kinds.contains(&AttributeKind::Description)
    }

    fn take_attributes(&self, key: &[u8], row: &mut ObjectRow) -> Result<Attributes, CatalogError> {
        if let Some(range) = self.status_in {
            self.txn.add_replication_status(range, &KeyPoint::new(self.bucket, key), row)?;
        }
        let attributes = match self.has_description() {
            true => row.take_with_description(),
            false => std::mem::take(&mut row.attributes),
        };
        Ok(attributes.select(self.kinds))
    }
}

fn detail_bytes(attributes: &Attributes) -> usize {
    let pair = |name: &String, value: &String| name.len() + value.len();
    let tags = attributes.tags().into_iter().flatten().map(|(name, value)| pair(name, value));
    let description = attributes.description().into_iter().flat_map(|description| {
        let headers = description.headers.iter().map(|(_, value)| value.len());
        headers.chain(description.metadata.iter().map(|(name, value)| pair(name, value)))
    });
    tags.chain(description).sum()
}

/// A page of versions, merged from `currents` and `olders`.
pub(crate) fn version_page(
    listed: &Listed<'_>,
    currents: &Walk<'_>,
    olders: &Walk<'_>,
    list: &ListVersions,
) -> Result<PageWith<VersionEntry>, CatalogError> {
    let (txn, mut bytes) = (listed.txn, 0);
    let mut page = Page { entries: Vec::new(), more: false };
    let limit = list.limit.min(PAGE_ENTRIES_MAX) as usize;
    let Some(mut versions) = versions_behind(txn, currents, olders, list)?.filter(|_| limit > 0)
    else {
        return Ok(page);
    };
    let mut last_key: Option<KeyPoint> = None;
    while let Some(found) = versions.next()? {
        if page.entries.len() == limit || bytes >= PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
        if let Some(rolled) = currents.common_prefix(&found.at.key) {
            versions.skip_prefix(list.bucket, rolled);
            page.entries.push((VersionEntry::CommonPrefix(rolled.to_vec()), Attributes::default()));
            continue;
        }
        let is_first = last_key.as_ref() != Some(&found.at);
        let latest = is_first && is_latest(txn, &found, list)?;
        last_key = Some(found.at.clone());
        let entry = listed.version_entry(found, latest)?;
        bytes += detail_bytes(&entry.1);
        page.entries.push(entry);
    }
    Ok(page)
}

/// The versions after the marker. If the marker is a `null` version that has since been removed,
/// its position is unknown. The listing then restarts at the key's newest version, because
/// repeating is better than skipping.
fn versions_behind<'a, 'v>(
    txn: &'a Txn<'v>,
    currents: &Walk<'_>,
    olders: &Walk<'_>,
    list: &ListVersions,
) -> Result<Option<Versions<'a, 'v>>, CatalogError> {
    let at = KeyPoint::new(list.bucket, &list.after[..]);
    let inside = list.after_version.filter(|_| currents.common_prefix(&list.after).is_none());
    let Some(name) = inside else {
        let starts = (currents.start_behind(&list.after), olders.start_behind(&list.after));
        let (Some(current), Some(older)) = starts else { return Ok(None) };
        return Ok(Some(Versions::new(txn, currents.span(current), olders.span(older))));
    };
    let generation = match name {
        VersionName::Id(id) => Some(txn.generation_of(&at, id)?),
        VersionName::Null => txn.null_generation(&at)?,
    };
    let current = currents.span(key::current(&at).into_bytes());
    match generation {
        None => Ok(Some(Versions::new(txn, current, olders.span(key::versions(&at))))),
        Some(generation) => {
            let older = [&key::version(&at, generation)[..], &[0]].concat();
            Ok(Some(Versions::new(txn, current, olders.span(older)).behind(at, generation)))
        }
    }
}

/// Whether the first version of a key on a page is its newest. A page can start in the middle of a
/// key's versions.
fn is_latest(txn: &Txn<'_>, found: &Found, list: &ListVersions) -> Result<bool, CatalogError> {
    if list.after_version.is_none() || found.at.key != list.after || found.is_current {
        return Ok(true);
    }
    let newest = txn.newest_older(&found.at)?;
    let is_newest = newest.is_some_and(|row| row.generation() == found.generation());
    Ok(is_newest && txn.current(&found.at)?.is_none())
}
