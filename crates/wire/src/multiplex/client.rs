//! Chooses between a multiplexed connection and the pool, and opens connections in the background.

use super::connection::{Connection, IDLE_TIMEOUT};
use super::frame::Message;
use super::{BODY_BYTES_MAX, PATH, PROTOCOL};
use crate::{DialError, Dialer, ShardBody};
use ashlar_host::{Host, Monotonic, TaskKind};
use axum::body::Body;
use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The timeout of an upgrade, and the minimum time between two attempts.
const OPEN_INTERVAL: Duration = Duration::from_secs(2);

/// Sends small shard requests, sharing one connection per peer and lane where possible.
pub struct Multiplexer {
    host: Host,
    dialer: Dialer,
    lanes: u8,
    /// The lanes of a peer are used in turn.
    peers: Mutex<BTreeMap<String, VecDeque<Arc<Mutex<Lane>>>>>,
}

#[derive(Default)]
struct Lane {
    connection: Weak<Connection>,
    last_request: Option<Monotonic>,
    next_attempt: Monotonic,
}

impl std::fmt::Debug for Multiplexer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Multiplexer")
    }
}

impl Multiplexer {
    /// The largest request or response body that can share a connection.
    pub const BODY_BYTES_MAX: u64 = BODY_BYTES_MAX as u64;

    /// A multiplexer that connects through `dialer`.
    pub fn new(host: Host, dialer: Dialer) -> Self {
        Self { lanes: host.network.lanes().get(), host, dialer, peers: Mutex::default() }
    }

    /// Sends a shard request. It must be idempotent: the peer may receive it twice, and may have received it after any error.
    pub async fn send(
        &self,
        address: &str,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, DialError> {
        if let Some(connection) = self.connection(address)
            && let Some(message) = Message::from_request(&request)
            && let Some(response) = self
                .dialer
                .monitor(address, Box::pin(connection.call(message)))
                .await
                .and_then(Message::into_response)
        {
            return Ok(response);
        }
        let response = Box::pin(self.dialer.http1(address, request.map(full))).await?;
        Ok(response.map(Body::new))
    }

    fn connection(&self, address: &str) -> Option<Arc<Connection>> {
        let (shared, now) = (self.lane(address), self.host.clock.now());
        let mut lane = shared.lock();
        // Rare requests would each pay for a connection that expires unused.
        let is_busy = lane.last_request.replace(now).is_some_and(|last| now - last < IDLE_TIMEOUT);
        let connection = lane.connection.upgrade().filter(|connection| !connection.is_retired());
        if connection.is_none() && is_busy && now >= lane.next_attempt {
            lane.next_attempt = now + OPEN_INTERVAL;
            self.open(address.to_owned(), shared.clone());
        }
        connection
    }

    fn lane(&self, address: &str) -> Arc<Mutex<Lane>> {
        let mut peers = self.peers.lock();
        loop {
            if let Some(lanes) = peers.get_mut(address) {
                lanes.rotate_left(1);
                return lanes[0].clone();
            }
            peers.insert(address.to_owned(), (0..self.lanes).map(|_| Arc::default()).collect());
        }
    }

    fn open(&self, address: String, lane: Arc<Mutex<Lane>>) {
        let (clock, dialer) = (self.host.clock.clone(), self.dialer.clone());
        let task = async move {
            let upgraded = clock.timeout(OPEN_INTERVAL, Box::pin(upgrade(dialer, address))).await;
            let Ok(Some(stream)) = upgraded else { return };
            let (connection, queue) = Connection::new(clock);
            lane.lock().connection = Arc::downgrade(&connection);
            connection.run(TokioIo::new(stream), queue).await;
        };
        drop(self.host.tasks.spawn(TaskKind::Background("multiplexed connection"), Box::pin(task)));
    }
}

/// `None` if the peer is unreachable or runs an earlier release, and while it is behind a relay: the connection would outlast the
/// partition, and still depend on the relay.
async fn upgrade(dialer: Dialer, address: String) -> Option<Upgraded> {
    if dialer.is_relayed(&address) {
        return None;
    }
    let request = Request::get(PATH)
        .header(HOST, &address)
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(full(Bytes::new()))
        .ok()?;
    let response = dialer.http1(&address, request).await.ok()?;
    hyper::upgrade::on(response).await.ok().filter(|_| !dialer.is_relayed(&address))
}

fn full(bytes: Bytes) -> ShardBody {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}
