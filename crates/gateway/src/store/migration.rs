//! Requests to a bucket that is being migrated, and the writes of the migration itself.

use super::Store;
use crate::cluster::{Cluster, Writer as _};
use crate::failure::translate;
use crate::fairness::ticket;
use crate::migration::{Settler, Stage, Staged};
use crate::upload::Transfer;
use ashlar_s3::storage::ListRequest;
use ashlar_s3::{Failure, Upload};
use ashlar_types::{Bucket, ListEntry, ObjectKey, PageWith, RangeQuery, Refusal, VersionEntry};
use async_trait::async_trait;
use std::sync::Arc;

/// The entries to compare at a time if the first comparison did not fill the page.
const COMPARED_ENTRIES: u32 = 1000;

impl<C: Cluster> Store<C> {
    /// Ranges refuse unsettled keys, so a gateway that has not heard of a migration cannot write to one.
    pub(super) async fn settle_for_write(
        &self,
        bucket: &Bucket,
        key: &ObjectKey,
    ) -> Result<(), Failure> {
        let Some(settler) = self.settler_of(bucket) else { return Ok(()) };
        ticket::end_turn();
        settler.before_write(bucket, key.as_str()).await
    }

    /// Settles the key of a query that its range has refused.
    pub(super) async fn settle_for_read(
        &self,
        bucket: &Bucket,
        key: &[u8],
        query: RangeQuery,
    ) -> Result<(), Failure> {
        let Some(settler) = self.settler.get() else {
            return Err(translate(ashlar_client::Failure::Refused(Refusal::Unsettled)));
        };
        ticket::end_turn();
        if settler.before_read(bucket, &String::from_utf8_lossy(key)).await? {
            return Ok(());
        }
        Err(match query {
            RangeQuery::ObjectSpan { version: Some(_), is_versioned: true, .. }
            | RangeQuery::Version { version: Some(_), .. } => Failure::NoSuchVersion,
            RangeQuery::Upload { .. } => Failure::NoSuchUpload,
            _ => Failure::NoSuchKey,
        })
    }

    /// Runs `scan` until its page lies within the keys that have been compared with the source.
    pub(super) async fn settled_page<
        T: Listed,
        F: Future<Output = Result<PageWith<T>, Failure>>,
    >(
        &self,
        request: ListRequest<'_>,
        scan: impl Fn() -> F,
    ) -> Result<PageWith<T>, Failure> {
        let page = scan().await?;
        if self.settler.get().is_none() {
            return Ok(page);
        }
        // The scan has refreshed a cached bucket that was deleted.
        let bucket = self.bucket_seen(request.bucket).await?;
        let Some(settler) = self.settler_of(&bucket) else { return Ok(page) };
        drop(page);
        ticket::end_turn();
        let mut compared = settler.before_list(&bucket, request, T::IS_VERSION).await?;
        loop {
            let page = scan().await?;
            let Some(end) = compared else { return Ok(page) };
            if page.more && page.entries.last().is_some_and(|(last, _)| last.name() <= &end[..]) {
                return Ok(page);
            }
            let mut rest = request;
            (rest.after, rest.after_version, rest.limit) = (&end, None, COMPARED_ENTRIES);
            compared = settler.before_list(&bucket, rest, T::IS_VERSION).await?;
        }
    }

    fn settler_of(&self, bucket: &Bucket) -> Option<&Arc<dyn Settler>> {
        self.settler.get().filter(|settler| settler.is_migrating(bucket))
    }
}

#[async_trait]
impl<C: Cluster> Stage for Store<C> {
    async fn stage(&self, bucket: &Bucket, body: Upload, objects: u64) -> Result<Staged, Failure> {
        self.stage_in_class(bucket, None, body, objects).await
    }
}

impl<C: Cluster> Store<C> {
    pub(super) async fn stage_in_class(
        &self,
        bucket: &Bucket,
        class: Option<ashlar_types::BucketId>,
        mut body: Upload,
        objects: u64,
    ) -> Result<Staged, Failure> {
        let reserved = self.reserve(bucket, [body.length(), objects]).await?;
        let mut lane = self.md5.body(body.length()).await;
        let (writer, memory) =
            Transfer::run(self, (bucket.row.bucket, class), &mut body, &mut lane).await?;
        let (etag, mut checksums) = super::write::verdict(body, lane).await?;
        let (content, ticket) = writer.finish().await.map_err(translate)?;
        let cluster = Arc::clone(&self.cluster);
        Ok(Staged {
            content,
            md5: etag.md5,
            checksum: checksums.pop(),
            commit: Box::new(move |at, op| {
                Box::pin(async move {
                    let _held = (reserved, memory);
                    cluster.execute(Some(ticket), &at, op).await
                })
            }),
        })
    }
}

/// An entry of a listing.
pub(super) trait Listed {
    const IS_VERSION: bool;
    /// The key or common prefix.
    fn name(&self) -> &[u8];
}

impl Listed for ListEntry {
    const IS_VERSION: bool = false;

    fn name(&self) -> &[u8] {
        let (Self::Key { key, .. } | Self::CommonPrefix(key)) = self;
        key
    }
}

impl Listed for VersionEntry {
    const IS_VERSION: bool = true;

    fn name(&self) -> &[u8] {
        let (Self::Object { key, .. } | Self::Marker { key, .. } | Self::CommonPrefix(key)) = self;
        key
    }
}
