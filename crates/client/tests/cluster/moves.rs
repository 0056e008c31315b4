//! The calls of a slot move: unknown outcomes, rate limits and eligible targets.

use crate::content_of;
use crate::fake::{BUCKET, FakeCluster, Fault, disk};
use ashlar_client::Failure;
use ashlar_types::{Epoch, ExtentId, PgId, Profile, SessionId, Slot, SlotMove};
use ashlar_wire::proto::Busy;
use ashlar_wire::proto::metadata_reply::Result as Reply;
use ashlar_wire::shard::{ShardFacts, ShardPath};
use futures::{StreamExt, stream};
use std::time::Duration;

fn step() -> SlotMove {
    SlotMove { group: PgId(1), epoch: Epoch(1), slot: Slot(0), to: disk(6) }
}

fn busy() -> Reply {
    Reply::Busy(Busy { retry_after_ms: 1, reason: "full".to_owned(), no_room: false })
}

/// Until the outcome is known, the old target must not be written. A call times out after four
/// seconds; here the lost replies are followed by a whole call that certainly did not reach the
/// root.
#[tokio::test(start_paused = true)]
async fn c7_whether_a_slot_goes_elsewhere_is_asked_until_the_root_says_what_came_of_it() {
    let cluster = FakeCluster::start_in_memory().await;
    let lost = Reply::Unknown("the leader has changed".to_owned());
    cluster.with(|shared| shared.root_says = Some(lost));
    let root = async {
        cluster.host.clock.sleep(Duration::from_secs(2)).await;
        cluster.with(|shared| shared.root_says = Some(busy()));
        cluster.host.clock.sleep(Duration::from_secs(10)).await;
        cluster.with(|shared| shared.root_says = None);
    };
    let (turned, ()) = futures::join!(cluster.client.turn(step(), 1), root);
    turned.unwrap();
    assert_eq!(cluster.with(|shared| shared.turns.len()), 1, "the same command each time");
}

#[tokio::test(start_paused = true)]
async fn c7_a_slot_that_the_root_was_never_told_of_does_not_go_elsewhere() {
    let cluster = FakeCluster::start_in_memory().await;
    cluster.with(|shared| shared.root_says = Some(busy()));
    let turned = cluster.client.turn(step(), 1).await;
    assert!(matches!(turned, Err(Failure::Unavailable { .. })), "{turned:?}");
    assert_eq!(cluster.with(|shared| shared.turns.len()), 0);
}

/// Sends a shard that takes two seconds at the rate limit.
async fn hand(cluster: &FakeCluster, counter: u64, is_urgent: bool) {
    let content = content_of(50_000);
    let extent = ExtentId { session: SessionId(9), counter };
    let path = ShardPath { disk: disk(6), extent, slot: Slot(0) };
    let facts = ShardFacts {
        pg: PgId(1),
        pg_epoch: Epoch(1),
        profile: Profile::RS_4_2,
        bucket: BUCKET,
        length: content.len() as u64,
    };
    let crc = crc32c::crc32c(&content);
    let pieces = stream::iter([Ok(content)]).boxed();
    cluster.client.hand_shard(path, facts, crc, is_urgent, pieces).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_is_handed_on_lets_clients_of_a_disk_go_first_unless_it_is_urgent() {
    let cluster = FakeCluster::start_in_memory().await;
    cluster.with(|shared| shared.move_bytes_per_second = 25_000);
    // Wait for the first pings.
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    for (is_urgent, seconds) in [(false, 2), (true, 0)] {
        let began = cluster.host.clock.now();
        hand(&cluster, 1, is_urgent).await;
        hand(&cluster, 2, is_urgent).await;
        assert_eq!((cluster.host.clock.now() - began).as_secs(), seconds, "{is_urgent}");
    }
}

/// A rebuild that chose it would wait until it is declared dead.
#[tokio::test(start_paused = true)]
async fn l1_a_disk_with_a_failed_index_is_no_target_for_moves() {
    let cluster = FakeCluster::start_in_memory().await;
    cluster.fault(2, Fault::FailsIndex);
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    assert_eq!([1, 2].map(|node| cluster.client.takes_moves(disk(node))), [true, false]);
}
