//! Deletes garbage shards on request.
//!
//! The caller is not trusted. For every request this node confirms with the range that the extents
//! are in its GC queue (D2). An extent in that queue is never referenced again, so the confirmation
//! cannot become stale, and a request that is late, repeated or from a deposed leader cannot delete
//! live data.

use crate::DataNode;
use ashlar_client::Client;
use ashlar_store::{ShardKey, Store, StoreError};
use ashlar_types::{
    COLLECT_SHARDS_MAX, CollectOutcome, CollectShards, DiskId, ExtentId, KeyPoint, ShardName,
};
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};

/// Confirms that extents are in a range's GC queue.
#[async_trait]
pub trait GarbageJudge: Send + Sync + 'static {
    /// Returns one answer per extent, or why the range could not be queried.
    async fn are_collectable(
        &self,
        at: &KeyPoint,
        extents: Vec<ExtentId>,
    ) -> Result<Vec<bool>, String>;
}

#[async_trait]
impl GarbageJudge for Client {
    async fn are_collectable(
        &self,
        at: &KeyPoint,
        extents: Vec<ExtentId>,
    ) -> Result<Vec<bool>, String> {
        Self::are_collectable(self, at, extents).await.map_err(|failure| failure.to_string())
    }
}

/// Why a whole request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CollectError {
    #[error("the request lists {0} shards; the limit is {COLLECT_SHARDS_MAX}")]
    TooMany(usize),
    #[error("cannot confirm with the metadata range that the extents are unreferenced: {0}")]
    NotConfirmed(String),
}

/// Shards that are confirmed as garbage but may still exist, because their disk is read-only or
/// hung. They are never referenced again, so moves can skip them.
#[derive(Debug, Default)]
pub(crate) struct PendingGarbage(Mutex<BTreeMap<DiskId, BTreeSet<ShardKey>>>);

impl PendingGarbage {
    fn disks(&self) -> MutexGuard<'_, BTreeMap<DiskId, BTreeSet<ShardKey>>> {
        self.0.lock()
    }

    /// Call this before deleting the shards.
    fn note(&self, store: &Store, keys: &[ShardKey]) {
        let may_be_here = |key: &ShardKey| store.lookup_cached(*key) != Some(None);
        let here: Vec<ShardKey> = keys.iter().copied().filter(may_be_here).collect();
        self.disks().entry(store.disk_id()).or_default().extend(here);
    }

    /// Removes shards that have been deleted.
    fn forget(&self, disk: DiskId, keys: impl IntoIterator<Item = ShardKey>) {
        if let Some(noted) = self.disks().get_mut(&disk) {
            keys.into_iter().for_each(|key| _ = noted.remove(&key));
        }
    }

    /// Removes a disk that was detached from this node.
    pub(crate) fn forget_disk(&self, disk: DiskId) {
        self.disks().remove(&disk);
    }

    /// Whether a shard is garbage that could not be deleted yet.
    pub(crate) fn has(&self, disk: DiskId, key: ShardKey) -> bool {
        self.disks().get(&disk).is_some_and(|noted| noted.contains(&key))
    }
}

impl DataNode {
    /// Deletes the shards that the range confirms as garbage, with one group commit per disk.
    pub(crate) async fn collect(
        &self,
        judge: &dyn GarbageJudge,
        request: &CollectShards,
    ) -> Result<Vec<CollectOutcome>, CollectError> {
        if request.shards.len() > COLLECT_SHARDS_MAX {
            return Err(CollectError::TooMany(request.shards.len()));
        }
        let may_go = collectable(judge, request).await?;
        let mut outcomes = vec![CollectOutcome::NotCollectable; request.shards.len()];
        let mut by_disk: BTreeMap<DiskId, Vec<usize>> = BTreeMap::new();
        for (number, shard) in request.shards.iter().enumerate() {
            if may_go.contains(&shard.extent) {
                by_disk.entry(shard.disk).or_default().push(number);
            }
        }
        let deletes = by_disk.into_iter().map(|(disk, numbers)| async move {
            let shards: Vec<&ShardName> =
                numbers.iter().map(|&number| &request.shards[number]).collect();
            (self.delete(disk, &shards).await, numbers)
        });
        for (deleted, numbers) in join_all(deletes).await {
            numbers
                .into_iter()
                .zip(deleted)
                .for_each(|(number, outcome)| outcomes[number] = outcome);
        }
        outcomes.iter().for_each(|outcome| count(*outcome));
        Ok(outcomes)
    }

    async fn delete(&self, disk: DiskId, shards: &[&ShardName]) -> Vec<CollectOutcome> {
        let Some(store) = self.store(disk) else {
            // A disk that is out of service may still have the shards.
            let is_out = self.why_out(disk).is_some();
            let outcome = if is_out { CollectOutcome::Failed } else { CollectOutcome::UnknownDisk };
            return vec![outcome; shards.len()];
        };
        let key = |shard: &&ShardName| ShardKey { extent: shard.extent, slot: shard.slot };
        let keys: Vec<ShardKey> = shards.iter().map(key).collect();
        // Noted before the deletion, so that a concurrent copy sees it when it finishes.
        self.incoming.deleted(&store, &keys);
        self.pending_garbage.note(&store, &keys);
        let deleted = store.delete_many(&keys).await;
        let gone = keys.iter().zip(&deleted).filter(|(_, deleted)| deleted.is_ok());
        self.pending_garbage.forget(disk, gone.map(|(key, _)| *key));
        let outcome = |deleted: Result<bool, StoreError>| match deleted {
            Ok(_) => CollectOutcome::Gone,
            Err(error) => {
                tracing::warn!(%disk, %error, "a shard could not be deleted");
                CollectOutcome::Failed
            }
        };
        deleted.into_iter().map(outcome).collect()
    }
}

async fn collectable(
    judge: &dyn GarbageJudge,
    request: &CollectShards,
) -> Result<BTreeSet<ExtentId>, CollectError> {
    let extents: BTreeSet<ExtentId> = request.shards.iter().map(|shard| shard.extent).collect();
    let extents: Vec<ExtentId> = extents.into_iter().collect();
    let answers = judge.are_collectable(&request.at, extents.clone()).await;
    let answers = answers.map_err(CollectError::NotConfirmed)?;
    let answers: BTreeMap<ExtentId, bool> = extents.into_iter().zip(answers).collect();
    Ok(answers.into_iter().filter_map(|(extent, may_go)| may_go.then_some(extent)).collect())
}

fn count(outcome: CollectOutcome) {
    let outcome = match outcome {
        CollectOutcome::Gone => "gone",
        CollectOutcome::NotCollectable => "not-collectable",
        CollectOutcome::UnknownDisk => "unknown-disk",
        CollectOutcome::Failed => "failed",
    };
    metrics::counter!("ashlar_shard_collected_total", "outcome" => outcome).increment(1);
}
