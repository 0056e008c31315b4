//! PutReplicas: stores the versions and tombstones that another cluster sends.

mod checks;

use super::Handler;
use crate::protocol::error::{Code, S3Error, S3Result};
use crate::protocol::request::parse_key;
use crate::protocol::response::Answer;
use crate::replica::frame::{BATCH_BYTES_MAX, open_frame, split_frame};
use crate::replica::{Action, Message, Reply, Response};
use crate::storage::failure::done;
use crate::storage::keys::ObjectKeys;
use crate::storage::upload::{OBJECT_BYTES_MAX, Upload};
use crate::storage::{
    AbortRequest, CreateUploadRequest, Failure, ListRequest, PartsRequest, Place, PutPartRequest,
    ReplicaData, ReplicaRequest,
};
use ashlar_types::encryption::stored_length;
use ashlar_types::replication::{ENTRIES_MAX, ReplicaChange, ReplicaVersion, Stamps};
use ashlar_types::{
    Attribute, AttributeChange, AttributeKind, Attributes, BucketId, BucketSetting, Description,
    Generation, PAGE_ENTRIES_MAX, PartRecord, PartSummary, SettingKind, UploadEntry, UploadId,
    UploadRecord,
};
use checks::{Needs, validate};
use futures::{StreamExt as _, stream};
use std::sync::Arc;

/// Enough to fill a batch of each range's log.
const MESSAGES_AT_ONCE: usize = 128;
/// How many open uploads of a key are searched for one to resume.
const RESUMABLE_MAX: u32 = 100;

/// One message with its context.
struct Delivery<'h, 'a> {
    handler: &'h Handler<'a>,
    place: Place,
    source: BucketId,
    resync_ms: u64,
}

impl Handler<'_> {
    pub(crate) async fn put_replicas(&self, body: Upload) -> S3Result<Answer> {
        let source = self.linked_source()?;
        let replies = match body.length() {
            ..=BATCH_BYTES_MAX => self.receive_batch(source, body).await?,
            _ => vec![self.receive_stream(source, body).await?],
        };
        Ok(Response::Replies(replies).into_answer())
    }

    async fn receive_batch(&self, source: BucketId, body: Upload) -> S3Result<Vec<Reply>> {
        let (mut batch, _share) = body.xml(self.storage).await?;
        let mut receiving = Vec::new();
        while !batch.is_empty() {
            if receiving.len() == ENTRIES_MAX {
                let message = format!("a request has at most {ENTRIES_MAX} replicas");
                return Err(S3Error::new(Code::InvalidRequest, message));
            }
            let (message, content) = split_frame(&mut batch)?;
            let length = content.len() as u64;
            let message = validate(&message.action, length, self.authorizer.is_site_transfer())
                .map(|()| message);
            let body = Upload::copied(stream::iter([Ok(content)]).boxed(), length).held();
            receiving.push((message, body));
        }
        let receiving: Vec<_> = receiving
            .into_iter()
            .map(|(message, body)| self.reply(source, message, body))
            .collect();
        Ok(stream::iter(receiving).buffered(MESSAGES_AT_ONCE).collect().await)
    }

    async fn receive_stream(&self, source: BucketId, body: Upload) -> S3Result<Reply> {
        let (message, length, content) = open_frame(body).await?;
        super::objects::check_size(
            length.saturating_sub(stored_length(OBJECT_BYTES_MAX) - OBJECT_BYTES_MAX),
        )?;
        validate(&message.action, length, self.authorizer.is_site_transfer())?;
        let (authorizer, needs) = (Arc::clone(&self.authorizer), Needs::of(&message.action));
        let key = parse_key(&message.key)?;
        // The policies may have changed while the content arrived.
        let confirmation = stream::once(async move { needs.require(&authorizer, &key) })
            .flat_map(|result| stream::iter(result.err().map(|error| Err(Failure::from(error)))));
        let body = Upload::copied(content.chain(confirmation).boxed(), length);
        Ok(self.reply(source, Ok(message), body).await)
    }

    async fn reply(&self, source: BucketId, message: S3Result<Message>, body: Upload) -> Reply {
        let receiving = async {
            let Message { key, resync_ms, action } = message?;
            let place = Place { bucket: self.bucket()?.clone(), key: parse_key(&key)? };
            Needs::of(&action).require(&self.authorizer, &place.key)?;
            Delivery { handler: self, place, source, resync_ms }.run(action, body).await
        };
        Box::pin(receiving).await.unwrap_or_else(|error: S3Error| {
            let text = format!("{}: {}", error.code.as_str(), error.message);
            let may_pass = error.code.status().is_server_error()
                || matches!(
                    error.code,
                    Code::NoSuchUpload
                        | Code::OperationAborted
                        | Code::IncompleteBody
                        | Code::BadDigest
                );
            if may_pass { Reply::Failed(text) } else { Reply::Refused(text) }
        })
    }
}

impl Delivery<'_, '_> {
    async fn run(&self, action: Action, mut body: Upload) -> S3Result<Reply> {
        let (handler, place) = (self.handler, &self.place);
        match action {
            Action::Remove(tombstone) => {
                self.merge(ReplicaChange::Tombstone(tombstone), None).await
            }
            Action::RemoveBypassed(tombstone, bypass) => {
                // The sender has tried `Remove` first, and does so again at each retry.
                Needs::bypass(Attributes::default()).require(&handler.authorizer, &place.key)?;
                self.merge(ReplicaChange::Bypassed(tombstone, bypass), None).await
            }
            Action::Describe(version) => {
                self.check_locks(&version)?;
                self.merge_version(version, None).await
            }
            Action::Object(mut version) => {
                let keys = handler.new_replica_keys(&mut version.attributes).await?;
                handler.encrypt(&mut body, keys.as_ref(), None);
                self.add_object(version, keys.as_ref(), ReplicaData::Body(Box::new(body))).await
            }
            Action::Begin(version) => Box::pin(self.begin(version)).await,
            Action::Part(upload, number, checksum) => {
                let attributes = self.staged(upload).await?;
                let keys = handler.staged_keys(&attributes).await?;
                handler.encrypt(&mut body, keys.as_ref(), Some((upload, number)));
                body.declare(checksum);
                done(
                    handler
                        .storage
                        .put_part(
                            PutPartRequest::new(place, upload, number).in_class_of(&attributes),
                            body,
                        )
                        .await,
                )?;
                Ok(Reply::Done)
            }
            Action::Complete(upload, version) => {
                let keys = handler.staged_keys(&self.staged(upload).await?).await?;
                let summary = |PartRecord { number, size, object, mut checksums, .. }| {
                    (PartSummary { number, size, checksum: checksums.pop() }, object)
                };
                let parts = self.parts(upload).await?.into_iter().map(summary).collect();
                self.add_object(version, keys.as_ref(), ReplicaData::Parts(upload, parts)).await
            }
            Action::Abort(upload) => {
                self.staged(upload).await?;
                done(handler.storage.abort_upload(AbortRequest::new(place, upload)).await)?;
                Ok(Reply::Done)
            }
        }
    }

    async fn merge(&self, change: ReplicaChange, data: Option<ReplicaData>) -> S3Result<Reply> {
        let Self { handler, place, source, resync_ms } = self;
        let request =
            ReplicaRequest { place, source: *source, resync_ms: *resync_ms, change, data };
        let is_merged = done(handler.storage.put_replica(request).await)?;
        Ok(if is_merged { Reply::Done } else { Reply::ContentNeeded })
    }

    /// If a lock refuses the version of a two-way source, repeats the merge with a governance bypass.
    ///
    /// Apply decides whether one is needed, because the stored retention can change until then.
    async fn merge_version(
        &self,
        mut version: ReplicaVersion,
        data: Option<ReplicaData>,
    ) -> S3Result<Reply> {
        let handler = self.handler;
        let is_pair =
            handler.replicates_back(self.source) && !handler.authorizer.is_site_transfer();
        let refusal = match self.merge(ReplicaChange::Version(version.clone(), None), data).await {
            Err(error) if is_pair && matches!(error.code, Code::AccessDenied) => error,
            result => return result,
        };
        // The refusal may instead come from a policy that changed while the content arrived.
        Needs::of(&Action::Describe(version.clone()))
            .require(&handler.authorizer, &self.place.key)?;
        Needs::bypass(version.attributes.clone()).require(&handler.authorizer, &self.place.key)?;
        // Tells apply that the bypass is authorised. `validate` refuses this stamp from the sender, and it is not stored.
        version.attributes.change(AttributeChange::Put(Attribute::AclStamp(Generation(0))));
        match self.merge(ReplicaChange::Version(version, None), None).await {
            Ok(Reply::Done) => Ok(Reply::Done),
            _ => Err(refusal),
        }
    }

    fn check_locks(&self, version: &ReplicaVersion) -> S3Result<()> {
        let has = |kind| version.attributes.get(kind).is_some();
        if (has(AttributeKind::Retention) || has(AttributeKind::LegalHold))
            && !self.handler.has_object_lock()
        {
            let message = "the version has a lock, so the destination needs object lock";
            return Err(S3Error::new(Code::InvalidBucketState, message));
        }
        Ok(())
    }

    async fn add_object(
        &self,
        mut version: ReplicaVersion,
        keys: Option<&ObjectKeys>,
        data: ReplicaData,
    ) -> S3Result<Reply> {
        self.check_locks(&version)?;
        if let Some(&BucketSetting::ObjectLock(Some(default))) =
            self.handler.setting(SettingKind::ObjectLock)
            && version.attributes.get(AttributeKind::Retention).is_none()
            && !self.handler.authorizer.is_site_transfer()
        {
            version.attributes.change(AttributeChange::Put(Attribute::DefaultRetention(default)));
        }
        let concealer = keys.and_then(|keys| self.handler.concealer(keys, None));
        if let Some((concealer, object)) = concealer.zip(version.object.as_mut()) {
            object.checksums.iter_mut().for_each(|checksum| concealer.seal(checksum));
        }
        self.merge_version(version, Some(data)).await
    }

    async fn begin(&self, version: ReplicaVersion) -> S3Result<Reply> {
        let (storage, place) = (self.handler.storage, &self.place);
        let mut list = ListRequest::new(&place.bucket, RESUMABLE_MAX);
        (list.prefix, list.kinds) = (place.key.as_str(), &[AttributeKind::Stamps]);
        for (entry, attributes) in done(storage.list_uploads(list).await)?.entries {
            if let UploadEntry::Upload { key, upload, .. } = entry
                && key == place.key.as_str().as_bytes()
                && attributes.stamps().replica_of == Some(version.position)
            {
                let numbers = self.parts(upload).await?.into_iter().map(|part| part.number);
                return Ok(Reply::Staged(upload, numbers.collect()));
            }
        }
        let record = UploadRecord {
            generation: Generation(0),
            created_ms: 0,
            description: Description::default(),
            checksum: None,
        };
        let (mut request, mut stamps) =
            (CreateUploadRequest::new(place, record), Stamps::default());
        stamps.replica_of = Some(version.position);
        request.attributes = version.attributes.select(&[AttributeKind::Encryption]);
        request.attributes.change(AttributeChange::Put(Attribute::Stamps(stamps)));
        self.handler.new_replica_keys(&mut request.attributes).await?;
        Ok(Reply::Staged(done(storage.create_upload(request).await)?, Vec::new()))
    }

    /// The attributes of an upload that [`Action::Begin`] has created. A client's upload counts as missing.
    async fn staged(&self, upload: UploadId) -> S3Result<Attributes> {
        let request = PartsRequest::new(&self.place, upload, 0, 1);
        let (open, attributes) = done(self.handler.storage.parts(request).await)?;
        let is_staged = open.completed.is_none() && attributes.stamps().replica_of.is_some();
        is_staged.then_some(attributes).ok_or_else(|| Code::NoSuchUpload.into())
    }

    async fn parts(&self, upload: UploadId) -> S3Result<Vec<PartRecord>> {
        let mut parts = Vec::<PartRecord>::new();
        loop {
            let after = parts.last().map_or(0, |part| part.number);
            let request = PartsRequest::new(&self.place, upload, after, PAGE_ENTRIES_MAX);
            let (page, _) = done(self.handler.storage.parts(request).await)?;
            parts.extend(page.parts);
            if !page.more {
                return Ok(parts);
            }
        }
    }
}
