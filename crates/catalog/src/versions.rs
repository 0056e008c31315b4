//! The versions of a key in a bucket that has or had versioning (`docs/adr/0023`).
//!
//! The current object is in `c`. Older versions and delete markers are in `v`, newest first. If the
//! key has no row in `c`, its first row in `v`, if any, is a delete marker. A key has at most one
//! version `null`; if that is in `v`, a pointer row holds its generation.

use crate::change::{Cause, Change, Edit, Move};
use crate::history::HiddenRow;
use crate::row::{MarkerRow, NullRow, ObjectRow, Version, VersionRow};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::history::Action;
use ashlar_types::lock::LockCheck;
use ashlar_types::{
    Applied, Delete, DeleteVersion, Generation, KeyPoint, ObjectId, Refusal, VersionId,
    VersionName, Versioning,
};
use xxhash_rust::xxh3::xxh3_64;

impl Txn<'_> {
    pub(crate) fn current(&self, at: &KeyPoint) -> Result<Option<ObjectRow>, CatalogError> {
        self.get(&key::current(at))
    }

    /// The named version of a key, or the newest if `name` is `None`.
    pub(crate) fn version(
        &self,
        at: &KeyPoint,
        name: Option<VersionName>,
    ) -> Result<Option<VersionRow>, CatalogError> {
        let is_wanted = |row: &ObjectRow| name.is_none_or(|name| row.name() == name);
        if let Some(row) = self.current(at)?.filter(is_wanted) {
            return Ok(Some(VersionRow::Object(row)));
        }
        if let Some(name) = name {
            return self.older(at, name);
        }
        match self.newest_older(at)? {
            Some(VersionRow::Object(_)) => {
                Err(CatalogError::Inconsistent("the newest version is not the current object"))
            }
            marker => Ok(marker),
        }
    }

    /// The row in `v` at a generation.
    fn older_at(
        &self,
        at: &KeyPoint,
        generation: Generation,
    ) -> Result<Option<VersionRow>, CatalogError> {
        // No version has generation 0. That row is the `null` pointer.
        if generation == Generation(0) {
            return Ok(None);
        }
        let value = self.get_bytes(&key::version(at, generation))?;
        value.map(|value| VersionRow::read(&value)).transpose()
    }

    /// The generation of the key's version `null`, in either family.
    pub(crate) fn null_generation(
        &self,
        at: &KeyPoint,
    ) -> Result<Option<Generation>, CatalogError> {
        match self.current(at)? {
            Some(row) if row.name() == VersionName::Null => Ok(Some(row.generation)),
            Some(_) | None => {
                Ok(self.get(&key::null_pointer(at))?.map(|NullRow(generation)| generation))
            }
        }
    }

    /// The generation that an id refers to. The version may not exist.
    pub(crate) fn generation_of(
        &self,
        at: &KeyPoint,
        id: VersionId,
    ) -> Result<Generation, CatalogError> {
        Ok(self.foreign_id(at, id)?.map_or(id.generation, |row| row.generation))
    }

    /// A version that is not the current object.
    pub(crate) fn older(
        &self,
        at: &KeyPoint,
        name: VersionName,
    ) -> Result<Option<VersionRow>, CatalogError> {
        let generation = match name {
            VersionName::Id(id) => Some(self.generation_of(at, id)?),
            VersionName::Null => self.get(&key::null_pointer(at))?.map(|NullRow(at)| at),
        };
        let Some(generation) = generation else { return Ok(None) };
        Ok(self.older_at(at, generation)?.filter(|row| row.name() == name))
    }

    /// The newest row in `v`.
    pub(crate) fn newest_older(&self, at: &KeyPoint) -> Result<Option<VersionRow>, CatalogError> {
        self.newest_from(at, &key::versions(at))
    }

    /// The newest version that is older than a current object. A scan from the key's start would
    /// step over the tombstones of all newer versions, again and again if a client deletes them one
    /// by one.
    fn next_older(
        &self,
        at: &KeyPoint,
        current: Generation,
    ) -> Result<Option<VersionRow>, CatalogError> {
        self.newest_from(at, &key::version(at, current))
    }

    /// The newest row in `v` other than the one at a generation.
    fn newest_older_except(
        &self,
        at: &KeyPoint,
        generation: Generation,
    ) -> Result<Option<VersionRow>, CatalogError> {
        let skipped = key::version(at, generation);
        let rows = self.rows(&key::versions(at), Some(&key::null_pointer(at)), 2)?;
        let newest = rows.iter().find(|(row, _)| **row != *skipped);
        newest.map(|(_, value)| VersionRow::read(value)).transpose()
    }

    fn newest_from(&self, at: &KeyPoint, from: &[u8]) -> Result<Option<VersionRow>, CatalogError> {
        let first = self.rows(from, Some(&key::null_pointer(at)), 1)?;
        first.first().map(|(_, value)| VersionRow::read(value)).transpose()
    }

    /// The object with this generation and content, whether it is current, noncurrent or hidden.
    pub(crate) fn object_at(
        &self,
        at: &KeyPoint,
        generation: Generation,
        object: ObjectId,
    ) -> Result<Option<ObjectRow>, CatalogError> {
        match self.version_at(at, generation)? {
            Some(VersionRow::Object(row)) if row.object == object => Ok(Some(row)),
            _ => Ok(self.hidden(at, generation, object.0)?.and_then(HiddenRow::into_owner)),
        }
    }

    /// The object or delete marker that has this generation.
    pub(crate) fn version_at(
        &self,
        at: &KeyPoint,
        generation: Generation,
    ) -> Result<Option<VersionRow>, CatalogError> {
        match self.current(at)? {
            Some(row) if row.generation == generation => Ok(Some(VersionRow::Object(row))),
            Some(_) | None => self.older_at(at, generation),
        }
    }
}

impl Step<'_, '_> {
    /// Makes `new` the newest version. Unless versioning is on, it replaces the version `null`.
    pub(crate) fn add_version(
        &mut self,
        at: &KeyPoint,
        cause: Cause,
        current: Option<&ObjectRow>,
        new: Version<'_>,
        versioning: Versioning,
    ) -> Result<(), CatalogError> {
        let older_null;
        let (before, kept) = match versioning {
            Versioning::On => (None, current),
            Versioning::Suspended if current.is_none_or(|row| row.name() != VersionName::Null) => {
                older_null = self.txn.older(at, VersionName::Null)?;
                (older_null.as_ref().map(VersionRow::as_older), current)
            }
            Versioning::Off | Versioning::Suspended => (current.map(Version::Current), None),
        };
        self.change(&Change { at, cause, before, after: Some(new), moved: kept.map(Move::Demoted) })
    }

    /// Rewrites an object that may be current, noncurrent or hidden. It leaves `after` as it is stored.
    pub(crate) fn edit_version(
        &mut self,
        at: &KeyPoint,
        edit: Edit,
        before: &ObjectRow,
        after: &mut ObjectRow,
    ) -> Result<(), CatalogError> {
        if matches!(edit, Edit::Repair | Edit::ShardLoss | Edit::Recode)
            && self.edit_hidden(at, after)?
        {
            return Ok(());
        }
        let is_current =
            self.txn.current(at)?.is_some_and(|row| row.generation == before.generation);
        self.record_edit(at, before, after, is_current)?;
        let stored = if is_current { Version::Current } else { Version::Noncurrent };
        self.change(&Change::edit(at, edit, [before, &*after].map(stored)))
    }

    /// A delete marker becomes the newest version.
    pub(crate) fn mark_deleted(
        &mut self,
        op: &Delete,
        cause: Cause,
        current: Option<&ObjectRow>,
        versioning: Versioning,
    ) -> Result<Applied, Stop> {
        if current.is_none()
            && let Some(marked) = self.marked_before(op)?
        {
            return Ok(marked);
        }
        let (at, modified_ms) = (&op.at, op.deleted_ms);
        let generation = self.version_generation(at)?;
        let version = match versioning {
            Versioning::On => {
                VersionName::Id(VersionId { generation, tag: marker_tag(op, generation) })
            }
            Versioning::Off | Versioning::Suspended => VersionName::Null,
        };
        let marker = MarkerRow {
            generation,
            modified_ms,
            version,
            token: self.kept_token(op),
            foreign_id: None,
            since: self.history_stamp(),
            author: self.author(Action::Marked),
        };
        self.add_version(at, cause, current, Version::Marker(&marker), versioning)?;
        Ok(Applied::Marked { version })
    }

    pub(crate) fn delete_version(
        &mut self,
        op: &DeleteVersion,
        check: LockCheck,
        cause: Cause,
    ) -> Result<Applied, Stop> {
        let at = &op.at;
        if self.admit(at, op.bucket_epoch)? == Versioning::Off && self.importing.is_none() {
            return Err(Refusal::Unsupported.into());
        }
        let current = self.txn.current(at)?;
        let found = match current.clone().filter(|row| row.name() == op.version) {
            Some(row) => Some(VersionRow::Object(row)),
            None => self.txn.older(at, op.version)?,
        };
        let Some(found) = found else { return Ok(Applied::VersionDeleted { marker: false }) };
        if let VersionRow::Object(row) = &found {
            self.check_unlocked(&row.attributes, check)?;
        }
        self.remove_stored(at, cause, current.as_ref(), &found)?;
        Ok(Applied::VersionDeleted { marker: matches!(found, VersionRow::Marker(_)) })
    }

    /// Removes `found`, which may be `current`, and promotes the next version if it was the newest.
    pub(crate) fn remove_stored(
        &mut self,
        at: &KeyPoint,
        cause: Cause,
        current: Option<&ObjectRow>,
        found: &VersionRow,
    ) -> Result<(), CatalogError> {
        self.next_generation();
        let (before, next) = match current {
            Some(row) if row.generation == found.generation() => {
                (Version::Current(row), self.txn.next_older(at, row.generation)?)
            }
            Some(_) => (found.as_older(), None),
            None => (found.as_older(), self.txn.newest_older_except(at, found.generation())?),
        };
        let moved = next.as_ref().and_then(promotion);
        self.change(&Change { at, cause, before: Some(before), after: None, moved })
    }
}

/// The newest remaining version becomes the current object, unless it is a delete marker.
fn promotion(newest: &VersionRow) -> Option<Move<'_>> {
    match newest {
        VersionRow::Object(row) => Some(Move::Promoted(row)),
        VersionRow::Marker(_) => None,
    }
}

/// A marker has no content whose id could tell it from others.
fn marker_tag(op: &Delete, generation: Generation) -> u64 {
    let numbers = [op.at.bucket.0, generation.0, op.deleted_ms].map(u64::to_be_bytes);
    xxh3_64(&[&numbers.concat()[..], &op.at.key[..]].concat())
}
