//! An older image of a node is started in its place: the others know how far the node had come since (R10).

use crate::common::{machine, member};
use ashlar::identity::NodeDir;
use ashlar_host::{CutStyle, Host};
use ashlar_meta::Herald;
use ashlar_testkit::{TestCluster, TestNode};
use ashlar_types::{NodeId, Role, RootOp};
use ashlar_wire::{Dialer, Security};
use std::sync::Arc;
use std::time::Duration;

/// Further than a node comes in a test. So what lies in its directory is an older image of it.
const REACHED: u64 = 1 << 40;
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Where one of the others is away, a node raises its incarnation for the first time half a minute behind its start, or later.
const RAISED_WITHIN: Duration = Duration::from_secs(20);
/// An image that would register has done so by then.
const REGISTERED_WITHIN: Duration = Duration::from_secs(2);

async fn incarnation_at_the_root(cluster: &TestCluster, node: NodeId) -> u64 {
    member(cluster).overview().await.unwrap().map.nodes[&node].incarnation
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_an_old_image_of_a_node_neither_takes_its_place_at_the_root_nor_serves_its_disks() {
    let cluster = TestCluster::demo().await.unwrap();
    let index = cluster.nodes().iter().rposition(|node| node.has(Role::Meta)).unwrap();
    is_refused(cluster, index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_nor_does_an_old_image_of_a_node_that_holds_no_metadata() {
    let cluster = TestCluster::demo().await.unwrap();
    let index = cluster.nodes().iter().rposition(|node| !node.has(Role::Meta)).unwrap();
    is_refused(cluster, index).await;
}

/// Who is refused is told to start the node again, and that may be the image.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r10_an_image_of_a_node_that_has_just_started_is_refused_however_often_it_starts() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let index = cluster.nodes().iter().rposition(|node| node.has(Role::Meta)).unwrap();
    let node = cluster.nodes()[index].running().unwrap();
    let booted = incarnation_at_the_root(&cluster, node.node()).await;
    let reached = until_raised(&cluster.nodes()[index], booted).await;
    is_kept(node.herald(), &other_voters(&cluster, node.node()), reached).await;

    cluster.power_off_one(index, CutStyle::KeepAll).await.unwrap();
    let node = &cluster.nodes()[index];
    let dir = NodeDir::open(&machine(node), &node.config().dir).unwrap();
    let mut image = dir.identity().unwrap().unwrap();
    image.incarnation = booted;
    dir.set_identity(&image).unwrap();
    drop(dir);
    for _ in 0..2 {
        starts_in_vain(&mut cluster, index, booted).await;
        cluster.power_off_one(index, CutStyle::KeepAll).await.unwrap();
    }
}

/// Those who know how far the node had come may all be away, or have forgotten it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_a_node_of_which_the_root_knows_a_later_start_serves_no_disks() {
    let mut cluster = TestCluster::demo().await.unwrap();
    let index = cluster.nodes().iter().rposition(|node| !node.has(Role::Meta)).unwrap();
    let node = cluster.nodes()[index].running().unwrap().node();
    cluster.power_off_one(index, CutStyle::KeepAll).await.unwrap();
    let client = cluster.nodes()[0].running().unwrap().client().clone();
    let address = client.map().nodes[&node].address.clone();
    let later = RootOp::Boot { node, incarnation: REACHED, address, disks: Vec::new() };
    client.root(later).await.unwrap();

    cluster.start_one(index).await.unwrap();
    let data = cluster.nodes()[index].running().unwrap().data().unwrap();
    let serving = async {
        while !data.stores().is_empty() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, serving).await.unwrap();
}

/// A voter that was away when a node started may hear of a copy first: it refuses the node itself until its next start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn d4_a_node_serves_its_disks_where_a_voter_has_heard_of_an_older_copy_first() {
    let cluster = TestCluster::demo().await.unwrap();
    let without_metadata = cluster.nodes().iter().find(|node| !node.has(Role::Meta)).unwrap();
    let node = without_metadata.running().unwrap();
    let map = node.client().map();
    let voters = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
    let voters: Vec<NodeId> = voters.map(|voter| voter.id).collect();
    let (misled, others) = voters.split_first().unwrap();
    is_kept(node.herald(), others, REACHED).await;

    let host = Host::real();
    let (dialer, known) = (Dialer::new(host.clone(), &Security::Plain), map.clone());
    let addresses = Arc::new(move |id: NodeId| Some(known.nodes.get(&id)?.address.clone()));
    let copy = Herald::new(host, dialer, addresses, map.cluster, node.node(), REACHED / 2);
    is_kept(&copy, &[*misled], REACHED / 2).await;

    assert_eq!(node.herald().tell(&voters, REACHED).await, 0);
    let refused = tokio::time::timeout(PATIENCE, node.herald().until_outdated()).await.unwrap();
    assert!(refused.contains("restart this node"), "{refused}");
    tokio::time::sleep(REGISTERED_WITHIN).await;
    let data = node.data().unwrap();
    assert!(!data.stores().is_empty(), "{:?}", data.disk_reports());
}

/// Until all of them have kept how far a node has come.
async fn is_kept(herald: &Herald, voters: &[NodeId], reached: u64) {
    let telling = async {
        while herald.tell(voters, reached).await < voters.len() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(PATIENCE, telling).await.unwrap();
}

/// Until a running node has raised its incarnation; gives what that has come to.
async fn until_raised(node: &TestNode, booted: u64) -> u64 {
    let dir = NodeDir::beside(&machine(node), &node.config().dir);
    let raising = async {
        loop {
            let reached = dir.identity().unwrap().unwrap().incarnation;
            if reached > booted {
                return reached;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(RAISED_WITHIN, raising).await.unwrap()
}

fn other_voters(cluster: &TestCluster, node: NodeId) -> Vec<NodeId> {
    let voters = cluster.nodes().iter().filter(|node| node.has(Role::Meta));
    let voters = voters.map(|voter| voter.running().unwrap().node());
    voters.filter(|voter| *voter != node).collect()
}

async fn is_refused(mut cluster: TestCluster, index: usize) {
    let node = cluster.nodes()[index].running().unwrap();
    is_kept(node.herald(), &other_voters(&cluster, node.node()), REACHED).await;
    let known = incarnation_at_the_root(&cluster, node.node()).await;

    cluster.power_off_one(index, CutStyle::KeepAll).await.unwrap();
    starts_in_vain(&mut cluster, index, known).await;
}

/// A node without power starts from what is an older image of it. The root goes on to know the start that it knew.
async fn starts_in_vain(cluster: &mut TestCluster, index: usize, known: u64) {
    cluster.start_one(index).await.unwrap();
    let image = cluster.nodes()[index].running().unwrap();
    let refused = image.herald().until_outdated();
    tokio::time::timeout(PATIENCE, refused).await.unwrap();
    tokio::time::sleep(REGISTERED_WITHIN).await;
    assert_eq!(incarnation_at_the_root(cluster, image.node()).await, known);
    let data = image.data().unwrap();
    assert!(data.stores().is_empty());
    let reports = data.disk_reports();
    assert!(reports.iter().all(|report| report.condition.word() == "out"), "{reports:?}");
}
