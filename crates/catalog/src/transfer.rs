//! Packs the rows of a small range into one value, which reaches its left neighbour through the root.
//!
//! `docs/internals/ranges.md` describes the protocol.

mod absorb;
mod shared_bucket;

use crate::key::{self, family};
use crate::range::{Range, head_rows};
use crate::row::{FloorRow, HeadRow};
use crate::split::bucket_of;
use crate::step::Stop;
use crate::txn::{Rows, Txn};
use crate::{CatalogError, Writes, object_intervals};
use ashlar_types::{
    Applied, BucketId, Estate, RangeDescriptor, RangeId, Refusal, SCALE_VERSIONS, Transfer,
    TransferState,
};

/// The state row in which an ended range keeps its transfer.
const TRANSFER_FIELD: u8 = b'M';
/// Limits how much is read beyond [`Transfer::BYTES_MAX`].
const PAGE_ROWS: usize = 64;

impl Range {
    /// Replaces the range's rows by their transfer. The range then refuses all requests.
    pub(crate) fn end_with_rows(
        &mut self,
        txn: &mut Txn<'_>,
        id: RangeId,
    ) -> Result<Applied, Stop> {
        // A repeated command can reach the range that has taken over.
        if id != self.descriptor.id || self.merges.ended.is_some() {
            return Ok(Applied::Done);
        }
        self.check_end(SCALE_VERSIONS.ranges)?;
        let rows = movable_rows(txn, &self.descriptor)?;
        for (row, _) in &rows {
            txn.move_row(row.clone(), None);
        }
        let FloorRow { floor, living } = self.retry.floor().clone();
        let HeadRow { generation, time_ms, .. } = self.head;
        let range = self.descriptor.clone();
        let estate = Estate { range, generation, time_ms, floor, living, buckets: Vec::new() };
        let transfer = Transfer::new(estate, std::mem::take(&mut self.head.sweeping), rows);
        txn.put(key::state(id, TRANSFER_FIELD), &transfer);
        self.give_up_keys(txn);
        Ok(Applied::Done)
    }
}

impl Txn<'_> {
    /// The transfer of a range that has ended with rows.
    pub(crate) fn transfer(&self, range: RangeId) -> Result<Option<Transfer>, CatalogError> {
        self.get(&key::state(range, TRANSFER_FIELD))
    }
}

pub(crate) fn state(txn: &Txn<'_>, range: &RangeDescriptor) -> Result<TransferState, CatalogError> {
    if let Some(transfer) = txn.transfer(range.id)? {
        return Ok(TransferState::Ended(Box::new(transfer)));
    }
    match movable_rows(txn, range) {
        Ok(rows) => Ok(TransferState::Possible { bytes: size(&rows) as u64 }),
        Err(Stop::Refused(refusal)) => Ok(TransferState::Refused(refusal)),
        Err(Stop::Failed(error)) => Err(error),
    }
}

/// The rows of the range before it ended, as a source for [`crate::Reconciliation::add_range`], which recomputes the state hash.
pub fn unpack_transfer(transfer: &Transfer) -> Writes {
    let Estate { range, generation, time_ms, floor, living, .. } = transfer.estate.clone();
    let head = HeadRow {
        generation,
        apply_version: SCALE_VERSIONS.ranges,
        time_ms,
        next_expiry_ms: 0,
        sweeping: transfer.sweeping.clone(),
    };
    let (_, mut writes) = head_rows(&range, &head, &FloorRow { floor, living }, 0);
    for (row, value) in &transfer.rows {
        writes.put(row.clone(), value.clone());
    }
    writes
}

/// The bucket that has keys in both `range` and its left neighbour.
fn shared_bucket(range: &RangeDescriptor) -> Option<BucketId> {
    let start = &range.interval.start;
    (!start.key.is_empty()).then_some(start.bucket)
}

fn movable_rows(txn: &Txn<'_>, range: &RangeDescriptor) -> Result<Rows, Stop> {
    let own = family::OF_RANGES
        .into_iter()
        .filter(|kind| ![family::STATE, family::RESULT].contains(kind))
        .map(|kind| key::range_interval(kind, range.id));
    let (mut rows, mut bytes) = (Rows::new(), 0);
    for (start, end) in object_intervals(&range.interval).into_iter().chain(own) {
        let mut next = Some(start);
        while let Some(from) = next {
            let page = txn.rows(&from, end.as_deref(), PAGE_ROWS)?;
            next = page.get(PAGE_ROWS - 1).map(|(row, _)| [&row[..], &[0]].concat());
            bytes += size(&page);
            rows.extend(page);
            if bytes > Transfer::BYTES_MAX || rows.len() > Transfer::ROWS_MAX {
                return Err(Refusal::TooLargeToMerge.into());
            }
        }
    }
    // Each range numbers its own events, so those of two ranges cannot share a feed.
    for (row, _) in rows.iter().filter(|(row, _)| row[0] == family::EVENT) {
        if Some(bucket_of(row)?) == shared_bucket(range) {
            return Err(Refusal::HasEvents.into());
        }
    }
    Ok(rows)
}

fn size(rows: &[(Vec<u8>, Vec<u8>)]) -> usize {
    rows.iter().map(|(row, value)| row.len() + value.len()).sum()
}
