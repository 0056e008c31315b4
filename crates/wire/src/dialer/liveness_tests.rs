//! When the dialer opens and gives up connections to a peer that never responds.

use super::*;
use ashlar_host::{Listener, MemoryNetwork};
use futures::FutureExt;
use tokio::io::AsyncReadExt;
use tower::ServiceExt;

const PEER: &str = "peer:1";

struct SilentPeer {
    dialer: Dialer,
    listener: Box<dyn Listener>,
    accepted: Vec<Box<dyn Connection>>,
}

impl SilentPeer {
    async fn start() -> Self {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let listener = host.network.listen(PEER).await.unwrap();
        Self { dialer: Dialer::new(host, &Security::Plain), listener, accepted: Vec::new() }
    }

    fn connections(&mut self) -> usize {
        while let Some(accepted) = self.listener.accept().now_or_never() {
            self.accepted.push(accepted.unwrap().0);
        }
        self.accepted.len()
    }

    /// Abandons a call before a keep-alive ping is due, and returns the number of connections so far.
    async fn call(&mut self) -> usize {
        let call = self.dialer.channel(PEER, Class::Bulk).oneshot(http::Request::default());
        assert!(self.dialer.0.host.clock.timeout(Duration::from_millis(1), call).await.is_err());
        self.connections()
    }
}

#[tokio::test(start_paused = true)]
async fn a_channel_is_replaced_after_a_timeout_a_restart_or_a_long_pause() {
    let mut peer = SilentPeer::start().await;
    let (dialer, clock) = (peer.dialer.clone(), peer.dialer.0.host.clock.clone());
    assert_eq!(peer.call().await, 1);
    dialer.timed_out(PEER, Class::Bulk);
    assert_eq!(peer.call().await, 1, "a new channel has time for its handshake");
    clock.sleep(CHANNEL_AGE_MIN).await;
    dialer.timed_out(PEER, Class::Metadata);
    dialer.close_unused();
    assert_eq!(peer.call().await, 1);
    dialer.timed_out(PEER, Class::Bulk);
    assert_eq!(peer.call().await, 2);
    dialer.restarted(PEER);
    assert_eq!(peer.call().await, 3);
    clock.sleep(CHANNEL_UNUSED_MAX).await;
    dialer.close_unused();
    assert_eq!(peer.call().await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_ping_timeout_replaces_the_ping_and_bulk_channels() {
    let peer = SilentPeer::start().await;
    let dialer = &peer.dialer;
    drop(dialer.ping_channel(PEER));
    drop([Class::Bulk, Class::Metadata].map(|class| dialer.channel(PEER, class)));
    dialer.0.host.clock.sleep(CHANNEL_AGE_MIN).await;
    dialer.ping_timed_out(PEER);
    let kept: Vec<Purpose> = dialer.peer(PEER).channels.lock().keys().copied().collect();
    assert_eq!(kept, [Purpose::Calls(Class::Metadata)]);
}

#[tokio::test(start_paused = true)]
async fn g1_a_disk_ping_on_an_idle_connection_causes_no_keep_alive_exchange() {
    /// Length 8, type 6, no flags, stream 0.
    const PING_FRAME_HEADER: [u8; 9] = [0, 0, 8, 6, 0, 0, 0, 0, 0];
    for is_bulk in [true, false] {
        let mut peer = SilentPeer::start().await;
        let clock = peer.dialer.0.host.clock.clone();
        for _ in 0..2 {
            let dialer = &peer.dialer;
            let channel =
                if is_bulk { dialer.channel(PEER, Class::Bulk) } else { dialer.ping_channel(PEER) };
            let call = channel.oneshot(http::Request::default());
            assert!(clock.timeout(KEEP_ALIVE_EVERY / 2, call).await.is_err());
            clock.sleep(KEEP_ALIVE_EVERY).await;
        }
        assert_eq!(peer.connections(), 1);
        let mut sent = Vec::new();
        drop(
            clock.timeout(Duration::from_millis(1), peer.accepted[0].read_to_end(&mut sent)).await,
        );
        let has_ping =
            sent.windows(PING_FRAME_HEADER.len()).any(|bytes| bytes == PING_FRAME_HEADER);
        assert_eq!(has_ping, is_bulk);
    }
}

#[tokio::test(start_paused = true)]
async fn l1_a_call_on_a_replaced_channel_notices_a_dead_peer() {
    let peer = SilentPeer::start().await;
    let channel = peer.dialer.channel(PEER, Class::Metadata);
    peer.dialer.restarted(PEER);
    let call = channel.clone().oneshot(http::Request::default());
    let ended = peer.dialer.0.host.clock.timeout(2 * KEEP_ALIVE_TIMEOUT, call).await;
    assert!(matches!(ended, Ok(Err(_))));
    drop(channel);
}

#[tokio::test(start_paused = true)]
async fn a_long_request_checks_its_route_less_and_less_often() {
    let mut peer = SilentPeer::start().await;
    drop(peer.dialer.enable_relays(|| vec![PEER.to_owned()]));
    let reply = peer.dialer.monitor(PEER, std::future::pending::<()>());
    assert!(peer.dialer.0.host.clock.timeout(Duration::from_secs(20), reply).await.is_err());
    let checks = peer.connections();
    assert!((9..=11).contains(&checks), "{checks}");
}

#[tokio::test(start_paused = true)]
async fn raft_connections_survive_four_seconds_of_silence_after_a_ping() {
    let peer = SilentPeer::start().await;
    for class in [Class::Heartbeats, Class::Raft] {
        let call = peer.dialer.channel(PEER, class).oneshot(http::Request::default());
        let silence = KEEP_ALIVE_EVERY + Duration::from_millis(4500);
        assert!(peer.dialer.0.host.clock.timeout(silence, call).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_timeout_replaces_raft_channels_unless_the_peer_is_paused() {
    let peer = SilentPeer::start().await;
    let (dialer, host) = (&peer.dialer, &peer.dialer.0.host);
    let listener = host.network.listen("running:1").await.unwrap();
    let router = tonic::service::Routes::default().into_axum_router();
    let serve = Box::pin(crate::serve(host.clone(), listener, Security::Plain, router));
    let _serving = host.tasks.spawn(TaskKind::Background("port"), serve);
    for (address, kept) in [(PEER, 1), ("running:1", 0), ("unreachable:1", 0)] {
        drop(dialer.channel(address, Class::Raft));
        host.clock.sleep(CHANNEL_AGE_MIN).await;
        dialer.heartbeat_timed_out(address);
        host.clock.sleep(Duration::from_secs(1)).await;
        assert_eq!(dialer.peer(address).channels.lock().len(), kept, "{address}");
    }
}
