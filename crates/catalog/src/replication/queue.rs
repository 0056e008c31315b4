//! Adds items to the queues of a destination, and removes them when they are acknowledged.
//!
//! An item has at most one entry for each destination, however often it changes.

use super::rows::{self, Loss, PendingRow, ProgressRow, QueueName, QueueRow};
use crate::CatalogError;
use crate::step::Step;
use ashlar_types::replication::{ENTRIES_MAX, Item, Lane, Link, LinkId, Receipt, TransferResult};
use ashlar_types::{BucketId, KeyPoint, bug};

// Both limits are part of apply: changing one needs a new apply version.
/// Other entries are bounded by the versions that the range holds.
const QUEUED_DELETES_MAX: u64 = if cfg!(test) { 64 } else { 2_000_000 };
const PURGED_PER_LANE: usize = if cfg!(test) { 2 } else { 512 };
const LANES: [Lane; 3] = [Lane::Waiting, Lane::Retry, Lane::Recheck];

/// What the destination lacks of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unsent {
    Content,
    Attributes,
    /// Its removal, if that only adds or removes a delete marker.
    Marker,
    /// Its permanent removal.
    Delete,
}

/// The queues of one destination while a command changes them.
pub(super) struct Queues<'q, 's, 'v> {
    pub(super) step: &'q mut Step<'s, 'v>,
    bucket: BucketId,
    link: LinkId,
    pub(super) progress: ProgressRow,
}

impl<'s, 'v> Step<'s, 'v> {
    pub(super) fn queues(
        &mut self,
        bucket: BucketId,
        link: LinkId,
    ) -> Result<Queues<'_, 's, 'v>, CatalogError> {
        let progress = self.txn.progress(self.range, bucket, link)?;
        Ok(Queues { step: self, bucket, link, progress })
    }

    pub(super) fn acknowledge(
        &mut self,
        bucket: BucketId,
        link: &Link,
        receipts: &[Receipt],
        now_ms: u64,
    ) -> Result<(), CatalogError> {
        let mut queues = self.queues(bucket, link.destination.id)?;
        for receipt in receipts.iter().take(ENTRIES_MAX) {
            let at = KeyPoint::new(bucket, &receipt.key[..]);
            if queues.step.interval.contains(&at) {
                queues.take_receipt(&at, receipt, link.is_mirror(), now_ms)?;
            }
        }
        queues.advance()?;
        queues.save();
        Ok(())
    }

    pub(super) fn purge(&mut self, bucket: BucketId, link: LinkId) -> Result<(), CatalogError> {
        let mut queues = self.queues(bucket, link)?;
        for lane in LANES {
            let (name, sequences) = (queues.name(lane), &queues.progress.lanes[lane as usize]);
            for (sequence, row) in queues.step.txn.queue(name, sequences, PURGED_PER_LANE)? {
                let at = KeyPoint::new(bucket, row.key);
                if queues.step.interval.contains(&at) {
                    queues.remove(&at, row.item)?;
                }
                queues.step.txn.remove(name.key(sequence));
            }
        }
        queues.advance()?;
        if queues.progress.lanes.iter().all(std::ops::Range::is_empty) {
            self.txn.remove(rows::progress_key(self.range, bucket, link));
        } else {
            queues.save();
        }
        Ok(())
    }
}

impl Queues<'_, '_, '_> {
    /// Queues a change. An item that is already waiting keeps its place. A delete that does not fit is counted as lost.
    pub(super) fn add(
        &mut self,
        at: &KeyPoint,
        item: Item,
        unsent: Unsent,
        time_ms: u64,
    ) -> Result<(), CatalogError> {
        let (old, is_delete) =
            (self.take(at, item)?, matches!(unsent, Unsent::Marker | Unsent::Delete));
        if is_delete && self.progress.queued_deletes >= QUEUED_DELETES_MAX {
            let range = self.step.range;
            let counted = self.progress.loss.filter(|loss| loss.range == range);
            let deletes = counted.map_or(0, |loss| loss.deletes).saturating_add(1);
            self.progress.loss = Some(Loss { range, deletes, time_ms });
            return Ok(());
        }
        let revision = self.step.next_generation();
        let unsent_before = old.as_ref().filter(|old| old.lane != Lane::Recheck);
        let row = PendingRow {
            lane: Lane::Waiting,
            sequence: 0,
            revision,
            content_revision: match unsent {
                Unsent::Attributes => old.as_ref().and_then(|old| old.content_revision),
                Unsent::Content | Unsent::Marker | Unsent::Delete => Some(revision),
            },
            since_ms: unsent_before.map_or(time_ms, |old| old.since_ms),
            changed_ms: time_ms,
            is_delete,
            is_permanent: unsent == Unsent::Delete,
            is_refused: false,
            needs_recheck: old
                .as_ref()
                .is_some_and(|it| it.needs_recheck || it.lane == Lane::Recheck),
        };
        let place = old.filter(|old| old.lane == Lane::Waiting).map(|old| old.sequence);
        self.put(at, item, row, place);
        Ok(())
    }

    /// Drops the entry of an item, if it has one.
    pub(super) fn remove(&mut self, at: &KeyPoint, item: Item) -> Result<(), CatalogError> {
        if self.take(at, item)?.is_some() {
            self.step.schedule_tombstone(at, item)?;
        }
        Ok(())
    }

    pub(super) fn save(self) {
        let row = rows::progress_key(self.step.range, self.bucket, self.link);
        self.step.txn.put(row, &self.progress);
    }

    fn name(&self, lane: Lane) -> QueueName {
        QueueName { range: self.step.range, bucket: self.bucket, link: self.link, lane }
    }

    /// Removes both rows of an entry.
    fn take(&mut self, at: &KeyPoint, item: Item) -> Result<Option<PendingRow>, CatalogError> {
        let key = rows::pending_key(at, item, self.link);
        let Some(row) = self.step.txn.get::<PendingRow>(&key)? else { return Ok(None) };
        self.step.txn.remove(key);
        self.step.txn.remove(self.name(row.lane).key(row.sequence));
        let deletes = &mut self.progress.queued_deletes;
        *deletes = deletes.saturating_sub(row.is_delete.into());
        Ok(Some(row))
    }

    /// Writes both rows of an entry: at `place`, or else at the end of its queue.
    pub(super) fn put(
        &mut self,
        at: &KeyPoint,
        item: Item,
        mut row: PendingRow,
        place: Option<u64>,
    ) {
        let lane = &mut self.progress.lanes[row.lane as usize];
        row.sequence = place.unwrap_or(lane.end);
        lane.end = lane.end.max(row.sequence.saturating_add(1));
        self.progress.queued_deletes += u64::from(row.is_delete);
        let place = self.name(row.lane).key(row.sequence);
        self.step.txn.put(place, &QueueRow { key: at.key.clone(), item });
        self.step.txn.put(rows::pending_key(at, item, self.link), &row);
    }

    fn take_receipt(
        &mut self,
        at: &KeyPoint,
        receipt: &Receipt,
        is_mirror: bool,
        now_ms: u64,
    ) -> Result<(), CatalogError> {
        let Some(mut row) = self.take(at, receipt.item)? else { return Ok(()) };
        let is_done = matches!(receipt.result, TransferResult::Done | TransferResult::Unconfirmed);
        let has_changed = row.revision != receipt.revision && !bug!("receipt-ignores-revision");
        row.needs_recheck |= is_mirror && receipt.result != TransferResult::Done;
        if is_done {
            row.content_revision.take_if(|revision| *revision <= receipt.revision);
        }
        if has_changed {
            row.lane = Lane::Waiting;
            row.since_ms = if is_done { row.changed_ms } else { row.since_ms };
        } else if !is_done {
            (row.lane, row.is_refused) = (Lane::Retry, receipt.result == TransferResult::Refused);
            row.content_revision =
                row.content_revision.or_else(|| is_mirror.then_some(row.revision));
        } else if row.needs_recheck {
            (row.lane, row.since_ms) = (Lane::Recheck, now_ms);
            (row.needs_recheck, row.is_refused) = (false, false);
            // A repeated receipt must not end the recheck.
            row.revision = self.step.next_generation();
        } else {
            return self.step.schedule_tombstone(at, receipt.item);
        }
        self.put(at, receipt.item, row, None);
        Ok(())
    }

    /// Moves the start of each queue to its first entry.
    fn advance(&mut self) -> Result<(), CatalogError> {
        for lane in LANES {
            let name = self.name(lane);
            let sequences = &mut self.progress.lanes[lane as usize];
            let first = self.step.txn.queue(name, sequences, 1)?.pop();
            sequences.start = first.map_or(sequences.end, |(sequence, _)| sequence);
        }
        if self.progress.lanes.iter().all(std::ops::Range::is_empty) {
            self.progress.queued_deletes = 0;
        }
        Ok(())
    }
}
