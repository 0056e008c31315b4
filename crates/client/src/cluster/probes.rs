//! Finds out in the background which metadata nodes are unreachable, so that requests need not time out on each in turn.
//!
//! Nodes are probed only while a call is slow or is being relayed, or a shard write stalls. The result affects only which
//! nodes a call or a read asks first, and when a read is hedged.

use super::inner::Inner;
use ashlar_host::Monotonic;
use ashlar_types::{ClusterMap, DiskId, Role};
use ashlar_wire::Class;
use ashlar_wire::proto::VersionsRequest;
use ashlar_wire::proto::metadata_client::MetadataClient;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Code;

/// The least time between two probes of a node.
const INTERVAL: Duration = Duration::from_millis(500);
/// A node that takes longer counts as unreachable until it answers.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_millis(200);
/// How long a probe's result is used.
const VALID_FOR: Duration = Duration::from_secs(2);

/// The last probe of each address.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<BTreeMap<String, Probe>>);

#[derive(Debug, Clone, Copy)]
struct Probe {
    sent: Monotonic,
    unanswered_since: Option<Monotonic>,
}

impl Probes {
    /// Records a new probe, or returns `false` if the last one is too recent.
    pub(crate) fn begin(&self, address: &str, now: Monotonic) -> bool {
        let mut probes = self.0.lock();
        if probes.get(address).is_some_and(|last| now - last.sent < INTERVAL) {
            return false;
        }
        probes.retain(|_, probe| now - probe.sent < VALID_FOR);
        let since = probes.get(address).and_then(|last| last.unanswered_since).unwrap_or(now);
        probes.insert(address.to_owned(), Probe { sent: now, unanswered_since: Some(since) });
        true
    }

    fn answered(&self, address: &str) {
        if let Some(probe) = self.0.lock().get_mut(address) {
            probe.unanswered_since = None;
        }
    }

    /// Whether the address has a probe whose result is still used.
    pub(super) fn is_recent(&self, address: &str, now: Monotonic) -> bool {
        self.0.lock().get(address).is_some_and(|probe| now - probe.sent < VALID_FOR)
    }

    /// Whether a probe that was sent by `then` is still unanswered.
    pub(crate) fn was_pending(&self, address: &str, then: Monotonic) -> bool {
        let since = self.0.lock().get(address).and_then(|probe| probe.unanswered_since);
        since.is_some_and(|since| since <= then)
    }

    pub(crate) fn is_unreachable(&self, address: &str, now: Monotonic) -> bool {
        self.0.lock().get(address).is_some_and(|probe| {
            now - probe.sent < VALID_FOR
                && probe.unanswered_since.is_some_and(|since| now - since >= ANSWER_WITHIN)
        })
    }
}

impl Inner {
    /// Whether the disk's node has missed a recent probe. Pings take seconds longer to show that. Probes are never relayed,
    /// so they say nothing about a node whose shard traffic is.
    pub(crate) fn is_on_unreachable_node(&self, map: &ClusterMap, disk: DiskId) -> bool {
        let now = self.host.clock.now();
        map.node_of(disk).is_some_and(|node| {
            self.probes.is_unreachable(&node.address, now) && !self.dialer.is_relayed(&node.address)
        })
    }

    pub(crate) fn probe_metadata_nodes(&self) {
        let map = self.map.load();
        let nodes = map.nodes.values().filter(|node| node.roles.contains(&Role::Meta));
        self.probe(nodes.map(|node| node.address.clone()));
    }

    /// Starts a probe of each address that has had none recently.
    pub(crate) fn probe(&self, addresses: impl IntoIterator<Item = String>) {
        let now = self.host.clock.now();
        for address in addresses.into_iter().filter(|address| self.probes.begin(address, now)) {
            let mut node = MetadataClient::new(self.dialer.channel(&address, Class::Metadata));
            let (probes, clock) = (self.probes.clone(), self.host.clock.clone());
            let dialer = self.dialer.clone();
            self.spawn("probe metadata node", async move {
                let answer = clock.timeout(VALID_FOR, node.versions(VersionsRequest {})).await;
                if answer.is_err() {
                    dialer.timed_out(&address, Class::Metadata);
                }
                if let Ok(Ok(_) | Err(Code::Unimplemented)) =
                    answer.map(|reply| reply.map_err(|status| status.code()))
                {
                    probes.answered(&address);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientConfig;
    use ashlar_host::{Fabric, Passage, SimHost, Weather};
    use ashlar_types::{Disk, DiskState, Node, NodeId};
    use ashlar_wire::{Authority, Dialer, Security};
    use std::net::IpAddr;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_reachable_once_its_shard_traffic_is_relayed() {
        let (fabric, authority) =
            (Fabric::new(1, Weather::default()), Authority::create().unwrap());
        let ip = |node: u8| IpAddr::from([127, 0, 0, node]);
        let address = move |node| format!("{}:7400", ip(node));
        let mut clients = Vec::new();
        for node in 1..=3 {
            let (host, life) = SimHost::new(&fabric, ip(node), node.into()).boot();
            let credentials = authority.issue(&format!("node-{node}")).unwrap();
            let security = Security::mutual(&credentials).unwrap();
            let dialer = Dialer::new(host.clone(), &security);
            let others = move || (1..=3).filter(|&other| other != node).map(address).collect();
            let router = dialer.enable_relays(others);
            let listener = host.network.listen(&address(node)).await.unwrap();
            drop(life.spawn(ashlar_wire::serve(host.clone(), listener, security, router)));
            let config = ClientConfig::new(vec![], NodeId(node.into()), 1);
            clients.push(Inner::new(host, dialer, config));
        }
        let (client, mut map, id, node) =
            (&clients[0], ClusterMap::default(), DiskId(1), NodeId(3));
        let (name, zone, roles, incarnation) = (String::new(), String::new(), Vec::new(), 1);
        map.nodes
            .insert(node, Node { id: node, name, zone, address: address(3), roles, incarnation });
        let state = DiskState::Healthy;
        map.disks.insert(id, Disk { id, node, capacity_bytes: 1, incarnation, state });

        fabric.set_passage(ip(1), ip(3), Passage::Held);
        client.probe([address(3)]);
        client.host.clock.sleep(ANSWER_WITHIN).await;
        assert!(client.is_on_unreachable_node(&map, id));
        client.dialer.check_route(&address(3));
        client.host.clock.sleep(Duration::from_secs(1)).await;
        assert!(client.probes.is_unreachable(&address(3), client.host.clock.now()));
        assert!(!client.is_on_unreachable_node(&map, id));
    }

    #[test]
    fn a_node_is_unreachable_until_it_answers_or_probing_stops() {
        let (probes, at) = (Probes::default(), |ms| Monotonic(Duration::from_millis(ms)));
        let is_unreachable = |ms| probes.is_unreachable("node", at(ms));
        assert!(probes.begin("node", at(0)) && !probes.begin("node", at(499)));
        assert_eq!([199, 200, 1999, 2000].map(is_unreachable), [false, true, true, false]);
        assert!(probes.begin("node", at(1500)));
        assert_eq!([1500, 3499].map(is_unreachable), [true, true]);
        probes.answered("node");
        assert!(!is_unreachable(1800));
    }
}
