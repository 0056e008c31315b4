//! Streams one version from the source, verifies it and commits it.
//!
//! Content is accepted if it matches the source's ETag or checksum. If there is no checksum and the ETag
//! need not be an MD5 digest, two transfers must agree instead.

use super::context::Context;
use super::error::{EngineError, Result, retry};
use super::layout::{Layout, kept_etag};
use super::progress::ETAG_CHANGED;
use crate::migration::source::{Body, Entry, Read, SourceError};
use crate::multipart::{self, Recovery::Restart, Step};
use ashlar_gateway::migration::Staged;
use ashlar_s3::import::ForeignObject;
use ashlar_s3::{Code, Failure};
use ashlar_types::encryption::Scheme;
use ashlar_types::identity::account_of_owner;
use ashlar_types::migration::{Import, ImportAction, Mode, Phase};
use ashlar_types::{
    Attribute, Attributes, BucketSetting, Checksum, ChecksumType, CompleteUpload, CreateUpload,
    Etag, Generation, KeyPoint, ObjectId, PartSummary, Put, PutPart, RangeOp, SettingKind,
    UploadId, UploadRecord, WriteCondition, bug,
};
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use std::sync::{Arc, OnceLock};

const CONCURRENT_PARTS: usize = 4;
const TRANSFERS_MAX: usize = 3;

/// The conditions of a key's next import.
#[derive(Clone)]
pub(super) struct Guard {
    pub(super) at: KeyPoint,
    pub(super) mode: Mode,
    pub(super) revision: u64,
    /// Set if the import also settles the key.
    pub(super) settle: Option<u64>,
}

impl Context {
    pub(super) async fn commit(
        &self,
        guard: &Guard,
        action: ImportAction,
        staged: Option<Staged>,
    ) -> Result<()> {
        let Guard { at, mode, revision, settle } = guard.clone();
        let (bucket_epoch, settle) =
            (self.bucket.row.epoch, settle.filter(|_| !action.is_staging()));
        let op =
            RangeOp::Import(Box::new(Import { at, bucket_epoch, mode, revision, action, settle }));
        match staged {
            Some(staged) => staged.commit(guard.at.clone(), op).await?,
            None => Box::pin(self.engine.client.execute(None, &guard.at, op)).await?,
        };
        Ok(())
    }

    /// Commits an action without content, and moves the guard to the next revision.
    pub(super) async fn advance(&self, guard: &mut Guard, action: ImportAction) -> Result<()> {
        retry(&self.engine.host, || self.commit(guard, action.clone(), None)).await?;
        guard.revision += 1;
        Ok(())
    }

    /// The tags of a version and, after the switch, its locks.
    pub(super) async fn mutable_attributes(
        &self,
        entry: &Entry,
        phase: Phase,
    ) -> Result<Vec<Attribute>> {
        let (host, source) = (&self.engine.host, &self.origin.source);
        let read = self.read(&entry.key, Some(&entry.version));
        let mut attributes = match retry(host, || source.tags(read)).await {
            Ok(tags) if !tags.is_empty() => vec![Attribute::Tags(tags)],
            Ok(_) | Err(EngineError::Source(SourceError::NotImplemented)) => Vec::new(),
            Err(error) => return Err(error),
        };
        // The headers of a GET silently omit locks that the access key may not read.
        if phase == Phase::Switched && self.settings.get(SettingKind::ObjectLock).is_some() {
            attributes
                .extend(retry(host, || source.retention(read)).await?.map(Attribute::Retention));
            attributes
                .extend(retry(host, || source.legal_hold(read)).await?.map(Attribute::LegalHold));
        }
        Ok(attributes)
    }
}

/// The import of one version.
pub(super) struct Transfer<'a> {
    pub(super) context: &'a Context,
    pub(super) guard: &'a Guard,
    pub(super) entry: &'a Entry,
    pub(super) id: Option<Attribute>,
}

/// A committed attempt lists the properties that were lost. An unverified one is abandoned with the digest of what was received.
type Attempt = Step<Vec<String>, Etag>;

struct Part {
    summary: PartSummary,
    id: ObjectId,
    md5: [u8; 16],
}

impl Transfer<'_> {
    /// Returns the properties that were lost.
    pub(super) async fn run(&self) -> Result<Vec<String>> {
        let layout = self.context.layout(self.entry).await?;
        let mut previous = None;
        for _ in 0..TRANSFERS_MAX {
            let attempt = match &layout {
                Some(layout) => Box::pin(self.copy_multipart(layout, previous)).await?,
                None => retry(&self.context.engine.host, || self.copy_whole(previous)).await?,
            };
            match attempt {
                Step::Done(losses) => return Ok(losses),
                // One corrupt object must not prevent the other keys from being settled.
                Step::Abandoned(digest)
                    if previous == Some(digest) && self.guard.mode.phase == Phase::Switched =>
                {
                    let reason =
                        "the source returns content that does not match its ETag or checksum";
                    return Err(EngineError::Uncopyable(reason.to_owned()));
                }
                Step::Abandoned(digest) => previous = Some(digest),
            }
        }
        Err(EngineError::Damaged(self.entry.key.clone()))
    }

    async fn copy_whole(&self, previous: Option<Etag>) -> Result<Attempt> {
        let Self { context, entry, guard, .. } = *self;
        let _permit = context.limiter.admit_transfer(entry.size).await;
        let (mut object, body) = self.open(0, entry.size).await?;
        object.checksum.take_if(|checksum| checksum.kind == ChecksumType::Composite);
        self.encrypt(&mut object).await?;
        let staged = self.stage(&object, body, entry.size, 0).await?;
        let digest = Etag { md5: staged.md5, parts: 0 };
        let is_opaque = object.kms_key.is_some() || kept_etag(entry).is_none();
        let (expected, checksum) = (object.checksum.as_ref(), staged.checksum.as_ref());
        if !self.is_intact(expected, digest, checksum, previous.filter(|_| is_opaque)) {
            return Ok(Step::Abandoned(digest));
        }
        let attributes = self.attributes(&object).await?;
        let mut losses = std::mem::take(&mut object.losses);
        let put = Put {
            at: guard.at.clone(),
            bucket_epoch: context.bucket.row.epoch,
            condition: WriteCondition::Always,
            object: ObjectId(self.random()),
            modified_ms: entry.modified_ms,
            etag: self.etag(&object, digest, &mut losses),
            checksums: Vec::from_iter(object.stored_checksum(staged.checksum.clone())),
            description: object.description,
            content: staged.content.clone(),
            token: None,
        };
        self.record_losses(&losses).await?;
        context
            .commit(guard, ImportAction::Object(Box::new(put), attributes), Some(staged))
            .await?;
        Ok(Step::Done(losses))
    }

    async fn copy_multipart(&self, layout: &Layout, previous: Option<Etag>) -> Result<Attempt> {
        let Self { context, entry, guard, .. } = *self;
        let mut object = context.head(context.read_exactly(entry)).await?;
        self.encrypt(&mut object).await?;
        let upload = UploadId(self.random());
        let record = UploadRecord {
            generation: Generation(0),
            created_ms: context.engine.host.clock.wall_ms(),
            description: object.description.clone(),
            checksum: object.checksum.as_ref().map(|checksum| (checksum.algorithm, checksum.kind)),
        };
        let create = CreateUpload {
            at: guard.at.clone(),
            bucket_epoch: context.bucket.row.epoch,
            upload,
            record,
        };
        let create = ImportAction::CreateUpload(Box::new(create), self.attributes(&object).await?);
        context.commit(guard, create, None).await?;
        let (object, mut parts, mut offset) = (&object, Vec::new(), 0);
        for (number, &size) in (1..).zip(&layout.sizes) {
            parts.push((number, offset, size));
            offset += size;
        }
        let copy_part = |index: usize| {
            let (number, offset, size) = parts[index];
            let copy = move || self.copy_part(object, upload, number, offset, size);
            retry(&context.engine.host, copy).map_ok(Step::Done)
        };
        let complete = |parts| self.complete(object, upload, layout, previous, parts);
        let abort = || {
            context.commit(guard, ImportAction::AbortUpload(upload), None).inspect_err(|error| {
                tracing::debug!(%error, "a staged upload is left to the next import of its key");
            })
        };
        multipart::copy(Restart, parts.len(), CONCURRENT_PARTS, copy_part, complete, abort).await
    }

    async fn complete(
        &self,
        object: &ForeignObject,
        upload: UploadId,
        layout: &Layout,
        previous: Option<Etag>,
        parts: Vec<Part>,
    ) -> Result<Attempt> {
        let Self { context, entry, guard, .. } = *self;
        let md5 = parts.iter().fold(Md5::new(), |md5, part| md5.chain_update(part.md5));
        let count = parts.last().map_or(0, |part| part.summary.number);
        let digest = Etag { md5: md5.finalize().into(), parts: count.into() };
        let summaries: Vec<_> = parts.iter().map(|part| part.summary.clone()).collect();
        let checksum = object.checksum_of(&summaries);
        let (mut expected, mut losses) = (object.checksum.as_ref(), object.losses.clone());
        if !layout.is_exact && kept_etag(entry) != Some(digest) {
            expected.take_if(|it| it.kind == ChecksumType::Composite || checksum.is_none());
            losses.push("the source does not report its part sizes, so they may differ".to_owned());
        }
        // Where MinIO has not computed an MD5 digest, it makes up an ETag that ends in `-1`.
        let is_opaque = object.is_encrypted || !layout.is_exact || count == 1;
        if !self.is_intact(expected, digest, checksum.as_ref(), previous.filter(|_| is_opaque)) {
            return Ok(Step::Abandoned(digest));
        }
        let stored = |Part { summary, id, .. }| {
            (PartSummary { checksum: object.stored_checksum(summary.checksum), ..summary }, id)
        };
        let complete = CompleteUpload {
            at: guard.at.clone(),
            bucket_epoch: context.bucket.row.epoch,
            upload,
            condition: WriteCondition::Always,
            object: ObjectId(self.random()),
            modified_ms: entry.modified_ms,
            parts: parts.into_iter().map(stored).collect(),
            etag: self.etag(object, digest, &mut losses),
            checksums: Vec::from_iter(object.stored_checksum(checksum)),
            token: None,
        };
        self.record_losses(&losses).await?;
        let complete = ImportAction::CompleteUpload(Box::new(complete));
        retry(&context.engine.host, || context.commit(guard, complete.clone(), None)).await?;
        Ok(Step::Done(losses))
    }

    async fn copy_part(
        &self,
        object: &ForeignObject,
        upload: UploadId,
        number: u16,
        offset: u64,
        size: u64,
    ) -> Result<Part> {
        let _permit = self.context.limiter.admit_transfer(size).await;
        let body =
            if size == 0 { stream::empty().boxed() } else { self.open(offset, size).await?.1 };
        let staged = self.stage(object, body, size, number).await?;
        let (id, md5, checksum) = (ObjectId(self.random()), staged.md5, staged.checksum.clone());
        let part = PutPart {
            at: self.guard.at.clone(),
            bucket_epoch: self.context.bucket.row.epoch,
            upload,
            number,
            object: id,
            modified_ms: self.entry.modified_ms,
            etag: Etag { md5: object.stored_md5(md5), parts: 0 },
            checksums: Vec::from_iter(object.stored_checksum(checksum.clone())),
            content: staged.content.clone(),
        };
        self.context.commit(self.guard, ImportAction::Part(Box::new(part)), Some(staged)).await?;
        Ok(Part { summary: PartSummary { number, size, checksum }, id, md5 })
    }

    async fn open(&self, offset: u64, length: u64) -> Result<(ForeignObject, Body)> {
        let Self { context, entry, .. } = *self;
        let range = (length < entry.size).then(|| (offset, offset + length - 1));
        let is_pinned = !bug!("import-reads-the-current-version");
        let read =
            if is_pinned { context.read_exactly(entry) } else { context.read(&entry.key, None) };
        let response = context.origin.source.get(Read { range, ..read }).await;
        let (headers, body) = response.map_err(EngineError::of_read)?;
        let object = ForeignObject::parse(&headers);
        let is_same = !is_pinned || entry.etag.is_empty() || entry.etag == object.etag;
        if !is_same
            || object.offset.unwrap_or(0) != offset
            || object.length.is_some_and(|it| it != length)
        {
            return Err(SourceError::Changed.into());
        }
        Ok((object, context.limiter.pace(body)))
    }

    async fn stage(
        &self,
        object: &ForeignObject,
        body: Body,
        length: u64,
        part: u16,
    ) -> Result<Staged> {
        let cause = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&cause);
        let content = body.map_err(move |error| {
            recorded.get_or_init(|| error);
            Failure::Body(Code::IncompleteBody.into())
        });
        let body = object.body(content.boxed(), length, part, self.random());
        let Context { engine, bucket, .. } = self.context;
        match engine.importer.stage(bucket, body, u64::from(part <= 1)).await {
            Err(Failure::Body(error)) if error.code == Code::IncompleteBody => {
                let short = || SourceError::Truncated(format!("expected {length} bytes"));
                Err(cause.get().cloned().unwrap_or_else(short).into())
            }
            staged => Ok(staged?),
        }
    }

    /// `earlier` is the digest of another transfer, if agreement with that is sufficient.
    fn is_intact(
        &self,
        expected: Option<&Checksum>,
        digest: Etag,
        checksum: Option<&Checksum>,
        earlier: Option<Etag>,
    ) -> bool {
        kept_etag(self.entry) == Some(digest)
            || match expected {
                Some(expected) => checksum == Some(expected),
                None => earlier == Some(digest),
            }
    }

    fn etag(&self, object: &ForeignObject, digest: Etag, losses: &mut Vec<String>) -> Etag {
        kept_etag(self.entry).unwrap_or_else(|| {
            losses.push(ETAG_CHANGED.to_owned());
            Etag { md5: object.stored_md5(digest.md5), ..digest }
        })
    }

    async fn encrypt(&self, object: &mut ForeignObject) -> Result<()> {
        let Context { engine, bucket, settings, .. } = self.context;
        let setting = settings.get(SettingKind::Encryption);
        if object.is_encrypted
            || matches!(setting, Some(BucketSetting::Encryption(it)) if it.default.is_some())
        {
            object
                .encrypt(engine.importer.storage().key_service(), account_of_owner(&bucket.owner))
                .await
                .map_err(Failure::from)?;
        }
        let is_managed = |attribute: &Attribute| matches!(attribute, Attribute::Encryption(it) if matches!(it.scheme, Scheme::Managed));
        match object.kms_key.as_deref().filter(|id| restricts_readers(id)) {
            Some(id) if object.attributes.iter().any(is_managed) => Err(EngineError::Uncopyable(
                format!("its KMS key {id} is not available here; see `ashlar kms create`"),
            )),
            _ => Ok(()),
        }
    }

    async fn attributes(&self, object: &ForeignObject) -> Result<Attributes> {
        let (mut attributes, phase) = (object.attributes.clone(), self.guard.mode.phase);
        if object.has_tags || phase == Phase::Switched {
            attributes.extend(self.context.mutable_attributes(self.entry, phase).await?);
        }
        Ok(attributes.into_iter().chain(self.id.clone()).collect())
    }

    /// Findings about single keys reach the report only from a page that completes.
    async fn record_losses(&self, losses: &[String]) -> Result<()> {
        if losses.is_empty() {
            return Ok(());
        }
        let Context { engine, bucket, .. } = self.context;
        engine.origins.record_losses(bucket, losses).await.map_err(EngineError::Unavailable)
    }

    fn random(&self) -> u128 {
        self.context.engine.host.random.next_u128()
    }
}

/// Whether readers need permission to use this KMS key. They do not in MinIO, whose ids are `arn:aws:kms:NAME`.
fn restricts_readers(key_id: &str) -> bool {
    key_id.strip_prefix("arn:aws:kms:").is_none_or(|name| name.contains(':'))
}
