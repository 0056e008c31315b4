//! Stores the replaced values of bucket settings, within fixed limits.
//!
//! Each value has the interval in which it was in force. Any value can therefore be dropped: a point that no interval
//! contains is unknown. The limits are part of apply, so changing them needs a new apply version.

use super::rows::{field, row_key};
use crate::txn::Txn;
use crate::{CatalogError, key};
use ashlar_types::history::{Point, Stamp};
use ashlar_types::identity::account_of_owner;
use ashlar_types::setting_history::{RecordedChange, SettingId, SettingValue};
use ashlar_types::{Bucket, BucketId, Versioned, decode};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// The most values of one setting that are not held.
const SETTING_VALUES_MAX: u64 = 100;
/// The byte limits apply separately to held values and to the others, so that neither group displaces the other.
const BUCKET_BYTES_MAX: u64 = 4 << 20;
const ACCOUNT_BYTES_MAX: u64 = 32 << 20;
/// An estimate of the memory that a record takes besides its value and principal.
const RECORD_BYTES: u64 = 512;

/// A setting, and the number of the change that replaced the value.
type RecordId = (SettingId, u64);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SettingLogs(BTreeMap<BucketId, Log>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Log {
    head: Head,
    records: BTreeMap<RecordId, Record>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    account: String,
    /// When recording began, if the history is older than that.
    start: Option<Stamp>,
    latest: BTreeMap<SettingId, RecordedChange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The zero stamp if the value is older than the log.
    since: Stamp,
    replaced_by: RecordedChange,
    replaced_cluster_ms: u64,
    /// Whether a snapshot or a running restore needs it.
    is_held: bool,
    bytes: u64,
    value: SettingValue,
}

impl SettingLogs {
    /// Makes the points before `start` unknown.
    pub(super) fn start_at(&mut self, txn: &mut Txn<'_>, bucket: &Bucket, start: Stamp) {
        let head = &mut self.log_mut(bucket).head;
        head.start = Some(start);
        txn.put(head_key(bucket.row.bucket), &*head);
    }

    /// Notes that every log had started by `time_ms`.
    pub(super) fn date_starts(&mut self, txn: &mut Txn<'_>, time_ms: u64) {
        for (&bucket, Log { head, .. }) in &mut self.0 {
            if let Some(start) = head.start.filter(|start| start.time_ms > time_ms) {
                head.start = Some(Stamp::new(start.snapshot, time_ms));
                txn.put(head_key(bucket), &*head);
            }
        }
    }

    /// Records that `change` has replaced `value`, which is held if it was in force at one of `points`.
    pub(super) fn append(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: &Bucket,
        (value, change): (SettingValue, RecordedChange),
        points: &[Point],
        cluster_ms: u64,
    ) {
        let (log, id) = (self.log_mut(bucket), (change.setting, change.number));
        let previous = log.head.latest.insert(change.setting, change.clone());
        let mut record = Record {
            since: previous.map(|it| it.stamp).unwrap_or_default(),
            bytes: RECORD_BYTES + change.principal.len() as u64 + value.charged_bytes(),
            replaced_by: change,
            replaced_cluster_ms: cluster_ms,
            is_held: false,
            value,
        };
        record.is_held = points.iter().any(|&point| record.contains(point));
        txn.put(head_key(bucket.row.bucket), &log.head);
        txn.put(record_key(bucket.row.bucket, id), &record);
        log.records.insert(id, record);
    }

    /// Holds exactly the values that were in force at one of `points`. Returns whether that changed any.
    pub(super) fn hold(&mut self, txn: &mut Txn<'_>, bucket: BucketId, points: &[Point]) -> bool {
        let Some(log) = self.0.get_mut(&bucket) else { return false };
        let mut has_changed = false;
        for (&id, record) in &mut log.records {
            let is_held = points.iter().any(|&point| record.contains(point));
            if is_held != record.is_held {
                (record.is_held, has_changed) = (is_held, true);
                txn.put(record_key(bucket, id), &*record);
            }
        }
        has_changed
    }

    /// Drops the values that are not held, unless their stamp or their cluster time is in the window.
    pub(super) fn prune(
        &mut self,
        txn: &mut Txn<'_>,
        bucket: BucketId,
        window_start_ms: Option<u64>,
    ) {
        let Some(log) = self.0.get_mut(&bucket) else { return };
        log.records.retain(|&id, record| {
            let replaced_ms = record.replaced_by.stamp.time_ms.max(record.replaced_cluster_ms);
            let is_needed =
                record.is_held || window_start_ms.is_some_and(|start_ms| start_ms <= replaced_ms);
            if !is_needed {
                txn.remove(record_key(bucket, id));
            }
            is_needed
        });
    }

    /// Drops values until the bucket and its account are within their limits.
    pub(super) fn enforce_limits(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        let Some(own) = self.0.get(&bucket) else { return };
        let of_account = self.0.iter().filter(|(_, log)| log.head.account == own.head.account);
        let of_account: Vec<BucketId> = of_account.map(|(&id, _)| id).collect();
        for setting in SettingId::recorded() {
            let count =
                |it: &Record| (it.replaced_by.setting == setting && !it.is_held).then_some(1);
            self.limit(txn, &[bucket], SETTING_VALUES_MAX, count);
        }
        for is_held in [false, true] {
            let bytes = |it: &Record| (it.is_held == is_held).then_some(it.bytes);
            self.limit(txn, &[bucket], BUCKET_BYTES_MAX, bytes);
            self.limit(txn, &of_account, ACCOUNT_BYTES_MAX, bytes);
        }
    }

    pub(super) fn remove(&mut self, txn: &mut Txn<'_>, bucket: BucketId) {
        let Some(log) = self.0.remove(&bucket) else { return };
        txn.remove(head_key(bucket));
        log.records.into_keys().for_each(|id| txn.remove(record_key(bucket, id)));
    }

    pub(super) fn buckets(&self) -> Vec<BucketId> {
        self.0.keys().copied().collect()
    }

    pub(super) fn start(&self, bucket: BucketId) -> Option<Stamp> {
        self.0.get(&bucket)?.head.start
    }

    pub(super) fn latest(&self, bucket: BucketId, setting: SettingId) -> Option<&RecordedChange> {
        self.0.get(&bucket)?.head.latest.get(&setting)
    }

    /// The replaced value that was in force at `point`. A wrong clock can make intervals overlap; the later one wins.
    pub(super) fn value_at(
        &self,
        bucket: BucketId,
        setting: SettingId,
        point: Point,
    ) -> Option<&SettingValue> {
        let mut records = self.0.get(&bucket)?.records.range((setting, 0)..=(setting, u64::MAX));
        records.rfind(|(_, record)| record.contains(point)).map(|(_, record)| &record.value)
    }

    /// The changes that are kept, oldest first.
    pub(super) fn changes(&self, bucket: BucketId) -> Vec<RecordedChange> {
        let Some(log) = self.0.get(&bucket) else { return Vec::new() };
        let kept = log.records.values().map(|record| &record.replaced_by);
        let mut changes: Vec<_> = kept.chain(log.head.latest.values()).cloned().collect();
        changes.sort_by_key(|it| (it.stamp.time_ms, it.setting, it.number));
        changes.dedup();
        changes
    }

    pub(super) fn load(&mut self, row: &[u8], value: &[u8]) -> Result<(), CatalogError> {
        let malformed = || CatalogError::Inconsistent("malformed key in a settings history row");
        let bucket = row.get(2..10).and_then(key::read_u64).map(BucketId).ok_or_else(malformed)?;
        let log = self.0.entry(bucket).or_default();
        if row == head_key(bucket) {
            log.head = decode(value)?;
            return Ok(());
        }
        let record: Record = decode(value)?;
        let id = (record.replaced_by.setting, record.replaced_by.number);
        if row != record_key(bucket, id) {
            return Err(malformed());
        }
        log.records.insert(id, record);
        Ok(())
    }

    fn log_mut(&mut self, bucket: &Bucket) -> &mut Log {
        let log = self.0.entry(bucket.row.bucket).or_default();
        account_of_owner(&bucket.owner).clone_into(&mut log.head.account);
        log
    }

    /// Limits the total cost of the records that have one. It first drops those with the shortest lifetime per unit of
    /// cost, and of equal ones the newest, so that a flood of changes displaces its own values.
    fn limit(
        &mut self,
        txn: &mut Txn<'_>,
        buckets: &[BucketId],
        total_max: u64,
        cost_of: impl Fn(&Record) -> Option<u64>,
    ) {
        let logs = || buckets.iter().filter_map(|bucket| self.0.get_key_value(bucket));
        let mut total: u64 =
            logs().flat_map(|(_, log)| log.records.values()).filter_map(&cost_of).sum();
        if total <= total_max {
            return;
        }
        let mut candidates = Vec::new();
        for (&bucket, log) in logs() {
            candidates.extend(log.records.iter().filter_map(|(&id, record)| {
                let cost = cost_of(record)?;
                let worth = (u128::from(record.lifetime_ms()) << 32) / u128::from(cost.max(1));
                Some((Reverse(worth), id, bucket, cost))
            }));
        }
        let mut candidates = BinaryHeap::from(candidates);
        while total > total_max
            && let Some((_, id, bucket, cost)) = candidates.pop()
            && let Some(log) = self.0.get_mut(&bucket)
        {
            log.records.remove(&id);
            txn.remove(record_key(bucket, id));
            total -= cost;
        }
    }
}

impl Record {
    fn contains(&self, point: Point) -> bool {
        self.since.precedes(point) && !self.replaced_by.stamp.precedes(point)
    }

    fn lifetime_ms(&self) -> u64 {
        self.replaced_by.stamp.time_ms.saturating_sub(self.since.time_ms)
    }
}

impl Versioned for Head {
    const NAME: &'static str = "settings history row";
    const VERSION: u8 = 1;
}

impl Versioned for Record {
    const NAME: &'static str = "replaced setting row";
    const VERSION: u8 = 1;
}

fn head_key(bucket: BucketId) -> Vec<u8> {
    row_key(field::SETTING_LOG, &bucket.0.to_be_bytes())
}

fn record_key(bucket: BucketId, (setting, number): RecordId) -> Vec<u8> {
    let mut row = head_key(bucket);
    row.push(if let SettingId::Stored(kind) = setting { kind as u8 } else { u8::MAX });
    row.extend_from_slice(&number.to_be_bytes());
    row
}
