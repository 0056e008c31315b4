//! Runs the cursors of one phase to their ends, in batches on the range leaders.
//!
//! Any node can run any batch, because it reads through the cluster client. Choosing the leader only saves traffic.

use super::batch;
use super::liveness::Liveness;
use super::progress::Progress;
use super::protocol::{Peers, ScanReply, ScanRequest};
use ashlar_client::{AuditCall, Failure};
use ashlar_host::Monotonic;
use ashlar_types::{DiskId, NodeId, RangeId};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Semaphore;

const BATCHES_PER_NODE: usize = 2;
/// Batches on the coordinator, including those that other nodes cannot run.
const LOCAL_BATCHES_MAX: usize = 4;
/// A round gives up on a node's ranges after this many failures in a row. Each takes the client's full timeout.
const FAILURES_MAX: usize = 4;
const DISK_WAIT_MAX: Duration = Duration::from_secs(600);
const DISK_RETRY_EVERY: Duration = Duration::from_secs(5);

struct Dispatch<'a> {
    peers: &'a Peers,
    liveness: &'a Liveness<'a>,
    progress: &'a Mutex<Progress>,
    local: Semaphore,
    /// Until when each failing disk is waited for.
    deadlines: Mutex<BTreeMap<DiskId, Monotonic>>,
}

/// Fails once a whole round finishes no cursor. `progress` keeps what was done.
pub(super) async fn scan_all(
    peers: &Peers,
    liveness: &Liveness<'_>,
    progress: &Mutex<Progress>,
) -> Result<(), Failure> {
    let local = Semaphore::new(LOCAL_BATCHES_MAX);
    let dispatch = Dispatch { peers, liveness, progress, local, deadlines: Mutex::default() };
    let left = || progress.lock().cursors.len();
    while left() > 0 {
        let before = left();
        let round = dispatch.round().await;
        if left() == before {
            round?;
        }
    }
    Ok(())
}

impl Dispatch<'_> {
    async fn round(&self) -> Result<(), Failure> {
        let mut queues: BTreeMap<Option<NodeId>, Mutex<Vec<RangeId>>> = BTreeMap::new();
        for &range in self.progress.lock().cursors.keys() {
            let leader = self.liveness.leaders.get(&range).copied();
            queues.entry(leader).or_default().get_mut().push(range);
        }
        let mut workers = Vec::new();
        for (&node, queue) in &queues {
            workers.extend((0..BATCHES_PER_NODE).map(|_| self.drain(node, queue)));
        }
        join_all(workers).await.into_iter().collect()
    }

    async fn drain(
        &self,
        node: Option<NodeId>,
        queue: &Mutex<Vec<RangeId>>,
    ) -> Result<(), Failure> {
        let remote = node.filter(|&node| node != self.peers.node);
        let (mut result, mut failures) = (Ok(()), 0);
        while failures < FAILURES_MAX {
            let Some(range) = queue.lock().pop() else { break };
            match self.finish(remote, range).await {
                Ok(()) => failures = 0,
                Err(failure) => (result, failures) = (Err(failure), failures + 1),
            }
        }
        result
    }

    async fn finish(&self, mut remote: Option<NodeId>, range: RangeId) -> Result<(), Failure> {
        while let Some(request) = self.request(range) {
            let reply = self.run(&mut remote, &request).await?;
            if self.waits_for_disks(&reply) {
                self.peers.host.clock.sleep(DISK_RETRY_EVERY).await;
            } else {
                self.progress.lock().record(range, reply);
            }
        }
        Ok(())
    }

    fn request(&self, range: RangeId) -> Option<ScanRequest> {
        let progress = self.progress.lock();
        let cursor = progress.cursors.get(&range)?.clone();
        let disks = &self.liveness.disks;
        let unusable = disks.unusable.iter().filter(|disk| !progress.silent.contains_key(*disk));
        Some(ScanRequest {
            audit: progress.id,
            margins: self.liveness.metadata(&cursor.keys),
            silent: progress.silent.keys().copied().collect(),
            closed: progress.report.closed.keys().copied().collect(),
            worst_bound: progress.report.worst_bound().cloned(),
            failed: disks.failed.iter().chain(unusable).copied().collect(),
            cursor,
        })
    }

    /// Clears `remote` if that node fails or runs an older release.
    async fn run(
        &self,
        remote: &mut Option<NodeId>,
        request: &ScanRequest,
    ) -> Result<ScanReply, Failure> {
        if let Some(node) = *remote {
            match self.peers.call(self.liveness.map, node, AuditCall::Scan, request).await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(reason) => {
                    tracing::debug!(%node, reason, "audit batch failed; running it locally");
                }
            }
            *remote = None;
        }
        let _permit = self.local.acquire().await;
        Box::pin(batch::run(self.peers, request)).await
    }

    /// A restart of one node should not fill the report of a long audit with unknown shards.
    fn waits_for_disks(&self, reply: &ScanReply) -> bool {
        let now = self.peers.host.clock.now();
        let wait =
            Duration::from_millis(self.progress.lock().report.took_ms / 4).min(DISK_WAIT_MAX);
        let mut deadlines = self.deadlines.lock();
        let latest = reply.failed.keys().map(|&disk| *deadlines.entry(disk).or_insert(now + wait));
        latest.max() > Some(now)
    }
}
