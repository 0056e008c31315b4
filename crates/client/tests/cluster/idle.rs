//! An idle client pings only the nodes that it knows to be unhealthy.

use super::*;

/// The nodes that are pinged during ten seconds, after ten seconds without a request.
async fn pinged_while_idle(cluster: &FakeCluster) -> Vec<u64> {
    cluster.host.clock.sleep(Duration::from_secs(10)).await;
    cluster.with(|shared| shared.pinged.clear());
    cluster.host.clock.sleep(Duration::from_secs(10)).await;
    cluster.with(|shared| shared.pinged.iter().copied().collect())
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_sends_no_pings_until_its_next_request() {
    let cluster = FakeCluster::start_in_memory_as(|_| {}).await;
    assert!(pinged_while_idle(&cluster).await.is_empty());
    assert!(cluster.client.has_seen_within(disk(1), Duration::from_secs(1)));
    let _written = write(&cluster, &content_of(200_000)).await.unwrap();
    cluster.host.clock.sleep(Duration::from_millis(1)).await;
    assert_eq!(cluster.with(|shared| shared.pinged.len()), 6);
}

#[tokio::test(start_paused = true)]
async fn d1_a_node_that_recovers_while_the_client_is_idle_gets_the_next_write() {
    let cluster = FakeCluster::start_in_memory_as(|_| {}).await;
    assert!(pinged_while_idle(&cluster).await.is_empty());
    let healthy = cluster.client.disk_health_digest();
    cluster.fault(2, Fault::Dead);
    cluster.client.refresh_disk_health();
    assert_eq!(pinged_while_idle(&cluster).await, [2]);
    assert_ne!(cluster.client.disk_health_digest(), healthy);
    assert!(!cluster.client.has_seen_within(disk(2), Duration::from_secs(15)));
    cluster.with(|shared| shared.faults.clear());
    assert!(pinged_while_idle(&cluster).await.is_empty());
    let (content, _ticket) = write(&cluster, &content_of(200_000)).await.unwrap();
    assert_eq!(missing(&content), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_gets_its_next_ping_when_the_last_one_times_out() {
    let cluster =
        FakeCluster::start_in_memory_as(|config| config.ping_every = Duration::from_millis(500))
            .await;
    cluster.fault(2, Fault::DropsPings);
    assert_eq!(pinged_while_idle(&cluster).await, [2]);
    for _ in 0..10 {
        cluster.with(|shared| shared.pinged.clear());
        cluster.host.clock.sleep(Duration::from_millis(1100)).await;
        assert!(cluster.with(|shared| shared.pinged.contains(&2)));
    }
}
