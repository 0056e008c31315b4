//! A data range: its in-memory head, and the application of log entries.
//!
//! For each command, apply checks for a fenced session, a remembered result and the ownership of
//! the extents. It then runs the operation and stores the result. Errors that a caller retries
//! under the same seq (`BucketEpoch`, `Frozen`, `NoRoom`, `OutsideRange`, `RequesterRequired`) are
//! not stored, and their extents are not freed, because the retry refers to them again.

use crate::key::{self, family};
use crate::restored::Restoration;
use crate::retry::{Admission, RetryTable};
use crate::row::{DescriptorRow, FloorRow, HashRow, HeadRow, MergeRow, SplitRow};
use crate::split::{AtEnd, BEFORE_BIRTH, is_of};
use crate::step::{Step, Stop};
use crate::txn::Txn;
use crate::{CatalogError, KNOWN_VERSIONS, KeySpan, View, Writes};
use ashlar_types::feed::{Requester, Source};
use ashlar_types::{
    Abandon, Applied, ApplyVersions, Batch, Caller, Command, Content, Extent, ExtentId, Generation,
    Orphan, Outcome, Ownership, RangeDescriptor, RangeId, RangeOp, Refusal, RefusalClass, SlotSet,
    bug, decode, encode,
};
use std::ops::ControlFlow;

pub(crate) const DESCRIPTOR_FIELD: u8 = 0;
pub(crate) const HEAD_FIELD: u8 = 1;
pub(crate) const FLOOR_FIELD: u8 = 2;
pub(crate) const HASH_FIELD: u8 = 3;
pub(crate) const SPLIT_FIELD: u8 = 4;
pub(crate) const MERGE_FIELD: u8 = 5;
pub(crate) const CURSOR_FIELD: u8 = 6;
/// How many expired rows one entry removes.
const EXPIRED_PER_ENTRY_MAX: usize = 64;

/// One data range: its in-memory head (loaded from its rows) and pure apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub(crate) descriptor: RangeDescriptor,
    pub(crate) head: HeadRow,
    pub(crate) splits: SplitRow,
    pub(crate) merges: MergeRow,
    /// Work deferred to the end of the current entry.
    pub(crate) at_end: AtEnd,
    pub(crate) retry: RetryTable,
    hash: u128,
    /// The newest apply version that this binary supports.
    known: u32,
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry {
    /// An outcome for each command.
    pub outcomes: Vec<Outcome>,
    /// The rows to write, in one batch with the caller's rows under [`crate::system_key`].
    pub writes: Writes,
    /// The range that this entry split off. Its existence must be durable before `writes`, which
    /// includes its rows.
    pub child: Option<RangeDescriptor>,
    /// The ended range whose keys this entry took over. Its leftover rows on this node
    /// ([`crate::ended_intervals`]) must be removed before `writes` is written.
    pub joined: Option<RangeDescriptor>,
}

impl Range {
    /// A new, empty range and its initial rows. It always starts at the first apply version, so
    /// that a later binary replays its log from the same state.
    pub fn create(descriptor: &RangeDescriptor) -> (Self, Writes) {
        Self::create_by(descriptor, ApplyVersions::FIRST.ranges)
    }

    /// Like `create`, with a given apply version. Tests use it to model an old cluster.
    pub fn create_by(descriptor: &RangeDescriptor, apply_version: u32) -> (Self, Writes) {
        let head = HeadRow {
            generation: Generation(0),
            apply_version,
            time_ms: 0,
            next_expiry_ms: u64::MAX,
            sweeping: Vec::new(),
        };
        let floor = FloorRow::default();
        let (hash, writes) = head_rows(descriptor, &head, &floor, 0);
        let retry = RetryTable::new(descriptor.id, floor);
        let range = Self {
            descriptor: descriptor.clone(),
            head,
            splits: SplitRow::default(),
            merges: MergeRow::default(),
            at_end: AtEnd::default(),
            retry,
            hash,
            known: KNOWN_VERSIONS.ranges,
        };
        (range, writes)
    }

    /// Loads the range from `view`; `None` if it has no rows there.
    pub fn load(view: &dyn View, id: RangeId) -> Result<Option<Self>, CatalogError> {
        Self::load_knowing(view, id, KNOWN_VERSIONS.ranges)
    }

    /// Like `load`, as a binary that supports apply versions up to `known`.
    pub fn load_knowing(
        view: &dyn View,
        id: RangeId,
        known: u32,
    ) -> Result<Option<Self>, CatalogError> {
        let txn = Txn::new(view);
        let missing = || CatalogError::Inconsistent("a range state row is missing");
        let Some(descriptor) = descriptor_in(view, id)? else { return Ok(None) };
        let head: HeadRow = txn.get(&key::state(id, HEAD_FIELD))?.ok_or_else(missing)?;
        let floor: FloorRow = txn.get(&key::state(id, FLOOR_FIELD))?.ok_or_else(missing)?;
        let HashRow(hash) = txn.get(&key::state(id, HASH_FIELD))?.ok_or_else(missing)?;
        let splits: SplitRow = txn.get(&key::state(id, SPLIT_FIELD))?.unwrap_or_default();
        let merges: MergeRow = txn.get(&key::state(id, MERGE_FIELD))?.unwrap_or_default();
        let retry = RetryTable::load(view, id, floor)?;
        let at_end = AtEnd::default();
        let range = Self { descriptor, head, splits, merges, at_end, retry, hash, known };
        range.knowing(known).map(Some)
    }

    /// Limits the supported apply versions to `known`.
    pub fn knowing(mut self, known: u32) -> Result<Self, CatalogError> {
        self.known = known;
        match self.head.apply_version {
            found if found > known => Err(CatalogError::ApplyVersion { found, known }),
            _ => Ok(self),
        }
    }

    /// Applies one entry. `members_change` is true if a membership change is in progress at this
    /// entry, on which all replicas agree. Drop the range after an error.
    pub fn apply(
        &mut self,
        view: &dyn View,
        index: u64,
        members_change: bool,
        batch: &Batch,
    ) -> Result<AppliedEntry, CatalogError> {
        let mut txn = Txn::new(view);
        self.head.time_ms = self.head.time_ms.max(batch.proposed_ms);
        let merges = self.merges.clone();
        let mut outcomes = Vec::with_capacity(batch.commands.len());
        for command in &batch.commands {
            let is_old = batch.epoch < self.descriptor.epoch && !bug!("write-outside-of-the-range");
            // An ended range is immutable.
            let has_ended = self.merges.ended.is_some()
                && !matches!(command.op, RangeOp::End(_) | RangeOp::EndWithRows(_));
            let outcome = if is_old || has_ended {
                Outcome::Refused(Refusal::OutsideRange)
            } else {
                self.command(&mut txn, index, members_change, command)?
            };
            outcomes.push(outcome);
        }
        if !self.at_end.parts() {
            self.expire(&mut txn)?;
            self.step(&mut txn).sweep()?;
        }
        self.follow_split(&mut txn)?;
        let parted = self.take_parted(&mut txn)?;
        self.answer_steps(&mut outcomes);
        let of_child =
            parted.as_ref().map(|(child, _)| self.merges.parted_at(&child.interval.start));
        if self.merges != merges {
            txn.put(key::state(self.descriptor.id, MERGE_FIELD), &self.merges);
        }
        self.put_head(&mut txn)?;
        let (mut writes, hash) = txn.finish(self.hash)?;
        self.hash = hash;
        let child = parted.map(|(child, prepared)| {
            self.hash = self.hash.wrapping_sub(prepared.hash);
            let mut others = prepared.hash;
            if let Some(merges) = of_child.filter(|merges| *merges != MergeRow::default()) {
                let (row, value) = (key::state(child.id, MERGE_FIELD), encode(&merges));
                others = others.wrapping_add(crate::txn::row_hash(&row, &value));
                writes.put(row, value);
            }
            let rows = head_rows(&child, &self.head, self.retry.floor(), others).1;
            writes.0.extend(rows.0);
            child
        });
        writes.put(key::state(self.descriptor.id, HASH_FIELD), encode(&HashRow(self.hash)));
        let joined = self.at_end.joined.take();
        Ok(AppliedEntry { outcomes, writes, child, joined })
    }

    /// Restores the range from a metadata backup. The view need not contain object rows.
    pub(crate) fn restore(
        &mut self,
        view: &dyn View,
        restoration: Restoration,
    ) -> Result<Writes, CatalogError> {
        let (id, mut txn) = (self.descriptor.id, Txn::new(view));
        self.descriptor.epoch = restoration.behind(self.descriptor.epoch);
        self.descriptor.voters = vec![restoration.holder];
        txn.put(key::state(id, DESCRIPTOR_FIELD), &DescriptorRow(self.descriptor.clone()));
        self.head.generation = restoration.generation_behind(self.head.generation);
        let floor = self.retry.raise_floor(restoration.session_floor(), &[]);
        txn.put(key::state(id, FLOOR_FIELD), floor);
        self.retry.drop_fenced(&mut txn);
        self.put_head(&mut txn)?;
        let (mut writes, hash) = txn.finish(self.hash)?;
        self.hash = hash;
        writes.put(key::state(id, HASH_FIELD), encode(&HashRow(hash)));
        Ok(writes)
    }

    fn put_head(&self, txn: &mut Txn<'_>) -> Result<(), CatalogError> {
        txn.put(key::state(self.descriptor.id, HEAD_FIELD), &self.head);
        let row = key::state(self.descriptor.id, SPLIT_FIELD);
        if self.splits != SplitRow::default() {
            txn.put(row, &self.splits);
        } else if txn.get_bytes(&row)?.is_some() {
            txn.remove(row);
        }
        Ok(())
    }

    fn answer_steps(&self, outcomes: &mut [Outcome]) {
        let left = self.splits.has_more_steps();
        for outcome in outcomes {
            if let Outcome::Applied(Applied::Stepped { more }) = outcome {
                *more = left;
            }
        }
    }

    /// The current descriptor, which may differ from the one that the range was created with.
    pub fn descriptor(&self) -> &RangeDescriptor {
        &self.descriptor
    }

    /// The sum over all rows of the state: equal on every replica at the same applied index (R4).
    pub fn state_hash(&self) -> u128 {
        self.hash
    }

    /// The generation of the latest operation.
    pub fn generation(&self) -> Generation {
        self.head.generation
    }

    /// The latest time in any applied entry, in milliseconds since 1970.
    pub fn time_ms(&self) -> u64 {
        self.head.time_ms
    }

    /// The time from which any entry also removes expired rows. `u64::MAX` if nothing expires; 0
    /// while the uploads of a deleted bucket are being aborted.
    pub fn next_expiry_ms(&self) -> u64 {
        if self.head.sweeping.is_empty() { self.head.next_expiry_ms } else { 0 }
    }

    /// The current apply version.
    pub fn apply_version(&self) -> u32 {
        self.head.apply_version
    }

    pub(crate) fn step<'s, 'v>(&'s mut self, txn: &'s mut Txn<'v>) -> Step<'s, 'v> {
        Step {
            txn,
            range: self.descriptor.id,
            interval: &self.descriptor.interval,
            head: &mut self.head,
            importing: None,
            source: None,
            is_replicated: false,
            sender: None,
            is_remote_expiration: false,
            history: None,
        }
    }

    fn command(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        members_change: bool,
        command: &Command,
    ) -> Result<Outcome, CatalogError> {
        let caller = command.caller.as_ref();
        if let Some(caller) = caller {
            match self.retry.admit(txn, caller)? {
                Admission::Fresh if self.may_be_of_before(caller, &command.op) => {
                    return Ok(Outcome::Refused(Refusal::Forgotten));
                }
                Admission::Fresh => {}
                Admission::Refused(refusal) => return Ok(Outcome::Refused(refusal)),
                Admission::Remembered(outcome) => return Ok(recalled(&command.op, outcome)),
            }
        }
        let outcome = self.judged(txn, (index, members_change), caller, &command.op)?;
        if let Outcome::Refused(refusal) = &outcome
            && let Some(content) = command.op.content()
            && refusal.class() == RefusalClass::Final
            && !bug!("refused-and-forgotten")
        {
            self.step(txn).discard_all(content);
        }
        if let Some(caller) = caller
            && is_final(&outcome)
        {
            let kept = match (&command.op, &outcome) {
                (RangeOp::Abandon(_), Outcome::Applied(_)) => Outcome::Refused(Refusal::Abandoned),
                _ => outcome.clone(),
            };
            self.retry.remember(txn, index, caller, &kept);
        }
        Ok(outcome)
    }

    /// Applies an operation that is not a retry.
    fn judged(
        &mut self,
        txn: &mut Txn<'_>,
        entry: (u64, bool),
        caller: Option<&Caller>,
        op: &RangeOp,
    ) -> Result<Outcome, CatalogError> {
        let own = |content: &Content| {
            content
                .extents
                .iter()
                .all(|extent| caller.is_some_and(|caller| caller.session == extent.id.session))
        };
        if op.content().is_some_and(|content| !own(content)) {
            return Ok(Outcome::Refused(Refusal::ForeignExtent));
        }
        match self.operation(txn, entry, caller, op) {
            Ok(applied) => Ok(Outcome::Applied(applied)),
            Err(Stop::Refused(refusal)) => Ok(Outcome::Refused(refusal)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    fn operation(
        &mut self,
        txn: &mut Txn<'_>,
        (index, members_change): (u64, bool),
        caller: Option<&Caller>,
        op: &RangeOp,
    ) -> Result<Applied, Stop> {
        match op {
            RangeOp::Put(_)
            | RangeOp::PutWith(..)
            | RangeOp::Delete(_)
            | RangeOp::DeleteVersion(_)
            | RangeOp::DeleteVersionWith(..)
            | RangeOp::CreateUpload(_)
            | RangeOp::CreateUploadWith(..)
            | RangeOp::PutPart(_)
            | RangeOp::CompleteUpload(_)
            | RangeOp::CompleteUploadWith(..)
            | RangeOp::AbortUpload(_)
            | RangeOp::Redescribe(_)
            | RangeOp::RedescribeWith(..)
            | RangeOp::Replicate(_)
            | RangeOp::RestoreKey(_)
            | RangeOp::ChangeAttribute(_)
            | RangeOp::ChangeRetention(..) => self.step(txn).request(op),
            RangeOp::Attributed(requester, op) => {
                let source = Some(Source::Request(Requester::clone(requester)));
                Step { source, ..self.step(txn) }.request(op)
            }
            RangeOp::Feed(op) => self.step(txn).feed(op),
            RangeOp::Replication(bucket, op) => self.step(txn).replication(*bucket, op),
            RangeOp::History(bucket, op) => self.step(txn).history(*bucket, op),
            RangeOp::Lifecycle(batch) => self.step(txn).lifecycle(batch),
            RangeOp::ChangeSlice(step) => self.step(txn).change_slice(step),
            RangeOp::Abandon(op) => self.abandon(txn, caller, op),
            RangeOp::SetBucket(row) => self.step(txn).set_bucket(row),
            RangeOp::FenceBucket { bucket, epoch } => self.step(txn).fence_bucket(*bucket, *epoch),
            RangeOp::RefuseBucket { bucket, epoch } => {
                self.step(txn).refuse_bucket(*bucket, *epoch)
            }
            RangeOp::UnfenceBucket { bucket, epoch } => {
                self.step(txn).unfence_bucket(*bucket, *epoch)
            }
            RangeOp::RaiseSessionFloor { floor, living } => {
                let row = self.retry.raise_floor(*floor, living);
                txn.put(key::state(self.descriptor.id, FLOOR_FIELD), row);
                self.retry.drop_fenced(txn);
                Ok(Applied::Done)
            }
            RangeOp::CollectDone { extents } => {
                self.collect_done(txn, extents);
                Ok(Applied::Done)
            }
            RangeOp::RaiseApplyVersion { version } => self.raise_apply_version(txn, *version),
            RangeOp::ReportHash => Ok(Applied::Done),
            RangeOp::Repaired { extent, slots } => self.step(txn).repaired(extent, *slots),
            RangeOp::MarkLost(op) => self.step(txn).mark_lost(op),
            RangeOp::QueueOrphans { orphans } => self.queue_orphans(txn, orphans),
            RangeOp::Recode(op) => self.step(txn).recode(op),
            RangeOp::MarkIncompressible(op) => self.step(txn).mark_incompressible(&op.0, &op.1),
            RangeOp::MoveInline(owner, copy) => self.step(txn).move_inline(owner, copy),
            RangeOp::Summary(op) => self.step(txn).summary(op),
            RangeOp::PrepareSplit(split) => self.prepare_split(split),
            RangeOp::StepSplit => Ok(self.step_split()),
            RangeOp::Split(split) => self.split(split, members_change),
            RangeOp::SplitTold { child } => Ok(self.split_told(*child)),
            RangeOp::End(range) => self.end(txn, *range),
            RangeOp::Join(join) => self.join(txn, index, join),
            RangeOp::EndWithRows(range) => self.end_with_rows(txn, *range),
            RangeOp::JoinWithRows(base, rows) => self.join_with_rows(txn, index, *base, rows),
            RangeOp::SetCursor(id, position) => self.step(txn).set_cursor(*id, position.as_deref()),
            RangeOp::SetMode(op) => self.step(txn).set_mode(op),
            RangeOp::Import(op) => self.step(txn).import(op),
            RangeOp::JoinTold { gone } => Ok(self.join_told(*gone)),
        }
    }

    /// Queues orphaned extents for deletion. The audit found them unreferenced in every range,
    /// after each range had permanently fenced their sessions. This rechecks the fence, and the
    /// repair index, which is the only reference that can be looked up by extent id.
    fn queue_orphans(&mut self, txn: &mut Txn<'_>, orphans: &[Orphan]) -> Result<Applied, Stop> {
        let (range, retry) = (self.descriptor.id, &self.retry);
        if !orphans.iter().all(|orphan| retry.is_fenced(orphan.id.session)) {
            return Err(Refusal::SessionLives.into());
        }
        let mut step = self.step(txn);
        for orphan in orphans {
            for margin in 0..=orphan.profile.parity {
                if step.txn.get_bytes(&key::repair(range, margin, orphan.id))?.is_some() {
                    return Err(Refusal::ExtentNamed.into());
                }
            }
        }
        for orphan in orphans {
            if step.txn.get_bytes(&key::garbage(range, orphan.id))?.is_none() {
                step.discard(&as_extent(orphan));
            }
        }
        Ok(Applied::Done)
    }

    /// Shares the seq of the abandoned command, so it runs only if that command was never applied.
    fn abandon(
        &mut self,
        txn: &mut Txn<'_>,
        caller: Option<&Caller>,
        op: &Abandon,
    ) -> Result<Applied, Stop> {
        if caller.is_none_or(|caller| caller.seq != op.seq) {
            return Err(Refusal::Unsupported.into());
        }
        if !self.descriptor.interval.contains(&op.at) {
            return Err(Refusal::OutsideRange.into());
        }
        self.step(txn).discard_all(&op.content);
        Ok(Applied::Done)
    }

    fn collect_done(&self, txn: &mut Txn<'_>, extents: &[ExtentId]) {
        for &extent in extents {
            txn.remove(key::garbage(self.descriptor.id, extent));
        }
    }

    /// An unsupported version stops this replica, because the other replicas will apply by it.
    fn raise_apply_version(&mut self, txn: &mut Txn<'_>, version: u32) -> Result<Applied, Stop> {
        if version > self.known {
            let (found, known) = (version, self.known);
            return Err(Stop::Failed(CatalogError::ApplyVersion { found, known }));
        }
        let with_acls = ashlar_types::DELIVERY_VERSIONS.ranges;
        if self.head.apply_version < with_acls && version >= with_acls {
            self.step(txn).start_upgrade_scans()?;
        }
        self.head.apply_version = self.head.apply_version.max(version);
        Ok(Applied::Done)
    }

    /// Removes expired rows.
    fn expire(&mut self, txn: &mut Txn<'_>) -> Result<(), CatalogError> {
        if self.head.time_ms < self.head.next_expiry_ms {
            return Ok(());
        }
        // Nothing expires earlier, and starting here skips the tombstones of removed rows.
        let from = key::expiry(self.descriptor.id, self.head.next_expiry_ms, &[]);
        let (_, to) = key::range_interval(family::EXPIRY, self.descriptor.id);
        self.head.next_expiry_ms = u64::MAX;
        for (row, value) in txn.rows(&from, to.as_deref(), EXPIRED_PER_ENTRY_MAX + 1)? {
            let (Some(at_ms), Some(expired)) =
                (row.get(9..17).and_then(key::read_u64), row.get(17..))
            else {
                return Err(CatalogError::Inconsistent("malformed key in an expiry row"));
            };
            if at_ms > self.head.time_ms {
                self.head.next_expiry_ms = at_ms;
                break;
            }
            self.head.next_expiry_ms = at_ms;
            // After a split the row may belong to the other side, which has a copy of this expiry
            // row.
            if is_of(&self.descriptor.interval, expired) {
                if expired.first() == Some(&family::PART) {
                    let left = self.step(txn).free_more_parts(expired, &value)?;
                    match left {
                        // The next entry continues.
                        Some(left) => txn.put_bytes(row, left),
                        None => txn.remove(row),
                    }
                    break;
                }
                txn.remove(expired.to_vec());
            }
            txn.remove(row);
        }
        Ok(())
    }
}

/// The response to a retry. An abandoned command is refused, and a repeated abandon succeeds.
fn recalled(op: &RangeOp, outcome: Outcome) -> Outcome {
    match (op, &outcome) {
        (RangeOp::Abandon(_), Outcome::Refused(Refusal::Abandoned)) => {
            Outcome::Applied(Applied::Done)
        }
        _ => outcome,
    }
}

/// Whether the outcome is final, so that the caller cannot retry under the same seq.
fn is_final(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::Refused(refusal) if refusal.class() == RefusalClass::Retryable)
}

/// Describes an orphan well enough to locate its shards.
fn as_extent(orphan: &Orphan) -> Extent {
    Extent {
        id: orphan.id,
        pg: orphan.pg,
        profile: orphan.profile,
        cell_bytes: 0,
        length: 0,
        missing: SlotSet::EMPTY,
        ownership: Ownership::Owned,
        crc64: 0,
    }
}

/// Removes a range's head rows from `writes`, because it starts with different ones.
pub fn leave_out(writes: &mut Writes, id: RangeId) {
    let head = key::of_range(family::STATE, id);
    writes.0.retain(|row, _| !row.starts_with(&head));
}

/// Decodes a range's descriptor row; `None` for any other row.
pub fn descriptor_row(
    id: RangeId,
    row: &[u8],
    value: &[u8],
) -> Option<Result<RangeDescriptor, CatalogError>> {
    if row.first() != Some(&family::STATE) || row != key::state(id, DESCRIPTOR_FIELD) {
        return None;
    }
    Some(decode(value).map(|DescriptorRow(descriptor)| descriptor).map_err(CatalogError::from))
}

/// The range's descriptor in a view; `None` if it has no rows there.
pub fn descriptor_in(
    view: &dyn View,
    id: RangeId,
) -> Result<Option<RangeDescriptor>, CatalogError> {
    let row: Option<DescriptorRow> = Txn::new(view).get(&key::state(id, DESCRIPTOR_FIELD))?;
    Ok(row.map(|DescriptorRow(descriptor)| descriptor))
}

/// The head rows and the resulting state hash. `others` is the hash sum of all other rows.
pub(crate) fn head_rows(
    descriptor: &RangeDescriptor,
    head: &HeadRow,
    floor: &FloorRow,
    others: u128,
) -> (u128, Writes) {
    let id = descriptor.id;
    let rows = [
        (key::state(id, DESCRIPTOR_FIELD), encode(&DescriptorRow(descriptor.clone()))),
        (key::state(id, HEAD_FIELD), encode(head)),
        (key::state(id, FLOOR_FIELD), encode(floor)),
    ];
    let mut writes = Writes::default();
    let mut hash = others;
    for (row, value) in rows {
        hash = hash.wrapping_add(crate::txn::row_hash(&row, &value));
        writes.put(row, value);
    }
    writes.put(key::state(id, HASH_FIELD), encode(&HashRow(hash)));
    (hash, writes)
}

/// The spans of the node-wide store that a range owns in a view, in key order. They form its Raft
/// snapshot, and exclude replica-local rows ([`crate::system_key`]).
pub fn owned_intervals(
    view: &dyn View,
    descriptor: &RangeDescriptor,
) -> Result<Vec<KeySpan>, CatalogError> {
    let objects =
        family::OF_OBJECTS.map(|family| key::object_interval(family, &descriptor.interval));
    let own = family::OF_RANGES.map(|family| key::range_interval(family, descriptor.id));
    let mut intervals: Vec<_> = objects.into_iter().chain(own).collect();
    intervals.extend(unborn_intervals(view, descriptor.id)?);
    intervals.retain(has_room);
    intervals.sort();
    Ok(intervals)
}

/// Whether the span can contain a key. Those of an ended range cannot.
fn has_room((from, to): &KeySpan) -> bool {
    to.as_ref().is_none_or(|to| from < to)
}

/// The spans of the rows kept for the right side of a prepared split. The parent owns them until
/// the split.
fn unborn_intervals(view: &dyn View, id: RangeId) -> Result<Vec<KeySpan>, CatalogError> {
    let splits: Option<SplitRow> = Txn::new(view).get(&key::state(id, SPLIT_FIELD))?;
    let Some(prepared) = splits.and_then(|splits| splits.prepared) else { return Ok(Vec::new()) };
    let child = prepared.split.child;
    let is_born = descriptor_in(view, child)?.is_some();
    let families = BEFORE_BIRTH.iter().filter(|_| !is_born);
    Ok(families.map(|&family| key::range_interval(family, child)).collect())
}

/// The spans to clear before a range's rows are replaced. They exclude objects that the view
/// assigns to a range with a later epoch, because a replica that has not applied its split still
/// claims its child's keys.
///
/// They are in removal order. The descriptor row comes last, so that an interrupted removal can be
/// repeated.
pub fn removable_intervals(
    view: &dyn View,
    descriptor: &RangeDescriptor,
) -> Result<Vec<KeySpan>, CatalogError> {
    let mut own = vec![descriptor.interval.clone()];
    for other in descriptors_in(view)?.iter().filter(|other| other.epoch > descriptor.epoch) {
        own = own.iter().flat_map(|part| part.without(&other.interval)).collect();
    }
    let objects = family::OF_OBJECTS
        .iter()
        .flat_map(|&family| own.iter().map(move |part| key::object_interval(family, part)));
    let others = family::OF_RANGES.into_iter().filter(|&family| family != family::STATE);
    let last =
        others.chain([family::STATE]).map(|family| key::range_interval(family, descriptor.id));
    let all = objects.chain(unborn_intervals(view, descriptor.id)?).chain(last);
    Ok(all.filter(has_room).collect())
}

/// All ranges that have rows in a view.
fn descriptors_in(view: &dyn View) -> Result<Vec<RangeDescriptor>, CatalogError> {
    let heads = Txn::new(view).rows_under(&[family::STATE])?;
    let is_descriptor = |key: &[u8]| key.get(9..) == Some(&[DESCRIPTOR_FIELD]);
    let rows = heads.iter().filter(|(key, _)| is_descriptor(key));
    rows.map(|(_, value)| {
        let DescriptorRow(descriptor) = decode(value)?;
        Ok(descriptor)
    })
    .collect()
}

/// Visits every row of a range in key order, for a Raft snapshot.
pub fn export(
    view: &dyn View,
    descriptor: &RangeDescriptor,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), CatalogError> {
    export_intervals(view, &owned_intervals(view, descriptor)?, visit)
}

pub(crate) fn export_intervals(
    view: &dyn View,
    intervals: &[KeySpan],
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), CatalogError> {
    for (from, to) in intervals {
        view.scan_batched(from, to.as_deref(), usize::MAX, &mut |row, value| {
            visit(row, value);
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}
