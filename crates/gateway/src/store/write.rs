//! Writes of objects and parts.
//!
//! A PUT reads the body, hands each piece to the writer (which encodes and sends it) and to the MD5 lanes, asks the body
//! for its verdict, and only then finishes the shards and proposes the one command that makes the object visible (C1,
//! C10). Whatever fails before drops the writer, and so nothing is left.

use super::buckets::{TRIES_MAX, point};
use super::{Store, unexpected};
use crate::cluster::{Cluster, Writer as _};
use crate::failure::{is_stale_bucket, translate};
use crate::md5_lanes::BodyMd5;
use crate::upload::Transfer;
use ashlar_s3::storage::{PartsRequest, PutPartRequest, PutRequest, Storage as _};
use ashlar_s3::{Failure, Found, Parts, Place, Upload, Written};
use ashlar_types::{
    Applied, Bucket, BucketId, Checksum, Content, Etag, KeyPoint, ObjectRecord, PartRecord, Put,
    PutPart, RangeOp, RequestToken, UploadId, WriteCondition, WriteResult, bug,
};

/// By what a write shows that was done before, and whose answer was lost.
#[derive(Clone, Copy)]
enum Trace {
    /// The object says which request wrote it.
    Object(RequestToken),
    /// A part does not. But where the upload has the same bytes under this number, nothing else would come of it.
    Part(UploadId, u16),
}

/// A body whose shards are stored, and what is known of it.
struct Stored {
    content: Content,
    /// The declared size of the plaintext.
    size: u64,
    etag: Etag,
    checksums: Vec<Checksum>,
}

impl<C: Cluster> Store<C> {
    pub(super) async fn write_object(
        &self,
        request: PutRequest<'_>,
        body: Upload,
    ) -> Result<Written, Failure> {
        let PutRequest { place, mut condition, description, attributes, token, .. } = request;
        if condition == WriteCondition::Absent
            && bug!("judged-before-the-proposal")
            && matches!(self.current(place).await, Err(Failure::NoSuchKey))
        {
            condition = WriteCondition::Always;
        }
        let object = self.object_id();
        let (trace, class) =
            (token.map(Trace::Object), BucketId::of_class(attributes.storage_class()));
        let write = self.write(place, class, trace, body, |bucket, at, stored| {
            let op = Put {
                at,
                bucket_epoch: bucket.row.epoch,
                condition: condition.clone(),
                object,
                modified_ms: self.write_time_ms(),
                etag: stored.etag,
                checksums: stored.checksums.clone(),
                description: description.clone(),
                content: stored.content.clone(),
                token,
            };
            RangeOp::put(op, attributes.clone())
        });
        Box::pin(write).await
    }

    pub(super) async fn write_part(
        &self,
        request: PutPartRequest<'_>,
        body: Upload,
    ) -> Result<Written, Failure> {
        let PutPartRequest { place, upload, number, class, .. } = request;
        let object = self.object_id();
        let trace = Some(Trace::Part(upload, number));
        let write = self.write(place, class, trace, body, |bucket, at, stored| {
            RangeOp::PutPart(Box::new(PutPart {
                at,
                bucket_epoch: bucket.row.epoch,
                upload,
                number,
                object,
                modified_ms: self.write_time_ms(),
                etag: stored.etag,
                checksums: stored.checksums.clone(),
                content: stored.content.clone(),
            }))
        });
        Box::pin(write).await
    }

    /// Stores a body and proposes the command that names it. `trace`: where this very write may have left something before.
    async fn write(
        &self,
        place: &Place,
        class: Option<BucketId>,
        trace: Option<Trace>,
        mut body: Upload,
        op: impl Fn(&Bucket, KeyPoint, &Stored) -> RangeOp,
    ) -> Result<Written, Failure> {
        let mut bucket = self.bucket_seen(&place.bucket).await?;
        self.settle_for_write(&bucket, &place.key).await?;
        let mut lane = self.md5.body(body.length()).await;
        let objects = u64::from(!matches!(trace, Some(Trace::Part(..))));
        let _reserved = match (self.reserve(&bucket, [body.length(), objects]).await, trace) {
            (Err(refusal), Some(trace)) => {
                return self.recall(place, trace, body, lane, refusal).await;
            }
            (reserved, _) => reserved?,
        };
        let sent = Transfer::run(self, (bucket.row.bucket, class), &mut body, &mut lane).await;
        let (writer, _memory) = match (sent, trace) {
            (Err(Failure::NoSpace), Some(trace)) => {
                return self.recall(place, trace, body, lane, Failure::NoSpace).await;
            }
            (sent, _) => sent?,
        };
        let size = body.length();
        let (etag, checksums) = verdict(body, lane).await?;
        let (content, mut ticket) = writer.finish().await.map_err(translate)?;
        let stored = Stored { content, size, etag, checksums };
        for _ in 1..TRIES_MAX {
            let at = point(&bucket, &place.key);
            let command = self.attributed(op(&bucket, at.clone(), &stored));
            match self.cluster.execute(Some(ticket), &at, command).await {
                Err(failure) if is_stale_bucket(&failure) => {
                    bucket = self.bucket_now(&place.bucket).await?;
                    // the extents belonged to the refused command; bytes that lie inline are still here
                    if !stored.content.extents.is_empty() {
                        return Err(Failure::Unavailable(
                            "the bucket was recreated during the upload; retry the request".into(),
                        ));
                    }
                    ticket = self.inline_ticket(&bucket).await?;
                }
                other => {
                    let done = other.map_err(translate);
                    return self.judged(place, trace, &stored, done).await;
                }
            }
        }
        Err(Failure::BucketBusy)
    }

    /// Answers a write whose command was judged. Where versions are kept, one that finds no room in the quota may have taken that room
    /// itself before; and then it gets its success again (C7).
    async fn judged(
        &self,
        place: &Place,
        trace: Option<Trace>,
        stored: &Stored,
        done: Result<Applied, Failure>,
    ) -> Result<Written, Failure> {
        match (done, trace) {
            (Err(Failure::QuotaExceeded), Some(trace)) => {
                let left = self.left_by(place, trace, stored.size).await?;
                let is_its = |left: &Written| has_same_bytes(left, stored.etag, &stored.checksums);
                left.filter(is_its).ok_or(Failure::QuotaExceeded)
            }
            (done, _) => self.written(done?),
        }
    }

    /// Answers a write for which there is no room. Where it was done before, the answer to that was lost, and it gets its
    /// success again (C7). Only where it may have been is the rest of the body read: the MD5 says whether it is the same.
    async fn recall(
        &self,
        place: &Place,
        trace: Trace,
        mut body: Upload,
        mut lane: BodyMd5,
        refusal: Failure,
    ) -> Result<Written, Failure> {
        let left = self.left_by(place, trace, body.length()).await?;
        let Some(left) = left else { return Err(refusal) };
        while let Some(bytes) = body.next().await? {
            lane.update(&bytes).await;
        }
        let (etag, checksums) = verdict(body, lane).await?;
        if has_same_bytes(&left, etag, &checksums) { Ok(left) } else { Err(refusal) }
    }

    /// What a write of so many bytes may have left before: it has, if ETag and checksums are the same.
    async fn left_by(
        &self,
        place: &Place,
        trace: Trace,
        length: u64,
    ) -> Result<Option<Written>, Failure> {
        match trace {
            Trace::Object(token) => {
                let found = match self.current(place).await {
                    Err(Failure::NoSuchKey | Failure::DeleteMarker { .. }) => return Ok(None),
                    found => found?,
                };
                let Found { record, version, .. } = found;
                let is_its = record.token == Some(token) && record.size == length;
                let ObjectRecord { etag, modified_ms, checksums, .. } = record;
                Ok(is_its.then_some(Written { etag, modified_ms, checksums, version }))
            }
            Trace::Part(upload, number) => {
                let from = number.saturating_sub(1);
                let (Parts { parts, .. }, _) =
                    self.parts(PartsRequest::new(place, upload, from, 1)).await?;
                let is_its = |part: &PartRecord| (part.number, part.size) == (number, length);
                let written = |part: PartRecord| {
                    let PartRecord { etag, modified_ms, checksums, .. } = part;
                    Written { etag, modified_ms, checksums, version: None }
                };
                Ok(parts.into_iter().find(is_its).map(written))
            }
        }
    }

    /// A ticket for inline content. The bytes are not written again, because the inline limit may have dropped.
    async fn inline_ticket(&self, bucket: &Bucket) -> Result<C::Ticket, Failure> {
        let writer = self.cluster.writer(bucket.row.bucket, 0).await.map_err(translate)?;
        writer.finish().await.map(|(_, ticket)| ticket).map_err(translate)
    }

    pub(super) fn written(&self, applied: Applied) -> Result<Written, Failure> {
        let WriteResult { etag, modified_ms, checksums, version } =
            applied.into_write().ok_or_else(|| unexpected("a write"))?;
        Ok(Written { etag, modified_ms, checksums, version })
    }
}

/// The verdict over a body that was read to its end, and what is kept of it.
pub(super) async fn verdict(body: Upload, lane: BodyMd5) -> Result<(Etag, Vec<Checksum>), Failure> {
    let md5 = lane.finish().await;
    let md5 = md5.ok_or_else(|| Failure::Internal("the MD5 task failed".into()))?;
    Ok((body.etag(md5), body.finish(md5)?))
}

/// Whether what is there has these bytes, and says the same of them.
fn has_same_bytes(written: &Written, etag: Etag, checksums: &[Checksum]) -> bool {
    // An older gateway stores no default checksum, which comes last.
    written.etag == etag && checksums.starts_with(&written.checksums)
}
