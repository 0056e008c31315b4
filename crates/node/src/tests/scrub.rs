//! Damaged shards are repaired from the other disks, as far as those allow.

use super::fleet::{Fleet, extent};
use crate::ColumnSource;
use crate::copy::MoveSource;
use ashlar_client::{Column, Failure};
use ashlar_host::{Fault, Host, Operation, Trouble};
use ashlar_store::ShardKey;
use ashlar_types::{ExtentId, Pause, Pauses, Profile, Slot, WorkKind};
use async_trait::async_trait;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const SLOT: Slot = Slot(0);

/// The other nodes, which cannot reconstruct the first extents.
struct Others {
    fleet: Arc<Fleet>,
    lost_up_to: ExtentId,
}

#[async_trait]
impl ColumnSource for Others {
    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, Failure> {
        if column.extent <= self.lost_up_to {
            return Err(Failure::Unavailable { reason: "too few are left".to_owned() });
        }
        Ok(MoveSource::column(&*self.fleet, column, span).await?)
    }
}

#[tokio::test]
async fn d5_what_nobody_can_heal_keeps_no_other_shard_from_being_healed() {
    const LOST: u64 = 40;
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    for counter in 1..=LOST + 2 {
        fleet.put_extent(counter, 100).await;
        fleet.rot(0, counter, SLOT, 7).await;
    }
    let others = Others { fleet: fleet.clone(), lost_up_to: extent(LOST) };
    let store = fleet.store(fleet.disks[0]);
    fleet.nodes[0].heal_disk(&store, &others).await;
    assert_eq!(store.damaged_shards().len() as u64, LOST);
    for counter in [LOST + 1, LOST + 2] {
        assert!(fleet.has(fleet.disks[0], counter, SLOT).await);
    }
    fleet.stop().await;
}

/// L1: the steps of a nearly empty disk are half a minute apart, so sixteen repairs per step are
/// too few.
#[tokio::test]
async fn l1_all_that_is_known_to_be_damaged_is_healed_behind_one_step() {
    const DAMAGED: u64 = 50;
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    for counter in 1..=DAMAGED {
        fleet.put_extent(counter, 100).await;
        fleet.rot(0, counter, SLOT, 7).await;
    }
    let store = fleet.store(fleet.disks[0]);
    assert_eq!(store.damaged_shards().len() as u64, DAMAGED);
    let others = Others { fleet: fleet.clone(), lost_up_to: extent(0) };
    fleet.nodes[0].heal_disk(&store, &others).await;
    assert_eq!(store.damaged_shards(), []);
    fleet.stop().await;
}

#[tokio::test]
async fn d4_shards_that_are_damaged_in_different_blocks_heal_each_other() {
    const LENGTH: usize = 600_000;
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    fleet.put_extent(1, LENGTH).await;
    fleet.rot(0, 1, SLOT, 10).await;
    fleet.rot(1, 1, Slot(1), 300_000).await;
    let others = Others { fleet: fleet.clone(), lost_up_to: extent(0) };
    for (node, slot) in [(0, SLOT), (1, Slot(1))] {
        fleet.nodes[node].scrub_once(&others).await;
        assert!(fleet.has(fleet.disks[node], 1, slot).await);
        assert!(fleet.store(fleet.disks[node]).damaged_shards().is_empty());
    }
    fleet.stop().await;
}

/// L1: on a single disk repairs never succeed. Each step must not rewrite most of a long shard.
#[tokio::test]
async fn l1_what_nobody_can_heal_is_not_written_again_with_each_step() {
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    fleet.put_extent(1, 600_000).await;
    fleet.rot(0, 1, SLOT, 500_000).await;
    let others = |lost_up_to| Others { fleet: fleet.clone(), lost_up_to: extent(lost_up_to) };
    let taken = || fleet.store(fleet.disks[0]).space().large_bytes;
    fleet.nodes[0].scrub_once(&others(1)).await;
    let before = taken();
    for _ in 0..3 {
        fleet.nodes[0].scrub_once(&others(1)).await;
    }
    assert_eq!(taken(), before, "room was taken for it once more");
    fleet.nodes[0].scrub_once(&others(0)).await;
    assert!(fleet.has(fleet.disks[0], 1, SLOT).await, "it is tried all the same");
    fleet.stop().await;
}

/// The other nodes, with the damaged shard deleted while they are read.
struct Deleting(Arc<Fleet>);

#[async_trait]
impl ColumnSource for Deleting {
    async fn column(&self, column: Column, span: Range<u64>) -> Result<Bytes, Failure> {
        let key = ShardKey { extent: column.extent, slot: column.slot };
        self.0.store(self.0.disks[0]).delete(key).await.unwrap();
        Ok(MoveSource::column(&*self.0, column, span).await?)
    }
}

#[tokio::test]
async fn a_repair_does_not_recreate_a_shard_that_is_deleted_before_it_writes() {
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    fleet.put_extent(1, 600_000).await;
    fleet.rot(0, 1, SLOT, 500_000).await;
    let store = fleet.store(fleet.disks[0]);
    // After a failure, the next repair reads from the others before it writes.
    let failing = Others { fleet: fleet.clone(), lost_up_to: extent(1) };
    fleet.nodes[0].heal_disk(&store, &failing).await;
    fleet.nodes[0].heal_disk(&store, &Deleting(fleet.clone())).await;
    assert_eq!(store.usage().shards, 0);
    fleet.stop().await;
}

/// L1: a read of a bad sector can stall the disk for seconds, so each step must not repeat it.
#[tokio::test]
async fn l1_a_disk_is_not_asked_again_for_what_is_damaged_there() {
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    for counter in [1, 2] {
        fleet.put_extent(counter, 600_000).await;
        fleet.rot(0, counter, SLOT, 500_000).await;
    }
    let others = |lost_up_to| Others { fleet: fleet.clone(), lost_up_to: extent(lost_up_to) };
    let (node, store, disk) = (&fleet.nodes[0], fleet.store(fleet.disks[0]), &fleet.faulty[0]);
    node.heal_disk(&store, &others(2)).await;
    assert_eq!(store.damaged_shards().len(), 2);
    disk.add(Fault::always(Operation::Read, Trouble::Hang));
    // The second shard can now be reconstructed.
    let source = others(1);
    let healing = Box::pin(node.heal_disk(&store, &source));
    let ended = Host::real().clock.timeout(Duration::from_secs(40), healing).await;
    assert!(ended.is_ok(), "it waits for the disk");
    disk.heal();
    assert_eq!(store.damaged_shards().len(), 1);
    assert!(fleet.has(fleet.disks[0], 2, SLOT).await);
    fleet.stop().await;
}

#[tokio::test]
async fn d5_a_repair_speeds_up_the_scrub_until_a_whole_pass_is_clean() {
    let fleet = Arc::new(Fleet::start(Profile::RS_2_1, 3).await);
    fleet.put_extent(1, 100).await;
    let (node, store) = (&fleet.nodes[0], fleet.store(fleet.disks[0]));
    let others = Others { fleet: fleet.clone(), lost_up_to: extent(0) };
    let is_fast = || node.scrub_delay(&store, Duration::ZERO) < Duration::from_secs(1);
    assert!(!is_fast());
    fleet.rot(0, 1, SLOT, 7).await;
    node.heal_disk(&store, &others).await;
    let pause = Pause { kind: WorkKind::Scrub, since_ms: 1, until_ms: None, all: false };
    node.set_pauses(Pauses(vec![pause]));
    assert!(!is_fast());
    node.set_pauses(Pauses::default());
    for _ in 0..2 {
        assert!(is_fast());
        node.scrub_once(&others).await;
    }
    assert!(!is_fast());
    fleet.stop().await;
}
