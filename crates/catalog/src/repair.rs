//! The repair index, which lists extents with missing shards and their owners, most endangered
//! first. Also applies reports of repairs and losses.

use crate::change::{Change, Edit};
use crate::row::{
    ExtentsRow, MissingRow, ObjectContent, ObjectRow, PartRow, StoredContent, Version,
};
use crate::step::{Step, Stop, margin};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::{
    Applied, Extent, ExtentId, ExtentOwner, MarkLost, Refusal, Slot, SlotSet, decode,
};

impl Step<'_, '_> {
    /// Adds an extent to the index if it has missing shards.
    pub(crate) fn note_missing(&mut self, extent: &Extent, owner: &ExtentOwner) {
        if extent.missing.is_empty() {
            return;
        }
        let row = MissingRow { extent: extent.clone(), owner: owner.clone() };
        self.txn.put(key::repair(self.range, margin(extent), extent.id), &row);
    }

    /// Records that the shards of `slots` are durable on their assigned disks. Refused unless the
    /// extent is still referenced and misses the slots that the repairer saw missing (D1, D4).
    pub(crate) fn repaired(&mut self, seen: &Extent, slots: SlotSet) -> Result<Applied, Stop> {
        let row = key::repair(self.range, margin(seen), seen.id);
        let Some(MissingRow { extent, owner }) = self.txn.get(&row)? else {
            return Err(Refusal::NotMissing.into());
        };
        if extent != *seen
            || slots.is_empty()
            || !slots.iter().all(|slot| seen.missing.contains(slot))
        {
            return Err(Refusal::NotMissing.into());
        }
        // An untrimmed row of the other side of a split does not prove that the extent is
        // referenced.
        if !self.interval.contains(owner.at()) {
            return Err(Refusal::OutsideRange.into());
        }
        let mut mended = extent;
        slots.iter().for_each(|slot| mended.missing.remove(slot));
        self.rename(&owner, mended.id, &mended, Edit::Repair)?;
        self.txn.remove(row);
        self.note_missing(&mended, &owner);
        Ok(Applied::Done)
    }

    /// Marks lost shards as missing, so that they are repaired. Refused unless the extent is
    /// referenced as the caller saw it. A record never marks more slots missing than the code
    /// tolerates: such an extent is unreadable from the other shards anyway, and readers must still
    /// try any shard that returns.
    pub(crate) fn mark_lost(&mut self, op: &MarkLost) -> Result<Applied, Stop> {
        let seen = &op.extent;
        if !self.interval.contains(op.owner.at()) {
            return Err(Refusal::OutsideRange.into());
        }
        let new = |slot: Slot| slot.0 < seen.profile.width() && !seen.missing.contains(slot);
        if op.slots.is_empty() || !op.slots.iter().all(new) {
            return Err(Refusal::Unsupported.into());
        }
        if self.named(&op.owner, seen.id)?.as_ref() != Some(seen) {
            return Err(Refusal::ExtentChanged.into());
        }
        let mut marked = seen.clone();
        op.slots.iter().for_each(|slot| marked.missing.insert(slot));
        if marked.missing.count() > u32::from(seen.profile.parity) {
            return Err(Refusal::TooFewLeft.into());
        }
        self.rename(&op.owner, marked.id, &marked, Edit::ShardLoss)?;
        if !seen.missing.is_empty() {
            self.txn.remove(key::repair(self.range, margin(seen), seen.id));
        }
        self.note_missing(&marked, &op.owner);
        Ok(Applied::Done)
    }

    /// The extent as its owner references it; `None` if the owner does not.
    pub(crate) fn named(
        &self,
        owner: &ExtentOwner,
        id: ExtentId,
    ) -> Result<Option<Extent>, CatalogError> {
        let Some(near) = self.txn.owned_content(owner)? else { return Ok(None) };
        let extents = self.txn.extents_of(owner.at(), owner.object(), &near)?;
        Ok(extents.into_iter().find(|extent| extent.id == id))
    }

    /// Replaces the owner's reference to the extent of this id with `extent`.
    pub(crate) fn rename(
        &mut self,
        owner: &ExtentOwner,
        id: ExtentId,
        extent: &Extent,
        edit: Edit,
    ) -> Result<(), CatalogError> {
        let lost = || CatalogError::Inconsistent("an extent is not referenced by its owner");
        match owner {
            ExtentOwner::Object { at, object } => {
                let before = self.txn.current(at)?.ok_or_else(lost)?;
                let mut record = before.clone();
                if record.object != *object {
                    return Err(lost());
                }
                let ObjectContent::Plain(content) = &mut record.content else { return Err(lost()) };
                if replace(&mut content.extents, id, extent) {
                    let rows = [&before, &record].map(Version::Current);
                    return self.change(&Change::edit(at, edit, rows));
                }
            }
            ExtentOwner::Version { at, generation, object } => {
                let before = self.txn.object_at(at, *generation, *object)?.ok_or_else(lost)?;
                let mut record = before.clone();
                if record.object != *object {
                    return Err(lost());
                }
                let ObjectContent::Plain(content) = &mut record.content else { return Err(lost()) };
                if replace(&mut content.extents, id, extent) {
                    return self.edit_version(at, edit, &before, &mut record);
                }
            }
            ExtentOwner::Part { at, upload, number, object } => {
                let row = key::part(at, *upload, *number);
                let mut part: PartRow = self.txn.get(&row)?.ok_or_else(lost)?;
                if part.record.object != *object {
                    return Err(lost());
                }
                let StoredContent { extents, .. } = &mut part.content;
                if replace(extents, id, extent) {
                    self.txn.put(row, &part);
                    return Ok(());
                }
            }
        }
        for (row, value) in self.txn.rows_under(&key::extents(owner.at(), owner.object()))? {
            let mut chunk: ExtentsRow = decode(&value)?;
            if replace(&mut chunk.extents, id, extent) {
                self.txn.put(row, &chunk);
                return Ok(());
            }
        }
        Err(lost())
    }
}

impl Txn<'_> {
    /// The content in an owner's row; `None` if the owner is gone.
    pub(crate) fn owned_content(
        &self,
        owner: &ExtentOwner,
    ) -> Result<Option<StoredContent>, CatalogError> {
        let content = match owner {
            ExtentOwner::Object { at, object } => match self.get(&key::current(at))? {
                Some(ObjectRow {
                    object: current, content: ObjectContent::Plain(content), ..
                }) if current == *object => content,
                Some(_) | None => return Ok(None),
            },
            ExtentOwner::Version { at, generation, object } => {
                match self.object_at(at, *generation, *object)? {
                    Some(ObjectRow {
                        object: found,
                        content: ObjectContent::Plain(content),
                        ..
                    }) if found == *object => content,
                    Some(_) | None => return Ok(None),
                }
            }
            ExtentOwner::Part { at, upload, number, object } => {
                match self.get(&key::part(at, *upload, *number))? {
                    Some(PartRow { record, content }) if record.object == *object => content,
                    Some(_) | None => return Ok(None),
                }
            }
        };
        Ok(Some(content))
    }
}

/// Replaces the extent that has this id. Returns `false` if there is none.
fn replace(extents: &mut [Extent], id: ExtentId, extent: &Extent) -> bool {
    let found = extents.iter_mut().find(|other| other.id == id);
    found.is_some_and(|other| {
        other.clone_from(extent);
        true
    })
}
