//! Connections to other nodes: gRPC channels for each node and class, and a pool of HTTP/1.1 connections for shard bytes.
//!
//! A gRPC channel connects when it is first used, and again when it breaks. A pooled HTTP/1.1 connection is reused
//! only after its answer was read to the end. Deadlines are the caller's; only connecting has one here.

#[cfg(test)]
mod liveness_tests;
mod raft_check;
#[cfg(test)]
mod relay_tests;
mod route;
mod routing;

use crate::security::peer_key::{PEERS_NAME, PeerKey};
use crate::stream::InternalStream;
use crate::{INTERNAL_NAME, LocalNode, Security};
use arc_swap::ArcSwap;
use ashlar_host::{Connection, Host, Monotonic, TaskKind};
use ashlar_tls::ReadAhead;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// How long making a connection may take.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
/// A channel with open calls sends a ping after receiving nothing for this long.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(2);
/// Outlasts a pause of 4 s that begins with a ping. [`Dialer::heartbeat_timed_out`] detects a partition sooner.
const RAFT_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Other calls fail with their connection, so it has to survive the pauses of an overloaded peer.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(8);
/// Unused channels send no pings. After this long the peer may have dropped them unnoticed, so they are closed.
const CHANNEL_UNUSED_MAX: Duration = Duration::from_secs(45);
/// Gives a slow peer time to complete a handshake before [`Dialer::timed_out`] starts another.
const CHANNEL_AGE_MIN: Duration = Duration::from_secs(4);
/// Measured to be worth it for large frames.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Idle HTTP/1.1 connections that are kept for one address, for each lane.
const IDLE_MAX: usize = 64;
/// How long idle connections are pooled. A peer that loses power closes nothing, so after its
/// restart the first request on each old connection would be lost. Few machines restart faster than
/// this.
const IDLE_FOR: Duration = Duration::from_secs(5);

/// What a channel carries: each class has a connection of its own, so that bulk never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Heartbeats of all groups: they never wait behind entries.
    Heartbeats,
    /// Raft of all groups.
    Raft,
    /// Raft snapshots of all groups, so that a slow receiving disk does not delay log entries.
    Snapshots,
    /// Commands and reads.
    Metadata,
    /// Small shards, repair orders, the metadata archive.
    Bulk,
}

/// Identifies the channels to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Calls(Class),
    /// See [`Dialer::ping_channel`].
    Pings,
}

impl Purpose {
    /// Whether its connections may go through a relay.
    fn is_routed(self) -> bool {
        matches!(self, Self::Calls(Class::Bulk) | Self::Pings)
    }

    fn keep_alive_timeout(self) -> Option<Duration> {
        match self {
            Self::Calls(Class::Heartbeats | Class::Raft) => Some(RAFT_KEEP_ALIVE_TIMEOUT),
            Self::Calls(Class::Metadata | Class::Snapshots | Class::Bulk) => {
                Some(KEEP_ALIVE_TIMEOUT)
            }
            Self::Pings => None,
        }
    }
}

/// The body of a shard request.
pub type ShardBody = BoxBody<Bytes, io::Error>;

/// Why a shard request got no answer.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No connection: the request was surely not received.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The node.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The connection broke: the request may have been received.
    #[error("lost the connection to {address}: {source}")]
    Broken {
        /// The node.
        address: String,
        /// The cause.
        source: hyper::Error,
    },
}

impl DialError {
    /// Whether the other end has a certificate of another authority.
    pub fn is_certificate_mismatch(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if crate::foreign::is_certificate_mismatch(source))
    }
}

/// Runs what a channel spawns as tasks of the host.
struct ChannelExecutor(Host);

impl Executor<BoxFuture<'static, ()>> for ChannelExecutor {
    fn execute(&self, task: BoxFuture<'static, ()>) {
        let _runs_on = self.0.tasks.spawn(TaskKind::Background("channel"), task);
    }
}

/// Makes connections. Cheap to clone.
#[derive(Clone)]
pub struct Dialer(Arc<Inner>);

struct Inner {
    host: Host,
    tls: Option<Arc<ClientConfig>>,
    name: &'static str,
    lanes: usize,
    peers: ArcSwap<BTreeMap<String, Arc<Peer>>>,
    local: OnceLock<(String, Weak<LocalNode>)>,
    routing: OnceLock<routing::Routing>,
}

/// The connections to one address.
#[derive(Default)]
struct Peer {
    channels: Mutex<BTreeMap<Purpose, Channels>>,
    idle: Mutex<Vec<Idle>>,
    route: Arc<route::Route>,
    /// The last result of [`Dialer::channel_through`], with its relay and the time of its creation.
    relayed: Mutex<Option<(Channel, String, Monotonic)>>,
}

/// The channels of one class, which are used in turn.
struct Channels {
    lanes: VecDeque<Channel>,
    created: Monotonic,
    used: Monotonic,
}

/// An HTTP/1.1 connection that waits for its next request.
struct Idle {
    sender: SendRequest<ShardBody>,
    /// When its last one was answered.
    since: Monotonic,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialer")
    }
}

impl Dialer {
    /// A dialer of a member.
    pub fn new(host: Host, security: &Security) -> Self {
        Self::with_tls(host, security.client())
    }

    /// A dialer that authenticates with the cluster secret.
    pub fn for_peers(host: Host, key: &PeerKey) -> Self {
        Self::named(host, key.0.client(), PEERS_NAME)
    }

    /// A dialer with another TLS configuration: that of a joining node.
    pub fn with_tls(host: Host, tls: Option<Arc<ClientConfig>>) -> Self {
        Self::named(host, tls, INTERNAL_NAME)
    }

    fn named(host: Host, tls: Option<Arc<ClientConfig>>, name: &'static str) -> Self {
        Self(Arc::new(Inner {
            lanes: host.network.lanes().get().into(),
            host,
            tls,
            name,
            peers: ArcSwap::default(),
            local: OnceLock::new(),
            routing: OnceLock::new(),
        }))
    }

    /// Declares that `address` is this node's own, for as long as the caller keeps `node`. Only the first call has an effect.
    pub fn attach(&self, address: &str, node: &Arc<LocalNode>) {
        self.0.local.get_or_init(|| (address.to_owned(), Arc::downgrade(node)));
    }

    /// This node's services, if `address` is its own.
    pub fn local(&self, address: &str) -> Option<Arc<LocalNode>> {
        self.0.local.get().filter(|(own, _)| own == address)?.1.upgrade()
    }

    fn peer(&self, address: &str) -> Arc<Peer> {
        loop {
            if let Some(peer) = self.0.peers.load().get(address) {
                return peer.clone();
            }
            self.0.peers.rcu(|peers| {
                let mut peers = BTreeMap::clone(peers);
                peers.entry(address.to_owned()).or_default();
                peers
            });
        }
    }

    /// A gRPC channel of a class to `address` (host:port). It connects when it is first used.
    ///
    /// Keep it until the response arrives. The dialer may drop its own copy, and hyper sends no keep-alive pings for the last call
    /// of a dropped channel.
    pub fn channel(&self, address: &str, class: Class) -> Channel {
        self.channel_for(address, Purpose::Calls(class))
    }

    /// The channel for disk pings. It sends no keep-alive pings, and is replaced by [`Self::ping_timed_out`] instead.
    ///
    /// hyper adds a keep-alive exchange to every call that finds its connection idle, as each ping does in a large cluster.
    pub fn ping_channel(&self, address: &str) -> Channel {
        self.channel_for(address, Purpose::Pings)
    }

    fn channel_for(&self, address: &str, purpose: Purpose) -> Channel {
        let is_parallel = matches!(purpose, Purpose::Calls(Class::Metadata | Class::Raft));
        let lanes = if is_parallel { self.0.lanes } else { 1 };
        let peer = self.peer(address);
        let mut classes = peer.channels.lock();
        let now = self.0.host.clock.now();
        let channels = classes.entry(purpose).or_insert_with(|| Channels {
            lanes: (0..lanes).map(|_| self.new_channel(address, purpose, None)).collect(),
            created: now,
            used: now,
        });
        channels.used = now;
        channels.lanes.rotate_left(1);
        channels.lanes[0].clone()
    }

    /// A channel for metadata calls to `address` that goes through the member at `relay`. It is replaced every few seconds,
    /// because nothing else checks whether it still works.
    pub fn channel_through(&self, relay: &str, address: &str) -> Channel {
        let (peer, now) = (self.peer(address), self.0.host.clock.now());
        let mut last = peer.relayed.lock();
        last.take_if(|(_, through, created)| through != relay || now - *created >= CHANNEL_AGE_MIN);
        let purpose = Purpose::Calls(Class::Metadata);
        let new = || self.new_channel(address, purpose, Some(relay.to_owned()));
        last.get_or_insert_with(|| (new(), relay.to_owned(), now)).0.clone()
    }

    /// Closes the channels that no call has used for a while, once their open calls have ended.
    pub fn close_unused(&self) {
        let now = self.0.host.clock.now();
        for peer in self.0.peers.load().values() {
            peer.channels.lock().retain(|_, channels| now - channels.used < CHANNEL_UNUSED_MAX);
        }
    }

    /// Reports that a trivial call got no answer. Later calls use a new connection, which works as soon as a partition ends,
    /// while TCP may still be backing off on the old one. Open calls continue.
    pub fn timed_out(&self, address: &str, class: Class) {
        self.replace_channels(address, |purpose| purpose == Purpose::Calls(class));
    }

    /// Like [`Self::timed_out`], for a disk ping. It also applies to [`Class::Bulk`], which takes the same route.
    pub fn ping_timed_out(&self, address: &str) {
        self.replace_channels(address, Purpose::is_routed);
    }

    fn replace_channels(&self, address: &str, is_suspect: impl Fn(Purpose) -> bool) {
        let (peer, now) = (self.peer(address), self.0.host.clock.now());
        let mut classes = peer.channels.lock();
        classes.retain(|of, channels| !is_suspect(*of) || now - channels.created < CHANNEL_AGE_MIN);
    }

    /// Reports that a node has restarted. Later calls use new channels, because a power loss does not close the old ones.
    pub fn restarted(&self, address: &str) {
        self.peer(address).channels.lock().clear();
    }

    fn new_channel(&self, address: &str, purpose: Purpose, relay: Option<String>) -> Channel {
        let mut endpoint = Endpoint::from_static("http://ashlar.internal")
            .connect_timeout(CONNECT_PATIENCE)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .executor(ChannelExecutor(self.0.host.clone()));
        if let Some(timeout) = purpose.keep_alive_timeout() {
            endpoint = endpoint
                .http2_keep_alive_interval(KEEP_ALIVE_EVERY)
                .keep_alive_timeout(timeout)
                .keep_alive_while_idle(false);
        }
        let (dialer, address) = (self.clone(), address.to_owned());
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let (dialer, address, relay) = (dialer.clone(), address.clone(), relay.clone());
            async move {
                let stream = if let Some(relay) = relay {
                    Box::pin(async { dialer.secure(dialer.tunnel(&relay, &address).await?).await })
                        .await
                } else if purpose.is_routed() {
                    dialer.connect_routed(&address).await
                } else {
                    dialer.connect(&address).await
                };
                stream.map(TokioIo::new)
            }
        }))
    }

    /// Sends one HTTP/1.1 request over a pooled connection. It retries on another connection only
    /// if the peer closed the first before anything was sent, because a streamed body cannot be
    /// replayed.
    pub async fn http1(
        &self,
        address: &str,
        mut request: http::Request<ShardBody>,
    ) -> Result<http::Response<Incoming>, DialError> {
        loop {
            let peer = self.peer(address);
            let pooled = self.pooled(&peer);
            let is_new = pooled.is_none();
            let mut sender = match pooled {
                Some(sender) => sender,
                None => self.new_sender(address).await?,
            };
            let sent = self.monitor(address, pin!(sender.try_send_request(request))).await;
            let mut error = match sent {
                Ok(response) => {
                    self.keep(&peer, sender);
                    return Ok(response);
                }
                Err(error) => error,
            };
            match error.take_message() {
                Some(unsent) if !is_new => request = unsent,
                Some(_) | None => {
                    let source = error.into_error();
                    return Err(DialError::Broken { address: address.to_owned(), source });
                }
            }
        }
    }

    fn pooled(&self, peer: &Peer) -> Option<SendRequest<ShardBody>> {
        let now = self.0.host.clock.now();
        let mut known = peer.idle.lock();
        known.retain(|idle| !idle.sender.is_closed() && now - idle.since < IDLE_FOR);
        // A connection whose response is still being read stays in the pool until it is ready.
        let ready = known.iter().rposition(|idle| idle.sender.is_ready())?;
        Some(known.swap_remove(ready).sender)
    }

    fn keep(&self, peer: &Peer, sender: SendRequest<ShardBody>) {
        let since = self.0.host.clock.now();
        let mut known = peer.idle.lock();
        if known.len() < IDLE_MAX * self.0.lanes {
            known.push(Idle { sender, since });
        }
    }

    async fn new_sender(&self, address: &str) -> Result<SendRequest<ShardBody>, DialError> {
        let refused = |source| DialError::Connect { address: address.to_owned(), source };
        let deadline =
            self.0.host.clock.timeout(CONNECT_PATIENCE, self.connect_routed(address)).await;
        let stream =
            deadline.map_err(|late| refused(io::Error::new(io::ErrorKind::TimedOut, late)))?;
        let stream = stream.map_err(refused)?;
        let handshake = http1::Builder::new().handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake
            .map_err(|source| DialError::Broken { address: address.to_owned(), source })?;
        let pump = Box::pin(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a shard connection ended");
            }
        });
        // The task ends with its connection, and the sender then reports the closure.
        let _pump = self.0.host.tasks.spawn(TaskKind::Background("shard connection"), pump);
        Ok(sender)
    }

    async fn connect(&self, address: &str) -> io::Result<InternalStream> {
        self.secure(self.0.host.network.connect(address).await?).await
    }

    async fn secure(&self, stream: Box<dyn Connection>) -> io::Result<InternalStream> {
        let Some(tls) = &self.0.tls else {
            return Ok(InternalStream::Plain(stream));
        };
        let name = ServerName::try_from(self.0.name).expect("a constant that is a DNS name");
        let stream = TlsConnector::from(tls.clone()).connect(name, ReadAhead::new(stream)).await?;
        Ok(InternalStream::tls(stream.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::{Clock, Listener, MemoryNetwork};
    use http_body_util::{BodyExt, Full};
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A clock that the test sets, in seconds.
    #[derive(Default)]
    struct HandClock(AtomicU64);

    impl Clock for HandClock {
        fn now(&self) -> Monotonic {
            Monotonic(Duration::from_secs(self.0.load(Ordering::Relaxed)))
        }

        fn wall_ms(&self) -> u64 {
            1
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    fn request() -> http::Request<ShardBody> {
        let body = Full::new(Bytes::from_static(&[1])).map_err(|never| match never {}).boxed();
        http::Request::put("/").header("host", "ashlar.internal").body(body).expect("well formed")
    }

    /// Accepts a connection, answers one such request, and leaves the connection open.
    async fn answer_one(listener: &dyn Listener) -> Box<dyn Connection> {
        let (mut peer, _) = listener.accept().await.expect("somebody connects");
        while peer.read_u8().await.expect("a request comes") != 1 {}
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        peer.write_all(answer).await.expect("it is taken");
        peer
    }

    #[tokio::test]
    async fn only_the_own_address_is_local_and_only_while_the_node_runs() {
        let dialer = Dialer::new(Host::real(), &Security::Plain);
        let node = Arc::new(LocalNode::new(None, None));
        dialer.attach("here:1", &node);
        assert!(dialer.local("here:1").is_some());
        assert!(dialer.local("here:2").is_none());
        drop(node);
        assert!(dialer.local("here:1").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn metadata_calls_use_one_connection_for_each_lane() {
        use tower::ServiceExt;
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let listener = host.network.listen("peer:1").await.unwrap();
        let mut dialer = Dialer::new(host.clone(), &Security::Plain);
        Arc::get_mut(&mut dialer.0).unwrap().lanes = 3;
        let call = |_| dialer.channel("peer:1", Class::Metadata).oneshot(http::Request::default());
        let mut connections = Vec::new();
        let accept = async {
            while let Ok(connection) = listener.accept().await {
                connections.push(connection);
            }
        };
        let both = futures::future::join(futures::future::join_all((0..7).map(call)), accept);
        assert!(host.clock.timeout(Duration::from_secs(1), both).await.is_err());
        assert_eq!(connections.len(), 3);
    }

    /// Nodes close idle connections, and the dialer may not have noticed yet.
    #[tokio::test]
    async fn a_request_takes_another_connection_if_its_own_has_just_been_closed() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let listener = host.network.listen("127.0.0.1:0").await.expect("listens");
        let address = listener.local_addr().expect("has an address").to_string();
        let dialer = Dialer::new(host, &Security::Plain);
        let ask =
            async || futures::join!(dialer.http1(&address, request()), answer_one(&*listener));
        let (first, peer) = ask().await;
        assert_eq!(first.expect("it is answered").status(), 200);
        drop(peer);
        let (second, _peer) = ask().await;
        assert_eq!(second.expect("it is answered").status(), 200);
    }

    /// The peer sends no reset, and does not know the connection after its restart.
    #[tokio::test]
    async fn d1_no_request_is_lost_over_a_connection_whose_peer_has_lost_its_power_since() {
        let clock = Arc::new(HandClock::default());
        let network = Arc::new(MemoryNetwork::new(1 << 16));
        let host = Host { clock: clock.clone(), ..Host::real().with_network(network) };
        let listener = host.network.listen("127.0.0.1:0").await.expect("listens");
        let address = listener.local_addr().expect("has an address").to_string();
        let dialer = Dialer::new(host, &Security::Plain);
        let ask =
            async || futures::join!(dialer.http1(&address, request()), answer_one(&*listener));
        let (first, _silent) = ask().await;
        assert_eq!(first.expect("it is answered").status(), 200);
        clock.0.store(IDLE_FOR.as_secs(), Ordering::Relaxed);
        let second = Host::real().clock.timeout(Duration::from_secs(10), ask()).await;
        let (second, _peer) = second.expect("another connection is made");
        assert_eq!(second.expect("it is answered").status(), 200);
    }
}
