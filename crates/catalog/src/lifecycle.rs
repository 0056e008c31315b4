//! Applies lifecycle actions through the ordinary operations, after checking their guards.

use crate::change::{Cause, Edit};
use crate::key;
use crate::row::VersionRow;
use crate::step::{Step, Stop};
use ashlar_types::feed::Source;
use ashlar_types::lifecycle::{Action, LifecycleBatch, SCANNED_ATTRIBUTES, Scanned};
use ashlar_types::lock::LockCheck;
use ashlar_types::{
    AbortUpload, Applied, Attribute, AttributeChange, Attributes, ChangeAttribute, Delete,
    DeleteVersion, Epoch, Generation, KeyPoint, Refusal, WriteCondition, bug,
};

impl Step<'_, '_> {
    pub(crate) fn lifecycle(&mut self, batch: &LifecycleBatch) -> Result<Applied, Stop> {
        let Some(bucket) = self.bucket_row(batch.bucket)? else { return Ok(Applied::Done) };
        if self.is_migrating(batch.bucket)? {
            return Ok(Applied::Done);
        }
        self.source = Some(Source::Lifecycle(batch.now_ms.max(self.head.time_ms)));
        for (key, action) in &batch.actions {
            let at = KeyPoint::new(batch.bucket, &key[..]);
            // A refused operation writes nothing. The next scan sees the key again.
            if let Err(Stop::Failed(error)) = self.act(at, bucket.epoch, action, batch.now_ms) {
                return Err(Stop::Failed(error));
            }
        }
        Ok(Applied::Done)
    }

    fn act(
        &mut self,
        at: KeyPoint,
        bucket_epoch: Epoch,
        action: &Action,
        now_ms: u64,
    ) -> Result<Applied, Stop> {
        // Before any read: after a split the rows belong to another range.
        self.admit(&at, bucket_epoch)?;
        let check = LockCheck { now_ms, bypass_governance: false };
        if let Action::Expire(target)
        | Action::ExpireNoncurrent { target, .. }
        | Action::RemoveMarker(target) = action
        {
            require(!self.is_unsent(&at, target.version)? || bug!("lifecycle-expires-unsent"))?;
        }
        match action {
            Action::Expire(target) => {
                unchanged(self.txn.version(&at, None)?, target)?;
                let condition = WriteCondition::Always;
                let op = Delete { at, bucket_epoch, condition, deleted_ms: now_ms, token: None };
                self.delete(&op, Cause::Expiration)
            }
            Action::ExpireNoncurrent { target, newer: (newer, newer_ms), keep } => {
                let generation = unchanged(self.txn.older(&at, target.version)?, target)?;
                let newer = self.txn.version(&at, Some(*newer))?;
                require(newer.is_some_and(|row| {
                    row.generation() > generation && scanned(&row).modified_ms == *newer_ms
                }))?;
                if *keep > 0 {
                    // A current delete marker is stored among the older versions.
                    let needed = *keep as usize + usize::from(self.txn.current(&at)?.is_none());
                    let end = key::version(&at, generation);
                    require(
                        self.txn.rows(&key::versions(&at), Some(&end), needed)?.len() == needed,
                    )?;
                }
                self.delete_version(
                    &DeleteVersion { at, bucket_epoch, version: target.version },
                    check,
                    Cause::Expiration,
                )
            }
            Action::RemoveMarker(target) => {
                unchanged(self.txn.version(&at, None)?, target)?;
                let older = self.txn.rows(&key::versions(&at), Some(&key::null_pointer(&at)), 2)?;
                require(target.etag.is_none() && older.len() == 1)?;
                self.delete_version(
                    &DeleteVersion { at, bucket_epoch, version: target.version },
                    check,
                    Cause::Expiration,
                )
            }
            Action::Transition(target, class) => {
                let version = Some(target.version);
                unchanged(self.txn.version(&at, version)?, target)?;
                let change = AttributeChange::Put(Attribute::StorageClass(class.clone()));
                self.change_attribute(
                    &ChangeAttribute { at, bucket_epoch, version, guard: None, change },
                    check,
                    Edit::Transition,
                )
            }
            Action::AbortUpload(upload) => {
                self.abort_upload(&AbortUpload { at, bucket_epoch, upload: *upload })
            }
        }
    }
}

fn unchanged(found: Option<VersionRow>, target: &Scanned) -> Result<Generation, Refusal> {
    let same = found.filter(|row| scanned(row) == *target || bug!("lifecycle-ignores-guard"));
    same.map(|row| row.generation()).ok_or(Refusal::ObjectChanged)
}

pub(crate) fn scanned(row: &VersionRow) -> Scanned {
    let (modified_ms, etag, attributes) = match row {
        VersionRow::Object(object) => (
            object.modified_ms,
            Some(object.etag),
            object.attributes.clone().select(SCANNED_ATTRIBUTES),
        ),
        VersionRow::Marker(marker) => (marker.modified_ms, None, Attributes::default()),
    };
    Scanned { version: row.name(), modified_ms, etag, attributes }
}

fn require(holds: bool) -> Result<(), Refusal> {
    holds.then_some(()).ok_or(Refusal::ObjectChanged)
}
