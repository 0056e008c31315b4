//! Repeated reads of the replica directory and of leadership reports.

use crate::fake::FakeCluster;
use ashlar_types::topology::{DirectoryChanges, TopologyUpdate};
use ashlar_types::{Epoch, NodeId, Pauses, RangeDescriptor, RangeId, RangeReplicas};
use ashlar_wire::proto::LeadersReply;
use std::sync::Arc;
use std::time::Duration;

/// Between any two reads, the root may get a leader of an earlier release or be restored from a
/// backup.
#[tokio::test(start_paused = true)]
async fn l1_the_directory_of_replicas_is_heard_as_it_is_and_sent_only_when_it_has_changed() {
    let cluster = FakeCluster::start_in_memory().await;
    // A range's epoch, the state that the root reports, and the expected number of full transfers
    // so far.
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

#[tokio::test(start_paused = true)]
async fn increments_are_used_whenever_the_root_leader_supports_them() {
    let cluster = FakeCluster::start_in_memory().await;
    let whole = cluster.with(|shared| shared.ranges.clone());
    let range = |id: u64| RangeDescriptor { id: RangeId(id), ..whole[0].clone() };
    let add = |base: Option<u128>, id: u64| {
        let ranges = vec![(RangeId(id), Some(RangeReplicas { range: range(id), moving: None }))];
        let directory = Some(DirectoryChanges { ranges, drained: Vec::new() });
        let update = TopologyUpdate {
            state: id.into(),
            is_reset: base.is_none(),
            map: None,
            directory,
            pauses: Pauses::default(),
        };
        cluster.with(|shared| shared.topology = Some((base, update)));
    };
    let ranges = async || cluster.client.ranges_now().await.unwrap();
    let wait_for_retry = || cluster.host.clock.sleep(Duration::from_secs(11));
    assert_eq!(ranges().await, whole);
    add(None, 7);
    wait_for_retry().await;
    assert_eq!(ranges().await, [range(7)]);
    add(Some(7), 8);
    assert_eq!(ranges().await, [7, 8].map(range), "a read sees the latest change");
    cluster.with(|shared| shared.topology = None);
    assert_eq!(ranges().await, whole, "an old node leads again");
    add(Some(8), 9);
    wait_for_retry().await;
    assert_eq!(ranges().await, [7, 8, 9].map(range));
}

#[tokio::test(start_paused = true)]
async fn a_lost_report_does_not_let_a_voter_be_removed() {
    let cluster = FakeCluster::start_in_memory().await;
    let range = cluster.with(|shared| shared.ranges[0].id.0);
    let report = |may_lead| Some(LeadersReply { node: 1, may_lead, ..LeadersReply::default() });
    for (first_reports, may_be_removed) in [
        (vec![None, report(vec![range])], false),
        (vec![report(vec![range]), None, report(Vec::new())], true),
        (Vec::new(), true),
    ] {
        let reports = first_reports.iter().cloned().chain(vec![None; 100]);
        cluster.with(|shared| shared.reports = reports.collect());
        let result = cluster.client.await_no_unlisted_voter(NodeId(1)).await;
        assert_eq!(result.is_ok(), may_be_removed, "{first_reports:?}: {result:?}");
    }
}
