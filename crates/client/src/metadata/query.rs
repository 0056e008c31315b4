//! Sends a read to the range that currently holds a key. Retries after the range's interval, the
//! bucket's epoch or its snapshots have changed.

use crate::cluster::call::{Attempt, Target, Verb};
use crate::cluster::deadline::note_progress;
use crate::cluster::inner::Inner;
use crate::{Client, Failure};
use ashlar_types::history::HistoryQuery;
use ashlar_types::migration::MigrationAnswer;
use ashlar_types::{
    Epoch, KeyPoint, QueryRefusal, RangeAnswer, RangeDescriptor, RangeQuery, Refusal, bug, decode,
    encode,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;

/// The most times that one read is retried after a change of the bucket.
const BUCKET_RETRIES_MAX: u32 = 4;

impl Inner {
    /// Reads from the range that holds `at`, and also returns that range's descriptor.
    pub(crate) fn query<'a>(
        &'a self,
        at: &'a KeyPoint,
        mut query: RangeQuery,
    ) -> BoxFuture<'a, Result<(RangeAnswer, Arc<RangeDescriptor>), Failure>> {
        Box::pin(async move {
            let mut attempt = Attempt::new(self);
            let mut bucket_retries = 0;
            loop {
                let sent = self.host.clock.now();
                let body = Bytes::from(encode(&query));
                let answered = self.call(Target::At(at), Verb::Query, body, &mut attempt).await;
                if answered.is_err()
                    && matches!(
                        query,
                        RangeQuery::Object { .. }
                            | RangeQuery::ObjectSpan { .. }
                            | RangeQuery::Version { .. }
                    )
                    && bug!("unanswered-is-no-such-key")
                {
                    return Err(Failure::Query(QueryRefusal::NoSuchKey));
                }
                let answered =
                    answered.map_err(|unanswered| Failure::unavailable(unanswered.to_string()))?;
                // A read has no effect, so its outcome is never unknown.
                attempt.maybe_received = false;
                let refusal = match decode::<RangeAnswer>(&answered.body)? {
                    RangeAnswer::Refused(refusal) => refusal,
                    RangeAnswer::Migration(MigrationAnswer::Unsettled) => {
                        return Err(Failure::Refused(Refusal::Unsettled));
                    }
                    answer => {
                        let range =
                            answered.range.ok_or_else(|| Failure::other_answer("a read"))?;
                        note_progress();
                        return Ok((answer, range));
                    }
                };
                match refusal {
                    QueryRefusal::BucketEpoch { known } if bucket_retries < BUCKET_RETRIES_MAX => {
                        bucket_retries += 1;
                        let agreed = self.reconcile_bucket(at, known).await;
                        match agreed.map_err(|failure| attempt.give_up(failure.to_string()))? {
                            Some(epoch) => set_bucket_epoch(&mut query, epoch),
                            None => return Err(Failure::Query(QueryRefusal::BucketFenced)),
                        }
                    }
                    QueryRefusal::SnapshotsChanged if bucket_retries < BUCKET_RETRIES_MAX => {
                        bucket_retries += 1;
                        Box::pin(self.confirm_snapshots(at.bucket, &mut query)).await?;
                    }
                    QueryRefusal::OutsideRange => self.follow_range(sent, &mut attempt).await?,
                    other => return Err(Failure::Query(other)),
                }
            }
        })
    }
}

impl Client {
    /// Reads from the range that holds `at`. The read sees every write that was acknowledged before
    /// it began (C2).
    pub async fn query(&self, at: &KeyPoint, query: RangeQuery) -> Result<RangeAnswer, Failure> {
        self.0.query(at, query).await.map(|(answer, _)| answer)
    }
}

fn set_bucket_epoch(query: &mut RangeQuery, epoch: Epoch) {
    match query {
        RangeQuery::Object { bucket_epoch, .. }
        | RangeQuery::ObjectSpan { bucket_epoch, .. }
        | RangeQuery::Version { bucket_epoch, .. }
        | RangeQuery::ListUploads { bucket_epoch, .. } => *bucket_epoch = epoch,
        RangeQuery::List(list) => list.bucket_epoch = epoch,
        RangeQuery::ListWith(list) => list.keys.bucket_epoch = epoch,
        RangeQuery::ListVersions(list) => list.bucket_epoch = epoch,
        RangeQuery::Search(search) => search.bucket_epoch = epoch,
        RangeQuery::History(HistoryQuery::Read(_, _, query) | HistoryQuery::List(_, _, query)) => {
            set_bucket_epoch(query, epoch);
        }
        RangeQuery::Pieces { .. }
        | RangeQuery::History(_)
        | RangeQuery::VersionPieces { .. }
        | RangeQuery::Upload { .. }
        | RangeQuery::Collectable { .. }
        | RangeQuery::AreCollectable { .. }
        | RangeQuery::Missing { .. }
        | RangeQuery::Usage { .. }
        | RangeQuery::SavedBytes(_)
        | RangeQuery::Share { .. }
        | RangeQuery::SplitState
        | RangeQuery::Middle
        | RangeQuery::Transfer
        | RangeQuery::StorageClasses(_)
        | RangeQuery::Summary(_)
        | RangeQuery::Cursor(_)
        | RangeQuery::Migration(_)
        | RangeQuery::Feed(_)
        | RangeQuery::Replication(_)
        | RangeQuery::MergeState
        | RangeQuery::Inventory { .. } => {}
    }
}
