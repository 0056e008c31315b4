//! Reads of objects.

use super::buckets::point;
use super::{Store, unexpected};
use crate::cluster::Cluster;
use crate::failure::translate;
use ashlar_client::ContentName;
use ashlar_s3::storage::{GetRequest, Storage as _};
use ashlar_s3::{Failure, Found, Place};
use ashlar_types::migration::{MigrationAnswer, MigrationQuery};
use ashlar_types::{
    Attributes, Bucket, ForeignId, KeyPoint, ObjectAnswer, ObjectGuard, Piece, RangeAnswer,
    RangeQuery, Span, VersionId, VersionName, Versioning, bug,
};
use futures::StreamExt as _;

impl<C: Cluster> Store<C> {
    pub(super) async fn read(
        &self,
        request: GetRequest<'_>,
    ) -> Result<(Found, Attributes), Failure> {
        let GetRequest { place, version, for_copy, .. } = request;
        if matches!(version, Some(VersionName::Id(_)))
            && self.never_kept_versions(&place.bucket).await?
        {
            return Err(Failure::NoSuchVersion);
        }
        let read = self.cluster.open_read();
        let query = self.query(&place.bucket, place.key.as_str().as_bytes(), |bucket, at| {
            self.read_query(bucket, at, request)
        });
        let (bucket, answer) = match query.await {
            Err(outside @ Failure::SpanOutside { .. }) if bug!("refused-read-stays-open") => {
                let _never_closed = std::mem::ManuallyDrop::new(read);
                return Err(outside);
            }
            answered => answered?,
        };
        let (ObjectAnswer { record, version, pieces, from, to, attributes, .. }, stored) =
            answer.into_object_span().ok_or_else(|| unexpected("a read of an object"))?;
        let at = point(&bucket, &place.key);
        let name = match self.past_of(&place.bucket) {
            Some(_) => ContentName::past(at, &record),
            None => ContentName { at, object: record.object, version },
        };
        let streams = if for_copy { 2 } else { 1 };
        let content = self.bytes(read, name, pieces, stored, streams).await?;
        Ok((Found { record: *record, version, from, to, content }, attributes))
    }

    pub(super) async fn read_attributes(
        &self,
        place: &Place,
        version: Option<VersionName>,
    ) -> Result<(Attributes, ObjectGuard), Failure> {
        let query = self.query(&place.bucket, place.key.as_str().as_bytes(), |bucket, at| {
            self.read_query(bucket, at, GetRequest::new(place, version, Span::Nothing))
        });
        let object =
            query.await?.1.into_object().ok_or_else(|| unexpected("a read of an object"))?;
        let guard = object.guard();
        Ok((object.attributes, guard))
    }

    pub(super) async fn read_foreign_id(
        &self,
        place: &Place,
        version: VersionId,
    ) -> Result<Option<ForeignId>, Failure> {
        let query = self.query(&place.bucket, place.key.as_str().as_bytes(), |_, at| {
            RangeQuery::Migration(MigrationQuery::ForeignId(at, version))
        });
        match query.await?.1 {
            RangeAnswer::Migration(MigrationAnswer::ForeignId(id)) => Ok(id),
            _ => Err(unexpected("a version id lookup")),
        }
    }

    /// The complete record of the current object.
    pub(super) async fn current(&self, place: &Place) -> Result<Found, Failure> {
        let mut request = GetRequest::new(place, None, Span::Nothing);
        request.all_parts = true;
        Ok(self.get(request).await?.0)
    }

    fn read_query(&self, bucket: &Bucket, at: KeyPoint, request: GetRequest<'_>) -> RangeQuery {
        let GetRequest { version, span, all_parts, .. } = request;
        let bucket_epoch = bucket.row.epoch;
        let is_versioned =
            bucket.row.versioning != Versioning::Off || matches!(version, Some(VersionName::Id(_)));
        if !all_parts && self.cluster.reads_spans() {
            RangeQuery::ObjectSpan { at, bucket_epoch, is_versioned, version, span }
        } else if is_versioned {
            RangeQuery::Version { at, bucket_epoch, version, span }
        } else {
            RangeQuery::Object { at, bucket_epoch, span }
        }
    }

    /// The bytes of an answer. Copies hold a fixed share of memory until their last byte. Short reads fit the window that every
    /// connection has.
    async fn bytes(
        &self,
        read: C::Read,
        content: ContentName,
        pieces: Vec<Piece>,
        (from, to): (u64, u64),
        streams: u64,
    ) -> Result<ashlar_s3::Content, Failure> {
        if from == to {
            return Ok(futures::stream::empty().boxed());
        }
        if streams == 1 && to - from > self.admission.window_bytes_min() {
            let reader = self.cluster.object_reader(read, content, pieces, from, to);
            return Ok(crate::download::stream(&self.host, &self.admission, reader, to - from));
        }
        let share = match streams {
            1 => {
                // The response waits for the first bytes, and a slow disk must not delay other requests.
                crate::fairness::ticket::end_turn();
                None
            }
            _ => Some(self.admission.admit_streams(streams, to - from).await?),
        };
        let bytes = self.cluster.reader(read, content, pieces, from, to);
        let held = bytes.map(move |piece| {
            let _held = &share;
            piece.map_err(translate)
        });
        Ok(held.boxed())
    }
}
