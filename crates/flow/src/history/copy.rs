//! Restores one key, unless a client has changed it.
//!
//! A restore in place is one command to the range. Otherwise, and before apply version 15, the stored bytes are copied unchanged, together with the wrapped data key. The copy therefore has the original's ETag,
//! checksums and parts, and no encryption key is needed, not even for SSE-C.

use super::restore::Context;
use super::uploads::new_upload_id;
use crate::multipart::{self, Recovery::Restart, Step};
use ashlar_client::{ContentName, Failure, OpenRead};
use ashlar_gateway::migration::Staged;
use ashlar_host::Shutdown;
use ashlar_s3::Upload;
use ashlar_types::access::{Grantee, Permission};
use ashlar_types::feed::{Method, Requester};
use ashlar_types::history::{
    Compare, Difference, KeyState, Past, Point, RestoreKey, Selection, Side,
};
use ashlar_types::identity::account_of_owner;
use ashlar_types::{
    AbortUpload, Attribute, AttributeChange, AttributeKind, Attributes, Bucket, CompleteUpload,
    CreateUpload, Delete, Etag, Generation, KEY_BYTES_MAX, KeyPoint, ObjectAnswer, ObjectId,
    ObjectRecord, Put, PutPart, QueryRefusal, RangeOp, RangeQuery, Refusal, Span, UploadId,
    UploadRecord, WriteCondition, bug,
};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// Bounds the memory of a restore: this many small objects are copied at once, or two large ones.
const SLOTS: u32 = 64;
const SMALL_BYTES_MAX: u64 = 128 << 10;

/// Why a key was not restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("a client has written or deleted this key")]
    Conflict,
    #[error("{0}")]
    Failed(String),
    #[error("the multipart upload of the copy was aborted")]
    Aborted,
    /// The restore continues at this key later.
    #[error(transparent)]
    Transient(anyhow::Error),
    #[error("the restore was stopped")]
    Stopped,
}

impl From<Failure> for KeyError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(Refusal::ConditionFailed | Refusal::NoSuchKey) => Self::Conflict,
            Failure::Refused(Refusal::NoRoom { .. }) => over_quota("bucket"),
            Failure::Refused(Refusal::BucketFenced) => Self::Transient(failure.into()),
            Failure::Refused(Refusal::NoSuchUpload) => Self::Aborted,
            Failure::Refused(_)
            | Failure::Lost { .. }
            | Failure::Corrupt { .. }
            | Failure::Query(
                QueryRefusal::NoSuchKey
                | QueryRefusal::NoSuchVersion
                | QueryRefusal::NoSuchPart
                | QueryRefusal::DeleteMarker { .. }
                | QueryRefusal::SpanOutside { .. },
            ) => Self::Failed(failure.to_string()),
            _ => Self::Transient(failure.into()),
        }
    }
}

impl From<ashlar_s3::Failure> for KeyError {
    fn from(failure: ashlar_s3::Failure) -> Self {
        use ashlar_s3::Failure::{Body, NoSpace, Overloaded, Unavailable, Unknown};
        match failure {
            Body(error) if error.code == ashlar_s3::Code::QuotaExceeded => over_quota("account"),
            NoSpace | Overloaded | Unavailable(_) | Unknown(_) => Self::Transient(failure.into()),
            _ => Self::Failed(failure.to_string()),
        }
    }
}

/// A copy waits for quota. A restore that shares content needs none.
fn over_quota(owner: &str) -> KeyError {
    KeyError::Transient(anyhow::anyhow!(
        "the {owner}'s quota is too small for the restored objects; the restore continues once it is raised"
    ))
}

pub(super) struct Copier<'a> {
    pub(super) context: &'a Context,
    pub(super) bucket: &'a Bucket,
    pub(super) restore_id: u64,
    pub(super) source: Point,
    /// See [`Past::removals`].
    pub(super) removals: &'a AtomicU64,
    pub(super) target: Bucket,
    /// Put before each key in the target.
    pub(super) prefix: &'a str,
    /// The state before a restore in place, if versions can share their content.
    pub(super) undo: Option<Point>,
    pub(super) blocks_public_acls: bool,
    /// Whether the source bucket's ACLs are in force.
    pub(super) has_acls: bool,
    pub(super) principal: &'a str,
    pub(super) stop: &'a Shutdown,
    pub(super) slots: Semaphore,
}

/// A span of a past object, whose extents stay readable.
struct Original {
    read: OpenRead,
    at: KeyPoint,
    object: ObjectAnswer,
    stored: (u64, u64),
}

impl Copier<'_> {
    pub(super) fn slots() -> Semaphore {
        Semaphore::new(SLOTS as usize)
    }

    /// Gives the key its new state if it still has the old one. Succeeds if it already has the new one.
    pub(super) async fn restore_key(&self, difference: &Difference) -> Result<(), KeyError> {
        let Some(undo) = self.undo else {
            return match self.copy_key(difference).boxed().await {
                // The previous root leader aborts all uploads of the restore when it stops.
                Err(KeyError::Aborted) => self.copy_key(difference).boxed().await,
                other => other,
            };
        };
        if self.stop.is_requested() {
            return Err(KeyError::Stopped);
        }
        let mut op = RestoreKey::new(&self.bucket.row, [undo, self.source], difference);
        op.blocks_public_acls = self.blocks_public_acls;
        self.execute(&op.at.clone(), RangeOp::RestoreKey(Box::new(op))).await
    }

    async fn copy_key(&self, difference: &Difference) -> Result<(), KeyError> {
        let Difference { key, old, new, .. } = difference;
        let at = KeyPoint::new(self.target.row.bucket, [self.prefix.as_bytes(), key].concat());
        if at.key.len() > KEY_BYTES_MAX {
            return Err(KeyError::Failed(format!(
                "the key of the copy would exceed {KEY_BYTES_MAX} bytes"
            )));
        }
        let is_large = new.is_some_and(|new| new.size > SMALL_BYTES_MAX);
        let slots = self.slots.acquire_many(if is_large { SLOTS / 2 } else { 1 });
        let _slots =
            self.until_stopped(slots.map(|permit| permit.map_err(|_| KeyError::Stopped))).await?;
        // The condition compares only ETags, and fails only after the content is copied.
        match self.current(&at).await? {
            now if fingerprint(now) == fingerprint(*new) => return Ok(()),
            now if now != *old && !bug!("restore-overwrites-clients") => {
                return Err(mismatch(now, *old));
            }
            _ => {}
        }
        let condition = match old {
            _ if bug!("restore-overwrites-clients") => WriteCondition::Always,
            Some(old) => WriteCondition::Matches(vec![old.etag]),
            None => WriteCondition::Absent,
        };
        let result = match new {
            Some(_) => self.copy(key, &at, condition).await,
            None => self.delete(&at, condition).await,
        };
        match result {
            // The previous root leader may have made the change.
            Err(KeyError::Conflict)
                if fingerprint(self.current(&at).await?) == fingerprint(*new) =>
            {
                Ok(())
            }
            other => other,
        }
    }

    async fn current(&self, at: &KeyPoint) -> Result<Option<KeyState>, Failure> {
        let selection = Selection::Key(String::from_utf8_lossy(&at.key).into_owned());
        let compare = Compare::new(at.bucket, [Side::Empty, Side::Present], selection, Vec::new());
        let page = self.context.client.compare_history(compare).await?;
        Ok(page.differences.first().and_then(|it| it.new))
    }

    async fn delete(&self, at: &KeyPoint, condition: WriteCondition) -> Result<(), KeyError> {
        let (bucket_epoch, deleted_ms) =
            (self.target.row.epoch, self.context.client.write_time_ms());
        let delete = Delete { at: at.clone(), bucket_epoch, condition, deleted_ms, token: None };
        self.execute(at, RangeOp::Delete(delete)).await
    }

    async fn copy(
        &self,
        key: &[u8],
        at: &KeyPoint,
        condition: WriteCondition,
    ) -> Result<(), KeyError> {
        let (read, from) =
            (self.context.client.open_read(), KeyPoint::new(self.bucket.row.bucket, key));
        let query = RangeQuery::Object {
            at: from.clone(),
            bucket_epoch: self.bucket.row.epoch,
            span: Span::All,
        };
        let original = self.look_up(read, from, query).await?;
        self.check_readable(&original.object.attributes)?;
        let (record, attributes) =
            (original.object.record.clone(), self.attributes(&original.object));
        if !record.parts.is_empty() {
            drop(original);
            return self.copy_multipart(key, at, &record, attributes, condition).boxed().await;
        }
        let staged = self.until_stopped(self.stage(original, 1).boxed()).await?;
        let put = Put {
            at: at.clone(),
            bucket_epoch: self.target.row.epoch,
            condition,
            object: self.object_id(),
            modified_ms: self.context.client.write_time_ms(),
            etag: record.etag,
            checksums: record.checksums,
            description: record.description,
            content: staged.content.clone(),
            token: None,
        };
        staged.commit(at.clone(), self.attributed(RangeOp::put(put, attributes))).await?;
        Ok(())
    }

    async fn copy_multipart(
        &self,
        key: &[u8],
        at: &KeyPoint,
        record: &ObjectRecord,
        attributes: Attributes,
        condition: WriteCondition,
    ) -> Result<(), KeyError> {
        let (client, bucket_epoch) = (&self.context.client, self.target.row.epoch);
        let upload = new_upload_id(&self.context.host, self.restore_id);
        let abort = || {
            let abort = RangeOp::AbortUpload(AbortUpload { at: at.clone(), bucket_epoch, upload });
            self.execute(at, abort).inspect_err(|error| {
                tracing::debug!(bucket = %self.target.name, %error, "cannot abort the upload of a restore");
            })
        };
        let opened = UploadRecord {
            generation: Generation(0),
            created_ms: client.write_time_ms(),
            description: record.description.clone(),
            checksum: None,
        };
        let create = CreateUpload { at: at.clone(), bucket_epoch, upload, record: opened };
        if let Err(error) = self.execute(at, RangeOp::create_upload(create, attributes)).await {
            // The outcome may be unknown, so the upload may exist.
            abort().await.unwrap_or_default();
            return Err(error);
        }
        let copy_part = |index: usize| {
            let part = &record.parts[index];
            let copy = self.copy_part(key, at, upload, part.number, index == 0);
            copy.map_ok(move |id| Step::<_, Infallible>::Done((part.clone(), id)))
        };
        let complete = |parts| {
            let complete = CompleteUpload {
                at: at.clone(),
                bucket_epoch,
                upload,
                condition,
                object: self.object_id(),
                modified_ms: client.write_time_ms(),
                parts,
                etag: record.etag,
                checksums: record.checksums.clone(),
                token: None,
            };
            self.execute(at, RangeOp::CompleteUpload(Box::new(complete))).map_ok(Step::Done)
        };
        multipart::copy(Restart, record.parts.len(), 1, copy_part, complete, abort).await.map(drop)
    }

    /// Returns the id of the new content. The first part reserves the object in the account's quota.
    async fn copy_part(
        &self,
        key: &[u8],
        at: &KeyPoint,
        upload: UploadId,
        number: u16,
        is_first: bool,
    ) -> Result<ObjectId, KeyError> {
        let (read, from) =
            (self.context.client.open_read(), KeyPoint::new(self.bucket.row.bucket, key));
        let query = RangeQuery::ObjectSpan {
            at: from.clone(),
            bucket_epoch: self.bucket.row.epoch,
            is_versioned: false,
            version: None,
            span: Span::Part(number),
        };
        let original = self.look_up(read, from, query).await?;
        let staged = self.until_stopped(self.stage(original, is_first.into()).boxed()).await?;
        let object = self.object_id();
        let part = PutPart {
            at: at.clone(),
            bucket_epoch: self.target.row.epoch,
            upload,
            number,
            object,
            modified_ms: self.context.client.write_time_ms(),
            etag: Etag { md5: staged.md5, parts: 0 },
            checksums: Vec::new(),
            content: staged.content.clone(),
        };
        staged.commit(at.clone(), self.attributed(RangeOp::PutPart(Box::new(part)))).await?;
        Ok(object)
    }

    async fn look_up(
        &self,
        read: OpenRead,
        at: KeyPoint,
        query: RangeQuery,
    ) -> Result<Original, KeyError> {
        let past = Past::new(self.source, self.removals.load(Ordering::Relaxed));
        let answer = self.context.client.query(&at, query.at(at.bucket, Some(past))).await?;
        let unexpected = || KeyError::Failed("unexpected answer to a read".to_owned());
        let (object, stored) = answer.into_object_span().ok_or_else(unexpected)?;
        Ok(Original { read, at, object, stored })
    }

    /// Writes the stored bytes again.
    async fn stage(&self, original: Original, objects: u64) -> Result<Staged, KeyError> {
        let Original { read, at, object, stored: (from, to) } = original;
        let name = ContentName::past(at, &object.record);
        let bytes = self.context.client.reader(read, name, object.pieces, from, to);
        let bytes = bytes.map_err(|failure| match failure {
            // One unreadable object must not stop the others.
            Failure::Lost { .. } | Failure::Corrupt { .. } => {
                ashlar_s3::Failure::Internal(failure.to_string())
            }
            _ => ashlar_s3::Failure::Unavailable(failure.to_string()),
        });
        let body = Upload::copied(bytes.boxed(), to - from);
        Ok(self.context.importer.stage(&self.target, body, objects).await?)
    }

    /// A copy in another bucket has no ACL, so it must not reveal an object that the bucket's account cannot read.
    fn check_readable(&self, original: &Attributes) -> Result<(), KeyError> {
        let Some(Attribute::Acl(acl)) = original.get(AttributeKind::Acl) else { return Ok(()) };
        let account = account_of_owner(&self.bucket.owner);
        let grants_read = |(grantee, permission): &(Grantee, Permission)| {
            matches!(grantee, Grantee::Account(id) if id == account)
                && matches!(permission, Permission::Read | Permission::FullControl)
        };
        let drops_acl = self.has_acls && self.target.row.bucket != self.bucket.row.bucket;
        if drops_acl && acl.owner != account && !acl.grants.iter().any(grants_read) {
            let reason =
                "another account owns the object, and its ACL does not grant this one access";
            return Err(KeyError::Failed(reason.to_owned()));
        }
        Ok(())
    }

    /// A copy has no lock, not even the target's default retention (O5).
    fn attributes(&self, original: &ObjectAnswer) -> Attributes {
        use AttributeKind::{Acl, Encryption, StorageClass, Tags};
        let mut attributes =
            original.attributes.clone().select(&[Tags, Acl, StorageClass, Encryption]);
        if self.target.row.bucket != self.bucket.row.bucket {
            attributes.change(AttributeChange::Delete(Acl));
        }
        if self.blocks_public_acls {
            attributes.remove_public_grants();
        }
        attributes
    }

    async fn execute(&self, at: &KeyPoint, op: RangeOp) -> Result<(), KeyError> {
        self.context.client.execute(None, at, self.attributed(op)).await?;
        Ok(())
    }

    fn attributed(&self, op: RangeOp) -> RangeOp {
        let mut requester = Box::<Requester>::default();
        (requester.method, requester.time_ms) = (Method::Copy, self.context.client.write_time_ms());
        self.principal.clone_into(&mut requester.principal);
        RangeOp::Attributed(requester, Box::new(op))
    }

    fn object_id(&self) -> ObjectId {
        ObjectId(self.context.host.random.next_u128())
    }

    async fn until_stopped<T>(
        &self,
        work: impl Future<Output = Result<T, KeyError>>,
    ) -> Result<T, KeyError> {
        tokio::select! {
            biased;
            () = self.stop.requested() => Err(KeyError::Stopped),
            result = work => result,
        }
    }
}

/// Apply version 15 changes half of every fingerprint. If only that half differs, the restore must start again with the
/// new version, whose range command can tell whether a client has changed the key.
fn mismatch(now: Option<KeyState>, old: Option<KeyState>) -> KeyError {
    let stable_part = |state: KeyState| (state.modified_ms, state.copied_fingerprint());
    if now.map(stable_part) == old.map(stable_part) {
        KeyError::Transient(anyhow::anyhow!("the cluster's apply version was raised"))
    } else {
        KeyError::Conflict
    }
}

fn fingerprint(state: Option<KeyState>) -> Option<u128> {
    state.map(KeyState::copied_fingerprint)
}
