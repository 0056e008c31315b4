//! Lets a gateway serve while the root has no quorum: fetches ahead of need, and confirms buckets with their ranges.

use super::buckets::{PAGE_BUCKETS, REFRESH_WAIT};
use crate::state::bucket_cache::CACHED_MAX;
use crate::{Client, Failure};
use ashlar_types::{Bucket, BucketName, KeyPoint, QueryRefusal, RangeQuery, Span};
use std::sync::atomic::Ordering;

/// The position of [`Client::preload`] in the list of buckets.
#[derive(Debug, Default)]
pub struct PreloadCursor {
    after: Option<String>,
    listed: usize,
}

impl Client {
    /// Opens a session if there is none, and caches the next page of buckets and their ranges. Returns the cached buckets of that
    /// page. The cursor starts over at the end of the list, or when it has passed as many buckets as the cache holds.
    pub async fn preload(&self, cursor: &mut PreloadCursor) -> Result<Vec<Bucket>, Failure> {
        let (inner, clock) = (&self.0, &self.0.host.clock);
        let asked = clock.now();
        let page = inner.local_bucket_page(cursor.after.clone()).await?;
        // After the read: writes wait while a session is being opened, so do not try it without a root.
        inner.session().await?;
        let last = page.get(PAGE_BUCKETS as usize - 1).map(|last| last.name.as_str().to_owned());
        let listed = cursor.listed + page.len();
        let cached = inner.buckets.preload(page, (cursor.after.as_deref(), last.as_deref()), asked);
        for bucket in &cached {
            let start = KeyPoint::new(bucket.row.bucket, []);
            let range = inner.range_at(&start, clock.now() + inner.config.patience).await;
            range.map_err(Failure::unavailable)?;
        }
        *cursor = match last {
            Some(_) if listed < CACHED_MAX => PreloadCursor { after: last, listed },
            _ => PreloadCursor::default(),
        };
        Ok(cached)
    }

    /// Like [`Client::bucket_now`], but only the bucket's existence is current: its versioning state may be out of date.
    ///
    /// If the root is slow, the bucket's first range is asked too. A deletion fences every range before the root frees the name, so
    /// a range that still serves the bucket proves that it exists (C11).
    pub async fn existing_bucket(&self, name: &BucketName) -> Result<Option<Bucket>, Failure> {
        tokio::select! {
            biased;
            found = Box::pin(self.bucket_now(name)) => found,
            Some(bucket) = Box::pin(self.confirm_with_range(name)) => Ok(Some(bucket)),
        }
    }

    async fn confirm_with_range(&self, name: &BucketName) -> Option<Bucket> {
        if !self.0.root_is_down.load(Ordering::Relaxed) {
            self.0.host.clock.sleep(REFRESH_WAIT).await;
        }
        let bucket = self.0.buckets.recall_expired(name)?;
        // No object has the empty key, but the range checks the bucket first.
        let (at, bucket_epoch) = (KeyPoint::new(bucket.row.bucket, []), bucket.row.epoch);
        let query = RangeQuery::Object { at: at.clone(), bucket_epoch, span: Span::Nothing };
        let answer = self.query(&at, query).await;
        matches!(answer, Err(Failure::Query(QueryRefusal::NoSuchKey))).then_some(bucket)
    }
}
