//! Moves the shard traffic for a peer to a relay while the peer cannot be reached directly.
//!
//! A late or refused request starts a check, which runs until a direct TCP connection succeeds. The peer's kernel accepts that
//! connection, so a busy node or a slow disk causes no detour.

use super::route::{Route, SILENT_AFTER};
use super::{Dialer, Peer};
use crate::stream::InternalStream;
use crate::tunnel::{self, Members};
use ashlar_host::{Backoff, Connection, TaskKind};
use axum::Router;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How long a request waits before it starts a check, and the pause between direct attempts.
const INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// For the second direct attempt, which keeps one lost packet from changing the route.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);
/// With [`BACKOFF_MAX`], this bounds the cost of a peer that is simply down.
const CANDIDATES_MAX: usize = 8;
const BACKOFF_MAX: Duration = Duration::from_secs(8);

pub(super) struct Routing {
    members: Members,
    /// The running checks by address. A notification asks for another search for a relay.
    checks: Mutex<BTreeMap<String, Arc<Notify>>>,
}

impl Dialer {
    /// Lets HTTP/1.1 requests, disk pings and [`crate::Class::Bulk`] use relays. `members` returns the addresses of the other cluster members.
    /// The result serves as their relay, and belongs on the internal port.
    pub fn enable_relays(
        &self,
        members: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Router {
        let new = || Routing { members: Arc::new(members), checks: Mutex::default() };
        tunnel::router(self.0.host.clone(), self.0.routing.get_or_init(new).members.clone())
    }

    /// Whether new connections for shard traffic to `address` use a relay.
    #[doc(hidden)]
    pub fn is_relayed(&self, address: &str) -> bool {
        self.peer(address).route.relay.is_some()
    }

    /// Awaits `reply`, and checks the route to `address` whenever nothing arrives from there for a while.
    pub async fn monitor<T>(&self, address: &str, reply: impl Future<Output = T> + Unpin) -> T {
        if self.0.routing.get().is_none() {
            return reply.await;
        }
        let (clock, mut reply) = (&self.0.host.clock, reply);
        let mut waited = Duration::ZERO;
        loop {
            // Each check costs a handshake, and a long upload receives nothing until it ends.
            let pause = (waited / 2).clamp(INTERVAL, BACKOFF_MAX);
            tokio::select! {
                biased;
                reply = &mut reply => return reply,
                // A reply that is ready needs no timer.
                () = async { clock.sleep(pause).await } => waited += pause,
            }
            if self.peer(address).route.is_silent(clock.now()) {
                self.check_route(address);
            }
        }
    }

    /// Checks in the background whether `address` needs a relay. If the route has failed and another one works, requests on
    /// the old route end with an error and can be repeated at once.
    pub fn check_route(&self, address: &str) {
        let Some(routing) = self.0.routing.get() else { return };
        let mut checks = routing.checks.lock();
        if let Some(search) = checks.get(address) {
            return search.notify_one();
        }
        let search = checks.entry(address.to_owned()).or_default().clone();
        drop(checks);
        let (dialer, address) = (self.clone(), address.to_owned());
        let check = async move {
            let host = &dialer.0.host;
            tokio::select! {
                biased;
                () = host.shutdown.requested() => return,
                () = dialer.wait_for_direct_path(&address) => {}
                never = dialer.maintain_relay(&address, &search) => match never {},
            }
            if dialer.is_relayed(&address) {
                tracing::info!(address, "shard traffic to the node is no longer relayed");
                dialer.set_route(&address, dialer.peer(&address).route.back_to_direct());
            }
            host.clock.sleep(INTERVAL).await;
            if let Some(routing) = dialer.0.routing.get() {
                routing.checks.lock().remove(&address);
            }
        };
        drop(self.0.host.tasks.spawn(TaskKind::Background("route check"), Box::pin(check)));
    }

    /// Connects on the current route, and starts again if that is replaced meanwhile.
    pub(super) async fn connect_routed(&self, address: &str) -> io::Result<InternalStream> {
        loop {
            let route = self.peer(address).route.clone();
            let connect = Box::pin(async {
                let stream = match &route.relay {
                    Some(relay) => self.tunnel(relay, address).await?,
                    None => self.0.host.network.connect(address).await?,
                };
                self.secure(route.bind(stream, self.0.host.clock.clone())).await
            });
            tokio::select! {
                biased;
                () = route.failed.cancelled() => {}
                result = self.monitor(address, connect) => {
                    return result.inspect_err(|_| self.check_route(address));
                }
            }
        }
    }

    pub(super) async fn tunnel(
        &self,
        relay: &str,
        address: &str,
    ) -> io::Result<Box<dyn Connection>> {
        tunnel::open(self.connect(relay).await?, address).await
    }

    fn members(&self) -> Vec<String> {
        self.0.routing.get().map(|routing| (routing.members)()).unwrap_or_default()
    }

    /// Also returns if `address` is not a member.
    async fn wait_for_direct_path(&self, address: &str) {
        while self.members().iter().any(|member| member == address)
            && !self.connects_directly(address, PROBE_TIMEOUT).await
        {
            self.0.host.clock.sleep(INTERVAL).await;
        }
    }

    async fn connects_directly(&self, address: &str, timeout: Duration) -> bool {
        let host = &self.0.host;
        let connected = host.clock.timeout(timeout, host.network.connect(address)).await;
        connected.ok().and_then(Result::ok).map(|stream| self.close_probe(stream)).is_some()
    }

    /// Completes the handshake first, or the peer would count the probe as a rejected connection.
    fn close_probe(&self, stream: Box<dyn Connection>) {
        let dialer = self.clone();
        let close = async move {
            drop(dialer.0.host.clock.timeout(PROBE_TIMEOUT, dialer.secure(stream)).await);
        };
        drop(self.0.host.tasks.spawn(TaskKind::Background("route probe"), Box::pin(close)));
    }

    async fn maintain_relay(&self, address: &str, search: &Notify) -> std::convert::Infallible {
        let clock = &self.0.host.clock;
        clock.sleep(SILENT_AFTER).await;
        let mut backoff = Backoff::new(2 * INTERVAL, BACKOFF_MAX);
        loop {
            let route = self.peer(address).route.clone();
            let pause = match clock.timeout(PROBE_TIMEOUT, self.find_relay(address, &route)).await {
                Ok(Some(relay)) => {
                    self.switch_to_relay(address, &route, relay).await;
                    backoff.reset();
                    INTERVAL
                }
                Ok(None) | Err(_) => backoff.fail(),
            };
            clock.sleep(pause).await;
            search.notified().await;
        }
    }

    /// The first candidate that connects to `address`. The current relay has a head start.
    async fn find_relay(&self, address: &str, route: &Route) -> Option<String> {
        let mut probes = FuturesUnordered::new();
        for relay in self.candidates(address) {
            probes.push(async move {
                if route.relay.as_ref().is_some_and(|current| *current != relay) {
                    self.0.host.clock.sleep(SILENT_AFTER).await;
                }
                self.close_probe(self.tunnel(&relay, address).await.ok()?);
                Some(relay)
            });
        }
        loop {
            if let Some(relay) = probes.next().await? {
                return Some(relay);
            }
        }
    }

    /// Relays that are in use, then random members. Members that need a relay themselves come last.
    fn candidates(&self, address: &str) -> Vec<String> {
        let peers = self.0.peers.load();
        let relay_of = |address: &str| peers.get(address)?.route.relay.as_ref();
        let in_use: Vec<_> = peers.values().filter_map(|peer| peer.route.relay.as_ref()).collect();
        let mut members = self.members();
        members.retain(|member| member != address);
        members.sort_by_cached_key(|member| {
            (relay_of(member).is_some(), !in_use.contains(&member), self.0.host.random.next_u64())
        });
        members.truncate(CANDIDATES_MAX);
        members
    }

    async fn switch_to_relay(&self, address: &str, old: &Route, relay: String) {
        let works = match &old.relay {
            Some(current) => *current == relay,
            None => self.connects_directly(address, CONFIRM_TIMEOUT).await,
        };
        if works || !old.is_silent(self.0.host.clock.now()) {
            return;
        }
        tracing::warn!(address, relay, "cannot reach the node directly; relaying shard traffic");
        let is_first = self.0.peers.load().values().all(|peer| peer.route.relay.is_none());
        self.set_route(address, Route::through(relay));
        old.failed.cancel();
        if is_first {
            // A partition usually hides several nodes, and a request should not wait for each in turn.
            self.members().iter().for_each(|member| self.check_route(member));
        }
    }

    /// Replaces the peer, so that no new request uses a connection of the old route.
    fn set_route(&self, address: &str, route: Route) {
        let mut channels = std::mem::take(&mut *self.peer(address).channels.lock());
        channels.retain(|purpose, _| !purpose.is_routed());
        let (channels, route) = (Mutex::new(channels), Arc::new(route));
        let peer = Arc::new(Peer { channels, route, ..Peer::default() });
        self.0.peers.rcu(|peers| {
            let mut peers = BTreeMap::clone(peers);
            peers.insert(address.to_owned(), peer.clone());
            peers
        });
    }
}
