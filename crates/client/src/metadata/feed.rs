//! Reads the change feed of a bucket from all its ranges. `docs/internals/change-feed.md` describes the protocol.

use super::fan_out::keys_of;
use crate::{Client, Failure};
use ashlar_types::feed::{
    BadCursor, FeedAnswer, FeedCursor, FeedOp, FeedPage, FeedQuery, FeedRequest, FeedStart,
    PAGE_EVENTS_MAX, Position, RangeEvents, Segment, WAIT_MAX,
};
use ashlar_types::{
    Bucket, BucketId, FEED_VERSIONS, KeyPoint, RangeAnswer, RangeOp, RangeQuery, Refusal,
};
use futures::future::join_all;
use std::time::Duration;

/// The most ranges that one reader queries at once.
const WINDOW_RANGES: usize = 16;
/// The pause between the polls of a waiting reader doubles within these bounds, for each window of ranges.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(400);
const GAP: Failure = Failure::Refused(Refusal::FeedGap);

impl Client {
    /// Reads the next events of a bucket. The caller checks that it has a feed setting, unless the request is temporary.
    ///
    /// Fails with [`Refusal::FeedGap`] if any event after the cursor is missing.
    pub async fn read_feed(
        &self,
        bucket: &Bucket,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        let (id, clock) = (bucket.row.bucket, &self.0.host.clock);
        self.0.await_versions(FEED_VERSIONS).await?;
        if request.is_temporary && !self.0.feeds.renewed.contains(id, clock.now()) {
            self.enable_feed(bucket).await.map_err(as_failed_read)?;
        }
        let (prefix, position) = match &request.start {
            FeedStart::After(cursor) if cursor.bucket() != id => return Err(GAP),
            FeedStart::After(cursor) => return self.await_events(cursor.clone(), request).await,
            FeedStart::Oldest(prefix) => (prefix, Position::Oldest),
            FeedStart::Latest(prefix) => (prefix, Position::Latest),
        };
        let read = || async move {
            self.await_events(self.open_cursor(id, prefix, position).await?, request).await
        };
        match read().await {
            // A fan-out was interrupted, a recovery dropped the feed, or a trim overtook the new cursor.
            Err(Failure::Refused(Refusal::FeedGap)) => {
                self.enable_feed(bucket).await.map_err(as_failed_read)?;
                read().await
            }
            other => other,
        }
    }

    /// Once this returns, every range records the bucket's changes.
    pub(crate) async fn enable_feed(&self, bucket: &Bucket) -> Result<(), Failure> {
        let (id, began) = (bucket.row.bucket, self.0.host.clock.now());
        let op = FeedOp::Enable { bucket: bucket.row.clone(), name: bucket.name.clone() };
        self.0.execute_everywhere(&keys_of(id), |_| RangeOp::Feed(op.clone())).await?;
        self.0.feeds.renewed.insert(id, began);
        Ok(())
    }

    /// A cursor with one segment for each range.
    async fn open_cursor(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        position: Position,
    ) -> Result<FeedCursor, Failure> {
        let (mut segments, mut next) = (Vec::new(), Some(prefix.to_vec()));
        while let Some(start) = next {
            let read = self.range_events(bucket, &start, prefix, position, 0).await?;
            segments.push(Segment { start, position: read.position });
            next = read.end;
        }
        FeedCursor::new(bucket, segments, 0).map_err(bad_boundaries)
    }

    async fn await_events(
        &self,
        mut cursor: FeedCursor,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        let host = &self.0.host;
        let (began, wait, mut pause) = (host.clock.now(), request.wait.min(WAIT_MAX), POLL_MIN);
        loop {
            let page = self.next_page(&cursor, request.limit.clamp(1, PAGE_EVENTS_MAX)).await?;
            let left = wait.saturating_sub(host.clock.now() - began);
            if !page.events.is_empty() || left.is_zero() || host.shutdown.is_requested() {
                return Ok(page);
            }
            cursor = page.cursor;
            if !page.more {
                let windows = cursor.segments().len().div_ceil(WINDOW_RANGES);
                let scaled = pause.saturating_mul(u32::try_from(windows).unwrap_or(u32::MAX));
                host.clock.sleep(scaled.min(left)).await;
                pause = (pause * 2).min(POLL_MAX);
            }
        }
    }

    /// Reads each segment once, until the page is full. An unavailable range does not withhold the events of the others.
    async fn next_page(&self, cursor: &FeedCursor, limit: u32) -> Result<FeedPage, Failure> {
        let (bucket, old) = (cursor.bucket(), cursor.segments());
        let mut unread = (cursor.first()..old.len()).chain(0..cursor.first()).peekable();
        let (mut page, mut segments, mut failure) =
            (FeedPage::new(cursor.clone()), old.to_vec(), None);
        while unread.peek().is_some() && page.events.len() < limit as usize {
            let space = limit as usize - page.events.len();
            let window: Vec<usize> = unread.by_ref().take(space.min(WINDOW_RANGES)).collect();
            let share = u32::try_from(space / window.len()).unwrap_or(limit);
            let reads = window.iter().map(|&index| {
                let Segment { start, position } = &old[index];
                self.range_events(bucket, start, cursor.prefix(), Position::After(*position), share)
            });
            for (&index, read) in window.iter().zip(join_all(reads).await) {
                match read {
                    Ok(read) => {
                        let right = split_off(&old[index..], read.end)?;
                        page.more |= read.more || right.is_some();
                        page.events.extend(read.events);
                        segments[index].position = read.position;
                        segments.extend(right);
                    }
                    Err(outage @ Failure::Unavailable { .. }) => failure = Some(outage),
                    Err(other) => return Err(other),
                }
            }
        }
        page.more |= failure.is_some() || unread.peek().is_some();
        if let Some(failure) = failure.filter(|_| page.events.is_empty()) {
            return Err(failure);
        }
        segments.sort_by(|left, right| left.start.cmp(&right.start));
        let first = unread.next().unwrap_or_else(|| cursor.first());
        page.cursor = FeedCursor::new(bucket, segments, first).map_err(bad_boundaries)?;
        Ok(page)
    }

    async fn range_events(
        &self,
        bucket: BucketId,
        start: &[u8],
        prefix: &[u8],
        position: Position,
        limit: u32,
    ) -> Result<RangeEvents, Failure> {
        let at = KeyPoint::new(bucket, start);
        let query = FeedQuery::Read { at: at.clone(), prefix: prefix.to_vec(), position, limit };
        match self.query(&at, RangeQuery::Feed(query)).await? {
            RangeAnswer::Feed(FeedAnswer::Events(read)) => Ok(read),
            RangeAnswer::Feed(FeedAnswer::Gap) => Err(GAP),
            _ => Err(Failure::other_answer("a change feed query")),
        }
    }
}

/// The part of `segments[0]` after `end`, where its range now ends. That part keeps the old position.
///
/// Ranges do not merge while they record, so one that reaches into the next segment means a gap or a forged cursor.
fn split_off(segments: &[Segment], end: Option<Vec<u8>>) -> Result<Option<Segment>, Failure> {
    let expected = segments.get(1).map(|next| &next.start);
    match end {
        _ if end.as_ref() == expected => Ok(None),
        Some(start) if expected.is_none_or(|expected| start < *expected) => {
            Ok(Some(Segment { start, position: segments[0].position }))
        }
        _ => Err(GAP),
    }
}

/// A read has no outcome that could be unknown, even if it had to enable the feed.
fn as_failed_read(failure: Failure) -> Failure {
    match failure {
        Failure::Unknown { reason } => Failure::Unavailable { reason },
        other => other,
    }
}

fn bad_boundaries(_: BadCursor) -> Failure {
    Failure::protocol("the ranges of a change feed are out of order")
}
