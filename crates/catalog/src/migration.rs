//! Bucket modes, key marks and imports. `docs/internals/migration.md` describes the protocol.

use crate::CatalogError;
use crate::change::{Cause, Edit};
use crate::key::{self, family};
use crate::row::{KnownBucket, MarkerRow, UploadStateRow, Version, VersionRow};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use ashlar_types::feed::Source;
use ashlar_types::history::Action;
use ashlar_types::lock::LockCheck;
use ashlar_types::migration::{Import, ImportAction, Mark, Mode, Phase, SetMode, UPDATES_MAX};
use ashlar_types::{
    Applied, AttributeChange, AttributeKind, BucketId, BucketState, DeleteVersion, ForeignId,
    KeyPoint, MIGRATION_VERSIONS, Refusal, UploadId, VersionName, Versioning, bug, decode,
};

// Both limits are part of apply: changing one needs a new apply version.
const MARKS_PER_COMMAND: usize = if cfg!(test) { 2 } else { 1024 };
const STAGED_UPLOADS_MAX: usize = 16;

impl Txn<'_> {
    fn mark(&self, at: &KeyPoint) -> Result<Mark, CatalogError> {
        Ok(self.get(&key::of_key(family::MARK, at))?.unwrap_or_default())
    }

    /// Whether the key must be compared with the source before clients can use it.
    pub(crate) fn is_unsettled(
        &self,
        at: &KeyPoint,
        mode: Option<Mode>,
    ) -> Result<bool, CatalogError> {
        Ok(mode.is_some_and(|mode| mode.phase == Phase::Switched)
            && self.mark(at)?.settled.is_none()
            && !bug!("unsettled-key-is-served"))
    }

    /// Why clients cannot change this key now.
    pub(crate) fn write_refusal(
        &self,
        at: &KeyPoint,
        mode: Option<Mode>,
    ) -> Result<Option<Refusal>, CatalogError> {
        if mode.is_some_and(|mode| mode.phase == Phase::Copy) {
            return Ok(Some(Refusal::Migrating));
        }
        Ok(self.is_unsettled(at, mode)?.then_some(Refusal::Unsettled))
    }
}

impl Step<'_, '_> {
    pub(crate) fn is_migrating(&self, bucket: BucketId) -> Result<bool, CatalogError> {
        Ok(self.known_bucket(bucket)?.is_some_and(|known| known.is_migrating()))
    }

    pub(crate) fn set_mode(&mut self, op: &SetMode) -> Result<Applied, Stop> {
        require(self.head.apply_version >= MIGRATION_VERSIONS.ranges)?;
        self.set_bucket(&op.bucket)?;
        let (bucket, new) = (op.bucket.bucket, op.mode);
        let known = self.known_bucket(bucket)?.ok_or(Refusal::BucketEpoch { known: None })?;
        let phase = match known.mode {
            Some(old) if old.migration == new.migration => Some(old.phase),
            Some(old) if known.is_migrating() || old.migration > new.migration => {
                // This migration has nothing here that would need removal.
                let is_ending = new.phase >= Phase::Closing;
                return if is_ending { Ok(Applied::Done) } else { Err(Refusal::Migrating.into()) };
            }
            Some(_) | None => None,
        };
        match (phase, new.phase) {
            (Some(old), new) if old >= new => return Ok(Applied::Done),
            (None, Phase::Copy) => self.check_importable(&known)?,
            (Some(Phase::Copy), Phase::Switched) | (_, Phase::Closing) | (None, Phase::Ended) => {}
            (Some(Phase::Closing), Phase::Ended) => {
                if !self.remove_marks(bucket)? {
                    return Ok(Applied::MarksLeft);
                }
            }
            _ => return Err(Refusal::StaleImport.into()),
        }
        self.txn.put(key::bucket(self.range, bucket), &KnownBucket { mode: Some(new), ..known });
        Ok(Applied::Done)
    }

    fn check_importable(&self, known: &KnownBucket) -> Result<(), Stop> {
        if known.row.state == BucketState::Fenced {
            return Err(Refusal::BucketFenced.into());
        }
        let (from, to) = self.rows_of(family::UPLOAD, known.row.bucket);
        if self.usage(known.row.bucket)?.objects > 0
            || known.recording().is_some()
            || !self.txn.rows(&from, to.as_deref(), 1)?.is_empty()
        {
            return Err(Refusal::BucketNotEmpty.into());
        }
        Ok(())
    }

    /// Removes some marks, and returns whether none is left.
    pub(crate) fn remove_marks(&mut self, bucket: BucketId) -> Result<bool, CatalogError> {
        let (from, to) = self.rows_of(family::MARK, bucket);
        let rows = self.txn.rows(&from, to.as_deref(), MARKS_PER_COMMAND)?;
        let are_last = rows.len() < MARKS_PER_COMMAND;
        for (row, value) in rows {
            let (mark, (at, _)) = (decode::<Mark>(&value)?, key::point_of(&row)?);
            self.txn.remove(row);
            if !mark.uploads.is_empty() {
                // Freeing parts is enough work for one command.
                self.abort_staged(&at, mark.uploads)?;
                return Ok(false);
            }
        }
        Ok(are_last)
    }

    pub(crate) fn import(&mut self, op: &Import) -> Result<Applied, Stop> {
        let known = self.admit_bucket(&op.at, op.bucket_epoch)?;
        let mut mark = self.txn.mark(&op.at)?;
        let is_in_phase = known.mode == Some(op.mode) && op.mode.phase < Phase::Closing;
        let is_next = mark.revision == op.revision && mark.settled.is_none();
        if !((is_in_phase || bug!("import-ignores-phase"))
            && (is_next || bug!("import-ignores-mark")))
        {
            return Err(Refusal::StaleImport.into());
        }
        let is_staging = op.action.is_staging();
        require(op.settle.is_none() || (op.mode.phase == Phase::Switched && !is_staging))?;
        self.importing = Some(known);
        self.source = Some(Source::Import(self.head.time_ms));
        self.import_action(op, &mut mark.uploads)?;
        if !is_staging {
            self.abort_staged(&op.at, std::mem::take(&mut mark.uploads))?;
            (mark.revision, mark.settled) = (mark.revision.saturating_add(1), op.settle);
        }
        self.txn.put(key::of_key(family::MARK, &op.at), &mark);
        Ok(Applied::Done)
    }

    fn import_action(&mut self, op: &Import, staged: &mut Vec<UploadId>) -> Result<(), Stop> {
        let (at, bucket_epoch) = (&op.at, op.bucket_epoch);
        match &op.action {
            ImportAction::Object(put, attributes) => {
                require(put.at == *at)?;
                self.check_locks(op, |kind| attributes.get(kind).is_some())?;
                self.prepare_version(at, attributes.foreign_id())?;
                self.put(put, attributes)?;
            }
            ImportAction::Marker { id, modified_ms } => {
                self.import_marker(at, id.as_ref(), *modified_ms)?;
            }
            ImportAction::Remove(version) => {
                let delete = DeleteVersion { at: at.clone(), bucket_epoch, version: *version };
                self.delete_version(&delete, LockCheck::default(), Cause::DeleteVersion)?;
            }
            ImportAction::Update(changes) => self.update_versions(op, changes)?,
            ImportAction::CreateUpload(create, attributes) => {
                require(create.at == *at && !staged.contains(&create.upload))?;
                self.check_locks(op, |kind| attributes.get(kind).is_some())?;
                self.create_upload(create, attributes)?;
                staged.push(create.upload);
                if staged.len() > STAGED_UPLOADS_MAX {
                    self.abort_staged(at, [staged.remove(0)])?;
                }
            }
            ImportAction::Part(part) => {
                require(part.at == *at)?;
                self.put_part(part)?;
            }
            ImportAction::AbortUpload(upload) => {
                staged.retain(|other| other != upload);
                self.abort_staged(at, [*upload])?;
            }
            ImportAction::CompleteUpload(complete) => {
                require(complete.at == *at)?;
                let (generation, _) = self.open_upload(at, complete.upload)?;
                let attributes = self.txn.upload_row(at, generation)?.attributes;
                self.prepare_version(at, attributes.foreign_id())?;
                self.complete_upload(complete, None)?;
            }
        }
        Ok(())
    }

    fn import_versioning(&self) -> Versioning {
        self.importing.as_ref().map_or(Versioning::Off, |known| known.row.versioning)
    }

    /// Locks are imported only after the switch, when they no longer change at the source.
    fn check_locks(&self, op: &Import, has: impl Fn(AttributeKind) -> bool) -> Result<(), Refusal> {
        require(!has(AttributeKind::DefaultRetention))?;
        if has(AttributeKind::Retention) || has(AttributeKind::LegalHold) {
            require(op.mode.phase == Phase::Switched)?;
            if self.import_versioning() != Versioning::On {
                return Err(Refusal::LockNeedsVersioning);
            }
        }
        Ok(())
    }

    /// Makes the rest of the command use the versioning state under which the source wrote this version.
    fn prepare_version(&mut self, at: &KeyPoint, id: Option<&ForeignId>) -> Result<(), Stop> {
        let versioning = match (id, self.import_versioning()) {
            (None, Versioning::Off) => Versioning::Off,
            (None, _) => Versioning::Suspended,
            (Some(_), Versioning::Off) => return Err(Refusal::Unsupported.into()),
            (Some(id), _) if self.txn.version(at, Some(id.name()))?.is_some() => {
                return Err(Refusal::StaleImport.into());
            }
            (Some(_), _) => Versioning::On,
        };
        if let Some(known) = &mut self.importing {
            known.row.versioning = versioning;
        }
        Ok(())
    }

    fn import_marker(
        &mut self,
        at: &KeyPoint,
        id: Option<&ForeignId>,
        modified_ms: u64,
    ) -> Result<(), Stop> {
        self.prepare_version(at, id)?;
        let (versioning, current) = (self.import_versioning(), self.txn.current(at)?);
        require(versioning != Versioning::Off)?;
        let marker = MarkerRow {
            generation: self.version_generation(at)?,
            modified_ms,
            version: id.map_or(VersionName::Null, ForeignId::name),
            token: None,
            foreign_id: id.cloned(),
            since: self.history_stamp(),
            author: self.author(Action::Marked),
        };
        let new = Version::Marker(&marker);
        Ok(self.add_version(at, Cause::Delete, current.as_ref(), new, versioning)?)
    }

    fn update_versions(
        &mut self,
        op: &Import,
        changes: &[(VersionName, AttributeChange)],
    ) -> Result<(), Stop> {
        require(changes.len() <= UPDATES_MAX)?;
        let object = |txn: &Txn<'_>, name| match txn.version(&op.at, Some(name))? {
            Some(VersionRow::Object(row)) => Ok(row),
            Some(VersionRow::Marker(_)) | None => Err(Stop::Refused(Refusal::NoSuchVersion)),
        };
        // A refused command must write nothing.
        for (name, change) in changes {
            require(crate::attributes::is_mutable(change.kind()))?;
            self.check_locks(op, |kind| change.kind() == kind && change.value().is_some())?;
            object(self.txn, *name)?;
        }
        for (name, change) in changes {
            let before = object(self.txn, *name)?;
            let mut after = before.clone();
            after.attributes.change(change.clone());
            if after != before {
                after.revision = after.revision.saturating_add(1);
                self.stamp(op.at.bucket, &before, &mut after, change.kind())?;
                self.edit_version(&op.at, Edit::Attribute, &before, &mut after)?;
            }
        }
        Ok(())
    }

    /// Aborts those of the uploads that are still open.
    pub(crate) fn abort_staged(
        &mut self,
        at: &KeyPoint,
        uploads: impl IntoIterator<Item = UploadId>,
    ) -> Result<(), CatalogError> {
        for upload in uploads {
            let state: Option<UploadStateRow> = self.txn.get(&key::upload_state(at, upload))?;
            if let Some((generation, _)) = state.and_then(|state| state.open()) {
                self.next_generation();
                self.end_upload(at, upload, generation)?;
            }
        }
        Ok(())
    }
}

fn require(is_valid: bool) -> Result<(), Refusal> {
    is_valid.then_some(()).ok_or(Refusal::Unsupported)
}
