//! The internal port: gRPC and shard bytes on one listener, told apart by HTTP version; members only.

use crate::admission::{Admission, STREAM_PATHS};
use crate::foreign::HandshakeFailures;
use crate::security::peer_key::{PEERS_NAME, PeerKey};
use crate::stream::InternalStream;
use crate::{INTERNAL_NAME, Security, multiplex};
use ashlar_host::{Connection, Greeted, Host, Http2, HttpPort, Listener, Place, serve_http};
use ashlar_tls::ReadAhead;
use ashlar_types::NodeId;
use axum::Router;
use axum::body::Body;
use futures::future::{BoxFuture, Either};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use rustls::server::Acceptor;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::LazyConfigAcceptor;
use tower::ServiceExt;

const PORT: HttpPort = HttpPort {
    name: "internal",
    // Enough for every gateway and node of a large cluster, with their shard connection pools.
    connections_max: 16 * 1024,
    handshake: Duration::from_secs(5),
    head: Duration::from_secs(30),
    buffer_bytes: 400 * 1024,
    // A member reads slowly only because its own client does, and its own port limits that.
    writes: None,
    drain: Duration::from_secs(3),
    http2: Some(Http2 {
        stream_window_bytes: 4 << 20,
        connection_window_bytes: 16 << 20,
        frame_bytes: 1 << 20,
        streams_max: 4096,
    }),
};
/// Open to callers without a certificate, which authenticate with a one-time token.
const JOIN_PATH: &str = "/ashlar.v1.Membership/Join";
/// Also open to callers without a certificate, because theirs may have expired.
pub const RENEW_PATH: &str = "/certificates/renew";
/// The lifetime of a connection without a certificate, which occupies a slot that a member may
/// need.
const STRANGER_LIFE: Duration = Duration::from_secs(30);

/// Serves `router` to members until shutdown is requested; then lets open requests finish for a moment.
pub async fn serve(host: Host, listener: Box<dyn Listener>, security: Security, router: Router) {
    Port::new(security, router).serve(host, listener).await;
}

/// Decides for each request whether a node with a valid certificate is still a member.
#[async_trait::async_trait]
pub trait Gate: Send + Sync {
    /// Whether `node` may call `path`.
    async fn admits(&self, node: NodeId, path: &str) -> bool;
}

/// What the internal port serves, and to whom. Requests of members carry their [`NodeId`] as an extension.
pub struct Port {
    members: Members,
    peers: Option<(Security, Router)>,
    gate: Option<Arc<dyn Gate>>,
    /// Set while the port serves.
    host: Option<Host>,
}

enum Members {
    Served(Security, Router),
    Reported(Box<dyn Fn() + Send + Sync>),
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Port")
    }
}

impl Port {
    /// Serves `router` to members.
    pub fn new(security: Security, router: Router) -> Self {
        Self { members: Members::Served(security, router), peers: None, gate: None, host: None }
    }

    /// Serves no member, and calls `report` whenever a member of any cluster connects.
    pub fn before_start(report: impl Fn() + Send + Sync + 'static) -> Self {
        Self { members: Members::Reported(Box::new(report)), peers: None, gate: None, host: None }
    }

    /// Also serves `router`, and nothing else, to holders of the cluster secret. Needs TLS.
    #[must_use]
    pub fn with_peers(self, key: &PeerKey, router: Router) -> Self {
        Self { peers: Some((key.0.clone(), router)), ..self }
    }

    /// Checks the requests of members with `gate`. Needs TLS.
    #[must_use]
    pub fn with_gate(self, gate: impl Gate + 'static) -> Self {
        Self { gate: Some(Arc::new(gate)), ..self }
    }

    /// Serves until shutdown is requested.
    pub fn serve(mut self, host: Host, listener: Box<dyn Listener>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.host = Some(host.clone());
            let (port, failures) =
                (Arc::new(self), Arc::new(HandshakeFailures::new(host.clock.clone())));
            let own = host.clone();
            let greet = move |stream, place: Place| {
                let (port, failures, host) = (port.clone(), failures.clone(), own.clone());
                let greeting: BoxFuture<'static, _> = Box::pin(async move {
                    let (stream, router) =
                        port.accept(stream).await.inspect_err(|error| failures.report(error))?;
                    let (member, node) = (stream.peer_is_member(), stream.peer_node());
                    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
                        let (port, router, request) =
                            (port.clone(), router.clone(), request.map(Body::new));
                        if !member || request.uri().path() != multiplex::PATH {
                            return Either::Left(port.answer(router, member, node, request));
                        }
                        let handle = move |request| {
                            port.clone().answer(router.clone(), member, node, request)
                        };
                        let response = multiplex::server::upgrade(
                            host.clone(),
                            place.clone(),
                            request,
                            handle,
                        );
                        Either::Right(std::future::ready(Ok::<_, Infallible>(response)))
                    });
                    Ok(Greeted { stream, service, life: (!member).then_some(STRANGER_LIFE) })
                });
                greeting
            };
            let connections_max = PORT.connections_max * u32::from(host.network.lanes().get());
            serve_http(host, listener, HttpPort { connections_max, ..PORT }, greet).await;
        })
    }

    async fn accept(&self, stream: Box<dyn Connection>) -> io::Result<(InternalStream, Router)> {
        if let Members::Served(Security::Plain, router) = &self.members {
            return Ok((InternalStream::Plain(stream), router.clone()));
        }
        let handshake =
            LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(stream)).await?;
        let [is_peer, is_member] = [PEERS_NAME, INTERNAL_NAME]
            .map(|name| handshake.client_hello().server_name() == Some(name));
        match (self.peers.as_ref().filter(|_| is_peer), &self.members) {
            (Some((Security::Mutual { server, .. }, router)), _)
            | (None, Members::Served(Security::Mutual { server, .. }, router)) => {
                // Unlike a wrong certificate, a wrong secret does not indicate another cluster.
                let describe = |error| {
                    if is_peer {
                        io::Error::other(format!("a peer failed to authenticate: {error}"))
                    } else {
                        error
                    }
                };
                let stream = handshake.into_stream(server.clone()).await.map_err(describe)?;
                return Ok((InternalStream::tls(stream.into()), router.clone()));
            }
            (_, Members::Reported(report)) if is_member => report(),
            _ => {}
        }
        Err(io::Error::other("the node has not started yet"))
    }

    async fn answer(
        self: Arc<Self>,
        router: Router,
        member: bool,
        node: Option<NodeId>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Infallible> {
        let path = request.uri().path();
        if !member && ![JOIN_PATH, RENEW_PATH].contains(&path) {
            return Ok(forbidden(
                "no certificate",
                "the internal port requires a client certificate issued by this cluster\n",
            ));
        }
        if let Some(node) = node {
            if let Some(gate) = &self.gate
                && !gate.admits(node, path).await
            {
                return Ok(removed(&request));
            }
            request.extensions_mut().insert(node);
        }
        if STREAM_PATHS.contains(&request.uri().path())
            && let Some(host) = self.host.clone()
        {
            request.extensions_mut().insert(Admission { host, gate: self.gate.clone().zip(node) });
        }
        router.oneshot(request).await
    }
}

fn removed(request: &Request<Body>) -> Response<Body> {
    const MESSAGE: &str = "this node is not a member of the cluster: if it was removed, join again with empty directories; after a restore or recovery, keep its data and read \"Recover, back up and restore\" in the manual";
    let response = forbidden("removed", MESSAGE);
    let is_grpc = request
        .headers()
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|value| value == "application/grpc");
    if is_grpc { tonic::Status::permission_denied(MESSAGE).into_http() } else { response }
}

fn forbidden(reason: &'static str, message: &'static str) -> Response<Body> {
    metrics::counter!("ashlar_internal_refused_total", "reason" => reason).increment(1);
    let mut response = Response::new(Body::from(message));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}
