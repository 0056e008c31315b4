//! Answers the queries of a feed's consumers.

use super::FeedRow;
use super::consumers::ConsumersRow;
use super::read::{BATCH_MIN, EXAMINED_MAX, Reader};
use crate::CatalogError;
use crate::key;
use ashlar_types::feed::Event;
use ashlar_types::notification::{ConsumerStatus, Matched, TargetName, Undelivered};
use ashlar_types::{BucketId, Generation};

impl Reader<'_, '_> {
    /// All consumers of the range.
    pub(super) fn consumers(&self) -> Result<Vec<ConsumerStatus>, CatalogError> {
        let mut all = Vec::new();
        for (bucket, feed, row) in self.feeds()? {
            all.extend(self.consumers_of(bucket, &feed, &row)?);
        }
        Ok(all)
    }

    pub(super) fn consumers_of(
        &self,
        bucket: BucketId,
        feed: &FeedRow,
        row: &ConsumersRow,
    ) -> Result<Vec<ConsumerStatus>, CatalogError> {
        let mut all = Vec::new();
        for consumer in &row.consumers {
            let after = consumer.checkpoint.max(feed.removed);
            let is_behind = consumer.has_ended_rules()
                || consumer.is_spent()
                || (consumer.is_active()
                    && !self.txn.events(self.range.id, bucket, after, 1)?.is_empty())
                || self.kept_rows(bucket, &consumer.target).exist(self.txn)?;
            all.push(ConsumerStatus {
                bucket,
                bucket_name: feed.name.clone(),
                target: TargetName::new(&row.origin.account, &consumer.target),
                is_active: consumer.is_active(),
                is_behind,
                lost_events: consumer.lost_events(self.range.id),
                last_loss_ms: consumer.loss.and_then(|loss| loss.time_ms),
                has_new_loss: consumer.loss.is_some_and(|loss| loss.time_ms.is_none()),
            });
        }
        Ok(all)
    }

    /// Unlike a cursor, a consumer also reads below the feed's floor and in a deleted bucket.
    pub(super) fn undelivered(
        &self,
        bucket: BucketId,
        target: &str,
        after: Generation,
        limit: usize,
    ) -> Result<Undelivered, CatalogError> {
        let feed: Option<FeedRow> = self.txn.get(&key::feed(self.range.id, bucket))?;
        let row = self.txn.consumers(self.range.id, bucket)?;
        let (Some(feed), Some(consumer)) = (feed, row.find(target)) else {
            return Ok(Undelivered { position: after, ..Undelivered::default() });
        };
        let matched = |event: Event| {
            let rule = consumer.rule_for(&event).filter(|_| self.is_own(bucket, &event))?;
            Some(Matched { rule_id: rule.id.clone(), is_minio: rule.is_minio(), event })
        };
        let position = after.max(consumer.checkpoint).max(feed.removed);
        let bucket_created_ms = row.origin.created_ms;
        let mut page =
            Undelivered { bucket_created_ms, position, more: true, ..Undelivered::default() };
        let (mut examined, mut first_offset) = (0, None);
        loop {
            let wanted = (limit - page.events.len() + 1).max(BATCH_MIN);
            let rows = self.txn.events(self.range.id, bucket, page.position, wanted)?;
            let is_last = rows.len() < wanted;
            for row in rows {
                let start = *first_offset.get_or_insert(row.offset);
                if page.events.len() == limit || examined == EXAMINED_MAX {
                    let [read, all] =
                        [row.offset, feed.appended_bytes].map(|end| end.saturating_sub(start));
                    let backlog_events =
                        (page.events.len() as u64).saturating_mul(all) / read.max(1);
                    return Ok(Undelivered { backlog_events, ..page });
                }
                (page.position, examined) = (row.event.sequencer, examined + 1);
                page.events.extend(matched(row.event));
            }
            if is_last {
                let backlog_events = page.events.len() as u64;
                return Ok(Undelivered {
                    position: self.head,
                    more: false,
                    backlog_events,
                    ..page
                });
            }
        }
    }
}
