//! Checks that an idle node either reaches a range or reports within the documented time that it does not.

use super::cluster::Cluster;
use crate::world::World;
use anyhow::{Context, Result, ensure};
use ashlar::node::RunningNode;
use ashlar_host::Passage;
use ashlar_types::{NodeId, RangeDescriptor, RangeQuery};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const REPORTED_WITHIN: Duration = Duration::from_secs(11);
const POLL: Duration = Duration::from_millis(50);

/// Returns how long a read takes at a node that has lost its links to the voters of a range, and how long all nodes take to
/// report the loss of that range. The partition remains.
pub(super) async fn measure(cluster: &Cluster) -> Result<(Duration, Duration)> {
    let (world, root) = (&cluster.world, cluster.root_leader()?);
    let (range, voters) = range_apart_from(cluster, root).await?;
    let node = (0..world.count()).rfind(|node| *node != root && !voters.contains(node));
    let node = node.context("the cluster is too small")?;
    let mut slowest = Duration::ZERO;
    for passage in [Passage::Held, Passage::Refused] {
        cut(world, node, &voters, passage);
        slowest = slowest.max(read(world, node, &range).await?);
    }
    world.fabric().heal();
    world.all_ready().await?;

    // The voters lose only each other, so a probe of any of them would still succeed.
    voters.iter().for_each(|&voter| cut(world, voter, &voters, Passage::Held));
    let began = Instant::now();
    while !(0..world.count()).all(|node| reports_lost_range(world, node)) {
        ensure!(began.elapsed() < 2 * REPORTED_WITHIN, "a node does not report the lost range");
        sleep(POLL).await;
    }
    Ok((slowest, began.elapsed()))
}

/// A data range without a replica on the machine `root`, and the machines of its voters.
async fn range_apart_from(cluster: &Cluster, root: usize) -> Result<(RangeDescriptor, Vec<usize>)> {
    let world = &cluster.world;
    let machine = |id: &NodeId| {
        (0..world.count())
            .find(|&index| world.client(index).is_some_and(|client| client.local_node().0 == *id))
    };
    let mut ranges = cluster.client.ranges_now().await?.into_iter();
    let found = ranges.find_map(|range| {
        let voters: Vec<usize> = range.voters.iter().filter_map(machine).collect();
        (!voters.contains(&root)).then_some((range, voters))
    });
    found.context("the root leader holds every range; use more nodes")
}

fn cut(world: &World, node: usize, others: &[usize], passage: Passage) {
    let addresses = world.addresses();
    for &other in others.iter().filter(|&&other| other != node) {
        world.fabric().set_passage(addresses[node], addresses[other], passage);
        world.fabric().set_passage(addresses[other], addresses[node], passage);
    }
}

async fn read(world: &World, node: usize, range: &RangeDescriptor) -> Result<Duration> {
    let (client, process) =
        world.client(node).zip(world.process(node)).context("a node is down")?;
    let (at, began) = (range.interval.start.clone(), Instant::now());
    let read = async move { client.query(&at, RangeQuery::Usage { bucket: at.bucket }).await };
    let is_read = matches!(process.life.spawn(Box::pin(read)).await, Ok(Ok(_)));
    ensure!(is_read, "node-{} cannot read {} through the root leader", node + 1, range.id);
    Ok(began.elapsed())
}

fn reports_lost_range(world: &World, node: usize) -> bool {
    let reasons = world.look(node, |machine| machine.node().map(RunningNode::not_ready)).flatten();
    reasons.is_some_and(|reasons| reasons.iter().any(|reason| reason.starts_with("metadata:")))
}
