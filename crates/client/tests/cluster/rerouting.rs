//! How long stalled disks delay a write that cannot reach its quorum without them. In paused time.

use crate::fake::{FakeCluster, Fault, disk};
use crate::{MIB, content_of, missing, read, write};
use ashlar_types::{Epoch, PgId, PlacementGroup, Profile};
use std::time::Duration;

const RS_2_1: Profile = Profile { data: 2, parity: 1 };
const DELAY_MAX: Duration = Duration::from_millis(500);

/// One group for each profile and first disk. The first profile is the default.
async fn cluster_of(groups: &[(Profile, u64)]) -> FakeCluster {
    let cluster = FakeCluster::start_in_memory().await;
    let group = |(id, &(profile, first)): (PgId, &(Profile, u64))| {
        let homes = (first..).take(profile.width().into()).map(disk).collect();
        (id, PlacementGroup { id, profile, epoch: Epoch(1), homes, moving: None, open: true })
    };
    cluster
        .change_map(|map| {
            map.wide = Some(groups[0].0);
            map.groups = (100..).map(PgId).zip(groups).map(group).collect();
        })
        .await;
    cluster
}

/// Writes and verifies an object, and returns how long the write took.
async fn delay(cluster: &FakeCluster, length: usize) -> Duration {
    let (bytes, began) = (content_of(length), cluster.host.clock.now());
    let (content, _ticket) = write(cluster, &bytes).await.unwrap();
    let took = cluster.host.clock.now() - began;
    assert!(read(cluster, &content, 0, length).await.unwrap() == bytes);
    took
}

#[tokio::test(start_paused = true)]
async fn l1_hung_disks_delay_a_write_by_at_most_half_a_second() {
    for (groups, hung) in [
        ([(RS_2_1, 1), (Profile::RS_1_2, 1)], &[1][..]),
        ([(RS_2_1, 1), (RS_2_1, 2)], &[1]),
        ([(Profile::RS_4_2, 1), (Profile::RS_1_2, 2)], &[1, 2]),
    ] {
        let cluster = cluster_of(&groups).await;
        hung.iter().for_each(|&node| cluster.fault(node, Fault::StallsWrites));
        let mut longest = Duration::ZERO;
        for length in [70_000, 200_000, MIB, 2 * MIB, 5 * MIB] {
            longest = longest.max(delay(&cluster, length).await);
        }
        assert!(!longest.is_zero() && longest <= DELAY_MAX, "{groups:?}: {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_node_that_falls_silent_during_a_stream_delays_it_by_at_most_half_a_second() {
    let cluster = cluster_of(&[(RS_2_1, 1), (Profile::RS_1_2, 1)]).await;
    cluster.with(|shared| shared.fails_after.insert(disk(2), (2 * MIB, Fault::Silent)));
    let took = delay(&cluster, 12 * MIB).await;
    assert!(!took.is_zero() && took <= DELAY_MAX, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_a_stalled_disk_if_no_group_can_do_without_it() {
    let cluster = cluster_of(&[(RS_2_1, 1), (RS_2_1, 2)]).await;
    cluster.fault(2, Fault::StallsWrites);
    let recovery = async {
        cluster.host.clock.sleep(Duration::from_secs(2)).await;
        cluster.with(|shared| shared.faults.clear());
    };
    let bytes = content_of(200_000);
    let (written, ()) = futures::join!(write(&cluster, &bytes), recovery);
    assert_eq!(missing(&written.unwrap().0), [0]);
    assert_eq!(cluster.with(|shared| shared.begun.len()), 1);
}

#[tokio::test(start_paused = true)]
async fn l1_one_slow_write_does_not_lengthen_the_wait_for_a_hung_disk() {
    let cluster = cluster_of(&[(Profile::RS_4_2, 1)]).await;
    for _ in 0..30 {
        delay(&cluster, 70_000).await;
    }
    cluster.fault(1, Fault::StallsWrites);
    let recovery = async {
        cluster.host.clock.sleep(Duration::from_millis(250)).await;
        cluster.with(|shared| shared.faults.clear());
    };
    futures::join!(delay(&cluster, 70_000), recovery);
    cluster.fault(2, Fault::StallsWrites);
    let took = delay(&cluster, 70_000).await;
    assert!(!took.is_zero() && took <= DELAY_MAX, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn l1_a_write_leaves_unreachable_nodes_before_they_count_as_down() {
    for (groups, unreachable) in [
        // Fewer than k disks are left.
        (&[(Profile::RS_4_2, 1), (Profile::RS_1_2, 4)][..], &[1, 2, 3][..]),
        // The second attempt meets another unreachable node.
        (&[(RS_2_1, 1), (RS_2_1, 4), (Profile::RS_1_2, 1)], &[1, 4]),
    ] {
        for length in [200_000, 2 * MIB, 5 * MIB] {
            let cluster = cluster_of(groups).await;
            for &node in unreachable {
                cluster.fault(node, Fault::Silent);
                cluster.fault(node, Fault::DropsPings);
            }
            let took = delay(&cluster, length).await;
            assert!(!took.is_zero() && took <= 3 * DELAY_MAX, "{groups:?}, {length}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_paused_nodes_that_hold_the_only_copy_of_its_start() {
    let cluster = cluster_of(&[(Profile::RS_4_2, 1), (Profile::RS_1_2, 4)]).await;
    for node in 1..=3 {
        cluster.with(|shared| shared.fails_after.insert(disk(node), (2 * MIB, Fault::Paused)));
    }
    let recovery = async {
        cluster.host.clock.sleep(3 * DELAY_MAX).await;
        cluster.with(|shared| shared.faults.clear());
    };
    let (took, ()) = futures::join!(delay(&cluster, 16 * MIB), recovery);
    assert!(took >= 3 * DELAY_MAX, "{took:?}");
    assert_eq!(cluster.with(|shared| shared.begun.len()), 1);
}
