//! Collects the unmarked shards of all disks, and queues the orphans among them for deletion.

use super::disks::settled_home;
use super::orphans::{Found, OrphanGuard};
use super::progress::Progress;
use super::protocol::{CensusReply, CensusStep, Peers, Token};
use super::remote_disk::{INDEX_SCANS_MAX, RemoteDisk};
use ashlar_client::Client;
use ashlar_types::{
    BucketId, ClusterMap, DiskId, ExtentId, HeldShard, KeyPoint, Orphan, SessionId, bug,
};
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};

/// Retained extents that are gathered before they are counted. Beyond that, one may be counted once for each of its shards.
const GATHERED_MAX: usize = 1 << 18;
/// Orphans in one log entry.
const ENTRY_ORPHANS: usize = 500;

#[derive(Default)]
pub(super) struct Swept {
    pub(super) orphans: u64,
    pub(super) unnamed: u64,
    pub(super) strays: u64,
    found: Found,
    retained: BTreeSet<ExtentId>,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Orphan,
    /// It may still be committed, or a hold covers it.
    Retained,
    Stray,
    /// Its mark may have gone to another disk.
    Undecided,
}

/// All cursors of `progress` must have finished before `map` was read.
pub(super) async fn run(
    peers: &Peers,
    map: &ClusterMap,
    progress: &Progress,
    guard: &OrphanGuard,
) -> Swept {
    let client = &peers.client;
    let held_below = client.holds().await.map(|holds| holds.sessions_below());
    let held_below = held_below.unwrap_or_else(|failure| {
        tracing::info!(%failure, "cannot read the holds; this audit deletes no orphans");
        SessionId(u64::MAX)
    });
    let held_below = if bug!("audit-ignores-holds") { SessionId(0) } else { held_below };
    let swept = tokio::sync::Mutex::new(Swept::default());
    let mut sweeps = Vec::new();
    for (&disk, &token) in &progress.tokens {
        let disk = RemoteDisk { peers, map, audit: progress.id, disk };
        sweeps.push(sweep_disk(disk, token, progress, held_below, &swept));
    }
    futures::stream::iter(sweeps).buffer_unordered(INDEX_SCANS_MAX).count().await;
    let mut swept = swept.into_inner();
    let found = std::mem::take(&mut swept.found);
    let count = found.count();
    swept.queue(client, Box::pin(guard.release(peers, map, &progress.report, found)).await).await;
    swept.unnamed += swept.retained.len() as u64 + count - swept.orphans;
    swept
}

async fn sweep_disk(
    remote: RemoteDisk<'_>,
    expected: Token,
    progress: &Progress,
    held_below: SessionId,
    swept: &tokio::sync::Mutex<Swept>,
) {
    let mut after = None;
    loop {
        let (shards, next) = match remote.census(CensusStep::Sweep { after }).await {
            Ok(Some(CensusReply::Unmarked { token, shards, next })) if token == expected => {
                (shards, next)
            }
            _ => {
                tracing::info!(disk = %remote.disk, "cannot check the disk for orphans; the next audit will retry");
                return;
            }
        };
        let mut swept = swept.lock().await;
        for shard in shards {
            match classify(progress, remote.map, held_below, remote.disk, &shard) {
                Verdict::Orphan => {
                    let orphan = Orphan { id: shard.extent, pg: shard.pg, profile: shard.profile };
                    swept.found.add_shard(shard.bucket, orphan);
                }
                Verdict::Retained => swept.retained.extend([shard.extent]),
                Verdict::Stray => swept.strays += 1,
                Verdict::Undecided => {}
            }
        }
        if swept.retained.len() >= GATHERED_MAX {
            swept.unnamed += std::mem::take(&mut swept.retained).len() as u64;
        }
        after = next;
        if after.is_none() {
            return;
        }
    }
}

/// Decides about an unmarked shard on `disk`.
fn classify(
    progress: &Progress,
    map: &ClusterMap,
    held_below: SessionId,
    disk: DiskId,
    shard: &HeldShard,
) -> Verdict {
    let Some(group) = map.groups.get(&shard.pg) else { return Verdict::Stray };
    if settled_home(map, shard.pg, shard.slot) != Some(disk) {
        return if group.moving.is_none() { Verdict::Stray } else { Verdict::Undecided };
    }
    if progress.groups.get(&shard.pg) != Some(&group.epoch) {
        return Verdict::Undecided;
    }
    let session = shard.extent.session;
    let is_fenced = session < progress.report.floor && !progress.living.contains(&session);
    if is_fenced && session >= held_below { Verdict::Orphan } else { Verdict::Retained }
}

impl Swept {
    async fn queue(&mut self, client: &Client, due: Vec<(BucketId, Orphan)>) {
        let mut by_bucket: BTreeMap<BucketId, Vec<Orphan>> = BTreeMap::new();
        for (bucket, orphan) in due {
            by_bucket.entry(bucket).or_default().push(orphan);
        }
        for (bucket, orphans) in by_bucket {
            // Any range would do. This one also takes the bucket's abandoned extents.
            let at = KeyPoint::new(bucket, []);
            for some in orphans.chunks(ENTRY_ORPHANS) {
                match client.queue_orphans(&at, some.to_vec()).await {
                    Ok(()) => {
                        let count = some.len() as u64;
                        self.orphans += count;
                        metrics::counter!("ashlar_audit_orphans_total").increment(count);
                        tracing::info!(%bucket, extents = count, "queued orphaned extents for deletion");
                    }
                    Err(failure) => {
                        tracing::warn!(%bucket, %failure, "cannot queue orphaned extents; the next audit will retry");
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{put_group, two_disk_nodes};
    use ashlar_types::{Profile, Slot};

    #[test]
    fn d2_an_orphan_needs_a_fenced_session_and_an_unchanged_group() {
        let mut map = two_disk_nodes(&["a", "b", "c"]);
        put_group(&mut map, Profile::RS_2_1, &[10, 20, 30]);
        let group = map.groups.values().next().unwrap().clone();
        let (groups, living) = ([(group.id, group.epoch)].into(), [SessionId(3)].into());
        let mut progress = Progress { groups, living, ..Progress::default() };
        progress.report.floor = SessionId(4);
        let verdict = |map: &ClusterMap, session, disk| {
            let extent = ExtentId { session: SessionId(session), counter: 0 };
            let (pg, profile, bucket) = (group.id, group.profile, BucketId(1));
            let shard = HeldShard { extent, slot: Slot(0), pg, profile, bucket, damaged: false };
            classify(&progress, map, SessionId(2), DiskId(disk), &shard)
        };
        assert_eq!(verdict(&map, 2, 10), Verdict::Orphan);
        for session in [1, 3, 4] {
            assert_eq!(verdict(&map, session, 10), Verdict::Retained);
        }
        assert_eq!(verdict(&map, 2, 11), Verdict::Stray);
        map.groups.get_mut(&group.id).unwrap().moving = Some((Slot(0), DiskId(11)));
        assert_eq!(verdict(&map, 2, 11), Verdict::Undecided);
        let moved = map.groups.get_mut(&group.id).unwrap();
        (moved.homes[0], moved.moving, moved.epoch) = (DiskId(11), None, group.epoch.next());
        assert_eq!(verdict(&map, 2, 11), Verdict::Undecided);
    }
}
