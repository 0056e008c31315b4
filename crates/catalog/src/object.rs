//! The operations on the current object of a key.

use crate::change::{Cause, Change, Edit};
use crate::row::{ObjectContent, ObjectRow, PartRow, StoredContent, Version};
use crate::step::{Step, Stop};
use crate::{CatalogError, key};
use ashlar_types::history::Action;
use ashlar_types::{
    Applied, AttributeChange, AttributeKind, Attributes, Delete, Etag, ExtentOwner, KeyPoint, Put,
    Redescribe, Refusal, RequestToken, Versioning, WriteCondition, bug, decode,
};

/// Evaluates the precondition of a write.
pub(crate) fn judge(
    condition: &WriteCondition,
    current: Option<&ObjectRow>,
) -> Result<(), Refusal> {
    let met = match (condition, current) {
        (WriteCondition::Always, _)
        | (WriteCondition::Absent, None)
        | (WriteCondition::Present, Some(_)) => true,
        (WriteCondition::Absent, Some(_)) | (WriteCondition::MatchesNothing, Some(_)) => false,
        (WriteCondition::Matches(etags), Some(row)) => etags.contains(&row.etag),
        (
            WriteCondition::Present | WriteCondition::Matches(_) | WriteCondition::MatchesNothing,
            None,
        ) => return Err(Refusal::NoSuchKey),
    };
    if met || bug!("condition-without-effect") { Ok(()) } else { Err(Refusal::ConditionFailed) }
}

/// Whether the current object is this very request's earlier success (C7).
pub(crate) fn is_own_success(
    current: Option<&ObjectRow>,
    token: Option<RequestToken>,
    etag: Etag,
) -> bool {
    current.is_some_and(|row| token.is_some() && row.token == token && row.etag == etag)
}

/// The result of the write that created this object.
pub(crate) fn written(row: &ObjectRow, versioning: Versioning) -> Applied {
    let (generation, etag, modified_ms) = (row.generation, row.etag, row.modified_ms);
    let checksums = row.checksums.clone();
    match versioning {
        Versioning::Off => Applied::Written { generation, etag, modified_ms, checksums },
        Versioning::On | Versioning::Suspended => {
            let version = row.name();
            Applied::WrittenVersion { generation, etag, modified_ms, checksums, version }
        }
    }
}

impl Step<'_, '_> {
    pub(crate) fn current(&self, at: &KeyPoint) -> Result<Option<ObjectRow>, CatalogError> {
        if bug!("judged-as-before-the-entry") {
            return Ok(self.txn.before(&key::current(at))?.map(|row| decode(&row)).transpose()?);
        }
        self.txn.current(at)
    }

    pub(crate) fn put(&mut self, op: &Put, attributes: &Attributes) -> Result<Applied, Stop> {
        let (versioning, slice) = self.admit_growth(&op.at, op.bucket_epoch)?;
        let size =
            attributes.plain_size(Self::measure(&op.content)?).ok_or(Refusal::Unsupported)?;
        let current = self.current(&op.at)?;
        if let Err(refusal) = judge(&op.condition, current.as_ref()) {
            return match current {
                Some(row) if is_own_success(Some(&row), op.token, op.etag) => {
                    self.discard_all(&op.content);
                    Ok(written(&row, versioning))
                }
                _ => Err(refusal.into()),
            };
        }
        if let Some(row) = current.as_ref().filter(|row| row.modified_ms > op.modified_ms)
            && bug!("the-later-clock-wins")
        {
            return Ok(written(row, versioning));
        }
        self.check_new_version(&op.at, attributes, versioning)?;
        let replaced = self.replaced_bytes(&op.at, slice, current.as_ref(), versioning)?;
        self.judge_growth(op.at.bucket, slice, replaced, size)?;
        let generation = self.version_generation(&op.at)?;
        let (at, object) = (op.at.clone(), op.object);
        let owner = match versioning {
            Versioning::Off => ExtentOwner::Object { at, object },
            Versioning::On | Versioning::Suspended => {
                ExtentOwner::Version { at, generation, object }
            }
        };
        let row = ObjectRow {
            size,
            modified_ms: op.modified_ms,
            etag: op.etag,
            checksums: op.checksums.clone(),
            object: op.object,
            generation,
            token: op.token,
            description: op.description.clone(),
            content: ObjectContent::Plain(StoredContent::of(&op.content)?),
            has_id: versioning == Versioning::On,
            revision: 0,
            attributes: self.start_retention(attributes.clone(), op.modified_ms),
            since: self.history_stamp(),
            content_since: None,
            author: self.author(Action::Written),
            is_shared: false,
        };
        self.add_version(&op.at, Cause::Put, current.as_ref(), Version::Current(&row), versioning)?;
        self.store(&owner, &op.content)?;
        Ok(written(&row, versioning))
    }

    pub(crate) fn delete(&mut self, op: &Delete, cause: Cause) -> Result<Applied, Stop> {
        let versioning = self.admit(&op.at, op.bucket_epoch)?;
        let current = self.current(&op.at)?;
        if let Err(refusal) = judge(&op.condition, current.as_ref()) {
            return self.deleted_before(op, current.as_ref())?.ok_or_else(|| refusal.into());
        }
        if versioning != Versioning::Off {
            self.check_new_version(&op.at, &Attributes::default(), versioning)?;
            return self.mark_deleted(op, cause, current.as_ref(), versioning);
        }
        let existed = current.is_some();
        if existed {
            self.next_generation();
            let before = current.as_ref().map(Version::Current);
            self.change(&Change { at: &op.at, cause, before, after: None, moved: None })?;
            self.remember_delete(op);
        }
        Ok(Applied::Deleted { existed })
    }

    /// Keeps the attributes unless new ones are given.
    pub(crate) fn redescribe(
        &mut self,
        op: &Redescribe,
        attributes: Option<&Attributes>,
    ) -> Result<Applied, Stop> {
        let versioning = self.admit(&op.at, op.bucket_epoch)?;
        let Some(mut row) = self.current(&op.at)? else { return Err(Refusal::NoSuchKey.into()) };
        // A retained version is immutable. After the refusal, the caller reads it again and copies
        // it.
        let unchanged = if row.generation == op.generation && versioning == Versioning::Off {
            judge(&op.condition, Some(&row))
        } else {
            judge(&op.condition, Some(&row)).and(Err(Refusal::ObjectChanged))
        };
        if let Err(refusal) = unchanged {
            let etag = row.etag;
            return match is_own_success(Some(&row), op.token, etag) {
                true => Ok(written(&row, versioning)),
                false => Err(refusal.into()),
            };
        }
        if attributes.is_some_and(|new| new.encryption() != row.attributes.encryption()) {
            return Err(Refusal::Unsupported.into());
        }
        self.check_new_version(&op.at, attributes.unwrap_or(&row.attributes), versioning)?;
        let before = row.clone();
        row.generation = self.version_generation(&op.at)?;
        row.modified_ms = op.modified_ms;
        row.description = op.description.clone();
        row.checksums = op.checksums.clone();
        row.token = op.token;
        if let Some(attributes) = attributes {
            row.attributes.clone_from(attributes);
        }
        row.attributes.change(AttributeChange::Delete(AttributeKind::Stamps));
        row.attributes.change(AttributeChange::Delete(AttributeKind::AclStamp));
        self.record_edit(&op.at, &before, &mut row, true)?;
        let rows = [&before, &row].map(Version::Current);
        self.change(&Change::edit(&op.at, Edit::Redescribe, rows))?;
        Ok(written(&row, versioning))
    }

    /// Frees a part and removes its row.
    pub(crate) fn free_part(&mut self, at: &KeyPoint, row: Vec<u8>) -> Result<(), CatalogError> {
        let part: PartRow =
            self.txn.get(&row)?.ok_or(CatalogError::Inconsistent("an object's part is missing"))?;
        self.free(at, part.record.object, &part.content)?;
        self.txn.remove(row);
        Ok(())
    }
}
