//! The only writer of current objects, noncurrent versions and delete markers.
//!
//! An operation checks its conditions, describes its whole effect on the key as one [`Change`], and passes that to
//! [`Step::change`]. Refusals, recognised retries and operations without effect make no change. Neither does the repair
//! or re-encoding of an extent that is stored in a part row or an extent row.

use crate::row::{NullRow, ObjectContent, ObjectRow, Version};
use crate::step::Step;
use crate::{CatalogError, key};
use ashlar_types::{ExtentOwner, KeyPoint, VersionName, bug, encode};

/// The effect of one operation on the versions of a key.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) at: &'a KeyPoint,
    pub(crate) cause: Cause,
    /// The version that is removed, replaced or edited. One that only becomes noncurrent is in `moved`.
    pub(crate) before: Option<Version<'a>>,
    /// The new or edited version.
    pub(crate) after: Option<Version<'a>>,
    pub(crate) moved: Option<Move<'a>>,
}

/// Why a key changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Put,
    CompleteUpload,
    /// A delete without a version id.
    Delete,
    DeleteVersion,
    /// A lifecycle rule adds a delete marker or removes a version.
    Expiration,
    Edit(Edit),
}

/// Why an object's row is rewritten in place. The object keeps its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    /// A copy onto itself.
    Redescribe,
    Attribute,
    /// A lifecycle rule changes the storage class.
    Transition,
    Repair,
    ShardLoss,
    Recode,
}

/// An otherwise unchanged object that stops or starts being the current one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Move<'a> {
    Demoted(&'a ObjectRow),
    Promoted(&'a ObjectRow),
}

/// Permission to write a version row. Only this module can construct it.
pub(crate) struct Permit(());

impl<'a> Change<'a> {
    pub(crate) fn edit(at: &'a KeyPoint, edit: Edit, [before, after]: [Version<'a>; 2]) -> Self {
        Self { at, cause: Cause::Edit(edit), before: Some(before), after: Some(after), moved: None }
    }
}

impl Step<'_, '_> {
    /// Writes the version rows and the `null` pointer, hides or frees a removed version, updates usage, queues the change for
    /// replication and records the event.
    ///
    /// Store a new version's content afterwards: it may have the same row keys as the content that is freed.
    pub(crate) fn change(&mut self, change: &Change<'_>) -> Result<(), CatalogError> {
        #[cfg(test)]
        crate::tests::changes::record(change);
        let Change { at, cause, before, after, moved } = *change;
        if let (Cause::Edit(_), Some(edited)) = (cause, after) {
            self.write_row(at, edited, false)?;
            self.track_change(change)?;
            self.summarize_change(change)?;
            return self.record_event(change);
        }
        self.count(at.bucket, before.map(Version::owned_bytes), after.map(Version::owned_bytes))?;
        if let Some(Move::Demoted(row)) = moved {
            self.own_as_version(at, row)?;
            self.remove_version(at, Version::Current(row))?;
            self.insert_version(at, Version::Noncurrent(row))?;
        }
        if let Some(before) = before {
            self.hide_or_free(at, before, after)?;
            self.expire_foreign_id(at, before);
            if !(cause == Cause::Delete && after.is_none() && bug!("delete-without-effect")) {
                self.remove_version(at, before)?;
            }
        }
        if let Some(Move::Promoted(row)) = moved {
            self.remove_version(at, Version::Noncurrent(row))?;
            self.insert_version(at, Version::Current(row))?;
        }
        if let Some(after) = after {
            self.insert_version(at, after)?;
            self.index_foreign_id(at, after)?;
        }
        self.track_change(change)?;
        self.summarize_change(change)?;
        self.record_event(change)
    }

    /// Rewrites an object whose content has moved to a content row. Clients see no change.
    pub(crate) fn release_content(
        &mut self,
        at: &KeyPoint,
        shared: Version<'_>,
    ) -> Result<(), CatalogError> {
        self.count(at.bucket, shared.object().map(|row| row.size), Some(0))?;
        self.write_row(at, shared, false)
    }

    fn insert_version(&mut self, at: &KeyPoint, version: Version<'_>) -> Result<(), CatalogError> {
        if has_null_pointer(version) {
            let pointer = encode(&NullRow(version.generation()));
            self.txn.write_version(Permit(()), key::null_pointer(at), Some(pointer));
        }
        if matches!(version, Version::Marker(_)) && bug!("deleted-without-a-marker") {
            return Ok(());
        }
        self.write_row(at, version, true)
    }

    fn remove_version(&mut self, at: &KeyPoint, version: Version<'_>) -> Result<(), CatalogError> {
        if has_null_pointer(version) {
            self.txn.write_version(Permit(()), key::null_pointer(at), None);
        }
        self.txn.write_version(Permit(()), version.key(at), None);
        if self.is_in_blocks(version) { self.remove_from_block(&version.key(at)) } else { Ok(()) }
    }

    fn write_row(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
        is_new: bool,
    ) -> Result<(), CatalogError> {
        self.txn.write_version(Permit(()), version.key(at), Some(version.encode()));
        if self.is_in_blocks(version) {
            self.add_to_block(&version.key(at), &version.encode(), is_new)
        } else {
            Ok(())
        }
    }

    fn is_in_blocks(&self, version: Version<'_>) -> bool {
        self.history.is_some() && !matches!(version, Version::Current(_))
    }

    /// Frees the content that a version owns.
    pub(crate) fn free_version(
        &mut self,
        at: &KeyPoint,
        version: Version<'_>,
    ) -> Result<(), CatalogError> {
        let (Version::Current(row) | Version::Noncurrent(row)) = version else { return Ok(()) };
        match &row.content {
            ObjectContent::Plain(content) => self.free(at, row.object, content),
            ObjectContent::Parts(upload) => {
                self.txn.remove_manifest(at, row.object)?;
                self.free_parts(at, *upload)
            }
        }
    }

    /// Makes the repair index refer to the object by its generation, which also finds a noncurrent or hidden version.
    pub(crate) fn own_as_version(
        &mut self,
        at: &KeyPoint,
        row: &ObjectRow,
    ) -> Result<(), CatalogError> {
        let ObjectContent::Plain(content) = &row.content else { return Ok(()) };
        let (at, generation, object) = (at.clone(), row.generation, row.object);
        let extents = self.txn.extents_of(&at, object, content)?;
        let owner = ExtentOwner::Version { at, generation, object };
        extents.iter().for_each(|extent| self.note_missing(extent, &owner));
        Ok(())
    }
}

fn has_null_pointer(version: Version<'_>) -> bool {
    match version {
        Version::Current(_) => false,
        Version::Noncurrent(row) => row.name() == VersionName::Null,
        Version::Marker(row) => row.version == VersionName::Null,
    }
}
