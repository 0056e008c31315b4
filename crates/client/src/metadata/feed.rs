//! Reads the change feed of a bucket from all its ranges. `docs/internals/change-feed.md` describes the protocol.

use super::fan_out::keys_of;
use crate::{Client, Failure};
use ashlar_host::Backoff;
use ashlar_types::feed::{
    BadCursor, FeedAnswer, FeedCursor, FeedOp, FeedPage, FeedQuery, FeedRequest, FeedStart,
    PAGE_EVENTS_MAX, Position, RangeEvents, Segment, WAIT_MAX,
};
use ashlar_types::{
    Bucket, BucketId, FEED_VERSIONS, Generation, KeyPoint, RangeAnswer, RangeOp, RangeQuery,
    Refusal,
};
use futures::future::{Either, join_all, select};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::pin::pin;
use std::time::Duration;

/// The most ranges that one reader queries at once.
const WINDOW_RANGES: usize = 16;
/// The pause between the polls of a waiting reader doubles within these bounds, for each window of ranges.
const POLL_MIN: Duration = Duration::from_millis(25);
const POLL_MAX: Duration = Duration::from_millis(400);
const GAP: Failure = Failure::Refused(Refusal::FeedGap);

/// The position of each segment, by its start.
type Positions = BTreeMap<Vec<u8>, Generation>;

impl Client {
    /// Reads the next events of a bucket. The caller checks that it has a feed setting, unless the request is temporary.
    ///
    /// Fails with [`Refusal::FeedGap`] if any event after the cursor is missing.
    pub async fn read_feed(
        &self,
        bucket: &Bucket,
        request: &FeedRequest,
    ) -> Result<FeedPage, Failure> {
        // A reader must not delay the shutdown. Its only command is idempotent, so it can be dropped anywhere.
        let reading = Box::pin(self.read_or_enable(bucket, request));
        match select(pin!(self.0.host.shutdown.requested()), reading).await {
            Either::Left(_) => Err(Failure::unavailable("the node is stopping")),
            Either::Right((page, _)) => page,
        }
    }

    async fn read_or_enable(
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
        let clock = &self.0.host.clock;
        let (began, wait) = (clock.now(), request.wait.min(WAIT_MAX));
        let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
        loop {
            let page = self.next_page(&cursor, request.limit.clamp(1, PAGE_EVENTS_MAX)).await?;
            let left = wait.saturating_sub(clock.now() - began);
            if !page.events.is_empty() || left.is_zero() {
                return Ok(page);
            }
            if !page.more {
                let windows = page.cursor.segments().len().div_ceil(WINDOW_RANGES);
                let scaled =
                    backoff.fail().saturating_mul(u32::try_from(windows).unwrap_or(u32::MAX));
                clock.sleep(scaled.min(left)).await;
                if scaled >= left {
                    return Ok(page);
                }
            }
            cursor = page.cursor;
        }
    }

    /// Reads the segments in turn until the page is full. An unavailable range does not withhold the events of the others.
    async fn next_page(&self, cursor: &FeedCursor, limit: u32) -> Result<FeedPage, Failure> {
        let (bucket, limit) = (cursor.bucket(), limit as usize);
        let mut queue = VecDeque::from(cursor.segments().to_vec());
        queue.rotate_left(cursor.first());
        let mut positions: Positions =
            queue.iter().map(|one| (one.start.clone(), one.position)).collect();
        let (mut page, mut failure) = (FeedPage::new(cursor.clone()), None);
        // The starts of segments that lie in the same range as their predecessor.
        let mut merged = BTreeSet::new();
        while !queue.is_empty() && page.events.len() < limit {
            let space = limit - page.events.len();
            let window: Vec<Segment> =
                queue.drain(..queue.len().min(space).min(WINDOW_RANGES)).collect();
            let share = u32::try_from(space / window.len()).unwrap_or(PAGE_EVENTS_MAX);
            let reads = window.iter().map(|Segment { start, position }| {
                self.range_events(bucket, start, cursor.prefix(), Position::After(*position), share)
            });
            let reads = join_all(reads).await;
            for (segment, read) in window.into_iter().zip(reads) {
                match read {
                    Ok(RangeEvents { mut events, position, more, end }) => {
                        queue.extend(split_off(&mut positions, &segment, end.as_deref()));
                        let next = next_start(&positions, &segment.start);
                        // After a merge, the range also returns the events of other segments.
                        events.retain(|it| {
                            it.key >= segment.start
                                && next.is_none_or(|next| it.key.as_slice() < next)
                        });
                        merged.extend(next.filter(|_| next != end.as_deref()).map(<[u8]>::to_vec));
                        positions.insert(segment.start.clone(), position);
                        // A segment that only skipped other keys waits for the next page, which bounds the work of this one.
                        if more && !events.is_empty() {
                            queue.push_back(Segment { position, ..segment });
                        } else {
                            page.more |= more;
                        }
                        page.events.extend(events);
                    }
                    Err(outage @ Failure::Unavailable { .. }) => failure = Some(outage),
                    Err(other) => return Err(other),
                }
            }
        }
        page.more |= failure.is_some() || !queue.is_empty();
        if let Some(failure) = failure.filter(|_| page.events.is_empty()) {
            return Err(failure);
        }
        join_segments(&mut positions, &merged);
        let first = queue.front().map_or(0, |next| {
            positions.keys().take_while(|start| **start <= next.start).count().saturating_sub(1)
        });
        let segments = positions.into_iter().map(|(start, position)| Segment { start, position });
        page.cursor = FeedCursor::new(bucket, segments.collect(), first).map_err(bad_boundaries)?;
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

/// Adds and returns the part of `segment` after `end`, where its range now ends. That part keeps the old position.
fn split_off(positions: &mut Positions, segment: &Segment, end: Option<&[u8]>) -> Option<Segment> {
    let next = next_start(positions, &segment.start);
    let start = end.filter(|end| next.is_none_or(|next| *end < next))?.to_vec();
    positions.insert(start.clone(), segment.position);
    Some(Segment { start, position: segment.position })
}

fn next_start<'p>(positions: &'p Positions, start: &[u8]) -> Option<&'p [u8]> {
    let mut later = positions.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
    later.next().map(|(next, _)| next.as_slice())
}

/// Joins each of the `merged` segments to its predecessor once both have the same position.
fn join_segments(positions: &mut Positions, merged: &BTreeSet<Vec<u8>>) {
    let mut previous = None;
    positions.retain(|start, position| {
        previous.replace(*position) != Some(*position) || !merged.contains(start)
    });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c13_segments_join_only_within_a_range_and_at_the_same_position() {
        let segments = [(b'a', 5), (b'b', 5), (b'c', 4), (b'd', 4), (b'e', 4)];
        let mut positions = Positions::from(segments.map(|(key, at)| (vec![key], Generation(at))));
        join_segments(&mut positions, &BTreeSet::from([vec![b'b'], vec![b'c'], vec![b'e']]));
        assert_eq!(positions.into_keys().flatten().collect::<Vec<u8>>(), b"acd");
    }
}
