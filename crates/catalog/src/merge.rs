//! Merges: a range ends, and its left neighbour takes over its keys (`docs/adr/0025`).
//!
//! A range with rows ends through [`crate::transfer`]. The neighbour must keep refusing the
//! sessions, deleted buckets and repeated commands that the ended range would refuse. It does not
//! get the remembered results, so it records the index of the merge, and answers a command that may
//! have been sent earlier as if its result were forgotten (C7).

use crate::key::{self, family};
use crate::range::{DESCRIPTOR_FIELD, FLOOR_FIELD, HEAD_FIELD, MERGE_FIELD, Range, SPLIT_FIELD};
use crate::row::{DescriptorRow, FloorRow, HeadRow, JoinedRow, KnownBucket, MergeRow, SplitRow};
use crate::step::Stop;
use crate::txn::Txn;
use crate::{CatalogError, KeySpan};
use ashlar_types::{
    Applied, BucketRow, BucketState, Caller, ENDED_QUOTAS, Epoch, Estate, InUse, Interval, Join,
    KeyPoint, MERGE_VERSIONS, MergeDone, MergeState, RangeDescriptor, RangeId, RangeOp, Refusal,
    bug, decode,
};

/// The most bucket rows that a merge passes on. The merge state must fit into one log entry.
const BUCKETS_MAX: usize = 4096;
/// The most merge boundaries that are recorded. Beyond this, the oldest two are combined.
const JOINTS_MAX: usize = 16;

impl MergeRow {
    /// Divides the merge boundaries at a split point, and returns those of the right side.
    pub(crate) fn parted_at(&mut self, at: &KeyPoint) -> Self {
        let right = self.joined.iter().position(|joint| joint.from >= *at);
        let mut behind = self.joined.split_off(right.unwrap_or(self.joined.len()));
        // The interval of the last boundary before the split point extends into the right side.
        if let Some(across) = self.joined.last()
            && behind.first().is_none_or(|first| first.from != *at)
        {
            behind.insert(0, JoinedRow { from: at.clone(), index: across.index });
        }
        Self { joined: behind, ..Self::default() }
    }

    /// The log index at which a merge added the key `at` to this range; 0 if none did.
    fn joined_at(&self, at: &KeyPoint) -> u64 {
        let joint = self.joined.iter().rev().find(|joint| joint.from <= *at);
        joint.map_or(0, |joint| joint.index)
    }

    fn note_joint(&mut self, from: KeyPoint, index: u64) {
        self.joined.push(JoinedRow { from, index });
        if self.joined.len() > JOINTS_MAX {
            // The later index is safe: more results count as forgotten, but no retry counts as new.
            let second = self.joined.remove(1);
            self.joined[0].index = second.index;
        }
    }
}

impl Range {
    /// Whether the range has taken over keys in a merge.
    pub fn has_joined(&self) -> bool {
        !self.merges.joined.is_empty()
    }

    /// Whether a merge may still be missing from the root's directory.
    pub fn has_untold_merge(&self) -> bool {
        self.merges.untold.is_some()
    }

    /// Whether an ended range may have applied this command, in which case its result is unknown.
    pub(crate) fn may_be_of_before(&self, caller: &Caller, op: &RangeOp) -> bool {
        !self.merges.joined.is_empty()
            && op.key().is_some_and(|at| caller.base_index < self.merges.joined_at(at))
    }

    /// Ends an empty range. From this entry on it has no keys and refuses all requests.
    pub(crate) fn end(&mut self, txn: &mut Txn<'_>, id: RangeId) -> Result<Applied, Stop> {
        // A repeated command can reach the range that has taken over.
        if id != self.descriptor.id || txn.transfer(id)?.is_some() {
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
        self.check_end(MERGE_VERSIONS.ranges)?;
        if let Some(why) = in_use(txn, &self.descriptor, self.head.apply_version)? {
            return Err(why.into());
        }
        let estate = estate(txn, self.descriptor.clone(), &self.head, self.retry.floor())?;
        self.give_up_keys(txn);
        Ok(Applied::Ended(Box::new(estate)))
    }

    /// The conditions for ending that do not depend on the rows.
    pub(crate) fn check_end(&self, apply_version: u32) -> Result<(), Refusal> {
        if self.head.apply_version < apply_version {
            return Err(Refusal::Unsupported);
        }
        if self.descriptor.interval.start == KeyPoint::least() {
            return Err(Refusal::NotNeighbours);
        }
        if !self.splits.is_at_rest() || self.merges.untold.is_some() {
            return Err(Refusal::Splitting);
        }
        Ok(())
    }

    pub(crate) fn give_up_keys(&mut self, txn: &mut Txn<'_>) {
        let range = self.descriptor.clone();
        self.descriptor.epoch = range.epoch.next();
        self.descriptor.interval.end = Some(range.interval.start.clone());
        self.put_descriptor(txn);
        self.merges.ended = Some(range);
    }

    /// Takes over the keys of an empty right neighbour.
    pub(crate) fn join(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        join: &Join,
    ) -> Result<Applied, Stop> {
        let Join { base, estate } = join;
        self.take_keys(txn, index, *base, estate)?;
        for row in &estate.buckets {
            self.inherit_bucket(txn, row)?;
        }
        self.step(txn).interrupt_feed(estate.range.interval.start.bucket)?;
        Ok(Applied::Done)
    }

    /// Extends this range over the keys of its right neighbour, with an epoch above those of both.
    pub(crate) fn take_keys(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        base: Epoch,
        estate: &Estate,
    ) -> Result<(), Stop> {
        let Estate { range: gone, generation, time_ms, floor, living, .. } = estate;
        let own = &self.descriptor;
        if self.head.apply_version < MERGE_VERSIONS.ranges {
            return Err(Refusal::Unsupported.into());
        }
        if own.epoch != base || own.interval.end.as_ref() != Some(&gone.interval.start) {
            return Err(Refusal::NotNeighbours.into());
        }
        // Untrimmed rows from the last split may refer to these keys, and the root must learn of
        // splits and merges in order.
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
        self.step(txn).forget_summaries(gone.interval.start.bucket)?;
        self.merges.note_joint(gone.interval.start.clone(), index);
        let whole = self.descriptor.clone();
        self.merges.untold = Some(MergeDone { base, whole, gone: gone.id });
        self.at_end.joined = Some(gone.clone());
        Ok(())
    }

    /// Keeps the bucket row with the later epoch. A fence is not inherited while the bucket is in
    /// use here: the deletion has yet to check this range, and will then check all its keys.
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

/// Why the range cannot end as an empty range; `None` if it can.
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

/// Whether the range holds a quota slice. A merge would lose the slice, and the neighbour would
/// treat the bucket as unlimited (D7). This also applies to a fenced bucket, because the deletion
/// can be cancelled; the caller ends the quota once it has deleted the bucket. Before
/// `ENDED_QUOTAS`, only open buckets count, but also with the slice of a removed quota.
fn has_slice(known: &KnownBucket, apply_version: u32) -> bool {
    match apply_version {
        version if version >= ENDED_QUOTAS.ranges => {
            known.slice.is_some_and(|slice| slice.bytes.is_some())
        }
        _ => known.slice.is_some() && known.row.state == BucketState::Open,
    }
}

/// The merge state that an ended range passes to its neighbour. Only its time can differ between
/// calls, because an ended range accepts no changes.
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

/// The progress of the range's merges in a view.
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
    // The merge state alone would hand over the keys without the rows.
    let ended = if txn.transfer(id)?.is_some() { None } else { ended };
    let ended = ended.map(|ended| estate(txn, ended, &head, &floor)).transpose()?;
    Ok(MergeState {
        ended: ended.map(Box::new),
        can_join: splits.is_trimmed_and_told() && untold.is_none(),
        untold,
        in_use: refusal.map(|refusal| refusal.to_string()),
        apply_version: head.apply_version,
    })
}

/// The spans of the node-wide store that belonged to an ended range. They have no owner until its
/// neighbour takes the keys, and are empty unless this node was lagging or had lost its store.
pub fn ended_intervals(ended: &RangeDescriptor) -> Vec<KeySpan> {
    let own = family::OF_RANGES.map(|family| key::range_interval(family, ended.id));
    object_intervals(&ended.interval).into_iter().chain(own).collect()
}

/// The spans of the object rows of an interval.
pub fn object_intervals(interval: &Interval) -> Vec<KeySpan> {
    family::OF_OBJECTS.map(|family| key::object_interval(family, interval)).to_vec()
}

/// Whether a range's merge row records that it has taken over keys; `None` for any other row.
pub fn joined_row(id: RangeId, row: &[u8], value: &[u8]) -> Option<Result<bool, CatalogError>> {
    if row.first() != Some(&family::STATE) || row != key::state(id, MERGE_FIELD) {
        return None;
    }
    let read = decode(value).map(|row: MergeRow| !row.joined.is_empty());
    Some(read.map_err(CatalogError::from))
}
