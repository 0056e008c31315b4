//! Multipart uploads. An upload has a row by age (`u`, for listings), a state row by id (`w`) and
//! part rows. Completion moves no part: the object's manifest lists their numbers. The state row
//! then keeps the result for a while, so that a repeated Complete returns it (C10).
//!
//! An object may have 10,000 parts of 80 extents each, and freeing them in one entry would stall
//! the range. Most are therefore left in their rows, still referenced, for later entries to free.
//! An expiry row that is due at once records their key prefix and, for parts that a Complete did
//! not use, their numbers.

use crate::change::Cause;
use crate::object::{is_own_success, judge, written};
use crate::row::{
    Completed, ObjectContent, ObjectRow, PartRow, Slice, StoredContent, UnusedPartsRow, UploadRow,
    UploadStateRow, Version,
};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::history::Action;
use ashlar_types::lock::DefaultRetention;
use ashlar_types::{
    AbortUpload, Applied, Attribute, AttributeChange, AttributeKind, Attributes, CompleteUpload,
    CreateUpload, ExtentOwner, FREED_PARTS_APPLY_VERSION, Generation, KeyPoint, ObjectId,
    ObjectRecord, PartRecord, PartSummary, PutPart, Refusal, UploadId, UploadRecord, Versioning,
    decode, encode,
};
use xxhash_rust::xxh3::xxh3_128;

/// How long the result of a completed upload is kept: S3 clients give up long before.
const COMPLETED_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;
const PART_NUMBER_MAX: u16 = 10_000;
/// The most parts and extents that are freed at once, so that an entry takes milliseconds. This
/// crate's tests use one, so that some remain. Part of apply: changing it needs a new apply
/// version.
const FREED_AT_ONCE: usize = if cfg!(test) { 1 } else { 2048 };
/// Rows of parts that are read at once to free them: each has up to 3 KiB.
const PARTS_READ_AT_ONCE: usize = 64;

impl Step<'_, '_> {
    pub(crate) fn create_upload(
        &mut self,
        op: &CreateUpload,
        attributes: &Attributes,
    ) -> Result<Applied, Stop> {
        self.admit(&op.at, op.bucket_epoch)?;
        let state = key::upload_state(&op.at, op.upload);
        if self.txn.get_bytes(&state)?.is_some() {
            return Ok(Applied::Done);
        }
        let generation = self.next_generation();
        let record = UploadRecord { generation, ..op.record.clone() };
        self.txn.put(state, &UploadStateRow::Open(generation));
        let row = UploadRow { upload: op.upload, record, attributes: attributes.clone() };
        self.txn.put(key::upload(&op.at, generation), &row);
        self.summarize_upload(&op.at, op.record.created_ms)?;
        Ok(Applied::Done)
    }

    pub(crate) fn put_part(&mut self, op: &PutPart) -> Result<Applied, Stop> {
        let (_, slice) = self.admit_growth(&op.at, op.bucket_epoch)?;
        let stored = Self::measure(&op.content)?;
        if !(1..=PART_NUMBER_MAX).contains(&op.number) {
            return Err(Refusal::Unsupported.into());
        }
        let upload = self.open_upload(&op.at, op.upload)?;
        let attributes = self.txn.upload_row(&op.at, upload.0)?.attributes;
        let size = attributes.plain_size(stored).ok_or(Refusal::Unsupported)?;
        let row = key::part(&op.at, op.upload, op.number);
        self.count_part(op, slice, upload, size)?;
        let generation = self.next_generation();
        if self.txn.get_bytes(&row)?.is_some() {
            self.free_part(&op.at, row.clone())?;
        }
        let owner = ExtentOwner::Part {
            at: op.at.clone(),
            upload: op.upload,
            number: op.number,
            object: op.object,
        };
        let content = StoredContent::of(&op.content)?;
        self.store(&owner, &op.content)?;
        let record = PartRecord {
            number: op.number,
            object: op.object,
            size,
            modified_ms: op.modified_ms,
            etag: op.etag,
            checksums: op.checksums.clone(),
        };
        self.txn.put(row, &PartRow { record, content });
        Ok(Applied::Written {
            generation,
            etag: op.etag,
            modified_ms: op.modified_ms,
            checksums: op.checksums.clone(),
        })
    }

    /// `default` is the bucket's default retention now; it may have been set after the upload began.
    pub(crate) fn complete_upload(
        &mut self,
        op: &CompleteUpload,
        default: Option<DefaultRetention>,
    ) -> Result<Applied, Stop> {
        let (versioning, slice) = self.admit_growth(&op.at, op.bucket_epoch)?;
        let (generation, counted) = match self.txn.get(&key::upload_state(&op.at, op.upload))? {
            Some(UploadStateRow::Open(generation)) => (generation, 0),
            Some(UploadStateRow::Counted { generation, bytes }) => (generation, bytes),
            Some(UploadStateRow::Completed(done)) => return repeated(op, &done, false, versioning),
            Some(UploadStateRow::CompletedVersion(done)) => {
                return repeated(op, &done, true, versioning);
            }
            None => return Err(Refusal::NoSuchUpload.into()),
        };
        let current = self.current(&op.at)?;
        if let Err(refusal) = judge(&op.condition, current.as_ref()) {
            return match current {
                Some(row) if is_own_success(Some(&row), op.token, op.etag) => {
                    Ok(written(&row, versioning))
                }
                _ => Err(refusal.into()),
            };
        }
        let unused = self.match_parts(&op.at, op.upload, &op.parts)?;
        let mut upload: UploadRow = self.txn.upload_row(&op.at, generation)?;
        if let (Some(default), None) = (default, upload.attributes.get(AttributeKind::Retention)) {
            upload.attributes.change(AttributeChange::Put(Attribute::DefaultRetention(default)));
        }
        let size = size_of(&op.parts)?;
        self.check_new_version(&op.at, &upload.attributes, versioning)?;
        let replaced = self.replaced_bytes(&op.at, slice, current.as_ref(), versioning)?;
        self.judge_growth(op.at.bucket, slice, replaced.saturating_add(counted), size)?;
        self.count_parts(op.at.bucket, counted, 0)?;
        let row = self.completed_object(op, size, &upload, versioning)?;
        let new = Version::Current(&row);
        self.add_version(&op.at, Cause::CompleteUpload, current.as_ref(), new, versioning)?;
        self.free_unused(&op.at, op.upload, &unused)?;
        let parts: Vec<PartSummary> = op.parts.iter().map(|(part, _)| part.clone()).collect();
        self.put_manifest(&op.at, &row, parts);
        self.txn.remove(key::upload(&op.at, generation));
        let answer = written(&row, versioning);
        self.keep_completed(op, upload.record, row);
        Ok(answer)
    }

    pub(crate) fn abort_upload(&mut self, op: &AbortUpload) -> Result<Applied, Stop> {
        self.admit(&op.at, op.bucket_epoch)?;
        let (generation, _) = self.open_upload(&op.at, op.upload)?;
        self.next_generation();
        self.end_upload(&op.at, op.upload, generation)?;
        Ok(Applied::Done)
    }

    /// Frees an open upload and all its parts.
    pub(crate) fn end_upload(
        &mut self,
        at: &KeyPoint,
        upload: UploadId,
        generation: Generation,
    ) -> Result<(), CatalogError> {
        self.free_parts(at, upload)?;
        self.txn.remove(key::upload(at, generation));
        let state = key::upload_state(at, upload);
        if let Some(UploadStateRow::Counted { bytes, .. }) = self.txn.get(&state)? {
            self.count_parts(at.bucket, bytes, 0)?;
        }
        self.txn.remove(state);
        Ok(())
    }

    /// Frees the parts of an ended upload or of a multipart object: some now, the rest in later
    /// entries.
    pub(crate) fn free_parts(
        &mut self,
        at: &KeyPoint,
        upload: UploadId,
    ) -> Result<(), CatalogError> {
        let parts = key::parts(at, upload);
        if !self.free_some_parts(at, &parts, self.freed_at_once())? {
            self.expire_at(self.head.time_ms, &parts);
        }
        Ok(())
    }

    /// The same for the parts that a completed upload did not use.
    fn free_unused(
        &mut self,
        at: &KeyPoint,
        upload: UploadId,
        numbers: &[u16],
    ) -> Result<(), CatalogError> {
        let parts = key::parts(at, upload);
        let left = self.free_numbered(at, &parts, numbers, self.freed_at_once())?;
        if !left.is_empty() {
            self.expire_as(self.head.time_ms, &parts, encode(&UnusedPartsRow(left)));
        }
        Ok(())
    }

    fn freed_at_once(&self) -> usize {
        match self.head.apply_version {
            version if version >= FREED_PARTS_APPLY_VERSION => FREED_AT_ONCE,
            _ => usize::MAX,
        }
    }

    /// Frees more parts. `parts` is their key prefix, and `which` the expiry row's value, which
    /// selects them. Returns the new value, or `None` if no part is left.
    pub(crate) fn free_more_parts(
        &mut self,
        parts: &[u8],
        which: &[u8],
    ) -> Result<Option<Vec<u8>>, CatalogError> {
        let (at, _) = key::point_of(parts)?;
        // A backup taken in between references these parts. A new generation distinguishes them
        // from those freed before it (D2).
        self.next_generation();
        let Some(UnusedPartsRow(numbers)) = UnusedPartsRow::read(which)? else {
            let are_gone = self.free_some_parts(&at, parts, FREED_AT_ONCE)?;
            return Ok((!are_gone).then(|| which.to_vec()));
        };
        let left = self.free_numbered(&at, parts, &numbers, FREED_AT_ONCE)?;
        Ok((!left.is_empty()).then(|| encode(&UnusedPartsRow(left))))
    }

    /// Frees the listed parts until the budget is spent, and returns the remaining numbers.
    fn free_numbered(
        &mut self,
        at: &KeyPoint,
        parts: &[u8],
        numbers: &[u16],
        mut room: usize,
    ) -> Result<Vec<u16>, CatalogError> {
        for (place, number) in numbers.iter().enumerate() {
            if room == 0 {
                return Ok(numbers[place..].to_vec());
            }
            let row = [parts, &number.to_be_bytes()].concat();
            // The object may have been removed meanwhile, with all its parts.
            let Some(value) = self.txn.get_bytes(&row)? else { continue };
            room = room.saturating_sub(self.free_row(at, row, &value)?);
        }
        Ok(Vec::new())
    }

    fn free_some_parts(
        &mut self,
        at: &KeyPoint,
        parts: &[u8],
        mut room: usize,
    ) -> Result<bool, CatalogError> {
        let (mut from, end) = (parts.to_vec(), key::successor(parts));
        loop {
            let rows = self.txn.rows(&from, end.as_deref(), PARTS_READ_AT_ONCE)?;
            let are_last = rows.len() < PARTS_READ_AT_ONCE;
            if let Some((row, _)) = rows.last() {
                from = [&row[..], &[0]].concat();
            }
            for (row, value) in rows {
                if room == 0 {
                    return Ok(false);
                }
                room = room.saturating_sub(self.free_row(at, row, &value)?);
            }
            if are_last {
                return Ok(true);
            }
        }
    }

    /// Frees a part, and returns the cost: one, plus one for each extent.
    fn free_row(
        &mut self,
        at: &KeyPoint,
        row: Vec<u8>,
        value: &[u8],
    ) -> Result<usize, CatalogError> {
        let PartRow { record, content } = decode(value)?;
        self.free(at, record.object, &content)?;
        self.txn.remove(row);
        Ok(1 + content.extents.len() + content.extents_apart as usize)
    }

    /// Where the row of an open upload lies, and the bytes of its parts as far as they are counted.
    pub(crate) fn open_upload(
        &self,
        at: &KeyPoint,
        upload: UploadId,
    ) -> Result<(Generation, Option<u64>), Stop> {
        let state: Option<UploadStateRow> = self.txn.get(&key::upload_state(at, upload))?;
        state.and_then(|state| state.open()).ok_or_else(|| Refusal::NoSuchUpload.into())
    }

    /// Counts a new part. Before apply version 8, only if the bucket has a quota or the upload is counted already. The first
    /// part that is counted brings in the earlier ones.
    fn count_part(
        &mut self,
        op: &PutPart,
        slice: Option<Slice>,
        (generation, counted): (Generation, Option<u64>),
        size: u64,
    ) -> Result<(), Stop> {
        if self.head.apply_version < ashlar_types::TENANT_VERSIONS.ranges
            && counted.is_none()
            && slice.is_none_or(|slice| slice.bytes.is_none())
        {
            return Ok(());
        }
        let parts = match counted {
            Some(bytes) => bytes,
            None => self.bytes_of_parts(&key::parts(&op.at, op.upload))?,
        };
        let replaced = self.bytes_of_parts(&key::part(&op.at, op.upload, op.number))?;
        let bytes = parts.saturating_sub(replaced).checked_add(size).ok_or(Refusal::Unsupported)?;
        let before = counted.unwrap_or(0);
        self.judge_growth(op.at.bucket, slice, before, bytes)?;
        self.count_parts(op.at.bucket, before, bytes)?;
        let state = UploadStateRow::Counted { generation, bytes };
        self.txn.put(key::upload_state(&op.at, op.upload), &state);
        Ok(())
    }

    fn bytes_of_parts(&self, rows: &[u8]) -> Result<u64, CatalogError> {
        let mut bytes = 0_u64;
        for (_, value) in self.txn.rows_under(rows)? {
            bytes = bytes.saturating_add(decode::<PartRow>(&value)?.record.size);
        }
        Ok(bytes)
    }

    /// Checks that the chosen parts are those that the gateway read, and returns the numbers of the
    /// others.
    pub(crate) fn match_parts(
        &self,
        at: &KeyPoint,
        upload: UploadId,
        parts: &[(PartSummary, ObjectId)],
    ) -> Result<Vec<u16>, Stop> {
        let mut chosen = parts.iter().peekable();
        let mut unused = Vec::new();
        for (_, value) in self.txn.rows_under(&key::parts(at, upload))? {
            let part: PartRow = decode(&value)?;
            let matches = |(summary, object): &&(PartSummary, ObjectId)| {
                summary.number == part.record.number
                    && summary.size == part.record.size
                    && *object == part.record.object
            };
            if chosen.next_if(matches).is_none() {
                unused.push(part.record.number);
            }
        }
        if chosen.peek().is_some() || parts.is_empty() {
            return Err(Refusal::PartsChanged.into());
        }
        Ok(unused)
    }

    fn completed_object(
        &mut self,
        op: &CompleteUpload,
        size: u64,
        upload: &UploadRow,
        versioning: Versioning,
    ) -> Result<ObjectRow, CatalogError> {
        Ok(ObjectRow {
            size,
            modified_ms: op.modified_ms,
            etag: op.etag,
            checksums: op.checksums.clone(),
            object: op.object,
            generation: self.version_generation(&op.at)?,
            token: op.token,
            description: upload.record.description.clone(),
            content: ObjectContent::Parts(op.upload),
            has_id: versioning == Versioning::On,
            revision: 0,
            attributes: self
                .start_retention(of_completed(upload.attributes.clone()), op.modified_ms),
            since: self.history_stamp(),
            content_since: None,
            author: self.author(Action::Written),
            is_shared: false,
        })
    }

    fn keep_completed(&mut self, op: &CompleteUpload, upload: UploadRecord, row: ObjectRow) {
        let state = key::upload_state(&op.at, op.upload);
        if self.importing.is_some() {
            // The mark refuses a repeated import.
            self.txn.remove(state);
            return;
        }
        let expires_ms = self.head.time_ms.saturating_add(COMPLETED_KEPT_MS);
        self.expire_at(expires_ms, &state);
        let (parts, has_id) = (parts_hash(op), row.has_id);
        let done = Box::new(Completed { upload, object: row.into_record(Vec::new()), parts });
        let done = match has_id {
            true => UploadStateRow::CompletedVersion(done),
            false => UploadStateRow::Completed(done),
        };
        self.txn.put(state, &done);
    }
}

impl Txn<'_> {
    pub(crate) fn upload_row(
        &self,
        at: &KeyPoint,
        generation: Generation,
    ) -> Result<UploadRow, CatalogError> {
        self.get(&key::upload(at, generation))?
            .ok_or(CatalogError::Inconsistent("an open upload is missing from the upload index"))
    }
}

/// A Complete of an upload that was completed before.
fn repeated(
    op: &CompleteUpload,
    done: &Completed,
    has_id: bool,
    versioning: Versioning,
) -> Result<Applied, Stop> {
    let same_request = op.token.is_some() && op.token == done.object.token;
    if !same_request && parts_hash(op) != done.parts {
        return Err(Refusal::NoSuchUpload.into());
    }
    let ObjectRecord { generation, etag, modified_ms, .. } = done.object;
    let checksums = done.object.checksums.clone();
    Ok(match versioning {
        Versioning::Off => Applied::Written { generation, etag, modified_ms, checksums },
        Versioning::On | Versioning::Suspended => {
            let version = done.name(has_id);
            Applied::WrittenVersion { generation, etag, modified_ms, checksums, version }
        }
    })
}

pub(crate) fn size_of(parts: &[(PartSummary, ObjectId)]) -> Result<u64, Refusal> {
    let sizes = parts.iter().map(|(part, _)| part.size);
    sizes.into_iter().try_fold(0_u64, u64::checked_add).ok_or(Refusal::Unsupported)
}

fn parts_hash(op: &CompleteUpload) -> u128 {
    let mut bytes = Vec::with_capacity(op.parts.len() * 18);
    for (part, object) in &op.parts {
        bytes.extend_from_slice(&part.number.to_le_bytes());
        bytes.extend_from_slice(&object.0.to_le_bytes());
    }
    xxh3_128(&bytes)
}

/// The attributes that an object takes from its upload.
fn of_completed(mut attributes: Attributes) -> Attributes {
    attributes.change(AttributeChange::Delete(AttributeKind::Initiator));
    attributes.change(AttributeChange::Delete(AttributeKind::Stamps));
    attributes
}
