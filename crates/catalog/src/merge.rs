//! How a range ends, and its left neighbour takes its keys (`docs/adr/0025`).
//!
//! Only a range that holds nothing ends, so that no object ever changes hands. What changes hands is what it has refused:
//! sessions, deleted buckets, commands that it has applied. Of the last the neighbour knows nothing but when it took the
//! keys: a command that was perhaps sent before that is answered as one whose result is forgotten (C7).

use crate::key::{self, family};
use crate::range::{DESCRIPTOR_FIELD, FLOOR_FIELD, HEAD_FIELD, MERGE_FIELD, Range, SPLIT_FIELD};
use crate::row::{DescriptorRow, FloorRow, HeadRow, JoinedRow, KnownBucket, MergeRow, SplitRow};
use crate::step::Stop;
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::{
    Applied, BucketRow, BucketState, Caller, ENDED_QUOTAS, Estate, InUse, Interval, Join, KeyPoint,
    MERGE_VERSIONS, MergeDone, MergeState, RangeDescriptor, RangeId, RangeOp, Refusal, bug, decode,
};

/// More buckets are not handed on: what a range leaves is one entry of two logs.
const BUCKETS_MAX: usize = 4096;
/// So many joints are told apart; beyond that the oldest two become one.
const JOINTS_MAX: usize = 16;

impl MergeRow {
    /// What both sides of a split have of it, where the right one begins at `at`.
    pub(crate) fn parted_at(&mut self, at: &KeyPoint) -> Self {
        let right = self.joined.iter().position(|joint| joint.from >= *at);
        let mut behind = self.joined.split_off(right.unwrap_or(self.joined.len()));
        // the last joint before the split reaches over it
        if let Some(across) = self.joined.last()
            && behind.first().is_none_or(|first| first.from != *at)
        {
            behind.insert(0, JoinedRow { from: at.clone(), index: across.index });
        }
        Self { joined: behind, ..Self::default() }
    }

    /// When the keys around `at` became this range's; 0: they always were.
    fn joined_at(&self, at: &KeyPoint) -> u64 {
        let joint = self.joined.iter().rev().find(|joint| joint.from <= *at);
        joint.map_or(0, |joint| joint.index)
    }

    fn note_joint(&mut self, from: KeyPoint, index: u64) {
        self.joined.push(JoinedRow { from, index });
        if self.joined.len() > JOINTS_MAX {
            // by the later of both more is forgotten than need be, and nothing is taken for new
            let second = self.joined.remove(1);
            self.joined[0].index = second.index;
        }
    }
}

impl Range {
    /// Whether it has taken keys of others.
    pub fn has_joined(&self) -> bool {
        !self.merges.joined.is_empty()
    }

    /// Whether there is a merge of which the root's directory may not know.
    pub fn has_untold_merge(&self) -> bool {
        self.merges.untold.is_some()
    }

    /// Whether a range that has ended may have applied a command, whose result nobody knows then.
    pub(crate) fn may_be_of_before(&self, caller: &Caller, op: &RangeOp) -> bool {
        !self.merges.joined.is_empty()
            && op.key().is_some_and(|at| caller.base_index < self.merges.joined_at(at))
    }

    /// From this entry on the range refuses everybody; it has no keys.
    pub(crate) fn end(&mut self, txn: &mut Txn<'_>, id: RangeId) -> Result<Applied, Stop> {
        // told twice: a range whose keys this one has
        if id != self.descriptor.id {
            return Ok(Applied::Done);
        }
        if let Some(range) = self.merges.ended.clone() {
            return Ok(Applied::Ended(Box::new(estate(
                txn,
                range,
                &self.head,
                self.retry.floor(),
            )?)));
        }
        if self.head.apply_version < MERGE_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        if self.descriptor.interval.start == KeyPoint::least() {
            return Err(Refusal::NotNeighbours.into());
        }
        if !self.splits.is_at_rest() || self.merges.untold.is_some() {
            return Err(Refusal::Splitting.into());
        }
        if let Some(why) = in_use(txn, &self.descriptor, self.head.apply_version)? {
            return Err(why.into());
        }
        let range = self.descriptor.clone();
        let estate = estate(txn, range.clone(), &self.head, self.retry.floor())?;
        self.descriptor.epoch = range.epoch.next();
        self.descriptor.interval.end = Some(range.interval.start.clone());
        self.put_descriptor(txn);
        self.merges.ended = Some(range);
        Ok(Applied::Ended(Box::new(estate)))
    }

    /// The keys of the right neighbour are this range's, under an epoch above those of both.
    pub(crate) fn join(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        join: &Join,
    ) -> Result<Applied, Stop> {
        let Join { base, estate } = join;
        let Estate { range: gone, generation, time_ms, floor, living, buckets } = estate;
        let own = &self.descriptor;
        if self.head.apply_version < MERGE_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        if own.epoch != *base || own.interval.end.as_ref() != Some(&gone.interval.start) {
            return Err(Refusal::NotNeighbours.into());
        }
        // rows of before the last split may say something of these very keys; and the root is told in order
        if !self.splits.is_trimmed_and_told() || self.merges.untold.is_some() {
            return Err(Refusal::Splitting.into());
        }
        txn.forget(ended_intervals(gone));
        self.descriptor.epoch = own.epoch.max(gone.epoch.next()).next();
        self.descriptor.interval.end.clone_from(&gone.interval.end);
        self.put_descriptor(txn);
        self.head.generation = self.head.generation.max(*generation);
        self.head.time_ms = self.head.time_ms.max(*time_ms);
        let row = self.retry.join_floor(*floor, living).clone();
        txn.put(key::state(self.descriptor.id, FLOOR_FIELD), &row);
        self.retry.drop_fenced(txn);
        for row in buckets {
            self.inherit_bucket(txn, row)?;
        }
        self.step(txn).interrupt_feed(gone.interval.start.bucket)?;
        self.merges.note_joint(gone.interval.start.clone(), index);
        let whole = self.descriptor.clone();
        self.merges.untold = Some(MergeDone { base: *base, whole, gone: gone.id });
        self.at_end.joined = Some(gone.clone());
        Ok(Applied::Done)
    }

    /// The later of two rows counts. Not a fence where this range has objects of the bucket: it has not been asked yet
    /// whether the bucket may go, and will be asked for all of its keys.
    fn inherit_bucket(&mut self, txn: &mut Txn<'_>, row: &BucketRow) -> Result<(), CatalogError> {
        let mut step = self.step(txn);
        let is_later = step.bucket_row(row.bucket)?.is_none_or(|known| known.epoch < row.epoch);
        let is_open = row.state == BucketState::Open;
        if is_later && (is_open || !step.is_in_use(row.bucket)?) {
            step.install_bucket(row)?;
        }
        Ok(())
    }

    pub(crate) fn join_told(&mut self, gone: RangeId) -> Applied {
        self.merges.untold.take_if(|done| done.gone == gone);
        Applied::Done
    }

    fn put_descriptor(&self, txn: &mut Txn<'_>) {
        let row = key::state(self.descriptor.id, DESCRIPTOR_FIELD);
        txn.put(row, &DescriptorRow(self.descriptor.clone()));
    }
}

/// What keeps a range from ending; `None`: it has no row of an object, and no extent waits for anything.
fn in_use(
    txn: &Txn<'_>,
    range: &RangeDescriptor,
    apply_version: u32,
) -> Result<Option<Refusal>, CatalogError> {
    let has_rows =
        |(from, to): KeySpan| Ok::<_, CatalogError>(!txn.rows(&from, to.as_deref(), 1)?.is_empty());
    for span in family::OF_OBJECTS.map(|family| key::object_interval(family, &range.interval)) {
        if has_rows(span)? {
            return Ok(Some(Refusal::RangeInUse(InUse::Objects)));
        }
    }
    for family in [family::GARBAGE, family::REPAIR] {
        if has_rows(key::range_interval(family, range.id))? && !bug!("ends-with-its-garbage") {
            return Ok(Some(Refusal::RangeInUse(InUse::Extents)));
        }
    }
    if has_rows(key::range_interval(family::FEED, range.id))? {
        return Ok(Some(Refusal::HasFeed));
    }
    if has_rows(key::range_interval(family::LINKS, range.id))? {
        return Ok(Some(Refusal::HasReplication));
    }
    let (from, to) = key::range_interval(family::BUCKET, range.id);
    let buckets = txn.rows(&from, to.as_deref(), BUCKETS_MAX + 1)?;
    if buckets.len() > BUCKETS_MAX {
        return Ok(Some(Refusal::RangeInUse(InUse::Buckets)));
    }
    for (_, value) in &buckets {
        let known: KnownBucket = decode(value)?;
        if known.is_migrating() {
            return Ok(Some(Refusal::Migrating));
        }
        // The neighbour would not know that the bucket's new versions need positions.
        if known.replication.is_some() && known.row.state == BucketState::Open {
            return Ok(Some(Refusal::HasReplication));
        }
        if known.recording().is_some() {
            return Ok(Some(Refusal::HasHistory));
        }
        if has_slice(&known, apply_version) {
            return Ok(Some(Refusal::RangeInUse(InUse::Quota)));
        }
    }
    Ok(None)
}

/// Whether a range has a slice of a quota: it would be lost, and the neighbour would take the bucket for one without a limit
/// (D7). A fence changes nothing of that: the deletion may be taken back. Where the quota was, the root counts nothing; who
/// has deleted a bucket says so.
fn has_slice(known: &KnownBucket, apply_version: u32) -> bool {
    match apply_version {
        version if version >= ENDED_QUOTAS.ranges => {
            known.slice.is_some_and(|slice| slice.bytes.is_some())
        }
        _ => known.slice.is_some() && known.row.state == BucketState::Open,
    }
}

/// What a range leaves. Told again, it is the same but for the clock: whoever has ended takes in nothing more.
fn estate(
    txn: &Txn<'_>,
    range: RangeDescriptor,
    head: &HeadRow,
    floor: &FloorRow,
) -> Result<Estate, CatalogError> {
    let rows = txn.rows_under(&key::of_range(family::BUCKET, range.id))?;
    let row = |value: &Vec<u8>| decode(value).map(|known: KnownBucket| known.row);
    let buckets = rows.iter().map(|(_, value)| row(value)).collect::<Result<_, _>>()?;
    Ok(Estate {
        range,
        generation: head.generation,
        time_ms: head.time_ms,
        floor: floor.floor,
        living: floor.living.clone(),
        buckets,
    })
}

/// How far the merges of a range are, as the rows of a view say.
pub(crate) fn state(
    txn: &Txn<'_>,
    descriptor: &RangeDescriptor,
) -> Result<MergeState, CatalogError> {
    let id = descriptor.id;
    let missing = || CatalogError::Inconsistent("a range state row is missing");
    let head: HeadRow = txn.get(&key::state(id, HEAD_FIELD))?.ok_or_else(missing)?;
    let floor: FloorRow = txn.get(&key::state(id, FLOOR_FIELD))?.ok_or_else(missing)?;
    let splits: SplitRow = txn.get(&key::state(id, SPLIT_FIELD))?.unwrap_or_default();
    let MergeRow { ended, untold, .. } = txn.get(&key::state(id, MERGE_FIELD))?.unwrap_or_default();
    let refusal = match in_use(txn, descriptor, head.apply_version)? {
        _ if descriptor.interval.start == KeyPoint::least() => Some(Refusal::NotNeighbours),
        Some(why) => Some(why),
        None => (!splits.is_at_rest() || untold.is_some()).then_some(Refusal::Splitting),
    };
    let ended = ended.map(|ended| estate(txn, ended, &head, &floor)).transpose()?;
    Ok(MergeState {
        ended: ended.map(Box::new),
        can_join: splits.is_trimmed_and_told() && untold.is_none(),
        untold,
        in_use: refusal.map(|refusal| refusal.to_string()),
        apply_version: head.apply_version,
    })
}

/// Where in the node-wide map rows may lie of a range that has ended: nobody's, until its neighbour takes the keys. There are
/// none, but where this node was behind, or had lost its map.
pub fn ended_intervals(ended: &RangeDescriptor) -> Vec<KeySpan> {
    let own = family::OF_RANGES.map(|family| key::range_interval(family, ended.id));
    object_intervals(&ended.interval).into_iter().chain(own).collect()
}

/// Where the rows of the objects of an interval lie.
pub fn object_intervals(interval: &Interval) -> Vec<KeySpan> {
    family::OF_OBJECTS.map(|family| key::object_interval(family, interval)).to_vec()
}

/// Whether a row says that its range has taken keys of others; `None`: it is another row.
pub fn joined_row(id: RangeId, row: &[u8], value: &[u8]) -> Option<Result<bool, CatalogError>> {
    if row.first() != Some(&family::STATE) || row != key::state(id, MERGE_FIELD) {
        return None;
    }
    let read = decode(value).map(|row: MergeRow| !row.joined.is_empty());
    Some(read.map_err(CatalogError::from))
}
