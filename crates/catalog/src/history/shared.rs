//! Content that several versions of one key share.
//!
//! It moves from its version to a *content row*: a row of `h` with generation 0, which counts its references. Repair, re-encoding and
//! audits treat that row as a hidden version. It sorts after all versions of the key and content never moves back, so a paged audit
//! cannot miss it (D2).

use super::entries::{Entry, Place};
use super::rows::{HiddenRow, Removal, Role};
use crate::CatalogError;
use crate::row::{ObjectContent, ObjectRow, StoredContent, Version, VersionRow};
use crate::step::Step;
use crate::txn::Txn;
use ashlar_types::history::Stamp;
use ashlar_types::{
    AttributeKind, Description, Generation, KeyPoint, ObjectId, UNDO_VERSIONS, bug,
};
use std::borrow::Cow;

/// No version has this generation.
pub(crate) const CONTENT_GENERATION: Generation = Generation(0);
/// What reading and re-encoding a content depend on.
const CONTENT_ATTRIBUTES: &[AttributeKind] =
    &[AttributeKind::StorageClass, AttributeKind::Encryption];
const MISSING: CatalogError = CatalogError::Inconsistent("a shared content is missing");

impl Txn<'_> {
    pub(super) fn content_row(
        &self,
        at: &KeyPoint,
        object: ObjectId,
    ) -> Result<Option<HiddenRow>, CatalogError> {
        self.hidden(at, CONTENT_GENERATION, object.0)
    }

    /// Where the bytes of a version are.
    pub(crate) fn content_of<'r>(
        &self,
        at: &KeyPoint,
        row: &'r ObjectRow,
    ) -> Result<Cow<'r, ObjectContent>, CatalogError> {
        if !row.is_shared {
            return Ok(Cow::Borrowed(&row.content));
        }
        let owner = self.content_row(at, row.object)?.and_then(HiddenRow::into_owner);
        Ok(Cow::Owned(owner.ok_or(MISSING)?.content))
    }

    /// Whether other versions refer to the content of this one.
    pub(super) fn has_other_references(
        &self,
        at: &KeyPoint,
        row: &ObjectRow,
    ) -> Result<bool, CatalogError> {
        Ok(row.is_shared
            && self.content_row(at, row.object)?.ok_or(MISSING)?.role
                != Role::Content { live: 1, hidden: 0 })
    }
}

impl Step<'_, '_> {
    pub(crate) fn shares_content(&self) -> bool {
        self.head.apply_version >= UNDO_VERSIONS.ranges
    }

    /// Moves a version's content to a content row, unless it is there. Returns the version as it is now stored.
    pub(super) fn share(
        &mut self,
        Entry { at, id, place, row, .. }: &Entry,
    ) -> Result<ObjectRow, CatalogError> {
        let row = row.as_older().object().ok_or(MISSING)?;
        if row.is_shared {
            return Ok(row.clone());
        }
        let mut shared = ObjectRow { is_shared: true, ..row.clone() };
        if let ObjectContent::Plain(content) = &mut shared.content {
            *content = StoredContent::default();
        }
        match place {
            Place::Current => self.release_content(at, Version::Current(&shared))?,
            Place::Noncurrent => self.release_content(at, Version::Noncurrent(&shared))?,
            Place::Hidden(_) => {
                let old = self.txn.hidden(at, row.generation, *id)?.ok_or(MISSING)?;
                let new = HiddenRow { row: VersionRow::Object(shared.clone()), ..old.clone() };
                self.write_hidden(at, *id, Some(&old), &new)?;
            }
        }
        let (owner, hidden) = (content_only(row), u64::from(matches!(place, Place::Hidden(_))));
        self.own_as_version(at, &owner)?;
        let role = Role::Content { live: 1 - hidden, hidden };
        let content =
            HiddenRow { removal: Removal::default(), role, row: VersionRow::Object(owner) };
        self.write_hidden(at, row.object.0, None, &content).map(|()| shared)
    }

    /// Changes the number of live and of hidden versions that refer to the content of `row`, and frees it after the last.
    pub(super) fn refer(
        &mut self,
        at: &KeyPoint,
        row: &ObjectRow,
        by: (i64, i64),
    ) -> Result<(), CatalogError> {
        let old = self.txn.content_row(at, row.object)?.ok_or(MISSING)?;
        let Role::Content { live, hidden } = old.role else { return Err(MISSING) };
        let (live, hidden) =
            live.checked_add_signed(by.0).zip(hidden.checked_add_signed(by.1)).ok_or(MISSING)?;
        if (live, hidden) == (0, 0)
            || (hidden == 0 && by.1 < 0 && bug!("prune-frees-shared-content"))
        {
            self.free_version(at, old.row.as_older())?;
            return self.remove_hidden(at, row.object.0, &old);
        }
        let new = HiddenRow { role: Role::Content { live, hidden }, ..old.clone() };
        self.write_hidden(at, row.object.0, Some(&old), &new)
    }

    /// Has a shared content stored in the class of this version.
    pub(super) fn follow_class(
        &mut self,
        at: &KeyPoint,
        row: &ObjectRow,
    ) -> Result<(), CatalogError> {
        let owner =
            self.txn.content_row(at, row.object)?.and_then(HiddenRow::into_owner).ok_or(MISSING)?;
        self.summarize_class(at.bucket, Some(&owner), row)?;
        let attributes = row.attributes.clone().select(CONTENT_ATTRIBUTES);
        self.edit_hidden(at, &ObjectRow { attributes, ..owner }).map(drop)
    }
}

/// Without the metadata, which a purge of the version must erase.
fn content_only(row: &ObjectRow) -> ObjectRow {
    ObjectRow {
        generation: CONTENT_GENERATION,
        token: None,
        checksums: Vec::new(),
        description: Description::default(),
        content: row.content.clone(),
        attributes: row.attributes.clone().select(CONTENT_ATTRIBUTES),
        since: Stamp::default(),
        content_since: None,
        author: None,
        ..*row
    }
}
