//! Pings the data nodes and records their health.
//!
//! A client always pings the nodes with unhealthy disks, so that it never avoids a disk that has recovered. While it reads, writes or
//! moves shards, and after a change of the map, it also pings a bounded number of the others in turn.

use super::inner::Inner;
use crate::Client;
use ashlar_placement::Devices;
use ashlar_types::{ClusterMap, DiskId, Epoch, Node, NodeId, Role};
use ashlar_wire::proto::data_client::DataClient;
use ashlar_wire::proto::{PingReply, PingRequest};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A ping that takes longer counts as lost.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// The most healthy nodes in one round, unless all are requested.
const NODES_PER_ROUND: usize = 10;
/// Healthy nodes are pinged for this long after their health was last needed.
const ACTIVE_FOR: Duration = Duration::from_secs(5);

/// Runs rounds of pings until the client is dropped.
pub(crate) async fn keep_pinging(client: Weak<Inner>) {
    let (mut last_needed, mut epoch, mut last_pinged) = (None, Epoch(0), None);
    while let Some(inner) = client.upgrade() {
        let (clock, health) = (&inner.host.clock, &inner.health);
        let (map, now) = (inner.map.load_full(), clock.now());
        if health.demand().take() {
            last_needed = Some(now);
        }
        let is_active = now - *last_needed.get_or_insert(now) < ACTIVE_FOR;
        let mut nodes = data_nodes(&map);
        let count = if is_active || epoch != map.epoch { NODES_PER_ROUND } else { 0 };
        if !inner.pings_wanted.swap(false, Ordering::Relaxed) && count < nodes.len() {
            let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
            let mut chosen = next_in_turn(ids, last_pinged.get_or_insert(inner.config.node), count);
            chosen.extend(health.unhealthy(&map).into_iter().map(|(node, _)| node));
            nodes.retain(|node| chosen.contains(&node.id));
            health.presume_online(&map, now);
        }
        epoch = map.epoch;
        health.pings_sent(&nodes, now);
        let mut pause = clock.tick(inner.config.ping_every);
        ping_each(&inner, &nodes, epoch, Silent::Lost).await;
        health.forget_lost(&inner.map.load());
        health.compare_reads();
        health.compare_writes(clock.now());
        // A node that is down gets its next ping when the last one times out, so that its return is noticed at once.
        if health.silent_nodes(clock.now(), 2 * PING_TIMEOUT).is_empty() {
            pause = clock.tick(inner.config.ping_every);
        }
        tokio::select! {
            biased;
            () = health.demand().until_set(), if !is_active => {}
            () = pause => {}
        }
    }
}

/// The `count` nodes that follow `last` in the sorted `nodes`, wrapping around. Advances `last`.
fn next_in_turn(mut nodes: Vec<NodeId>, last: &mut NodeId, count: usize) -> BTreeSet<NodeId> {
    let passed = nodes.partition_point(|node| *node <= *last);
    nodes.rotate_left(passed);
    nodes.truncate(count);
    *last = nodes.last().copied().unwrap_or(*last);
    nodes.into_iter().collect()
}

impl Client {
    /// Includes all data nodes in the next round of pings, even if this client is idle.
    pub fn refresh_disk_health(&self) {
        self.0.pings_wanted.store(true, Ordering::Relaxed);
    }

    /// The disks in use that were offline, failed or full at the last ping.
    pub fn unhealthy_disks(&self) -> Vec<DiskId> {
        self.0.health.unhealthy(&self.map()).into_iter().map(|(_, disk)| disk).collect()
    }

    /// A value that changes with the set of unhealthy disks.
    pub fn disk_health_digest(&self) -> u64 {
        let disks = self.0.health.unhealthy(&self.map());
        // Disk ids are random.
        let sum = disks.into_iter().fold(0, |sum: u128, (_, disk)| sum.wrapping_add(disk.0));
        u64::try_from(sum % u128::from(u64::MAX)).unwrap_or(0)
    }

    /// The disks that share a device, as their nodes last reported, and the classes of the disks.
    pub fn devices(&self) -> Devices {
        self.0.health.devices().with_classes(self.storage_policy().disks.clone())
    }

    /// Whether the node of a disk responds, but neither serves the disk nor is opening it.
    pub fn has_failed(&self, disk: DiskId) -> bool {
        let Some(node) = self.map().disks.get(&disk).map(|disk| disk.node) else { return false };
        self.0.health.has_failed(node, disk)
    }

    /// Pings the data nodes of `map` and returns the replies, sorted by node. Unresponsive nodes
    /// are omitted.
    pub async fn ping_nodes(&self, map: &ClusterMap) -> Vec<PingReply> {
        let answers = pings(&self.0, &data_nodes(map), map.epoch).collect::<Vec<_>>().await;
        let mut answers: Vec<_> = answers.into_iter().filter_map(|(_, answer)| answer).collect();
        answers.sort_by_key(|answer| answer.node);
        answers
    }
}

/// Sends the map's epoch to all data nodes. A missing reply does not affect a node's health; only
/// the regular pings do.
pub(crate) async fn announce_epoch(inner: &Inner) {
    let map = inner.map.load_full();
    ping_each(inner, &data_nodes(&map), map.epoch, Silent::Ignored).await;
}

fn data_nodes(map: &ClusterMap) -> Vec<&Node> {
    map.nodes.values().filter(|node| node.roles.contains(&Role::Data)).collect()
}

/// Pings the nodes concurrently.
fn pings(
    inner: &Inner,
    nodes: &[&Node],
    epoch: Epoch,
) -> FuturesUnordered<impl Future<Output = (NodeId, Option<PingReply>)>> {
    nodes.iter().map(|&node| ping(inner, node.clone(), epoch)).collect()
}

/// How to treat a ping that gets no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Silent {
    /// Count it as lost.
    Lost,
    /// Ignore it.
    Ignored,
}

/// Pings the nodes, and records each answer as it arrives.
async fn ping_each(inner: &Inner, nodes: &[&Node], epoch: Epoch, silent: Silent) {
    let mut pings = pings(inner, nodes, epoch);
    while let Some((node, answer)) = pings.next().await {
        if answer.as_ref().is_some_and(|answer| answer.map_epoch > epoch.0) {
            inner.want_map();
        }
        if answer.is_some() || silent == Silent::Lost {
            inner.health.pinged(node, answer, inner.host.clock.now());
        }
    }
}

async fn ping(inner: &Inner, node: Node, epoch: Epoch) -> (NodeId, Option<PingReply>) {
    let peer = node.id.0.to_string();
    metrics::counter!("ashlar_rpc_sent_total", "peer" => peer, "service" => "data").increment(1);
    let mut client = DataClient::new(inner.dialer.ping_channel(&node.address));
    let reply = Box::pin(client.ping(PingRequest { map_epoch: epoch.0 }));
    let answer =
        inner.host.clock.timeout(PING_TIMEOUT, inner.dialer.monitor(&node.address, reply)).await;
    if answer.is_err() {
        inner.dialer.ping_timed_out(&node.address);
    }
    // Ignore a reply from a different node that now has this address.
    let answer =
        answer.ok().and_then(Result::ok).filter(|answer| answer.get_ref().node == node.id.0);
    if let Some(answer) = &answer {
        inner.health.note_devices(node.id, ashlar_wire::devices::read(answer.metadata()));
        inner.busy_disks.record(answer, inner.host.clock.now());
    }
    (node.id, answer.map(tonic::Response::into_inner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_have_a_fixed_size_and_reach_every_node() {
        for size in [11_u64, 110] {
            let nodes: Vec<NodeId> = (1..=size).map(NodeId).collect();
            let (mut last, mut reached) = (NodeId(7), BTreeSet::new());
            for _ in 0..nodes.len().div_ceil(NODES_PER_ROUND) {
                let round = next_in_turn(nodes.clone(), &mut last, NODES_PER_ROUND);
                assert_eq!(round.len(), NODES_PER_ROUND);
                reached.extend(round);
            }
            assert_eq!(reached.len(), nodes.len());
        }
    }
}
