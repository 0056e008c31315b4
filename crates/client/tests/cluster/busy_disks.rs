//! Requests wait for disks that their nodes report as busy, and still bypass hung ones.

use super::*;

/// Longer than the fake cluster's request timeout, and shorter than that of a window's shard read.
const QUEUE_TIME: Duration = Duration::from_secs(5);

async fn start() -> FakeCluster {
    FakeCluster::start_in_memory_as(|config| config.ping_every = Duration::from_millis(500)).await
}

/// Runs `request`, and applies `change` after [`QUEUE_TIME`]. Also returns how much longer the request took.
async fn queued<T>(
    cluster: &FakeCluster,
    request: impl Future<Output = T>,
    change: impl FnOnce(&mut fake::Shared),
) -> (T, Duration) {
    let (clock, mut request) = (&cluster.host.clock, Box::pin(request));
    assert!(clock.timeout(QUEUE_TIME, &mut request).await.is_err(), "the request did not wait");
    cluster.with(change);
    let changed = clock.now();
    (request.await, clock.now() - changed)
}

#[tokio::test(start_paused = true)]
async fn a_write_to_busy_disks_stores_every_shard_at_the_first_attempt() {
    for (length, busy) in [(70_000, 1), (70_000, 6), (12 * MIB, 1), (4 * MIB, 2)] {
        let (cluster, bytes) = (start().await, content_of(length));
        for node in 1..=busy {
            cluster.fault(node, Fault::Busy);
            cluster.fault(node, Fault::StallsWrites);
        }
        let (written, _) =
            queued(&cluster, write(&cluster, &bytes), |shared| shared.faults.clear()).await;
        assert_eq!(missing(&written.unwrap().0), [0]);
        assert_eq!(cluster.with(|shared| shared.begun.len()), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_bypasses_a_busy_disk_when_the_disk_the_node_or_the_connection_hangs() {
    let cases = [
        (vec![Fault::StallsWrites], 350),
        (vec![Fault::StallsWrites, Fault::Busy, Fault::Paused], 350),
        (vec![Fault::StallsWrites, Fault::Busy], 25_350),
    ];
    for (faults, limit_ms) in cases {
        let (cluster, bytes) = (start().await, content_of(70_000));
        cluster.fault(2, Fault::Busy);
        cluster.fault(2, Fault::StallsWrites);
        let hung = faults.iter().map(|&fault| (disk(2), fault)).collect();
        let (written, took) =
            queued(&cluster, write(&cluster, &bytes), |shared| shared.faults = hung).await;
        assert_eq!(missing(&written.unwrap().0), [1]);
        assert!(took.as_millis() <= limit_ms, "{faults:?}: {took:?}");
    }
}

/// An object whose second shard does not arrive, in a cluster where the first `busy` disks are busy.
async fn delayed_object(length: usize, busy: u64) -> (FakeCluster, Content) {
    let cluster = start().await;
    (1..=busy).for_each(|node| cluster.fault(node, Fault::Busy));
    let (content, _ticket) = write(&cluster, &content_of(length)).await.unwrap();
    cluster.fault(2, Fault::StallsReads);
    cluster.host.clock.sleep(Duration::from_secs(1)).await;
    (cluster, content)
}

#[tokio::test(start_paused = true)]
async fn a_read_among_busy_disks_is_hedged_only_when_its_disk_hangs() {
    for length in [128 << 10, 2 * MIB] {
        let (cluster, content) = delayed_object(length, 6).await;
        let hang = |shared: &mut fake::Shared| {
            assert_eq!(shared.gets.values().sum::<u64>(), 4);
            shared.faults.remove(&(disk(2), Fault::Busy));
        };
        let (bytes, took) = queued(&cluster, read(&cluster, &content, 0, length), hang).await;
        assert!(bytes.unwrap() == content_of(length));
        assert!(took.as_millis() <= 300, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_from_a_busy_disk_is_hedged_to_an_idle_one() {
    for length in [128 << 10, 2 * MIB] {
        let (cluster, content) = delayed_object(length, 4).await;
        let reading = Box::pin(read(&cluster, &content, 0, length));
        let bytes = cluster.host.clock.timeout(fake::LATE, reading).await.unwrap();
        assert!(bytes.unwrap() == content_of(length));
    }
}
