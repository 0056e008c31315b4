//! Removes the copies that no leader uses.
//!
//! Disuse only prompts a check. A copy is removed when leaders confirm that enough other copies hold its keys.

use super::claims::UNUSED_AFTER;
use super::peers::{Peers, find, successors};
use super::protocol::Fault;
use super::redundancy::Redundancy;
use super::storage::{Storage, StoredCopy};
use crate::worker::runner::{Next, Schedule, Scope, Step, Worker};
use ashlar_meta::archive::Stream;
use ashlar_types::RangeId;
use std::sync::Arc;

pub(super) struct Pruner {
    pub(super) peers: Arc<Peers>,
    pub(super) storage: Arc<Storage>,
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
        let copies = self.storage.unused(&map, step.now).await;
        if copies.is_empty() {
            return Ok(Next::Regular);
        }
        let redundancy = Redundancy::new(&self.peers).await?;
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
