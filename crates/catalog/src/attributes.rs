//! Changes to the attributes of an existing object version.
//!
//! Attributes are part of the object's row, so they follow it through versioning, splits, repair,
//! re-encoding and backups, and are removed with it.

use crate::change::Edit;
use crate::row::{MarkerRow, ObjectRow, VersionRow};
use crate::step::{Step, Stop};
use ashlar_types::lock::LockCheck;
use ashlar_types::{Applied, AttributeKind, ChangeAttribute, Refusal, Versioning};

impl Step<'_, '_> {
    pub(crate) fn change_attribute(
        &mut self,
        op: &ChangeAttribute,
        check: LockCheck,
        edit: Edit,
    ) -> Result<Applied, Stop> {
        let versioning = self.admit(&op.at, op.bucket_epoch)?;
        let mut row = target(op, self.txn.version(&op.at, op.version)?)?;
        self.check_lock_change(&row.attributes, &op.change, versioning, check)?;
        let applied = changed(&row, versioning);
        if !is_in_effect(op, &row) {
            let before = row.clone();
            row.attributes.change(op.change.clone());
            row.revision = row.revision.saturating_add(1);
            self.stamp(op.at.bucket, &before, &mut row, op.change.kind())?;
            self.edit_version(&op.at, edit, &before, &mut row)?;
        }
        Ok(applied)
    }
}

/// Checks that the change may be applied to the version that was found.
pub(crate) fn target(
    op: &ChangeAttribute,
    found: Option<VersionRow>,
) -> Result<ObjectRow, Refusal> {
    if !is_mutable(op.change.kind()) {
        return Err(Refusal::Unsupported);
    }
    match found {
        Some(VersionRow::Object(row)) if op.guard.is_none_or(|seen| seen == row.guard()) => Ok(row),
        Some(VersionRow::Object(_)) => Err(Refusal::ObjectChanged),
        Some(VersionRow::Marker(MarkerRow { version, modified_ms, .. })) => {
            Err(Refusal::DeleteMarker { version, modified_ms })
        }
        None if op.version.is_some() => Err(Refusal::NoSuchVersion),
        None => Err(Refusal::NoSuchKey),
    }
}

pub(crate) fn is_mutable(kind: AttributeKind) -> bool {
    use AttributeKind::{AclStamp, Description, Encryption, ForeignId, ReplicationStatus, Stamps};
    !matches!(kind, Encryption | ForeignId | Stamps | AclStamp | ReplicationStatus | Description)
}

/// Whether the row already has the requested value.
pub(crate) fn is_in_effect(op: &ChangeAttribute, row: &ObjectRow) -> bool {
    row.attributes.get(op.change.kind()) == op.change.value()
}

/// The result of a change to this row.
pub(crate) fn changed(row: &ObjectRow, versioning: Versioning) -> Applied {
    Applied::AttributeChanged { version: (versioning != Versioning::Off).then(|| row.name()) }
}
