//! Lists the extents that a range references, page by page, for audits.
//!
//! The range can change between pages, so the scan goes in the direction in which an extent moves
//! between row families: an object or a part may be freed into the garbage queue, and nothing
//! returns from there. Objects are scanned by key, and each key from its newest version, whether
//! current, noncurrent or hidden, because a version's position never changes. Other families are
//! scanned in key order. A part stays in its row when its upload completes, so the second stage
//! finds *every* part, including those that an object's manifest listed in the first.

use crate::history::{CONTENT_GENERATION, Entries, Entry, Place};
use crate::key::{self, family};
use crate::manifest::Wanted;
use crate::merged::Versions;
use crate::row::{ExtentRow, KnownBucket, ObjectContent, ObjectRow, PartRow, UploadStateRow};
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::{
    ExtentId, ExtentOwner, Generation, HeldContent, InventoryEntry, InventoryPosition, KeyPoint,
    OBJECT_VERSIONS, ObjectId, PAGE_ENTRIES_MAX, RangeAnswer, RangeDescriptor, UploadId,
    Versioning, bug, decode,
};
use std::cmp::Reverse;

type Row = (Vec<u8>, Vec<u8>);

/// In a position, stands for the end of a version. No part has this number.
const ALL_PARTS: u16 = u16::MAX;

/// A page of the range's references after a position, limited to about the given number of extents.
/// `version` is the range's apply version.
pub(crate) fn page(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    version: u32,
    (after, limit): (Option<&InventoryPosition>, u32),
) -> Result<RangeAnswer, CatalogError> {
    let room = limit.clamp(1, PAGE_ENTRIES_MAX) as usize;
    let has_versions = version >= OBJECT_VERSIONS.ranges;
    let mut page = Page { txn, range, has_versions, room, entries: Vec::new() };
    let next = match after {
        None
        | Some(
            InventoryPosition::Object(_)
            | InventoryPosition::ObjectPart { .. }
            | InventoryPosition::Version { .. }
            | InventoryPosition::VersionPart { .. },
        ) => {
            let next = page.objects(after)?.unwrap_or(InventoryPosition::Objects);
            page.add_movable_object(&next)?;
            Some(next)
        }
        Some(InventoryPosition::Objects | InventoryPosition::Part { .. }) => {
            Some(page.parts(after)?.unwrap_or(InventoryPosition::Parts))
        }
        Some(InventoryPosition::Parts) => page.garbage(None)?,
        Some(InventoryPosition::Garbage(extent)) => page.garbage(Some(*extent))?,
    };
    Ok(RangeAnswer::Inventory { entries: page.entries, next })
}

struct Page<'a, 'v> {
    txn: &'a Txn<'v>,
    range: &'a RangeDescriptor,
    /// Whether positions identify versions, so that an object that becomes noncurrent is not listed
    /// twice. Older releases cannot decode such positions.
    has_versions: bool,
    /// The remaining budget of the page. An entry costs one, plus one for each extent.
    room: usize,
    entries: Vec<InventoryEntry>,
}

impl<'a, 'v> Page<'a, 'v> {
    fn push(&mut self, entry: InventoryEntry, extents: usize) {
        self.room = self.room.saturating_sub(1 + extents);
        self.entries.push(entry);
    }

    /// The rows of a family from `from` on, up to one more than the budget.
    fn rows_from(&self, family: u8, from: Option<Vec<u8>>) -> Result<Vec<Row>, CatalogError> {
        let (start, end) = key::object_interval(family, &self.range.interval);
        let from = from.unwrap_or_default().max(start);
        self.txn.rows(&from, end.as_deref(), self.room + 1)
    }

    /// The versions after a position, including the version that the position is inside.
    fn versions(&self, after: Option<&InventoryPosition>) -> Versions<'a, 'v> {
        let (currents, olders) = (family::CURRENT, family::VERSION);
        let span = |family: u8, from: Vec<u8>| {
            let (start, end) = key::object_interval(family, &self.range.interval);
            (from.max(start), end)
        };
        let both =
            |current, older| Versions::new(self.txn, span(currents, current), span(olders, older));
        match after {
            Some(InventoryPosition::Object(at)) => {
                both(behind(key::current(at).into_bytes()), key::versions(at))
            }
            Some(InventoryPosition::ObjectPart { at, .. }) => {
                both(key::current(at).into_bytes(), key::versions(at))
            }
            Some(InventoryPosition::Version { at, generation }) => {
                let older = behind(key::version(at, *generation).into_bytes());
                both(key::current(at).into_bytes(), older).behind(at.clone(), *generation)
            }
            Some(InventoryPosition::VersionPart { at, generation, object, .. }) => {
                let versions =
                    both(key::current(at).into_bytes(), key::version(at, *generation).into_bytes());
                versions.starting_at(at.clone(), *generation, *object)
            }
            _ => both(Vec::new(), Vec::new()),
        }
    }

    /// The same for hidden versions.
    fn hidden(&self, after: Option<&InventoryPosition>) -> KeySpan {
        let from = match after {
            Some(InventoryPosition::Object(at) | InventoryPosition::ObjectPart { at, .. }) => {
                key::of_key(family::HIDDEN, at)
            }
            Some(InventoryPosition::Version { at, generation }) => {
                behind(key::hidden(at, *generation, u128::MAX))
            }
            Some(InventoryPosition::VersionPart { at, generation, object, .. }) => {
                key::hidden(at, *generation, object.0)
            }
            _ => Vec::new(),
        };
        let (start, end) = key::object_interval(family::HIDDEN, &self.range.interval);
        (from.max(start), end)
    }

    /// The position between a version that was given and the next one, which may have the same generation.
    fn between(
        &self,
        (at, generation, id): (KeyPoint, Generation, u128),
        next: &Entry,
    ) -> InventoryPosition {
        if !self.has_versions {
            InventoryPosition::Object(at)
        } else if next.at == at && next.row.generation() == generation {
            InventoryPosition::VersionPart {
                at,
                generation,
                object: ObjectId(id),
                number: ALL_PARTS,
            }
        } else {
            InventoryPosition::Version { at, generation }
        }
    }

    /// Returns the position at which to continue, if the page is full.
    fn objects(
        &mut self,
        after: Option<&InventoryPosition>,
    ) -> Result<Option<InventoryPosition>, CatalogError> {
        let mut versions = Entries::new(self.txn, self.versions(after), self.hidden(after));
        let mut last = None;
        while let Some(found) = versions.next()? {
            let is_hidden = matches!(found.place, Place::Hidden(_));
            if was_given(&found, after) || (is_hidden && bug!("audit-skips-history")) {
                continue;
            }
            if self.room == 0 {
                return Ok(last.map(|last| self.between(last, &found)));
            }
            let (at, generation, id) = (found.at.clone(), found.row.generation(), found.id);
            let is_current = matches!(found.place, Place::Current);
            match found.into_owner() {
                Some(object) => {
                    if let Some(inside) = self.object(&at, object, is_current, after)? {
                        return Ok(Some(inside));
                    }
                }
                // It references nothing, but reading it takes time.
                None => self.room -= 1,
            }
            last = Some((at, generation, id));
        }
        Ok(None)
    }

    /// Adds the current object if the page ends at a hidden version that precedes it, which replication can cause. A copy
    /// onto itself would move it before the position, and no later page would have it (D2). Otherwise it is met twice.
    fn add_movable_object(&mut self, next: &InventoryPosition) -> Result<(), CatalogError> {
        let (at, place) = match next {
            InventoryPosition::Version { at, generation } => {
                (at, (Reverse(*generation), u128::MAX))
            }
            InventoryPosition::VersionPart { at, generation, object, .. } => {
                (at, (Reverse(*generation), object.0))
            }
            _ => return Ok(()),
        };
        let known: Option<KnownBucket> = self.txn.get(&key::bucket(self.range.id, at.bucket))?;
        if !known.is_some_and(|it| it.history.is_some() && it.row.versioning == Versioning::Off) {
            return Ok(());
        }
        // The second stage meets all parts.
        if let Some(row) = self.txn.current(at)?
            && !row.is_shared
            && matches!(row.content, ObjectContent::Plain(_))
            && (Reverse(row.generation), row.object.0) > place
        {
            self.object(at, row, true, None)?;
        }
        Ok(())
    }

    /// Returns a position if the object's parts did not all fit.
    fn object(
        &mut self,
        at: &KeyPoint,
        row: ObjectRow,
        is_current: bool,
        after: Option<&InventoryPosition>,
    ) -> Result<Option<InventoryPosition>, CatalogError> {
        let (object, size, generation) = (row.object, row.size, row.generation);
        match row.content {
            ObjectContent::Plain(content) => {
                let at = at.clone();
                let owner = match is_current {
                    true => ExtentOwner::Object { at, object },
                    false => ExtentOwner::Version { at, generation, object },
                };
                let extents = self.txn.extents_of(owner.at(), object, &content)?;
                let count = extents.len();
                let content = HeldContent { owner, extents };
                self.push(InventoryEntry::Plain { size, content }, count);
                Ok(None)
            }
            ObjectContent::Parts(upload) => {
                let begun = match after {
                    // The position is in a version that now shares this content. An audit needs all parts in sequence.
                    Some(InventoryPosition::VersionPart { generation: last, .. })
                        if generation == CONTENT_GENERATION && *last != generation =>
                    {
                        0
                    }
                    Some(InventoryPosition::ObjectPart { at: last_at, object: last, number })
                        if last_at == at && *last == object =>
                    {
                        *number
                    }
                    Some(InventoryPosition::VersionPart {
                        at: last_at,
                        object: last,
                        number,
                        ..
                    }) if last_at == at && *last == object => *number,
                    _ => 0,
                };
                let place = (object, generation);
                self.composite(at, place, size, upload, begun)
            }
        }
    }

    fn composite(
        &mut self,
        at: &KeyPoint,
        (object, generation): (ObjectId, Generation),
        size: u64,
        upload: UploadId,
        begun: u16,
    ) -> Result<Option<InventoryPosition>, CatalogError> {
        let missing = |what| move || CatalogError::Inconsistent(what);
        let manifest = self.txn.manifest_pages(at, object, Wanted::All)?;
        let (mut parts, mut weight, mut given) = (Vec::new(), 0, begun);
        for part in manifest.parts.iter().filter(|part| part.number > begun) {
            if weight >= self.room {
                break;
            }
            given = part.number;
            let part: PartRow = self
                .txn
                .get(&key::part(at, upload, given))?
                .ok_or_else(missing("an object's part is missing"))?;
            let content = self.part_content(at, upload, &part)?;
            weight += 1 + content.extents.len();
            parts.push(content);
        }
        let last = manifest.parts.iter().all(|part| part.number <= given);
        let entry = InventoryEntry::Composite { at: at.clone(), object, size, parts, last };
        self.push(entry, weight);
        let (at, number) = (at.clone(), given);
        let inside = match self.has_versions {
            true => InventoryPosition::VersionPart { at, generation, object, number },
            false => InventoryPosition::ObjectPart { at, object, number },
        };
        Ok((!last).then_some(inside))
    }

    fn parts(
        &mut self,
        after: Option<&InventoryPosition>,
    ) -> Result<Option<InventoryPosition>, CatalogError> {
        let from = match after {
            Some(InventoryPosition::Part { at, upload, number }) => {
                Some(behind(key::part(at, *upload, *number)))
            }
            _ => None,
        };
        let mut last = None;
        for (row, value) in self.rows_from(family::PART, from)? {
            if self.room == 0 {
                return Ok(last);
            }
            let (at, behind) = key::point_of(&row)?;
            let (upload, number) = part_name(behind)?;
            let part: PartRow = decode(&value)?;
            let content = self.part_content(&at, upload, &part)?;
            let state: Option<UploadStateRow> = self.txn.get(&key::upload_state(&at, upload))?;
            let open = state.is_some_and(|state| state.open().is_some());
            let count = content.extents.len();
            self.push(InventoryEntry::Part { size: part.record.size, content, open }, count);
            last = Some(InventoryPosition::Part { at, upload, number });
        }
        Ok(None)
    }

    fn part_content(
        &self,
        at: &KeyPoint,
        upload: UploadId,
        part: &PartRow,
    ) -> Result<HeldContent, CatalogError> {
        let (number, object) = (part.record.number, part.record.object);
        let owner = ExtentOwner::Part { at: at.clone(), upload, number, object };
        Ok(HeldContent { owner, extents: self.txn.extents_of(at, object, &part.content)? })
    }

    fn garbage(
        &mut self,
        after: Option<ExtentId>,
    ) -> Result<Option<InventoryPosition>, CatalogError> {
        let (start, end) = key::range_interval(family::GARBAGE, self.range.id);
        let from = after.map_or(start, |extent| behind(key::garbage(self.range.id, extent)));
        let mut last = None;
        for (_, value) in self.txn.rows(&from, end.as_deref(), self.room + 1)? {
            if self.room == 0 {
                return Ok(last);
            }
            let ExtentRow { extent, .. } = decode(&value)?;
            last = Some(InventoryPosition::Garbage(extent.id));
            self.push(InventoryEntry::Garbage(extent), 0);
        }
        Ok(None)
    }
}

/// Whether a position inside a generation lies after the version.
fn was_given(entry: &Entry, after: Option<&InventoryPosition>) -> bool {
    matches!(after, Some(InventoryPosition::VersionPart { at, generation, object, number })
        if (at, *generation) == (&entry.at, entry.row.generation())
            && (entry.id, ALL_PARTS) <= (object.0, *number))
}

/// The first row that can follow.
fn behind(mut row: Vec<u8>) -> Vec<u8> {
    row.push(0);
    row
}

fn part_name(behind: &[u8]) -> Result<(UploadId, u16), CatalogError> {
    let bad = || CatalogError::Inconsistent("malformed key in a part row");
    let (upload, number) = behind.split_at_checked(16).ok_or_else(bad)?;
    let upload = u128::from_be_bytes(upload.try_into().map_err(|_| bad())?);
    let number = u16::from_be_bytes(number.try_into().map_err(|_| bad())?);
    Ok((UploadId(upload), number))
}
