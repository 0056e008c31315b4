//! The part list of a completed object. A long list is stored in pages with an index, so that a
//! read decodes only the pages that its span touches.

use crate::row::{ManifestIndexRow, ManifestRow, ObjectContent, ObjectRow, PartStart};
use crate::step::Step;
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::{
    Attributes, KeyPoint, ObjectId, PAGED_MANIFEST_VERSIONS, PartSummary, Versioned as _, decode,
};

/// Parts per page. Another value needs a new apply version. This crate's tests use small pages.
const PAGE_PARTS: usize = if cfg!(test) { 2 } else { 64 };
const MISSING: CatalogError = CatalogError::Inconsistent("an object's manifest is missing");

/// The parts that a read needs. Spans exclude their end.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    All,
    Number(u16),
    Bytes(u64, u64),
    StoredBytes(u64, u64),
}

impl Wanted {
    /// Whether a wanted part can lie between `start` and `end`.
    fn overlaps(self, start: PartStart, end: PartStart) -> bool {
        match self {
            Self::All => true,
            Self::Number(number) => start.after < number && number <= end.after,
            Self::Bytes(from, to) => start.offset < to && from < end.offset,
            Self::StoredBytes(from, to) => start.stored_offset < to && from < end.stored_offset,
        }
    }
}

impl PartStart {
    fn next(self, part: &PartSummary, attributes: &Attributes) -> Self {
        Self {
            after: part.number,
            offset: self.offset.saturating_add(part.size),
            stored_offset: self.stored_offset.saturating_add(attributes.stored_length(part.size)),
        }
    }
}

/// Consecutive parts of an object.
#[derive(Default)]
pub(crate) struct PartWindow {
    pub(crate) start: PartStart,
    pub(crate) parts: Vec<PartSummary>,
}

impl PartWindow {
    /// The span of the part with this number.
    pub(crate) fn span_of(&self, number: u16) -> Option<(u64, u64)> {
        let mut from = self.start.offset;
        for part in &self.parts {
            let to = from.saturating_add(part.size);
            if part.number == number {
                return Some((from, to));
            }
            from = to;
        }
        None
    }

    /// The stored bytes that are needed to read a span within these parts.
    pub(crate) fn stored_span(&self, row: &ObjectRow, (from, to): (u64, u64)) -> (u64, u64) {
        let PartStart { offset, stored_offset, .. } = self.start;
        let relative = (from.saturating_sub(offset), to.saturating_sub(offset));
        let (from, to) = row.attributes.stored_span(row.size, &self.parts, relative);
        (stored_offset.saturating_add(from), stored_offset.saturating_add(to))
    }

    /// The list for a record, in which part 0 stands for the bytes before the window.
    pub(crate) fn into_parts(mut self) -> Vec<PartSummary> {
        if self.start.offset > 0 {
            let size = self.start.offset;
            self.parts.insert(0, PartSummary { number: 0, size, checksum: None });
        }
        self.parts
    }
}

impl Step<'_, '_> {
    pub(crate) fn put_manifest(&mut self, at: &KeyPoint, row: &ObjectRow, parts: Vec<PartSummary>) {
        let manifest = key::manifest(at, row.object);
        if parts.len() <= PAGE_PARTS || self.head.apply_version < PAGED_MANIFEST_VERSIONS.ranges {
            self.txn.put(manifest, &ManifestRow { parts });
            return;
        }
        let (mut end, mut ends) = (PartStart::default(), Vec::new());
        for page in parts.chunks(PAGE_PARTS) {
            end = page.iter().fold(end, |start, part| start.next(part, &row.attributes));
            let page = ManifestRow { parts: page.to_vec() };
            self.txn.put(key::manifest_page(at, row.object, end.after), &page);
            ends.push(end);
        }
        self.txn.put(manifest, &ManifestIndexRow { ends });
    }
}

impl Txn<'_> {
    pub(crate) fn remove_manifest(
        &mut self,
        at: &KeyPoint,
        object: ObjectId,
    ) -> Result<(), CatalogError> {
        let manifest = key::manifest(at, object);
        let value = self.get_bytes(&manifest)?.ok_or(MISSING)?;
        for end in page_ends(&value)?.unwrap_or_default() {
            self.remove(key::manifest_page(at, object, end.after));
        }
        self.remove(manifest);
        Ok(())
    }

    /// The wanted parts of an object; none if it was not uploaded in parts.
    pub(crate) fn part_window(
        &self,
        at: &KeyPoint,
        row: &ObjectRow,
        wanted: Wanted,
    ) -> Result<PartWindow, CatalogError> {
        let mut window = PartWindow::default();
        if matches!(row.content, ObjectContent::Plain(_)) || matches!(wanted, Wanted::Bytes(_, 0)) {
            return Ok(window);
        }
        let PartWindow { mut start, parts } = self.manifest_pages(at, row.object, wanted)?;
        for part in parts {
            let end = start.next(&part, &row.attributes);
            if wanted.overlaps(start, end) {
                if window.parts.is_empty() {
                    window.start = start;
                }
                window.parts.push(part);
            }
            start = end;
        }
        Ok(window)
    }

    /// All parts of the pages that have a wanted one.
    pub(crate) fn manifest_pages(
        &self,
        at: &KeyPoint,
        object: ObjectId,
        wanted: Wanted,
    ) -> Result<PartWindow, CatalogError> {
        let value = self.get_bytes(&key::manifest(at, object))?.ok_or(MISSING)?;
        let mut start = PartStart::default();
        let Some(ends) = page_ends(&value)? else {
            return Ok(PartWindow { start, parts: decode::<ManifestRow>(&value)?.parts });
        };
        let mut window = PartWindow::default();
        for end in ends {
            if wanted.overlaps(start, end) {
                let page = self.get(&key::manifest_page(at, object, end.after))?;
                let ManifestRow { parts } = page.ok_or(MISSING)?;
                if window.parts.is_empty() {
                    window = PartWindow { start, parts };
                } else {
                    window.parts.extend(parts);
                }
            }
            start = end;
        }
        Ok(window)
    }
}

/// `None` if the manifest row lists the parts itself.
fn page_ends(value: &[u8]) -> Result<Option<Vec<PartStart>>, CatalogError> {
    if value.first() != Some(&ManifestIndexRow::VERSION) {
        return Ok(None);
    }
    Ok(Some(decode::<ManifestIndexRow>(value)?.ends))
}
