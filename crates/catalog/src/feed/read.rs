//! Answers the queries of change feeds.

use super::{ConsumersRow, FeedRow};
use crate::CatalogError;
use crate::key::{self, family};
use crate::row::KnownBucket;
use crate::split::bucket_of;
use crate::txn::Txn;
use ashlar_types::feed::{
    Event, FeedAnswer, FeedQuery, FeedStatus, PAGE_EVENTS_MAX, Position, RangeEvents,
};
use ashlar_types::{
    BucketId, BucketState, Generation, KeyPoint, QueryRefusal, RangeAnswer, RangeDescriptor, bug,
    decode,
};
use std::ops::ControlFlow::{self, Break, Continue};

/// The most events that one read examines, however few match.
pub(super) const EXAMINED_MAX: usize = if cfg!(test) { 5 } else { 4096 };
/// The least events that are fetched at once.
pub(super) const BATCH_MIN: usize = if cfg!(test) { 2 } else { 128 };

/// `head` is the range's generation in the view of `txn`.
pub(crate) fn answer(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    head: Generation,
    query: &FeedQuery,
) -> Result<RangeAnswer, CatalogError> {
    let reader = Reader { txn, range, head };
    Ok(match query {
        FeedQuery::List => RangeAnswer::Feed(FeedAnswer::Feeds(reader.list()?)),
        FeedQuery::Consumers => RangeAnswer::Feed(FeedAnswer::Consumers(reader.consumers()?)),
        FeedQuery::Undelivered { bucket, target, after, limit } => {
            let limit = (*limit).min(PAGE_EVENTS_MAX) as usize;
            let page = reader.undelivered(*bucket, target, *after, limit)?;
            RangeAnswer::Feed(FeedAnswer::Undelivered(page))
        }
        FeedQuery::Deliverable { bucket, target, after, limit } => {
            let limit = (*limit).min(PAGE_EVENTS_MAX) as usize;
            let page = reader.undelivered(*bucket, target, *after, limit)?;
            let page = Box::new(reader.deliverable(*bucket, target, page)?);
            RangeAnswer::Feed(FeedAnswer::Deliverable(page))
        }
        FeedQuery::Kept { bucket, target, from, limit } => {
            let limit = (*limit).min(PAGE_EVENTS_MAX) as usize;
            RangeAnswer::Feed(FeedAnswer::Kept(reader.kept(*bucket, target, from, limit)?))
        }
        FeedQuery::KeptSize { bucket, target } => {
            RangeAnswer::Feed(reader.kept_size(*bucket, target)?)
        }
        FeedQuery::Read { at, prefix, position, limit } => match reader.start(at, *position)? {
            Break(refusal) => refusal,
            Continue((after, section)) => {
                let limit = (*limit).min(PAGE_EVENTS_MAX) as usize;
                let mut page = reader.read(at.bucket, prefix, after, limit)?;
                let section = section.filter(|start| start.starts_with(prefix));
                page.end = page.end.into_iter().chain(section).min();
                RangeAnswer::Feed(FeedAnswer::Events(page))
            }
        },
    })
}

/// A valid position, and the first key for which it may not be valid.
type Start = (Generation, Option<Vec<u8>>);

pub(super) struct Reader<'a, 'v> {
    pub(super) txn: &'a Txn<'v>,
    pub(super) range: &'a RangeDescriptor,
    pub(super) head: Generation,
}

impl Reader<'_, '_> {
    fn known_bucket(&self, bucket: BucketId) -> Result<Option<KnownBucket>, CatalogError> {
        self.txn.get(&key::bucket(self.range.id, bucket))
    }

    /// The generation after which the read starts, if all later events are stored.
    fn start(
        &self,
        at: &KeyPoint,
        position: Position,
    ) -> Result<ControlFlow<RangeAnswer, Start>, CatalogError> {
        if !self.range.interval.contains(at) {
            return Ok(Break(RangeAnswer::Refused(QueryRefusal::OutsideRange)));
        }
        let known = self.known_bucket(at.bucket)?;
        if known.as_ref().is_some_and(|known| known.row.state == BucketState::Fenced) {
            return Ok(Break(RangeAnswer::Refused(QueryRefusal::BucketFenced)));
        }
        let feed: Option<FeedRow> = self.txn.get(&key::feed(self.range.id, at.bucket))?;
        let Some(feed) = feed.filter(|_| known.is_some_and(|known| known.has_feed)) else {
            return Ok(Break(RangeAnswer::Feed(FeedAnswer::Gap)));
        };
        let floor = feed.floor_at(&at.key, self.head);
        let after = match position {
            Position::Oldest => floor,
            Position::Latest => self.head,
            Position::After(after) if (floor..=self.head).contains(&after) => after,
            Position::After(_) => return Ok(Break(RangeAnswer::Feed(FeedAnswer::Gap))),
        };
        Ok(Continue((after, feed.next_section(&at.key, after))))
    }

    fn read(
        &self,
        bucket: BucketId,
        prefix: &[u8],
        after: Generation,
        limit: usize,
    ) -> Result<RangeEvents, CatalogError> {
        let end = self.range.interval.end.as_ref();
        let end = end.filter(|end| end.bucket == bucket && end.key.starts_with(prefix));
        let end = end.map(|end| end.key.clone());
        let mut page = RangeEvents { events: Vec::new(), position: after, more: true, end };
        let mut examined = 0;
        while examined < EXAMINED_MAX {
            let wanted = (limit - page.events.len() + 1).max(BATCH_MIN);
            let rows = self.txn.events(self.range.id, bucket, page.position, wanted)?;
            let is_last = rows.len() < wanted;
            for row in rows {
                let is_wanted =
                    self.is_own(bucket, &row.event) && row.event.key.starts_with(prefix);
                if is_wanted && page.events.len() == limit {
                    return Ok(page);
                }
                page.position = row.event.sequencer;
                page.events.extend(is_wanted.then_some(row.event));
            }
            if is_last {
                return Ok(RangeEvents { position: self.head, more: false, ..page });
            }
            examined += wanted;
        }
        Ok(page)
    }

    /// After a split, the left side holds the events of the right side for a while.
    pub(super) fn is_own(&self, bucket: BucketId, event: &Event) -> bool {
        self.range.interval.contains(&KeyPoint::new(bucket, &event.key[..]))
            || bug!("feed-ignores-interval")
    }

    pub(super) fn feeds(&self) -> Result<Vec<(BucketId, FeedRow, ConsumersRow)>, CatalogError> {
        let mut feeds: Vec<(BucketId, FeedRow, ConsumersRow)> = Vec::new();
        for (row, value) in self.txn.rows_under(&key::of_range(family::FEED, self.range.id))? {
            let bucket = bucket_of(&row)?;
            if !self.range.interval.overlaps_bucket(bucket) {
                continue;
            }
            match feeds.last_mut() {
                Some((last, _, consumers)) if *last == bucket => *consumers = decode(&value)?,
                _ => feeds.push((bucket, decode(&value)?, ConsumersRow::default())),
            }
        }
        Ok(feeds)
    }

    fn list(&self) -> Result<Vec<FeedStatus>, CatalogError> {
        let mut feeds = Vec::new();
        for (bucket, feed, consumers) in self.feeds()? {
            let is_needed = |event: &Event| {
                self.is_own(bucket, event)
                    && consumers.consumers.iter().any(|one| one.rule_for(event).is_some())
            };
            let oldest = self.txn.events(self.range.id, bucket, feed.removed, 1)?.pop();
            let oldest = oldest.map(|row| row.event).filter(|event| !is_needed(event));
            let floor = feed.floor(self.head);
            feeds.push(FeedStatus {
                bucket,
                is_recording: self.known_bucket(bucket)?.is_some_and(|known| known.has_feed),
                revision: feed.revision,
                bytes: feed.appended_bytes.saturating_sub(feed.removed_bytes),
                oldest_ms: oldest
                    .map(|event| if event.sequencer > floor { event.source.time_ms() } else { 0 }),
                consumers: self.consumers_of(bucket, &feed, &consumers)?,
                name: feed.name,
            });
        }
        Ok(feeds)
    }
}
