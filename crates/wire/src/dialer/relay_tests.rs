//! Relays between four nodes with mutual TLS, on a simulated network and virtual time.

use super::*;
use crate::{Authority, tunnel};
use ashlar_host::{Fabric, Passage, SimHost, Weather};
use ashlar_types::NodeId;
use axum::Extension;
use http_body_util::{BodyExt, Full};
use std::net::IpAddr;

const BODY_BYTES: usize = 300_000;

struct Cluster {
    fabric: Fabric,
    authority: Authority,
    /// That of node 1.
    dialer: Dialer,
}

fn ip(node: u8) -> IpAddr {
    [127, 0, 0, node].into()
}

fn address(node: u8) -> String {
    format!("{}:7400", ip(node))
}

async fn echo(Extension(caller): Extension<NodeId>, body: Bytes) -> Bytes {
    assert_eq!(caller, NodeId(1), "TLS is end to end");
    body
}

impl Cluster {
    /// Nodes 1 to 4 are members. Node 5 runs too, but is not one.
    async fn start() -> Self {
        let (fabric, authority) =
            (Fabric::new(1, Weather::default()), Authority::create().unwrap());
        let mut dialers = Vec::new();
        for node in 1..=5 {
            let (host, life) = SimHost::new(&fabric, ip(node), node.into()).boot();
            let credentials = authority.issue(&format!("node-{node}")).unwrap();
            let security = Security::mutual(&credentials).unwrap();
            let dialer = Dialer::new(host.clone(), &security);
            let others = move || (1..=4).filter(|&other| other != node).map(address).collect();
            let router = dialer.enable_relays(others).route("/", axum::routing::put(echo));
            let listener = host.network.listen(&address(node)).await.unwrap();
            drop(life.spawn(crate::serve(host, listener, security, router)));
            dialers.push(dialer);
        }
        Self { fabric, authority, dialer: dialers.swap_remove(0) }
    }

    fn cut(&self, one: u8, other: u8) {
        self.fabric.set_passage(ip(one), ip(other), Passage::Held);
        self.fabric.set_passage(ip(other), ip(one), Passage::Held);
    }

    /// Sends a request to node 4, and returns the nodes that carried it.
    async fn send(&self) -> Result<Vec<u8>, DialError> {
        self.fabric.take_traffic();
        let bytes: Bytes = (0..=250).cycle().take(BODY_BYTES).collect();
        let body = Full::new(bytes.clone()).map_err(|never| match never {}).boxed();
        let request = http::Request::put("/").body(body).unwrap();
        let response = self.dialer.http1(&address(4), request).await?;
        assert!(response.into_body().collect().await.unwrap().to_bytes() == bytes);
        let traffic = self.fabric.take_traffic();
        let bytes_of = |node| traffic.get(&ip(node)).map_or(0, |traffic| traffic.bytes);
        Ok((1..=5).filter(|&node| bytes_of(node) > BODY_BYTES as u64).collect())
    }

    async fn tunnel_to(&self, target: u8) -> io::Result<Box<dyn Connection>> {
        tunnel::open(self.dialer.connect(&address(2)).await?, &address(target)).await
    }
}

#[tokio::test(start_paused = true)]
async fn traffic_moves_to_a_relay_then_to_another_and_back() {
    let cluster = Cluster::start().await;
    let clock = &cluster.dialer.0.host.clock;
    assert_eq!(cluster.send().await.unwrap(), [1, 4]);
    cluster.cut(1, 4);
    for (relay, other) in [(2, 3), (3, 2)] {
        cluster.fabric.set_passage(ip(relay), ip(4), Passage::Open);
        cluster.fabric.set_passage(ip(other), ip(4), Passage::Held);
        let interrupted = clock.timeout(Duration::from_millis(700), cluster.send()).await;
        assert!(matches!(interrupted, Ok(Err(DialError::Broken { .. }))), "{interrupted:?}");
        assert_eq!(cluster.send().await.unwrap(), [1, relay, 4]);
    }
    cluster.fabric.heal();
    clock.sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.send().await.unwrap(), [1, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_relay_does_not_use_a_relay() {
    let cluster = Cluster::start().await;
    for (one, other) in [(1, 3), (1, 4), (2, 4)] {
        cluster.cut(one, other);
    }
    assert!(matches!(cluster.send().await, Err(DialError::Connect { .. })));
}

#[tokio::test(start_paused = true)]
async fn s4_a_relay_connects_only_members_to_other_members() {
    let mut cluster = Cluster::start().await;
    assert!(cluster.tunnel_to(4).await.is_ok());
    for target in [2, 5] {
        assert!(cluster.tunnel_to(target).await.err().unwrap().to_string().contains("403"));
    }
    let anonymous = Security::joining(cluster.authority.fingerprint().unwrap()).unwrap();
    cluster.dialer = Dialer::with_tls(cluster.dialer.0.host.clone(), Some(anonymous));
    assert!(cluster.tunnel_to(4).await.err().unwrap().to_string().contains("403"));
}

#[tokio::test(start_paused = true)]
async fn s5_tunnels_are_limited_and_abandoned_ones_expire() {
    let cluster = Cluster::start().await;
    let tunnels = (0..tunnel::TUNNELS_MAX).map(|_| cluster.tunnel_to(4));
    let _open = futures::future::try_join_all(tunnels).await.unwrap();
    cluster.cut(2, 4);
    assert!(cluster.tunnel_to(3).await.err().unwrap().to_string().contains("503"));
    cluster.dialer.0.host.clock.sleep(2 * tunnel::IDLE_PERIOD).await;
    assert!(cluster.tunnel_to(3).await.is_ok());
}
