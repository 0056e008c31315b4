//! Restores one key in place. The new version shares the content of its source, so it needs no space and no quota.

use super::entries::Entry;
use crate::change::Cause;
use crate::row::{ObjectRow, Version, VersionRow};
use crate::step::{Step, Stop};
use ashlar_types::history::{Action, HistoryRefusal, KeyState, RestoreKey};
use ashlar_types::{Applied, AttributeKind, Delete, Refusal, Versioning, WriteCondition, bug};
use serde::Serialize;

const ERASED: Refusal = Refusal::History(HistoryRefusal::Erased);

/// The attributes that belong to an object's state. The others identify one version. Part of apply.
pub(super) const STATE_ATTRIBUTES: [AttributeKind; 6] = {
    use AttributeKind::{Acl, Encryption, LegalHold, Retention, StorageClass, Tags};
    [Tags, Acl, StorageClass, Encryption, Retention, LegalHold]
};

/// What a restore returns of an object.
pub(super) fn state_of(row: &ObjectRow) -> impl PartialEq + Serialize {
    let attributes = STATE_ATTRIBUTES.map(|kind| row.attributes.get(kind));
    (row.size, row.etag, &row.checksums, &row.description, attributes)
}

impl Step<'_, '_> {
    pub(crate) fn restore_key(&mut self, op: &RestoreKey) -> Result<Applied, Stop> {
        if !self.shares_content() {
            return Err(Refusal::Unsupported.into());
        }
        let versioning = self.admit(&op.at, op.bucket_epoch)?;
        let (current, source) = (self.txn.current(&op.at)?, self.restore_source(op)?);
        if current.as_ref().map(state_of) == source.as_ref().map(|(row, _)| state_of(row)) {
            return Ok(Applied::Done);
        }
        let is_unchanged = is_described(current.as_ref(), op.old)
            && current.is_none_or(|row| row.since.precedes(op.undo));
        if !is_unchanged && !bug!("restore-overwrites-clients") {
            return Err(Refusal::ConditionFailed.into());
        }
        if let Some((row, owner)) = source {
            return self.add_restored(row, &owner, versioning);
        }
        let delete = Delete {
            at: op.at.clone(),
            bucket_epoch: op.bucket_epoch,
            condition: WriteCondition::Always,
            deleted_ms: self.change_time_ms(),
            token: None,
        };
        self.delete(&delete, Cause::Delete).map(|_| Applied::Done)
    }

    /// The object to restore, and a version that owns or shares its content. `None` if the key must be deleted.
    fn restore_source(&self, op: &RestoreKey) -> Result<Option<(ObjectRow, Entry)>, Stop> {
        if !self.is_recording() {
            return Err(ERASED.into());
        }
        if op.new.is_none() {
            return Ok(None);
        }
        let mut entry = self.txn.newest_at(&op.at, op.source)?.ok_or(ERASED)?;
        let mut row = match &entry.row {
            VersionRow::Object(row) if is_described(Some(row), op.new) => row.clone(),
            _ => return Err(ERASED.into()),
        };
        if entry.is_description() {
            entry = self.txn.content_user(&op.at, row.object, Some(op.source))?.ok_or(ERASED)?;
        }
        row.attributes = row.attributes.select(&STATE_ATTRIBUTES);
        if op.blocks_public_acls {
            row.attributes.remove_public_grants();
        }
        Ok(Some((row, entry)))
    }

    fn add_restored(
        &mut self,
        source: ObjectRow,
        owner: &Entry,
        versioning: Versioning,
    ) -> Result<Applied, Stop> {
        let at = &owner.at;
        self.check_new_version(at, &source.attributes, versioning)?;
        let row = ObjectRow {
            content: self.share(owner)?.content,
            is_shared: true,
            generation: self.version_generation(at)?,
            modified_ms: self.change_time_ms(),
            token: None,
            has_id: versioning == Versioning::On,
            revision: 0,
            since: self.history_stamp(),
            content_since: None,
            author: self.author(Action::Restored),
            ..source
        };
        self.refer(at, &row, (1, 0))?;
        self.follow_class(at, &row)?;
        // Read again, because sharing may have rewritten it.
        let current = self.txn.current(at)?;
        self.add_version(at, Cause::Put, current.as_ref(), Version::Current(&row), versioning)?;
        Ok(Applied::Done)
    }
}

fn is_described(row: Option<&ObjectRow>, state: Option<KeyState>) -> bool {
    row.map(|it| (it.modified_ms, it.etag)) == state.map(|it| (it.modified_ms, it.etag))
}
