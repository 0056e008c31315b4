//! Freezes and releases all ranges of a bucket, before a waiting write interrupts the snapshot.
//!
//! Unlike the ordinary fan-out, it addresses all leaders at once, and a slow or changed range does not delay the others.
//! The order of the visits does not matter, because a range that has missed the freeze refuses the release.

pub(super) mod hold;
#[cfg(test)]
mod tests;

use super::fan_out::keys_of;
use crate::Failure;
use crate::cluster::inner::Inner;
use ashlar_host::Monotonic;
use ashlar_types::history::HistoryOp;
use ashlar_types::{BucketId, Interval, KeyPoint, NodeId, RangeOp};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use std::collections::BTreeMap;
use std::time::Duration;

/// Leaves a quarter of the metadata stream to each node for other requests.
const COMMANDS_PER_LEADER: usize = 384;
/// For all leaders together. With longer queues, a slow cluster's commands would time out and be sent again.
const COMMANDS_IN_FLIGHT: usize = 512;

/// Where a range ends; `None` for the last one.
type End = Option<KeyPoint>;

/// Access to the range that holds a key.
pub(super) trait Ranges: Sync {
    /// Its end and its leader. Both may be stale.
    fn cached(&self, at: &KeyPoint) -> Option<(End, Option<NodeId>)>;
    /// Returns the end that it had when it applied `op`.
    fn apply(&self, at: KeyPoint, op: RangeOp) -> BoxFuture<'_, Result<End, Failure>>;
    /// The number of cached ranges of the bucket.
    fn count(&self, bucket: BucketId) -> usize;
    /// Tries to update the cache, unless that was done after `seen`.
    fn refresh(&self, seen: Monotonic, timeout: Duration) -> BoxFuture<'_, ()>;
}

impl Ranges for Inner {
    fn cached(&self, at: &KeyPoint) -> Option<(End, Option<NodeId>)> {
        let range = self.directory.find(at)?;
        Some((range.interval.end.clone(), self.directory.leader(range.id)))
    }

    fn apply(&self, at: KeyPoint, op: RangeOp) -> BoxFuture<'_, Result<End, Failure>> {
        Box::pin(async move {
            let (_, range) = self.execute_idempotent(&at, op).await?;
            Ok(range.interval.end.clone())
        })
    }

    fn count(&self, bucket: BucketId) -> usize {
        self.directory.count(bucket)
    }

    fn refresh(&self, seen: Monotonic, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.refresh_directory(seen, self.host.clock.now() + timeout).map(drop))
    }
}

/// Succeeds only if all ranges were frozen for snapshot `number` at one instant.
pub(super) async fn freeze_and_release(
    ranges: &impl Ranges,
    bucket: BucketId,
    number: u64,
) -> Result<(), Failure> {
    // No snapshot has the number 0. This round wakes the ranges and finds their leaders while writes continue.
    broadcast(ranges, bucket, &HistoryOp::Interrupt(0)).await?;
    broadcast(ranges, bucket, &HistoryOp::Freeze(number)).await?;
    broadcast(ranges, bucket, &HistoryOp::Release(number)).await
}

/// Applies `op` in every range of the bucket. A refusal does not stop the others, which may be waiting for their release.
pub(super) async fn broadcast(
    ranges: &impl Ranges,
    bucket: BucketId,
    op: &HistoryOp,
) -> Result<(), Failure> {
    let (keys, mut by_leader) = (keys_of(bucket), BTreeMap::<_, Vec<_>>::new());
    let mut next = Some(keys.start.clone());
    while let Some(start) = next {
        let (end, leader) = ranges.cached(&start).unwrap_or_default();
        next = end.filter(|end| keys.contains(end));
        let part = Interval { start, end: next.clone().or_else(|| keys.end.clone()) };
        by_leader.entry(leader).or_default().push(visit(ranges, part, op).boxed());
    }
    let mut results = stream::SelectAll::new();
    let total: usize = by_leader.values().map(Vec::len).sum();
    for visits in by_leader.into_values() {
        let share = (COMMANDS_IN_FLIGHT * visits.len()).div_ceil(total).min(COMMANDS_PER_LEADER);
        results.push(stream::iter(visits).buffer_unordered(share).boxed());
    }
    let mut outcome = Ok(());
    while let Some(result) = results.next().await {
        match result {
            Err(refused @ Failure::Refused(_)) => outcome = Err(refused),
            other => other?,
        }
    }
    outcome
}

/// Covers the keys of one cached range, which may have split.
async fn visit(ranges: &impl Ranges, keys: Interval, op: &HistoryOp) -> Result<(), Failure> {
    let mut next = Some(keys.start.clone());
    while let Some(at) = next {
        let command = RangeOp::History(at.bucket, op.clone());
        next = ranges.apply(at, command).await?.filter(|end| keys.contains(end));
    }
    Ok(())
}
