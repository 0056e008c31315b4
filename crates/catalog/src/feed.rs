//! Starts, stops and trims change feeds. `docs/internals/change-feed.md` describes the protocol.
//!
//! A feed has a row in `a` and its events in `f`. The flag that it is recording lies in the bucket's `b` row, which every write
//! reads anyway, so other buckets pay nothing.

mod absorb;
mod consumers;
mod read;
mod record;
mod recovery;
mod refused;
mod undelivered;

pub(crate) use read::answer;
pub(crate) use recovery::recovered_feeds;

use crate::row::{KnownBucket, whole};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::feed::{Event, FeedOp};
use ashlar_types::{
    Applied, BucketId, BucketName, BucketRow, BucketState, DecodeError, Description, FEED_VERSIONS,
    Generation, LOST, RangeId, Refusal, Versioned, bug, decode,
};
use consumers::ConsumersRow;
use serde::{Deserialize, Serialize};

/// Part of apply: changing it needs a new apply version.
const TRIMMED_PER_COMMAND: usize = if cfg!(test) { 3 } else { 1024 };

/// `a`: the feed of one bucket in one range. Format 2 has sections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeedRow {
    name: BucketName,
    /// The generation of the latest `Enable`.
    revision: Generation,
    /// Every change after this generation has a stored event.
    floor: Generation,
    /// No event up to this generation is stored. Scans start here, and so skip the engine's tombstones.
    removed: Generation,
    /// The total size of all events that were ever recorded.
    appended_bytes: u64,
    /// The part of that total before the oldest stored event.
    removed_bytes: u64,
    /// In the order of their keys, which is also that of their merges.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sections: Vec<absorb::Section>,
}

/// `f`: an event. Format 2 has a description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventRow {
    /// The feed's `appended_bytes` before it. Unlike a count of stored bytes, it needs no correction in a split.
    offset: u64,
    pub(crate) event: Event,
    /// The object's metadata, while the bucket has a rule with MinIO's format.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<Description>,
}

impl Versioned for FeedRow {
    const NAME: &'static str = "change feed row";
    const VERSION: u8 = 2;

    fn version(&self) -> u8 {
        if self.sections.is_empty() { 1 } else { 2 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row = |(name, revision, floor, removed, appended_bytes, removed_bytes)| Self {
            floor,
            removed,
            appended_bytes,
            removed_bytes,
            ..Self::new(name, revision)
        };
        (version == 1).then(|| whole(Self::NAME, version, body).map(row))
    }
}

impl Versioned for EventRow {
    const NAME: &'static str = "event row";
    const VERSION: u8 = 2;

    fn version(&self) -> u8 {
        if self.description.is_some() { 2 } else { 1 }
    }

    fn decode_old(version: u8, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let row = |(offset, event)| Self { offset, event, description: None };
        (version == 1).then(|| whole(Self::NAME, version, body).map(row))
    }
}

impl FeedRow {
    /// A feed that records the changes after `now`.
    fn new(name: BucketName, now: Generation) -> Self {
        Self {
            name,
            revision: now,
            floor: now,
            removed: now,
            appended_bytes: 0,
            removed_bytes: 0,
            sections: Vec::new(),
        }
    }

    /// The oldest valid position in a range whose generation is `head`.
    ///
    /// A restore advances the generation by a multiple of [`LOST`]. A reader from before it may have seen changes that the
    /// backup lacks, so its cursor must expire.
    fn floor(&self, head: Generation) -> Generation {
        self.floor.max(Generation(head.0 / LOST * LOST))
    }
}

impl Txn<'_> {
    fn events(
        &self,
        range: RangeId,
        bucket: BucketId,
        after: Generation,
        limit: usize,
    ) -> Result<Vec<EventRow>, CatalogError> {
        let (from, to) = key::events_after(range, bucket, after);
        let rows = self.rows(&from, to.as_deref(), limit)?;
        rows.iter().map(|(_, value)| Ok(decode(value)?)).collect()
    }
}

impl Step<'_, '_> {
    pub(crate) fn feed(&mut self, op: &FeedOp) -> Result<Applied, Stop> {
        if self.head.apply_version < FEED_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        let (bucket, revision) = match *op {
            FeedOp::Enable { ref bucket, ref name } => return self.enable_feed(bucket, name),
            FeedOp::Consumer(bucket, ref op) => return self.change_consumers(bucket, op),
            FeedOp::Disable { bucket, revision } | FeedOp::Expire { bucket, revision, .. } => {
                (bucket, Some(revision))
            }
            FeedOp::Shrink { bucket, .. } => (bucket, None),
        };
        self.overlapping(bucket)?;
        let is_current = |feed: &FeedRow| {
            revision.is_none_or(|seen| seen == feed.revision) || bug!("feed-ignores-revision")
        };
        let Some(feed) = self.feed_row(bucket)?.filter(is_current) else {
            return Ok(Applied::FeedTrimmed { events: 0, more: false });
        };
        let consumers = self.txn.consumers(self.range, bucket)?;
        if matches!(op, FeedOp::Disable { .. }) {
            if !consumers.consumers.is_empty() {
                return Ok(Applied::FeedTrimmed { events: 0, more: false });
            }
            self.set_recording(bucket, false)?;
        }
        Ok(self.trim_feed(bucket, feed, consumers, op)?)
    }

    /// Expires every cursor of the bucket, because the range takes over keys whose changes were not recorded.
    pub(crate) fn interrupt_feed(&mut self, bucket: BucketId) -> Result<(), CatalogError> {
        if let Some(feed) = self.feed_row(bucket)? {
            let floor = self.next_generation();
            self.txn.put(key::feed(self.range, bucket), &FeedRow { floor, ..feed });
        }
        Ok(())
    }

    fn feed_row(&self, bucket: BucketId) -> Result<Option<FeedRow>, CatalogError> {
        self.txn.get(&key::feed(self.range, bucket))
    }

    fn enable_feed(&mut self, row: &BucketRow, name: &BucketName) -> Result<Applied, Stop> {
        // Installing a fence would bypass the deletion's check that the bucket is empty (C11).
        if row.state != BucketState::Open {
            return Err(Refusal::BucketFenced.into());
        }
        self.set_bucket(row)?;
        let (was_recording, now) = (self.set_recording(row.bucket, true)?, self.next_generation());
        let feed = match self.feed_row(row.bucket)? {
            Some(feed) if was_recording => FeedRow { revision: now, ..feed },
            Some(feed) => FeedRow { revision: now, floor: now, ..feed },
            None => FeedRow::new(name.clone(), now),
        };
        self.txn.put(key::feed(self.range, row.bucket), &feed);
        Ok(Applied::Done)
    }

    /// Returns the previous value.
    fn set_recording(&mut self, bucket: BucketId, has_feed: bool) -> Result<bool, CatalogError> {
        let known = self.known_bucket(bucket)?;
        let known = known.ok_or(CatalogError::Inconsistent("a change feed has no bucket row"))?;
        let before = known.has_feed;
        self.txn.put(key::bucket(self.range, bucket), &KnownBucket { has_feed, ..known });
        Ok(before)
    }

    /// Removes the oldest events while they are due or no cursor can reach them. Only a size limit removes one that a consumer
    /// needs. A disabled feed goes with its last event.
    fn trim_feed(
        &mut self,
        bucket: BucketId,
        mut feed: FeedRow,
        consumers: ConsumersRow,
        op: &FeedOp,
    ) -> Result<Applied, CatalogError> {
        let rows = self.txn.events(self.range, bucket, feed.removed, TRIMMED_PER_COMMAND + 1)?;
        let floor = feed.floor(self.head.generation);
        let is_needed = |event: &Event| {
            consumers.consumers.iter().any(|one| self.is_undelivered(bucket, one, event))
                && !bug!("undelivered-event-expires")
        };
        let is_due = |EventRow { offset, event, .. }: &&EventRow| match *op {
            FeedOp::Shrink { bytes, .. } if feed.appended_bytes.saturating_sub(*offset) > bytes => {
                true
            }
            FeedOp::Expire { before_ms, .. } if event.source.time_ms() < before_ms => {
                !is_needed(event)
            }
            FeedOp::Disable { .. } => true,
            _ => event.sequencer <= floor && !is_needed(event),
        };
        let due = rows.iter().take_while(is_due).count();
        let (removed, kept) = rows.split_at(due.min(TRIMMED_PER_COMMAND));
        self.count_losses(bucket, consumers, &Vec::from_iter(removed.iter().map(|row| &row.event)));
        for EventRow { event, .. } in removed {
            self.txn.remove(key::event(self.range, bucket, event.sequencer));
            feed.removed = event.sequencer;
        }
        if !bug!("feed-trimmed-silently") {
            feed.floor = feed.floor.max(feed.removed);
        }
        feed.drop_expired_sections();
        feed.removed_bytes = kept.first().map_or(feed.appended_bytes, |row| row.offset);
        if kept.is_empty() && !self.known_bucket(bucket)?.is_some_and(|known| known.has_feed) {
            self.txn.remove(key::feed(self.range, bucket));
            if self.txn.get_bytes(&key::consumers(self.range, bucket))?.is_some() {
                self.txn.remove(key::consumers(self.range, bucket));
            }
        } else {
            self.txn.put(key::feed(self.range, bucket), &feed);
        }
        Ok(Applied::FeedTrimmed { events: removed.len() as u64, more: due > removed.len() })
    }
}
