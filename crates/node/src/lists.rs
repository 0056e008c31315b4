//! Lists a slot for a move. The first page also acknowledges the move's epoch: the node waits until
//! it has that epoch and all older writes have ended, so the list cannot miss one. See
//! `docs/adr/0012-how-a-slot-moves.md`.

use crate::DataNode;
use crate::gate::SlotPlace;
use ashlar_store::{BEGIN_PATIENCE, ROOM_PATIENCE, ShardMeta, Store, StoreError};
use ashlar_types::{LISTED_SHARDS_MAX, ListShards, ListedShard, ShardsListed, bug};
use std::time::Duration;

/// How long a listing waits for the map and for open writes.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long writes under an older epoch may continue before they are aborted.
const OPEN_WRITES_TIMEOUT: Duration = Duration::from_secs(5);
/// A write that waits for a frame or for space cannot be aborted, so those waits must end first.
const _: () = assert!(
    BEGIN_PATIENCE.as_millis() + ROOM_PATIENCE.as_millis() < OPEN_WRITES_TIMEOUT.as_millis()
);

impl DataNode {
    pub(crate) async fn list_shards(&self, ask: &ListShards) -> ShardsListed {
        let Some(store) = self.store(ask.disk) else {
            return ShardsListed::UnknownDisk;
        };
        // Every move in the group waits for this answer, so a hung index must not withhold it.
        let listed = self.query_index(&store, Box::pin(self.acknowledged_page(&store, ask))).await;
        listed.unwrap_or_else(|error| {
            tracing::warn!(disk = %ask.disk, %error, "cannot list a slot");
            ShardsListed::UnknownDisk
        })
    }

    async fn acknowledged_page(
        &self,
        store: &Store,
        ask: &ListShards,
    ) -> Result<ShardsListed, StoreError> {
        // After the first page, no write under an older epoch can arrive.
        if ask.after.is_none() {
            let acknowledged = self.acknowledge(ask);
            if self.host.clock.timeout(ACKNOWLEDGE_TIMEOUT, acknowledged).await.is_err() {
                return Ok(ShardsListed::NotYet);
            }
        } else if self.pg_epoch(ask.group).is_none_or(|known| known < ask.epoch) {
            // The node has restarted since the first page.
            return Ok(ShardsListed::NotYet);
        }
        self.page(store, ask).await
    }

    async fn acknowledge(&self, ask: &ListShards) {
        if !bug!("listed-under-the-old-epoch") {
            self.until_epoch(ask.group, ask.epoch).await;
        }
        let at = SlotPlace { disk: ask.disk, group: ask.group, slot: ask.slot };
        if !bug!("listed-with-open-writes") {
            self.gate.settle(&*self.host.clock, at, ask.epoch, OPEN_WRITES_TIMEOUT).await;
        }
    }

    async fn page(&self, store: &Store, ask: &ListShards) -> Result<ShardsListed, StoreError> {
        let limit = usize::try_from(ask.limit.clamp(1, LISTED_SHARDS_MAX)).unwrap_or(1);
        let (mut shards, next) = store.slot_page(ask.group, ask.slot, ask.after, limit).await?;
        // Hide undeleted garbage from moves. The other disks have mostly deleted theirs, so a move
        // would wait until this disk can read or delete it. A check for an empty group still sees
        // it.
        if self.map().groups.get(&ask.group).is_some_and(|group| group.moving.is_some()) {
            shards.retain(|(meta, _)| !self.pending_garbage.has(ask.disk, meta.key));
        }
        Ok(ShardsListed::Page { shards: shards.iter().map(listed).collect(), next })
    }
}

pub(crate) fn listed((meta, crc): &(ShardMeta, u32)) -> ListedShard {
    ListedShard {
        extent: meta.key.extent,
        profile: meta.profile,
        bucket: meta.bucket,
        length: meta.length,
        crc: *crc,
    }
}
