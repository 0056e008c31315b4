//! Who holds which range, as a client hears it again and again.

use crate::fake::FakeCluster;
use ashlar_types::{Epoch, RangeDescriptor};
use std::sync::Arc;

/// The root may be led by a node of an earlier release, or go on from a backup, between any two questions.
#[tokio::test(start_paused = true)]
async fn l1_the_directory_of_replicas_is_heard_as_it_is_and_sent_only_when_it_has_changed() {
    let cluster = FakeCluster::start_in_memory().await;
    // the epoch of a range in the directory, the state that the root gives for it, and how often it has been sent then
    let steps = [
        (1, None, 1),
        (1, Some(7), 2),
        (1, Some(7), 2),
        (2, None, 3),
        (2, Some(8), 4),
        (2, Some(8), 4),
        (1, Some(7), 5),
    ];
    for (at, (epoch, state, sent)) in steps.into_iter().enumerate() {
        cluster.with(|shared| {
            shared.ranges[0].epoch = Epoch(epoch);
            shared.replicas_state = state;
        });
        let heard = cluster.client.replicas_now().await.unwrap();
        assert_eq!(heard.ranges[0].range.epoch, Epoch(epoch), "step {at}");
        assert_eq!(cluster.with(|shared| shared.replicas_sent), sent, "step {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn polling_transfers_the_ranges_and_the_map_only_after_a_change() {
    let cluster = FakeCluster::start_in_memory().await;
    let (client, ranges) = (&cluster.client, cluster.with(|shared| shared.ranges.clone()));
    cluster.with(|shared| {
        shared.replicas_state = Some(1);
        shared.ranges.insert(0, RangeDescriptor::root(Vec::new()));
    });
    for _ in 0..3 {
        assert_eq!(client.ranges_now().await.unwrap(), ranges);
        assert!(Arc::ptr_eq(&client.confirmed_map().await.unwrap(), &client.map()));
    }
    assert_eq!(cluster.with(|shared| shared.replicas_sent), 1);
    cluster.with(|shared| shared.map.epoch = Epoch(99));
    assert_eq!(client.confirmed_map().await.unwrap().epoch, Epoch(99));
}
