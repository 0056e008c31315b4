//! Decides which orphans an audit may delete.
//!
//! An orphan is inferred from the absence of a reference, so damaged metadata makes live shards look like orphans. Three checks
//! guard against that: the state hashes, the number of orphans, and a grace period between two audits that both find the orphan.
//!
//! Ages are kept in the coordinator's memory, by its monotonic clock. A restart or another coordinator can only delay a deletion.

use super::protocol::Peers;
use super::report::AuditReport;
use ashlar_client::Client;
use ashlar_host::{Monotonic, Readiness};
use ashlar_types::{BucketId, ClusterMap, ExtentId, NodeId, Orphan, RangeDescriptor, RangeId, bug};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The orphans that one audit handles. It takes the lowest ids, so that the next audit finds the same ones.
const TRACKED_MAX: usize = 1 << 18;
/// Shortens the grace period, by default to an hour, when space is short or the orphan holds up the removal of a closed group.
const SHORT_GRACE_DIVISOR: u32 = 72;
/// Space is short when a disk has less than this fraction free for shards.
const SHORT_SPACE_DIVISOR: u64 = 10;
/// One orphan per this many referenced extents is plausible.
const EXTENTS_PER_ORPHAN: u64 = 10;
const RANGES_VERIFIED_AT_ONCE: usize = 4;

/// When an audit deletes orphans.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct OrphanPolicy {
    /// How long an orphan is kept after an audit first found it.
    pub grace: Duration,
    /// This many orphans are plausible in a cluster of any size.
    pub count_max: u64,
}

impl Default for OrphanPolicy {
    fn default() -> Self {
        Self { grace: Duration::from_secs(3 * 24 * 3600), count_max: 100 }
    }
}

/// The orphans that a sweep has found.
#[derive(Default)]
pub(super) struct Found {
    tracked: BTreeMap<ExtentId, (BucketId, Orphan)>,
    /// The number of shards, by the width of their extents.
    shards: BTreeMap<u64, u64>,
}

impl Found {
    pub(super) fn add_shard(&mut self, bucket: BucketId, orphan: Orphan) {
        let width = u64::from(orphan.profile.data) + u64::from(orphan.profile.parity);
        *self.shards.entry(width.max(1)).or_default() += 1;
        self.tracked.insert(orphan.id, (bucket, orphan));
        if self.tracked.len() > TRACKED_MAX {
            self.tracked.pop_last();
        }
    }

    /// The number of extents; a lower bound beyond [`TRACKED_MAX`].
    pub(super) fn count(&self) -> u64 {
        let whole: u64 = self.shards.iter().map(|(width, shards)| shards / width).sum();
        whole.max(self.tracked.len() as u64)
    }
}

/// Why an audit deletes no orphans.
enum Objection {
    Unverified(String),
    Damaged(RangeId, NodeId),
    TooMany(u64),
}

#[derive(Default)]
pub(super) struct OrphanGuard {
    pub(super) settings: Mutex<(OrphanPolicy, Readiness)>,
    first_seen: Mutex<BTreeMap<ExtentId, Monotonic>>,
}

impl OrphanGuard {
    /// Returns the orphans that may be deleted now.
    pub(super) async fn release(
        &self,
        peers: &Peers,
        map: &ClusterMap,
        report: &AuditReport,
        found: Found,
    ) -> Vec<(BucketId, Orphan)> {
        let (policy, readiness) = self.settings.lock().clone();
        self.first_seen.lock().retain(|id, _| found.tracked.contains_key(id));
        if let Err(objection) = check(&peers.client, policy, report, found.count()).await {
            self.report(&readiness, objection, report.extents);
            return Vec::new();
        }
        readiness.remark("audit", None);
        let is_short = !found.tracked.is_empty() && is_short_of_space(&peers.client, map).await;
        let (now, mut first_seen) = (peers.host.clock.now(), self.first_seen.lock());
        let is_due = |(_, orphan): &(BucketId, Orphan)| {
            let is_urgent = is_short || report.closed.contains_key(&orphan.pg);
            let grace = if is_urgent { policy.grace / SHORT_GRACE_DIVISOR } else { policy.grace };
            now - *first_seen.entry(orphan.id).or_insert(now) >= grace
                || bug!("orphans-without-grace")
        };
        found.tracked.into_values().filter(is_due).collect()
    }

    fn report(&self, readiness: &Readiness, objection: Objection, referenced: u64) {
        let problem = match objection {
            Objection::Unverified(reason) => {
                return tracing::warn!(
                    reason,
                    "cannot verify the metadata; this audit deletes no orphans"
                );
            }
            Objection::Damaged(range, node) => format!(
                "orphans are not deleted, because the replica of {range} on {node} failed verification. When `ashlar meta verify` passes, run `ashlar cluster audit` on this node"
            ),
            Objection::TooMany(count) => format!(
                "orphans are not deleted, because {count} unreferenced extents against {referenced} referenced ones suggest lost metadata. If no objects are missing, set audit.orphans_max to at least {count} and restart this node"
            ),
        };
        tracing::error!(problem, "the audit has stopped deleting orphans");
        self.first_seen.lock().clear();
        readiness.remark("audit", Some(problem));
    }
}

async fn check(
    client: &Client,
    policy: OrphanPolicy,
    report: &AuditReport,
    count: u64,
) -> Result<(), Objection> {
    if count > 0 && !bug!("orphans-of-unverified-metadata") {
        verify_ranges(client, &report.answered).await?;
    }
    if count > policy.count_max.max(report.extents / EXTENTS_PER_ORPHAN) {
        return Err(Objection::TooMany(count));
    }
    Ok(())
}

/// A shard does not record its key, so any range may have lost the reference.
async fn verify_ranges(client: &Client, online: &[NodeId]) -> Result<(), Objection> {
    let directory = client.replicas_now().await;
    let directory = directory.map_err(|failure| Objection::Unverified(failure.to_string()))?;
    let mut checks = Vec::new();
    for held in directory.ranges.into_iter().filter(|held| !held.has_ended()) {
        checks.push(verify_range(client, held.range, online));
    }
    futures::stream::iter(checks).buffer_unordered(RANGES_VERIFIED_AT_ONCE).try_collect().await
}

/// Any voter may have served a part of the scan. All that are online must pass, and be a majority.
async fn verify_range(
    client: &Client,
    range: RangeDescriptor,
    online: &[NodeId],
) -> Result<(), Objection> {
    let RangeDescriptor { id, mut voters, .. } = range;
    let majority = voters.len() / 2 + 1;
    voters.retain(|voter| online.contains(voter));
    if voters.len() < majority {
        return Err(Objection::Unverified(format!("most voters of {id} are offline")));
    }
    for node in voters {
        match client.verify_replica(node, id).await {
            Ok(replica) if replica.is_right() => {}
            Ok(_) => return Err(Objection::Damaged(id, node)),
            Err(reason) => return Err(Objection::Unverified(format!("{id} on {node}: {reason}"))),
        }
    }
    Ok(())
}

async fn is_short_of_space(client: &Client, map: &ClusterMap) -> bool {
    let nodes = client.ping_nodes(map).await;
    let mut disks = nodes.iter().flat_map(|node| &node.disks).filter(|disk| disk.writable);
    disks.any(|disk| disk.free_bytes < disk.capacity_bytes / SHORT_SPACE_DIVISOR)
}
