//! Splits a range. The right side's state is prepared a few rows per entry, so that the split entry
//! itself writes only a handful of rows (`docs/adr/0020`).
//!
//! A *cursor* passes once over the right side's rows in key order. Object rows are added to the
//! hash and usage sums, and rows keyed by the range are copied under the child's id. An entry that
//! writes a row before the cursor also updates the sums or the copy; a later row is left for the
//! cursor. The sums are therefore exact and equal on all replicas at every entry, without a
//! point-in-time view.
//!
//! Object rows do not move. After the split, the parent trims the rows that are no longer its own,
//! a few per entry. It keeps its whole gc queue, whichever side now has the keys of those extents.

use crate::feed::EventRow;
use crate::key::{self, family};
use crate::quota::divide_slice;
use crate::range::{DESCRIPTOR_FIELD, Range};
use crate::replication::QueueRow;
use crate::retry::RetryTable;
use crate::row::{DescriptorRow, MissingRow, Prepared, SplitRow, UsageRow, counted};
use crate::step::{Stop, put_usage};
use crate::txn::{Txn, row_hash};
use crate::{CatalogError, KeySpan, Writes};
use ashlar_types::notification::KeptEvent;
use ashlar_types::{
    Applied, BucketId, Interval, KeyPoint, RangeDescriptor, RangeId, Refusal, SPLIT_APPLY_VERSION,
    SplitAt, SplitDone, bug, decode,
};
use std::collections::BTreeMap;

/// The rows that one step examines, which takes about a millisecond. This crate's tests use few, to
/// get many steps. The cursor is replicated state, so changing this needs a new apply version.
const ROWS_PER_STEP: usize = if cfg!(test) { 3 } else { 512 };
/// The range families that are copied for the right side.
const COPIED: [u8; 10] = [
    family::LINKS,
    family::KEPT,
    family::SUMMARY,
    family::FEED,
    family::BUCKET,
    family::EVENT,
    family::EXPIRY,
    family::QUEUE,
    family::REPAIR,
    family::RESULT,
];
/// The range families that the left side trims to its own keys. Results are not trimmed: a retry
/// must find its result on whichever side has its key.
const TRIMMED: [u8; 10] = [
    family::LINKS,
    family::KEPT,
    family::SUMMARY,
    family::FEED,
    family::BUCKET,
    family::EVENT,
    family::EXPIRY,
    family::USAGE,
    family::QUEUE,
    family::REPAIR,
];
/// The families in which the right side has rows under its own id before it becomes a range.
pub(crate) const BEFORE_BIRTH: [u8; 11] = [
    family::LINKS,
    family::KEPT,
    family::SUMMARY,
    family::FEED,
    family::BUCKET,
    family::EVENT,
    family::EXPIRY,
    family::USAGE,
    family::QUEUE,
    family::REPAIR,
    family::RESULT,
];

/// Work that commands defer to the end of their entry, when all its writes are known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct AtEnd {
    step: bool,
    /// The right side of a split.
    child: Option<RangeDescriptor>,
    /// A range that has ended, whose keys are this one's now.
    pub(crate) joined: Option<RangeDescriptor>,
}

impl AtEnd {
    /// Whether the entry splits the range. From then on it must not touch rows outside the new
    /// interval.
    pub(crate) fn parts(&self) -> bool {
        self.child.is_some()
    }
}

/// Which rows belong to the right side.
struct Side {
    parent: RangeId,
    child: RangeId,
    /// The keys from the split point on. No upper bound is needed, because the parent writes only
    /// its own keys.
    right: Interval,
}

impl Side {
    fn of(parent: RangeId, split: &SplitAt) -> Self {
        let right = Interval { start: split.at.clone(), end: None };
        Self { parent, child: split.child, right }
    }

    /// Whether an object row of the parent belongs to the right side.
    fn has(&self, row: &[u8]) -> bool {
        is_of(&self.right, row)
    }

    /// Whether a row is keyed by the parent, and of a family that is copied.
    fn copies(&self, row: &[u8]) -> bool {
        COPIED.contains(&row[0]) && row.get(1..9) == Some(&self.parent.0.to_be_bytes()[..])
    }

    /// Whether the right side needs a copy of such a row.
    fn wants(&self, row: &[u8], value: &[u8]) -> Result<bool, CatalogError> {
        // Both sides get all results, because a retry goes to the side that now has its key.
        if row[0] == family::RESULT {
            return Ok(!bug!("child-without-results"));
        }
        if row[0] == family::EVENT && bug!("child-without-events") {
            return Ok(false);
        }
        if row[0] == family::QUEUE && bug!("child-without-replication-queue") {
            return Ok(false);
        }
        belongs(&self.right, row, value)
    }

    /// The same row under the child's id.
    fn copy_of(&self, row: &[u8]) -> Vec<u8> {
        let mut copy = key::of_range(row[0], self.child);
        copy.extend_from_slice(&row[9..]);
        copy
    }
}

/// Whether a row of objects lies in an interval.
pub(crate) fn is_of(interval: &Interval, row: &[u8]) -> bool {
    let Some(&family) = row.first() else { return false };
    let (start, end) = key::object_interval(family, interval);
    *row >= *start && end.is_none_or(|end| *row < *end)
}

/// Whether a row of a range family concerns keys in the interval.
pub(crate) fn belongs(interval: &Interval, row: &[u8], value: &[u8]) -> Result<bool, CatalogError> {
    match row[0] {
        family::LINKS | family::SUMMARY | family::FEED | family::BUCKET | family::USAGE => {
            Ok(interval.overlaps_bucket(bucket_of(row)?))
        }
        family::EVENT => {
            let key = decode::<EventRow>(value)?.event.key;
            Ok(interval.contains(&KeyPoint::new(bucket_of(row)?, key)))
        }
        family::KEPT => {
            let key = decode::<KeptEvent>(value)?.matched.event.key;
            Ok(interval.contains(&KeyPoint::new(bucket_of(row)?, key)))
        }
        family::QUEUE => {
            Ok(interval.contains(&KeyPoint::new(bucket_of(row)?, decode::<QueueRow>(value)?.key)))
        }
        family::EXPIRY => Ok(row.get(17..).is_some_and(|expires| is_of(interval, expires))),
        family::REPAIR => Ok(interval.contains(decode::<MissingRow>(value)?.owner.at())),
        _ => {
            Err(CatalogError::Inconsistent("a row cannot be assigned to either side of the split"))
        }
    }
}

pub(crate) fn bucket_of(row: &[u8]) -> Result<BucketId, CatalogError> {
    let bucket = row.get(9..17).and_then(key::read_u64);
    bucket.map(BucketId).ok_or(CatalogError::Inconsistent("malformed key in a bucket row"))
}

/// The change of each of [`UsageRow::counts`].
type Change = [i128; 6];
type Usages = BTreeMap<BucketId, Change>;

/// The usage counters multiplied by `sign`.
pub(crate) fn change_by(usage: &UsageRow, sign: i128) -> Change {
    usage.counts().map(|count| sign * i128::from(count))
}

fn count_object(
    usages: &mut Usages,
    row: &[u8],
    value: Option<&Vec<u8>>,
    sign: i128,
) -> Result<(), CatalogError> {
    let found = value.map(|value| counted(row, value)).transpose()?.unwrap_or_default();
    if found == UsageRow::default() {
        return Ok(());
    }
    let bucket = row.get(1..9).and_then(key::read_u64);
    let bucket = bucket.ok_or(CatalogError::Inconsistent("malformed key in an object row"))?;
    let changes = usages.entry(BucketId(bucket)).or_default();
    for (sum, by) in changes.iter_mut().zip(change_by(&found, sign)) {
        *sum += by;
    }
    Ok(())
}

pub(crate) fn change_usage(
    txn: &mut Txn<'_>,
    row: Vec<u8>,
    by: Change,
) -> Result<(), CatalogError> {
    let mut counts = txn.get::<UsageRow>(&row)?.unwrap_or_default().counts();
    for (total, by) in counts.iter_mut().zip(by) {
        *total = u64::try_from(i128::from(*total) + by)
            .map_err(|_| CatalogError::Inconsistent("usage is not the sum of the objects"))?;
    }
    put_usage(txn, row, &counts.into());
    Ok(())
}

impl Prepared {
    /// Updates the sums and copies for the rows that the entry wrote before the cursor.
    fn follow(&mut self, txn: &mut Txn<'_>, parent: RangeId) -> Result<(), CatalogError> {
        let side = Side::of(parent, &self.split);
        let mut usages = Usages::new();
        let mut copies = Writes::default();
        for (row, after) in &txn.written().0 {
            if self.cursor.as_ref().is_some_and(|cursor| row >= cursor) {
                break;
            }
            if family::OF_OBJECTS.contains(&row[0]) && side.has(row) {
                self.hash = self.hash.wrapping_add(txn.hash_change(row, after.as_ref())?);
                count_object(&mut usages, row, txn.before(row)?.as_ref(), -1)?;
                count_object(&mut usages, row, after.as_ref(), 1)?;
            } else if side.copies(row) {
                match after {
                    Some(value) if side.wants(row, value)? => {
                        copies.put(side.copy_of(row), value.clone());
                    }
                    Some(_) => {}
                    None => copies.remove(side.copy_of(row)),
                }
            }
        }
        self.enter(txn, copies, usages)
    }

    /// Moves the cursor on by some rows.
    fn advance(
        &mut self,
        txn: &mut Txn<'_>,
        parent: RangeId,
        interval: &Interval,
        retry: &RetryTable,
    ) -> Result<(), CatalogError> {
        let Some(cursor) = self.cursor.take() else { return Ok(()) };
        let side = Side::of(parent, &self.split);
        let mut usages = Usages::new();
        let mut copies = Writes::default();
        let mut room = ROWS_PER_STEP;
        for (start, end) in right_spans(parent, interval, &self.split.at) {
            if end.as_ref().is_some_and(|end| *end <= cursor) {
                continue;
            }
            let from = start.max(cursor.clone());
            let rows = if from.first() == Some(&family::RESULT) {
                retry.rows(txn, &from, room)?
            } else {
                txn.rows(&from, end.as_deref(), room)?
            };
            room -= rows.len();
            for (row, value) in &rows {
                if side.copies(row) {
                    if side.wants(row, value)? {
                        copies.put(side.copy_of(row), value.clone());
                    }
                    continue;
                }
                self.hash = self.hash.wrapping_add(row_hash(row, value));
                count_object(&mut usages, row, Some(value), 1)?;
            }
            if room == 0 {
                self.cursor = rows.into_iter().next_back().map(|(row, _)| behind(row));
                break;
            }
        }
        self.enter(txn, copies, usages)
    }

    fn enter(&self, txn: &mut Txn<'_>, copies: Writes, usages: Usages) -> Result<(), CatalogError> {
        for (row, value) in copies.0 {
            match value {
                Some(value) => txn.put_bytes(row, value),
                None if txn.get_bytes(&row)?.is_some() => txn.remove(row),
                None => {}
            }
        }
        for (bucket, by) in usages {
            if by != Change::default() {
                change_usage(txn, key::usage(self.split.child, bucket), by)?;
            }
        }
        Ok(())
    }

    /// Adds the entry's changes of the copies to the hash.
    fn sum_copies(&mut self, txn: &Txn<'_>) -> Result<(), CatalogError> {
        let child = self.split.child.0.to_be_bytes();
        for (row, after) in &txn.written().0 {
            if BEFORE_BIRTH.contains(&row[0]) && row.get(1..9) == Some(&child[..]) {
                self.hash = self.hash.wrapping_add(txn.hash_change(row, after.as_ref())?);
            }
        }
        Ok(())
    }
}

fn behind(mut row: Vec<u8>) -> Vec<u8> {
    row.push(0);
    row
}

/// The spans of the right side's object rows and of the rows to copy, in key order.
fn right_spans(parent: RangeId, interval: &Interval, at: &KeyPoint) -> Vec<KeySpan> {
    let right = Interval { start: at.clone(), end: interval.end.clone() };
    let objects = family::OF_OBJECTS.map(|family| key::object_interval(family, &right));
    let copied = COPIED.map(|family| key::range_interval(family, parent));
    let mut spans: Vec<_> = objects.into_iter().chain(copied).collect();
    spans.sort();
    spans
}

impl SplitRow {
    /// Whether steps are left.
    pub(crate) fn has_more_steps(&self) -> bool {
        let is_walking = |prepared: &Prepared| prepared.cursor.is_some();
        self.prepared.as_ref().is_some_and(is_walking) || self.trimmed.is_some()
    }

    /// Whether the last split is complete: the other side's rows are trimmed, and the root has
    /// recorded it.
    pub(crate) fn is_trimmed_and_told(&self) -> bool {
        self.trimmed.is_none() && self.untold.is_empty()
    }

    /// Whether the last split is complete and no other is prepared.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.prepared.is_none() && self.is_trimmed_and_told()
    }
}

impl Range {
    /// Starts maintaining the right side's sums and copies.
    pub(crate) fn prepare_split(&mut self, split: &SplitAt) -> Result<Applied, Stop> {
        if self.head.apply_version < SPLIT_APPLY_VERSION {
            return Err(Refusal::Unsupported.into());
        }
        let RangeDescriptor { id, interval, .. } = &self.descriptor;
        // A repeated command can reach the right side of the completed split.
        if *id == split.child && interval.start == split.at {
            return Ok(Applied::Done);
        }
        if let Some(prepared) = &self.splits.prepared {
            let same = prepared.split == *split;
            return if same { Ok(Applied::Done) } else { Err(Refusal::Splitting.into()) };
        }
        if self.splits.trimmed.is_some() {
            return Err(Refusal::Splitting.into());
        }
        let is_new = split.child != *id && split.child != RangeId::ROOT;
        if !is_new || !interval.contains(&split.at) || interval.start == split.at {
            return Err(Refusal::BadSplitPoint.into());
        }
        self.splits.prepared =
            Some(Prepared { split: split.clone(), cursor: Some(Vec::new()), hash: 0 });
        Ok(Applied::Done)
    }

    pub(crate) fn step_split(&mut self) -> Applied {
        self.at_end.step = true;
        // The real value is known only at the end of the entry.
        Applied::Stepped { more: true }
    }

    /// Shrinks the range to the left side. The right side is created at the end of the entry.
    pub(crate) fn split(&mut self, split: &SplitAt, members_change: bool) -> Result<Applied, Stop> {
        let is_ready = |prepared: &Prepared| prepared.split == *split && prepared.cursor.is_none();
        if !self.splits.prepared.as_ref().is_some_and(is_ready) {
            return Err(Refusal::NotPrepared.into());
        }
        if members_change {
            return Err(Refusal::MembersChanging.into());
        }
        // The root must learn of splits and merges in epoch order.
        if self.merges.untold.is_some() {
            return Err(Refusal::Splitting.into());
        }
        let whole = &self.descriptor;
        let (start, end) = (whole.interval.start.clone(), whole.interval.end.clone());
        let side = |id, start: KeyPoint, end| RangeDescriptor {
            id,
            epoch: whole.epoch.next(),
            interval: Interval { start, end },
            voters: whole.voters.clone(),
        };
        let left = side(whole.id, start, Some(split.at.clone()));
        let right = side(split.child, split.at.clone(), end);
        self.descriptor = left.clone();
        self.at_end.child = Some(right.clone());
        self.splits.untold.push(SplitDone { left, right });
        Ok(Applied::Done)
    }

    /// Records that the root's directory has both sides.
    pub(crate) fn split_told(&mut self, child: RangeId) -> Applied {
        self.splits.untold.retain(|done| done.right.id != child);
        Applied::Done
    }

    /// At the end of an entry, updates the sums and copies for its writes, then runs a step if one
    /// was requested.
    pub(crate) fn follow_split(&mut self, txn: &mut Txn<'_>) -> Result<(), CatalogError> {
        let step = std::mem::take(&mut self.at_end.step);
        let id = self.descriptor.id;
        if let Some(prepared) = &mut self.splits.prepared {
            if !bug!("copied-and-not-followed") {
                prepared.follow(txn, id)?;
            }
            if step {
                prepared.advance(txn, id, &self.descriptor.interval, &self.retry)?;
            }
            prepared.sum_copies(txn)?;
        } else if step {
            self.trim(txn)?;
        }
        Ok(())
    }

    /// Removes some rows that are not this range's any more.
    fn trim(&mut self, txn: &mut Txn<'_>) -> Result<(), CatalogError> {
        let Some(trimmed) = self.splits.trimmed.take() else { return Ok(()) };
        let mut room = ROWS_PER_STEP;
        for family in TRIMMED {
            let (start, end) = key::range_interval(family, self.descriptor.id);
            let rows = txn.rows(&start.max(trimmed.clone()), end.as_deref(), room)?;
            room -= rows.len();
            for (row, value) in &rows {
                if !belongs(&self.descriptor.interval, row, value)? {
                    txn.remove(row.clone());
                }
            }
            if room == 0 {
                self.splits.trimmed = rows.into_iter().next_back().map(|(row, _)| behind(row));
                break;
            }
        }
        Ok(())
    }

    /// Takes the entry's split, if any, and subtracts the child's usage. Must precede the writing
    /// of this range's head.
    pub(crate) fn take_parted(
        &mut self,
        txn: &mut Txn<'_>,
    ) -> Result<Option<(RangeDescriptor, Prepared)>, CatalogError> {
        let Some(child) = self.at_end.child.take() else { return Ok(None) };
        let prepared = self.splits.prepared.take();
        let mut prepared =
            prepared.ok_or(CatalogError::Inconsistent("a split was not prepared"))?;
        // Only this bucket can have objects on both sides. The other buckets' rows are trimmed
        // later.
        let bucket = child.interval.start.bucket;
        let taken: UsageRow = txn.get(&key::usage(child.id, bucket))?.unwrap_or_default();
        if taken != UsageRow::default() && !bug!("split-keeps-the-usage") {
            change_usage(txn, key::usage(self.descriptor.id, bucket), change_by(&taken, -1))?;
        }
        if self.descriptor.interval.overlaps_bucket(bucket) {
            divide_slice(txn, &mut prepared, self.descriptor.id, bucket)?;
        }
        self.splits.trimmed = Some(Vec::new());
        txn.put(
            key::state(self.descriptor.id, DESCRIPTOR_FIELD),
            &DescriptorRow(self.descriptor.clone()),
        );
        Ok(Some((child, prepared)))
    }
}
