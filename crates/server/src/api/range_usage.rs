//! Reports the usage of the ranges that this node leads. Only changed replicas are read, and no range is woken.

use ashlar_api::{Operation, Scope, action};
use ashlar_host::Host;
use ashlar_meta::{MetaNode, RangeChanges};
use ashlar_types::RangeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const RANGE_USAGE: Operation<UsageCursor, UsageChanges> = Operation::get(
    "/ranges/usage",
    action::VIEW_CLUSTER,
    Scope::Cluster,
    "List changes of usage in the ranges led by the node that receives the request",
);

/// A position in a node's changes of usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct UsageCursor {
    /// Identifies the node's process. Any other value selects all ranges.
    process: u64,
    /// The number of changes so far.
    sequence: u64,
}

/// The changes after a cursor.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct UsageChanges {
    /// The cursor for the next request.
    pub(super) cursor: UsageCursor,
    /// The ids of all reported ranges, unless none has been removed.
    pub(super) kept: Option<BTreeSet<u64>>,
    /// The ranges that are new or have changed.
    pub(super) changed: Vec<RangeUsage>,
}

/// The usage of one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct RangeUsage {
    /// The range's id.
    pub(super) range: u64,
    /// The range's epoch.
    pub(super) epoch: u64,
    /// For each bucket that is not empty: its id, objects, bytes, and bytes in open uploads.
    pub(super) buckets: Vec<[u64; 4]>,
}

#[derive(Default)]
pub(crate) struct LedUsage {
    changes: Option<RangeChanges>,
    /// A range stays here until it has been read, even if the request is cancelled.
    unread: BTreeSet<RangeId>,
    cursor: UsageCursor,
    /// Each with the sequence number of its last change.
    ranges: BTreeMap<RangeId, (RangeUsage, u64)>,
    /// The sequence number of the last removal from `ranges`.
    removed_at: u64,
}

impl LedUsage {
    pub(super) async fn report(
        &mut self,
        host: &Host,
        meta: &MetaNode,
        known: UsageCursor,
    ) -> UsageChanges {
        if self.changes.is_none() {
            self.cursor.process = host.random.next_u64();
            self.changes = Some(meta.changes());
        }
        self.refresh(meta).await;
        self.after(known)
    }

    async fn refresh(&mut self, meta: &MetaNode) {
        self.unread.extend(self.changes.iter().flat_map(RangeChanges::take));
        for range in self.unread.clone() {
            let is_led = range != RangeId::ROOT && meta.leads(range);
            let usage = if is_led { read(meta, range).await } else { None };
            if !is_led || usage.is_some() {
                self.unread.remove(&range);
            }
            self.set(range, usage);
        }
    }

    fn set(&mut self, range: RangeId, usage: Option<RangeUsage>) {
        if self.ranges.get(&range).map(|(known, _)| known) == usage.as_ref() {
            return;
        }
        self.cursor.sequence += 1;
        if let Some(usage) = usage {
            self.ranges.insert(range, (usage, self.cursor.sequence));
        } else {
            self.ranges.remove(&range);
            self.removed_at = self.cursor.sequence;
        }
    }

    fn after(&self, known: UsageCursor) -> UsageChanges {
        let cursor = self.cursor;
        if known == cursor {
            return UsageChanges { cursor, ..UsageChanges::default() };
        }
        let is_new = |sequence: u64| known.process != cursor.process || sequence > known.sequence;
        let kept = is_new(self.removed_at).then(|| self.ranges.keys().map(|id| id.0).collect());
        let changed = self.ranges.values().filter(|(_, sequence)| is_new(*sequence));
        UsageChanges { cursor, kept, changed: changed.map(|(usage, _)| usage.clone()).collect() }
    }
}

async fn read(meta: &MetaNode, range: RangeId) -> Option<RangeUsage> {
    let (epoch, shares) = meta.peek_usage(range).await.ok()?;
    let buckets = shares.iter().map(|(id, held)| [id.0, held.objects, held.bytes, held.uploading]);
    Some(RangeUsage { range: range.0, epoch: epoch.0, buckets: buckets.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(range: u64, bytes: u64) -> RangeUsage {
        RangeUsage { range, epoch: 1, buckets: vec![[7, 1, bytes, 0]] }
    }

    #[test]
    fn g1_a_report_has_only_the_ranges_whose_usage_has_changed() {
        for count in [10, 100] {
            let mut led = LedUsage::default();
            (1..=count).for_each(|id| led.set(RangeId(id), Some(usage(id, 5))));
            let known = led.cursor;
            led.set(RangeId(1), Some(usage(1, 5)));
            led.set(RangeId(2), Some(usage(2, 6)));
            let report = led.after(known);
            assert_eq!((report.kept, report.changed), (None, vec![usage(2, 6)]));

            led.set(RangeId(1), None);
            assert_eq!(led.after(report.cursor).kept, Some(BTreeSet::from_iter(2..=count)));
            let before_restart = UsageCursor { process: 9, ..led.cursor };
            assert_eq!(led.after(before_restart).changed.len() as u64, count - 1);
        }
    }
}
