//! Keeps copies of the events that a target refused, so that its checkpoint can pass them.
//!
//! The rows of a consumer are ordered by key and sequencer. The leader limits their size before it proposes more.

use super::EventRow;
use super::consumers::Consumer;
use super::read::Reader;
use crate::CatalogError;
use crate::key::{self, KeySpan, family};
use crate::step::Step;
use crate::txn::Txn;
use ashlar_types::feed::FeedAnswer;
use ashlar_types::notification::{Deliverable, EventId, KeptEvent, KeptPage, Matched, Undelivered};
use ashlar_types::{BucketId, Generation, Interval, KeyPoint, RangeId, bug, decode};

/// Part of apply: changing it needs a new apply version.
const DISCARDED_PER_COMMAND: usize = if cfg!(test) { 2 } else { 4096 };

/// Where the kept events of one consumer lie.
pub(super) struct KeptRows {
    bucket: BucketId,
    prefix: Vec<u8>,
    /// Excludes the rows of the right side, which the left side holds for a while after a split.
    end: Option<Vec<u8>>,
}

impl KeptRows {
    pub(super) fn new(range: RangeId, interval: &Interval, bucket: BucketId, target: &str) -> Self {
        let mut prefix = key::of_bucket(family::KEPT, range, bucket);
        prefix.extend(target.bytes().chain([0]));
        let mut rows = Self { bucket, end: key::successor(&prefix), prefix };
        if !interval.overlaps_bucket(bucket) {
            rows.end = Some(rows.prefix.clone());
        } else if let Some(end) = interval.end.as_ref().filter(|end| end.bucket == bucket) {
            rows.end = Some(rows.of_key(&end.key));
        }
        rows
    }

    pub(super) fn exist(&self, txn: &Txn<'_>) -> Result<bool, CatalogError> {
        Ok(!txn.rows(&self.prefix, self.end.as_deref(), 1)?.is_empty())
    }

    fn of_key(&self, name: &[u8]) -> Vec<u8> {
        // An object row has the escaped key after its family and bucket.
        let object = key::of_key(family::KEPT, &KeyPoint::new(self.bucket, name));
        [&self.prefix[..], &object[9..]].concat()
    }

    fn span_of_key(&self, name: &[u8]) -> KeySpan {
        let start = self.of_key(name);
        let end = key::successor(&start);
        (start, end)
    }

    fn row(&self, name: &[u8], sequencer: Generation) -> Vec<u8> {
        let mut row = self.of_key(name);
        row.extend(sequencer.0.to_be_bytes());
        row
    }
}

impl Step<'_, '_> {
    pub(super) fn kept_rows(&self, bucket: BucketId, target: &str) -> KeptRows {
        KeptRows::new(self.range, self.interval, bucket, target)
    }

    pub(super) fn keep_events(
        &mut self,
        bucket: BucketId,
        consumer: &Consumer,
        events: &[(EventId, Option<String>)],
    ) -> Result<(), CatalogError> {
        let rows = self.kept_rows(bucket, &consumer.target);
        for ((name, sequencer), error) in events {
            if !self.interval.contains(&KeyPoint::new(bucket, &name[..])) {
                continue;
            }
            let row = rows.row(name, *sequencer);
            let kept = match self.txn.get::<KeptEvent>(&row)? {
                None => self.copy_event(bucket, consumer, *sequencer)?,
                stored => stored,
            };
            if let Some(mut kept) = kept.filter(|kept| kept.matched.event.key == *name) {
                kept.error.clone_from(error);
                self.txn.put(row, &kept);
            }
        }
        Ok(())
    }

    /// `None` if the event was delivered meanwhile, or counted as lost.
    fn copy_event(
        &self,
        bucket: BucketId,
        consumer: &Consumer,
        sequencer: Generation,
    ) -> Result<Option<KeptEvent>, CatalogError> {
        let row = self.txn.get::<EventRow>(&key::event(self.range, bucket, sequencer))?;
        Ok(row.and_then(|EventRow { event, description, .. }| {
            let rule = consumer.rule_for(&event)?;
            let matched = Matched { rule_id: rule.id.clone(), is_minio: rule.is_minio(), event };
            Some(KeptEvent::new(matched, description.filter(|_| rule.is_minio())))
        }))
    }

    pub(super) fn release_events(&mut self, bucket: BucketId, target: &str, events: &[EventId]) {
        let rows = self.kept_rows(bucket, target);
        for (name, sequencer) in events {
            self.txn.remove(rows.row(name, *sequencer));
        }
    }

    /// Removes some of the consumer's kept events, and returns whether none is left.
    pub(super) fn discard_kept(
        &mut self,
        bucket: BucketId,
        target: &str,
    ) -> Result<bool, CatalogError> {
        let rows = self.kept_rows(bucket, target);
        for (row, _) in self.txn.rows(&rows.prefix, rows.end.as_deref(), DISCARDED_PER_COMMAND)? {
            self.txn.remove(row);
        }
        Ok(!rows.exist(self.txn)?)
    }
}

impl Reader<'_, '_> {
    pub(super) fn kept_rows(&self, bucket: BucketId, target: &str) -> KeptRows {
        KeptRows::new(self.range.id, &self.range.interval, bucket, target)
    }

    pub(super) fn deliverable(
        &self,
        bucket: BucketId,
        target: &str,
        mut page: Undelivered,
    ) -> Result<Deliverable, CatalogError> {
        let (rows, mut all) = (self.kept_rows(bucket, target), Deliverable::default());
        all.has_kept = rows.exist(self.txn)?;
        for matched in std::mem::take(&mut page.events) {
            let (name, sequencer) = (&matched.event.key, matched.event.sequencer);
            if all.has_kept {
                if self.txn.get_bytes(&rows.row(name, sequencer))?.is_some() {
                    page.backlog_events = page.backlog_events.saturating_sub(1);
                    continue;
                }
                let (from, to) = rows.span_of_key(name);
                if !self.txn.rows(&from, to.as_deref(), 1)?.is_empty()
                    && !bug!("refused-notification-overtaken")
                {
                    all.blocked.insert(sequencer);
                }
            }
            if matched.is_minio
                && let Some(EventRow { description: Some(description), .. }) =
                    self.txn.get::<EventRow>(&key::event(self.range.id, bucket, sequencer))?
            {
                all.descriptions.insert(sequencer, description);
            }
            page.events.push(matched);
        }
        all.page = page;
        Ok(all)
    }

    pub(super) fn kept(
        &self,
        bucket: BucketId,
        target: &str,
        (name, sequencer): &EventId,
        limit: usize,
    ) -> Result<KeptPage, CatalogError> {
        let (rows, mut page) = (self.kept_rows(bucket, target), KeptPage::default());
        page.bucket_created_ms = self.txn.consumers(self.range.id, bucket)?.origin.created_ms;
        for (_, value) in self.txn.rows(&rows.row(name, *sequencer), rows.end.as_deref(), limit)? {
            page.events.push(decode(&value)?);
        }
        Ok(page)
    }

    pub(super) fn kept_size(
        &self,
        bucket: BucketId,
        target: &str,
    ) -> Result<FeedAnswer, CatalogError> {
        let rows = self.kept_rows(bucket, target);
        let all = self.txn.rows(&rows.prefix, rows.end.as_deref(), usize::MAX)?;
        let bytes = all.iter().map(|(row, value)| (row.len() + value.len()) as u64).sum();
        Ok(FeedAnswer::KeptSize { events: all.len() as u64, bytes })
    }
}
