//! Sums the usage that range leaders report, by bucket and by account. See `docs/internals/buckets.md`.

use crate::api::all_nodes::ask;
use crate::api::range_usage::{RANGE_USAGE, RangeUsage, UsageChanges, UsageCursor};
use crate::api::services::{Routes, Services};
use crate::api::usage_totals::{LastCount, NodeReport, Reports, Totals, add};
use ashlar_api::ApiError;
use ashlar_client::{Client, Failure};
use ashlar_control::ops::bucket_usage::{self, BucketUsage};
use ashlar_types::journal::BucketEntry;
use ashlar_types::{
    Bucket, BucketId, BucketShare, Interval, KeyPoint, Node, NodeId, RangeDescriptor, Role,
};
use futures::future::{join_all, try_join_all};
use std::collections::BTreeMap;
use std::sync::Arc;

const CONCURRENT_BUCKETS: usize = 16;

pub(in crate::api) fn add_route(routes: &mut Routes) {
    routes.add(&RANGE_USAGE, |services, _, known| async move {
        Ok::<_, ApiError>(report(&services, known).await)
    });
}

async fn report(services: &Services, known: UsageCursor) -> UsageChanges {
    let Some(leading) = &services.leading else { return UsageChanges::default() };
    services.led_usage.lock().await.report(&services.host, &leading.meta, known).await
}

/// Counts all buckets. Those with keys in a range that none of `nodes` reports are queried directly.
pub(in crate::api) async fn count(
    services: &Services,
    mut nodes: Vec<Node>,
) -> Result<Arc<Totals>, Failure> {
    let (client, largest_max) = (&services.client, services.config.admin.bucket_metrics_max);
    if !client.has_bucket_list().await? {
        return Ok(Arc::new(Totals::of(Box::pin(query_all(client)).await?, largest_max)));
    }
    let last = services.last_count.lock().clone();
    let bucket_revision = client.bucket_revision().await?;
    nodes.retain(|node| node.roles.contains(&Role::Meta));
    let asked: Vec<_> = nodes.iter().map(|node| update(services, node, &last.reports)).collect();
    let reports: Reports = join_all(asked).await.into_iter().flatten().collect();
    if let Some(totals) = last.totals
        && last.bucket_revision == bucket_revision
        && cursors(&last.reports).eq(cursors(&reports))
    {
        return Ok(totals);
    }
    let (shares, gaps) = sum(client.ranges_now().await?, &reports);
    let totals = Arc::new(Totals::of(complete(client, shares, &gaps).await?, largest_max));
    let reusable = gaps.is_empty().then(|| Arc::clone(&totals));
    *services.last_count.lock() = LastCount { reports, bucket_revision, totals: reusable };
    Ok(totals)
}

fn cursors(reports: &Reports) -> impl Iterator<Item = (NodeId, UsageCursor)> {
    reports.iter().map(|(node, report)| (*node, report.cursor))
}

async fn update(
    services: &Services,
    node: &Node,
    known: &Reports,
) -> Option<(NodeId, Arc<NodeReport>)> {
    let mut report = known.get(&node.id).cloned().unwrap_or_default();
    let changes = ask(services, node, &RANGE_USAGE, &report.cursor).await.ok()?;
    if changes.cursor != report.cursor {
        let NodeReport { cursor, ranges } = Arc::make_mut(&mut report);
        *cursor = changes.cursor;
        if let Some(kept) = changes.kept {
            ranges.retain(|id, _| kept.contains(id));
        }
        ranges.extend(changes.changed.into_iter().map(|usage| (usage.range, Arc::new(usage))));
    }
    Some((node.id, report))
}

/// Sums the ranges that exactly one node reports, at the directory's epoch. Also returns the keys that those do not cover.
fn sum(
    mut directory: Vec<RangeDescriptor>,
    reports: &Reports,
) -> (BTreeMap<BucketId, BucketShare>, Vec<Interval>) {
    let mut claims = BTreeMap::<u64, Vec<&RangeUsage>>::new();
    for usage in reports.values().flat_map(|report| report.ranges.values()) {
        claims.entry(usage.range).or_default().push(usage);
    }
    directory.sort_by(|left, right| left.interval.start.cmp(&right.interval.start));
    let (mut shares, mut gaps, mut next) = (BTreeMap::new(), Vec::new(), Some(KeyPoint::least()));
    for RangeDescriptor { id, epoch, interval, .. } in directory {
        let Some([usage]) = claims.get(&id.0).map(Vec::as_slice) else { continue };
        if usage.epoch != epoch.0 {
            continue;
        }
        if let Some(start) = next.filter(|start| *start < interval.start) {
            gaps.push(Interval { start, end: Some(interval.start) });
        }
        next = interval.end;
        for &[bucket, objects, bytes, uploading] in &usage.buckets {
            let share = BucketShare { objects, bytes, uploading, slice: None };
            add(shares.entry(BucketId(bucket)).or_default(), &share);
        }
    }
    gaps.extend(next.map(|start| Interval { start, end: None }));
    (shares, gaps)
}

/// The owner and usage of each open bucket.
async fn complete(
    client: &Client,
    mut shares: BTreeMap<BucketId, BucketShare>,
    gaps: &[Interval],
) -> Result<Vec<(String, BucketUsage)>, Failure> {
    let mut entries = client.bucket_entries().await?;
    entries.retain(|entry| entry.bucket.is_open());
    let mut unreported: Vec<_> = entries.iter().map(|entry| entry.bucket.row.bucket).collect();
    unreported.retain(|id| gaps.iter().any(|gap| gap.overlaps_bucket(*id)));
    for ids in unreported.chunks(CONCURRENT_BUCKETS) {
        let queries: Vec<_> = ids.iter().map(|id| client.usage(*id)).collect();
        let found = try_join_all(queries).await?;
        shares.extend(ids.iter().copied().zip(found));
    }
    let counted = entries.into_iter().map(|BucketEntry { bucket, limit, .. }| {
        let held = shares.get(&bucket.row.bucket).copied().unwrap_or_default();
        let versioning = bucket.row.versioning;
        (bucket.owner, BucketUsage { name: bucket.name, versioning, held, limit })
    });
    Ok(counted.collect())
}

/// Like [`complete`], while some node runs an earlier release.
async fn query_all(client: &Client) -> Result<Vec<(String, BucketUsage)>, Failure> {
    let mut buckets = client.buckets().await?;
    buckets.retain(Bucket::is_open);
    let owners: Vec<_> = buckets.iter().map(|bucket| bucket.owner.clone()).collect();
    let report = bucket_usage::count(client, buckets).await?;
    Ok(owners.into_iter().zip(report.buckets).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{Epoch, RangeId};

    #[test]
    fn d7_a_range_counts_only_with_one_leader_and_the_current_epoch() {
        let middle = KeyPoint::new(BucketId(7), "m");
        let left = Interval { start: KeyPoint::least(), end: Some(middle.clone()) };
        let right = Interval { start: middle, end: None };
        let directory = [(2, &right), (1, &left)].map(|(id, interval)| RangeDescriptor {
            id: RangeId(id),
            epoch: Epoch(1),
            interval: interval.clone(),
            voters: Vec::new(),
        });
        let counted = |claims: &[(u64, u64)]| {
            let mut reports = Reports::new();
            for (node, &(range, epoch)) in (1..).zip(claims) {
                let usage = Arc::new(RangeUsage { range, epoch, buckets: vec![[7, 1, range, 0]] });
                let report =
                    NodeReport { ranges: [(range, usage)].into(), ..NodeReport::default() };
                reports.insert(NodeId(node), Arc::new(report));
            }
            let (shares, gaps) = sum(directory.to_vec(), &reports);
            (shares[&BucketId(7)].bytes, gaps)
        };
        assert_eq!(counted(&[(1, 1), (2, 1)]), (3, vec![]));
        assert_eq!(counted(&[(1, 2), (2, 1), (3, 2)]), (2, vec![left]));
        assert_eq!(counted(&[(1, 1), (2, 1), (2, 1)]), (1, vec![right]));
    }
}
