//! Replaces the inline bytes of a content with an extent that holds the same bytes.
//!
//! Like re-encoding, this is a compare-and-set that clients cannot observe. If it is refused, the extent becomes garbage.

use crate::change::Edit;
use crate::content::read_inline;
use crate::row::{ObjectContent, ObjectRow, PartRow, StoredContent};
use crate::saved::saved_bytes;
use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::{Applied, Content, ExtentOwner, Ownership, Refusal, SCALE_VERSIONS};
use bytes::Bytes;

const MISSING: CatalogError = CatalogError::Inconsistent("the owner of a content is missing");

impl Step<'_, '_> {
    pub(crate) fn move_inline(
        &mut self,
        owner: &ExtentOwner,
        copy: &Content,
    ) -> Result<Applied, Stop> {
        let (at, object) = (owner.at(), owner.object());
        if !self.interval.contains(at) {
            return Err(Refusal::OutsideRange.into());
        }
        let [extent] = &copy.extents[..] else { return Err(Refusal::Unsupported.into()) };
        if self.head.apply_version < SCALE_VERSIONS.ranges
            || !copy.tail.is_empty()
            || extent.ownership != Ownership::Owned
        {
            return Err(Refusal::Unsupported.into());
        }
        // Replication can store other bytes under the same object id.
        let bytes = self.txn.inline_of(owner)?.ok_or(Refusal::ExtentChanged)?;
        if (extent.length, extent.crc64) != (bytes.len() as u64, ashlar_crc::crc64(0, &bytes)) {
            return Err(Refusal::ExtentChanged.into());
        }
        self.next_generation();
        let old = self.txn.owned_content(owner)?.ok_or(MISSING)?;
        let mut extents = self.txn.extents_of(at, object, &old)?;
        // Storing the content counts its extents again.
        self.count_saved(at.bucket, saved_bytes(&extents), 0)?;
        extents.push(extent.clone());
        if old.extents_apart > 0 {
            for (row, _) in self.txn.rows_under(&key::extents(at, object))? {
                self.txn.remove(row);
            }
        }
        self.txn.remove(key::inline(at, object));
        let content = Content { extents, tail: Bytes::new() };
        self.set_content(owner, StoredContent::of(&content)?)?;
        self.store(owner, &content)?;
        self.summarize_copy(at.bucket, &copy.extents)?;
        Ok(Applied::Done)
    }

    fn set_content(
        &mut self,
        owner: &ExtentOwner,
        content: StoredContent,
    ) -> Result<(), CatalogError> {
        let before = match owner {
            ExtentOwner::Object { at, .. } => self.txn.current(at)?,
            ExtentOwner::Version { at, generation, object } => {
                self.txn.object_at(at, *generation, *object)?
            }
            ExtentOwner::Part { at, upload, number, .. } => {
                let row = key::part(at, *upload, *number);
                let part: PartRow = self.txn.get(&row)?.ok_or(MISSING)?;
                self.txn.put(row, &PartRow { content, ..part });
                return Ok(());
            }
        };
        let before = before.ok_or(MISSING)?;
        let mut after = ObjectRow { content: ObjectContent::Plain(content), ..before.clone() };
        self.edit_version(owner.at(), Edit::Recode, &before, &mut after)
    }
}

impl Txn<'_> {
    /// `None` if the owner is gone or has no inline bytes.
    pub(crate) fn inline_of(&self, owner: &ExtentOwner) -> Result<Option<Bytes>, CatalogError> {
        let content = self.owned_content(owner)?.filter(|content| content.tail_bytes > 0);
        content.map(|_| read_inline(self, owner.at(), owner.object())).transpose()
    }
}
