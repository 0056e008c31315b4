//! Splits and merges survive the failure of their leader, and merges leave the metadata reserve unused.

use crate::cluster::{Cluster, put, sleep_ms, until};
use ashlar_types::{Content, KeyPoint, RangeId, SCALE_VERSIONS, TENANT_VERSIONS};

const LEFT: RangeId = RangeId(1);

/// Returns the first key and the id of the new range.
async fn begin_split(cluster: &Cluster) -> (KeyPoint, RangeId) {
    cluster.client().await_versions(TENANT_VERSIONS).await.unwrap();
    let at = KeyPoint::new(cluster.create_bucket("bucket").await, "m");
    let right = cluster.client().begin_split(&at).await.unwrap();
    (at, right)
}

/// Kills the leader of [`LEFT`] as soon as its replica ends at `end`. A report to the root takes several milliseconds.
async fn kill_leader_at(cluster: &mut Cluster, end: Option<&KeyPoint>) {
    for _ in 0..30_000 {
        let leader = cluster.nodes().filter_map(|node| node.meta()).position(|meta| {
            meta.leads(LEFT) && meta.descriptor(LEFT).unwrap().interval.end.as_ref() == end
        });
        if let Some(leader) = leader {
            return cluster.machines[leader].kill().await;
        }
        sleep_ms(1).await;
    }
    panic!("the range did not change");
}

async fn until_ranges(cluster: &Cluster, count: usize) {
    let is_listed = async || cluster.client().ranges_now().await.unwrap().len() == count;
    until("the directory has the change", is_listed).await;
}

#[tokio::test(start_paused = true)]
async fn l1_a_new_leader_reports_the_split_of_its_predecessor() {
    let mut cluster = Cluster::start(1, None).await;
    let (at, _) = begin_split(&cluster).await;
    kill_leader_at(&mut cluster, Some(&at)).await;
    until_ranges(&cluster, 2).await;
    put(cluster.client(), &at, Content::default(), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn l1_a_new_leader_reports_the_merge_of_its_predecessor() {
    let mut cluster = Cluster::start(1, None).await;
    let (at, right) = begin_split(&cluster).await;
    until_ranges(&cluster, 2).await;
    until("the merge starts", async || cluster.client().begin_merge(right).await.is_ok()).await;
    kill_leader_at(&mut cluster, None).await;
    until_ranges(&cluster, 1).await;
    put(cluster.client(), &at, Content::default(), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_range_with_objects_does_not_merge_while_a_node_is_below_its_reserve() {
    let cluster = Cluster::start_configured(1, None, |config| {
        config.meta.merge_empty_after_seconds = 5;
        config.meta.reserve_bytes = 64 << 20;
    })
    .await;
    let (client, machine) = (cluster.client(), &cluster.machines[0]);
    client.await_versions(SCALE_VERSIONS).await.unwrap();
    let at = KeyPoint::new(cluster.create_bucket("bucket").await, "m");
    put(client, &at, Content::default(), None).await.unwrap();

    // The other two voters have space, so the ranges still accept every command.
    let usage = machine.host().disk.usage(&machine.config.dir).unwrap();
    machine.hardware.disk().set_capacity(Some(usage.total_bytes - usage.free_bytes + (40 << 20)));
    until("the node is below its reserve", async || {
        client.leaders_now().await.values().any(|node| node.is_short_of_room)
    })
    .await;
    client.begin_split(&at).await.unwrap();
    until_ranges(&cluster, 2).await;
    sleep_ms(30_000).await;
    let ranges = client.ranges_now().await.unwrap();
    assert_eq!(ranges.iter().filter(|range| !range.voters.is_empty()).count(), 2, "{ranges:?}");

    machine.hardware.disk().set_capacity(None);
    until_ranges(&cluster, 1).await;
}
