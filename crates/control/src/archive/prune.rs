//! Removes the copies that no leader uses.
//!
//! Disuse only prompts a check. A copy is removed when leaders confirm that enough other copies hold its keys.

use super::claims::UNUSED_AFTER;
use super::peers::{Peers, find, successors};
use super::protocol::Fault;
use super::redundancy::Redundancy;
use super::storage::{Storage, StoredCopy};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_host::Monotonic;
use ashlar_meta::archive::Stream;
use ashlar_types::{DiskId, Epoch, RangeId};
use std::sync::Arc;
use std::time::Duration;

const RETRY_MAX: Duration = Duration::from_secs(600);
/// Checking the copy of a merged range flushes every range. Such checks are this far apart for each range.
const MERGE_CHECK_DELAY_PER_RANGE: Duration = Duration::from_secs(1);

pub(super) struct Pruner {
    pub(super) peers: Arc<Peers>,
    pub(super) storage: Arc<Storage>,
    pub(super) backoff: Backoff,
}

/// A check can wake every range, so it is repeated less and less often while the map and the unused copies stay the same.
#[derive(Default)]
pub(super) struct Backoff {
    inputs: Option<(Epoch, CopyIds)>,
    since: Monotonic,
    due: Monotonic,
    merges_due: Monotonic,
}

type CopyIds = Vec<(DiskId, Stream)>;

impl Backoff {
    fn permits(&mut self, epoch: Epoch, copies: CopyIds, now: Monotonic) -> bool {
        let inputs = Some((epoch, copies));
        if self.inputs != inputs {
            (self.inputs, self.since) = (inputs, now);
        } else if now < self.due {
            return false;
        }
        self.due = now + RETRY_MAX.min((now - self.since) / 8);
        true
    }

    fn permits_merged(&mut self, ranges: usize, now: Monotonic) -> bool {
        let is_due = now >= self.merges_due;
        if is_due {
            let ranges = u32::try_from(ranges).unwrap_or(u32::MAX);
            self.merges_due = now + MERGE_CHECK_DELAY_PER_RANGE * ranges;
        }
        is_due
    }
}

impl Worker for Pruner {
    type State = ();
    const NAME: &'static str = "prune the archive";
    const SCOPE: Scope = Scope::Node;

    fn schedule(&self) -> Schedule {
        Schedule::every(UNUSED_AFTER)
    }

    async fn step(&mut self, (): &mut (), step: Step) -> anyhow::Result<Next> {
        let map = self.peers.client.map();
        for copy in self.storage.abandoned_uploads(step.now) {
            log(&copy, self.storage.discard_uploads(&copy).await);
        }
        let mut copies = self.storage.unused(&map, step.now).await;
        let ids: CopyIds = copies.iter().map(|copy| (copy.disk, copy.stream)).collect();
        if !self.backoff.permits(map.epoch, ids, step.now) || copies.is_empty() {
            return Ok(Next::Regular);
        }
        let redundancy = Redundancy::new(&self.peers).await?;
        let directory = &redundancy.directory;
        let is_merged = |copy: &Arc<StoredCopy>| {
            find(directory, copy.stream.range).is_ok_and(|range| range.voters.is_empty())
        };
        let ranges = directory.ranges.iter().filter(|one| !one.has_ended()).count();
        if copies.iter().any(is_merged) && !self.backoff.permits_merged(ranges, step.now) {
            copies.retain(|copy| !is_merged(copy));
        }
        for copy in &copies {
            match Box::pin(self.is_obsolete(&redundancy, copy)).await {
                Ok(true) => log(copy, self.storage.remove_unused(copy, step.now).await),
                other => log(copy, other.map(drop)),
            }
        }
        Ok(Next::Regular)
    }
}

impl Pruner {
    async fn is_obsolete(
        &self,
        redundancy: &Redundancy<'_>,
        copy: &Arc<StoredCopy>,
    ) -> Result<bool, Fault> {
        let directory = &redundancy.directory;
        let root = redundancy.confirm(find(directory, RangeId::ROOT)?).await?;
        if root.stream.life != copy.stream.life {
            return self.is_superseded(redundancy, copy.stream, root.stream).await;
        }
        let range = find(directory, copy.stream.range)?;
        if range.voters.is_empty() {
            return redundancy.confirm_all().await.map(|()| true);
        }
        let current = redundancy.confirm(range).await?;
        if current.stream != copy.stream {
            return self.is_superseded(redundancy, copy.stream, current.stream).await;
        }
        let epoch = self.storage.state(copy).await?.map_or(range.epoch, |state| state.header.epoch);
        for child in successors(directory, range, epoch) {
            redundancy.confirm(child).await?;
        }
        Ok(!current.disks.contains(&copy.disk))
    }

    /// A restore can be repeated from an earlier archive for as long as the shards from before it are kept.
    async fn is_superseded(
        &self,
        redundancy: &Redundancy<'_>,
        stream: Stream,
        current: Stream,
    ) -> Result<bool, Fault> {
        if stream.generation >= current.generation || redundancy.has_recovery_hold().await? {
            return Ok(false);
        }
        redundancy.confirm_all().await.map(|()| true)
    }
}

fn log(copy: &StoredCopy, result: Result<(), Fault>) {
    if let Err(fault) = result {
        tracing::debug!(disk = %copy.disk, range = %copy.stream.range, %fault, "cannot prune the metadata archive");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_for_merged_ranges_do_not_grow_with_the_number_of_ranges() {
        let flushes = [300, 3000].map(|ranges| {
            let mut backoff = Backoff::default();
            let rounds = (0..2000).map(|round| Monotonic(UNUSED_AFTER * round));
            rounds.filter(|&now| backoff.permits_merged(ranges, now)).count() * ranges
        });
        assert_eq!(flushes, [30_000; 2]);
    }

    #[test]
    fn checks_become_rare_until_the_map_changes() {
        let mut backoff = Backoff::default();
        let mut permits = |epoch: u64, round: u32| {
            backoff.permits(Epoch(epoch), Vec::new(), Monotonic(UNUSED_AFTER * round))
        };
        assert!((0..8).all(|round| permits(1, round)));
        let checks = (8..1000).filter(|round| permits(1, *round)).count();
        assert!((25..60).contains(&checks), "{checks}");
        assert!((1000..1008).all(|round| permits(2, round)));
    }
}
