//! Re-encoding: replaces an extent with a copy of its content in another layout.
//!
//! This is a compare-and-set. The copy was verified before it was proposed, so it has the extent's
//! length and checksum. A concurrent write or delete wins, and the copy becomes garbage like the
//! content of any refused command. The gc queue waits for readers of the old extent, as after an
//! overwrite. Clients see no change (C1, C5, D4).

use crate::change::Edit;
use crate::step::{Step, Stop};
use ashlar_types::{
    Applied, Extent, ExtentOwner, Ownership, Recode, Refusal, STORAGE_POLICY_VERSIONS,
};

impl Step<'_, '_> {
    pub(crate) fn recode(&mut self, op: &Recode) -> Result<Applied, Stop> {
        if !self.interval.contains(op.owner.at()) {
            return Err(Refusal::OutsideRange.into());
        }
        let copy = copy_of(op).ok_or(Refusal::Unsupported)?;
        if self.named(&op.owner, op.extent.id)?.as_ref() != Some(&op.extent) {
            return Err(Refusal::ExtentChanged.into());
        }
        // The gc queue relies on readers of the old extent having seen a lower generation.
        self.next_generation();
        self.rename(&op.owner, op.extent.id, copy, Edit::Recode)?;
        self.discard(&op.extent);
        self.note_missing(copy, &op.owner);
        self.count_saved(op.owner.at().bucket, op.extent.saved_bytes(), copy.saved_bytes())?;
        self.summarize_copy(op.owner.at().bucket, &op.content.extents)?;
        Ok(Applied::Done)
    }

    /// Changes only the record, so that no later scan examines the extent again.
    pub(crate) fn mark_incompressible(
        &mut self,
        owner: &ExtentOwner,
        seen: &Extent,
    ) -> Result<Applied, Stop> {
        if self.head.apply_version < STORAGE_POLICY_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        if !self.interval.contains(owner.at()) {
            return Err(Refusal::OutsideRange.into());
        }
        if self.named(owner, seen.id)?.as_ref() != Some(seen) {
            return Err(Refusal::ExtentChanged.into());
        }
        let marked = seen.clone().into_incompressible();
        self.rename(owner, seen.id, &marked, Edit::Recode)?;
        self.note_missing(&marked, owner);
        self.summarize_copy(owner.at().bucket, &[marked])?;
        Ok(Applied::Done)
    }
}

/// The single replacement extent, if it can be a copy of the original.
fn copy_of(op: &Recode) -> Option<&Extent> {
    let [copy] = &op.content.extents[..] else { return None };
    let same = (copy.length, copy.crc64) == (op.extent.length, op.extent.crc64);
    let fits = op.content.tail.is_empty()
        && copy.id != op.extent.id
        && copy.ownership == Ownership::Owned
        && op.extent.ownership == Ownership::Owned;
    (same && fits).then_some(copy)
}
