//! Makes ranges that were salvaged at different times consistent with each other and with the root.
//!
//! The caller assigns each key to one range. Every range is then cut to its interval, and its derived rows are computed again.
//! Splits, merges and quota steps in progress are dropped, and so are change feeds that have no consumer.
//! The root's directory, buckets and quotas follow the ranges.

use crate::feed::recovered_feeds;
use crate::history::Recording;
use crate::key::{self, family};
use crate::range::{MERGE_FIELD, export_intervals, head_rows};
use crate::row::{KnownBucket, MergeRow, Slice, UsageRow, counted};
use crate::split::belongs;
use crate::txn::{Txn, row_hash};
use crate::{
    CatalogError, KnownHolds, OrderedMap, Range, Restoration, Root, View, Writes, object_intervals,
    restore_range,
};
use ashlar_types::{
    Bucket, BucketId, BucketRow, ClusterMap, Epoch, Generation, Interval, LOST, RangeDescriptor,
    RangeId, SliceChanged, decode, encode,
};
use std::collections::BTreeMap;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Usage = BTreeMap<BucketId, UsageRow>;

/// A salvaged root, and the ranges that have been fitted to it so far.
#[derive(Debug)]
pub struct Reconciliation {
    root: Root,
    restoration: Restoration,
    holds: KnownHolds,
    ranges: Vec<RangeDescriptor>,
    /// The newest row that any range has for each bucket.
    buckets: BTreeMap<BucketId, BucketRow>,
    /// The bytes of each bucket that is not empty.
    used: BTreeMap<BucketId, u64>,
    /// The highest snapshot number that any range has for each bucket.
    snapshots: BTreeMap<BucketId, u64>,
}

impl Reconciliation {
    /// Starts with no ranges.
    pub fn new(root: Root, restoration: Restoration) -> Self {
        Self {
            root,
            restoration,
            holds: KnownHolds::default(),
            ranges: Vec::new(),
            buckets: BTreeMap::new(),
            used: BTreeMap::new(),
            snapshots: BTreeMap::new(),
        }
    }

    /// Takes over the holds that the salvaged root lacks.
    #[must_use]
    pub fn with_holds(self, holds: KnownHolds) -> Self {
        Self { holds, ..self }
    }

    /// Moves a counter into the root's restore generation, from which all counters then advance together.
    pub fn align(&self, counter: u64) -> u64 {
        ClusterMap::restorations_at(self.root.map().epoch) * LOST + counter % LOST
    }

    /// Turns the part of `source` that lies in `interval` into a restored range in `rows`. Without a source it is empty.
    pub fn add_range(
        &mut self,
        rows: &dyn OrderedMap,
        source: Option<RangeId>,
        interval: &Interval,
    ) -> Result<RangeDescriptor, CatalogError> {
        let missing = || CatalogError::Inconsistent("a range state row is missing");
        // These ids belong to log entries that the restore skips.
        let id = RangeId(self.restoration.session_floor().0 - 1 - self.ranges.len() as u64);
        let voters = vec![self.restoration.holder];
        let mut target =
            RangeDescriptor { id, epoch: Epoch(1), interval: interval.clone(), voters };
        if let Some(id) = source {
            let transfer = Txn::new(&*rows.view()).transfer(id)?;
            if let Some(transfer) = transfer {
                rows.write(crate::unpack_transfer(&transfer))?;
            }
        }
        let source = match source {
            Some(id) => Range::load(&*rows.view(), id)?.ok_or_else(missing)?,
            None => Range::create(&target).0,
        };
        // A range keeps its first key for life.
        if source.descriptor.interval.start == interval.start {
            target.id = source.descriptor.id;
        }
        target.epoch = Epoch(self.align(source.descriptor.epoch.0));
        let cut = self.cut(&*rows.view(), &source, &target)?;
        rows.write(cut)?;
        let restored = restore_range(&*rows.view(), target.id, self.restoration)?;
        rows.write(restored.ok_or_else(missing)?)?;
        self.ranges.push(target.clone());
        Ok(RangeDescriptor { epoch: self.restoration.behind(target.epoch), ..target })
    }

    /// Restores the root in `rows`. Returns the buckets that were created, for `owner`, to hold objects whose bucket it lacks.
    /// If `is_lossless`, access is not paused.
    pub fn finish(
        mut self,
        rows: &dyn OrderedMap,
        newer: Option<&ClusterMap>,
        owner: &str,
        is_lossless: bool,
    ) -> Result<Vec<String>, CatalogError> {
        let (precautions, root) = (self.root.precautions(), &mut self.root);
        self.buckets.retain(|id, _| self.used.contains_key(id));
        let (writes, created) =
            root.follow_ranges(&*rows.view(), self.ranges, &self.buckets, &self.used, owner)?;
        rows.write(writes)?;
        let writes = root.follow_snapshots(&*rows.view(), &self.snapshots)?;
        rows.write(writes)?;
        let writes = root.restore(&*rows.view(), self.restoration, newer, &self.holds)?;
        rows.write(writes)?;
        if is_lossless {
            let writes = root.set_precautions(&*rows.view(), precautions)?;
            rows.write(writes)?;
        }
        Ok(created)
    }

    /// Replaces all rows that are keyed by `target`. The rows of objects stay as they are.
    fn cut(
        &mut self,
        view: &dyn View,
        source: &Range,
        target: &RangeDescriptor,
    ) -> Result<Writes, CatalogError> {
        let txn = Txn::new(view);
        let (usage, hash) = count_objects(view, &target.interval)?;
        let mut rows = inherited_rows(&txn, source, target)?;
        rows.extend(self.bucket_rows(&txn, source, target, &usage)?);
        for &bucket in self.buckets.keys().filter(|&&bucket| !self.root.has_replication(bucket)) {
            rows.remove(&crate::replication::config_key(target.id, bucket));
        }
        for (&bucket, usage) in &usage {
            rows.insert(key::usage(target.id, bucket), encode(usage));
            // Parts that wait to be freed count only as saved bytes, and may belong to a deleted bucket.
            if (UsageRow { saved: 0, ..*usage }) != UsageRow::default() {
                *self.used.entry(bucket).or_default() += usage.used();
            }
        }
        let hash =
            rows.iter().fold(hash, |sum, (row, value)| sum.wrapping_add(row_hash(row, value)));

        let mut head = source.head.clone();
        head.generation = Generation(self.align(head.generation.0));
        head.apply_version = head.apply_version.max(self.root.apply_versions().ranges);
        head.sweeping.retain(|&bucket| target.interval.overlaps_bucket(bucket));
        let mut writes = Writes::default();
        for family in family::OF_RANGES {
            let old = txn.rows_under(&key::of_range(family, target.id))?;
            old.into_iter().for_each(|(row, _)| writes.remove(row));
        }
        rows.into_iter().for_each(|(row, value)| writes.put(row, value));
        writes.0.extend(head_rows(target, &head, source.retry.floor(), hash).1.0);
        Ok(writes)
    }

    /// A range's slice of a quota becomes exactly what it uses.
    fn bucket_rows(
        &mut self,
        txn: &Txn<'_>,
        source: &Range,
        target: &RangeDescriptor,
        usage: &Usage,
    ) -> Result<Rows, CatalogError> {
        let mut known = BTreeMap::new();
        for (_, value) in txn.rows_under(&key::of_range(family::BUCKET, source.descriptor.id))? {
            let KnownBucket { row, mode, replication, history, .. } = decode(&value)?;
            if self.buckets.get(&row.bucket).is_none_or(|newest| newest.epoch < row.epoch) {
                self.buckets.insert(row.bucket, row.clone());
            }
            if let Some(history) = history {
                let highest = self.snapshots.entry(row.bucket).or_default();
                *highest = history.snapshot.max(*highest);
            }
            // The root's setting may be older than the range's, and must still replace it.
            let replication = replication.map(|_| 0);
            known.insert(
                row.bucket,
                KnownBucket { mode, replication, history, ..KnownBucket::new(row) },
            );
        }
        known.values_mut().for_each(|it| it.history = it.history.map(Recording::without_setting));
        for (Bucket { row, .. }, setting) in self.root.histories() {
            let entry = known.entry(row.bucket).or_insert_with(|| KnownBucket::new(row.clone()));
            entry.history = Some(entry.history.unwrap_or_default().recovered(setting));
        }
        for row in self.root.buckets_with_quota() {
            let bytes = Some(usage.get(&row.bucket).map_or(0, UsageRow::used));
            let slice =
                Some(Slice { bytes, asks: true, number: 0, changed: SliceChanged::default() });
            let entry = known.entry(row.bucket).or_insert_with(|| KnownBucket::new(row.clone()));
            (entry.row, entry.slice) = (row.clone(), slice);
        }
        known.retain(|&bucket, _| target.interval.overlaps_bucket(bucket));
        // Events from a later restore generation than the root's would not precede the new ones.
        let head = Generation(self.align(source.head.generation.0));
        let events = (head >= source.head.generation).then_some(source.descriptor.id);
        let mut rows = recovered_feeds(txn, &self.root, (events, head), target, &mut known)?;
        rows.extend(known.iter().map(|(&id, known)| (key::bucket(target.id, id), encode(known))));
        Ok(rows)
    }
}

impl Range {
    /// The keys for which this state is valid. A range that has ended still has the last state of its former keys.
    pub fn covered_interval(&self) -> &Interval {
        &self.merges.ended.as_ref().unwrap_or(&self.descriptor).interval
    }
}

/// The usage of each bucket, and the sum of the row hashes.
fn count_objects(view: &dyn View, interval: &Interval) -> Result<(Usage, u128), CatalogError> {
    let (mut usage, mut hash, mut failure) = (Usage::new(), 0_u128, None);
    export_intervals(view, &object_intervals(interval), &mut |row, value| {
        hash = hash.wrapping_add(row_hash(row, value));
        match (counted(row, value), row.get(1..9).and_then(key::read_u64)) {
            (Ok(found), Some(bucket)) => {
                let total = usage.entry(BucketId(bucket)).or_default();
                total.objects += found.objects;
                total.bytes += found.bytes;
                total.uploading += found.uploading;
                total.hidden_objects += found.hidden_objects;
                total.hidden_bytes += found.hidden_bytes;
                total.saved += found.saved;
            }
            (Ok(_), None) => failure = Some(CatalogError::Inconsistent("malformed row key")),
            (Err(error), _) => failure = Some(error),
        }
    })?;
    usage.retain(|_, total| *total != UsageRow::default());
    failure.map_or(Ok((usage, hash)), Err)
}

/// The queues and the merge history that `target` takes over.
fn inherited_rows(
    txn: &Txn<'_>,
    source: &Range,
    target: &RangeDescriptor,
) -> Result<Rows, CatalogError> {
    let mut rows = Rows::from_iter(txn.rows_under(&key::of_range(family::GARBAGE, target.id))?);
    for family in [family::LINKS, family::EXPIRY, family::QUEUE, family::REPAIR] {
        let prefix = key::of_range(family, source.descriptor.id);
        for (row, value) in txn.rows_under(&prefix)? {
            if belongs(&target.interval, &row, &value)? {
                rows.insert(
                    [&key::of_range(family, target.id), &row[prefix.len()..]].concat(),
                    value,
                );
            }
        }
    }
    let mut joined = source.merges.joined.clone();
    joined.retain(|joint| target.interval.contains(&joint.from));
    if !joined.is_empty() {
        rows.insert(
            key::state(target.id, MERGE_FIELD),
            encode(&MergeRow { joined, ..MergeRow::default() }),
        );
    }
    Ok(rows)
}
