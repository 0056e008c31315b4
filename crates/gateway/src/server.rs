//! The S3 port: HTTP/1.1, over TLS where it is given a certificate. Nothing that a client does or leaves undone holds
//! memory for ever: head, idle connection, body and answer have their deadlines (S5).
//!
//! HTTP/2 is not spoken: `docs/adr/0007`. `Expect: 100-continue` is answered by hyper when the body is first read, which
//! is after the head was accepted.

use crate::deadline_body::DeadlineBody;
use crate::fairness::ticket::{self, Ticket};
use crate::lingering::{Lingering, Rest, Unread};
use crate::metering::{MeteredBody, Rate};
use crate::paced_body::PacedBody;
use crate::small_buffers::{ShortReads, Unqueued};
use crate::{Gateway, KeepAlive, SlowClients, header_case};
use ashlar_client::Deadline;
use ashlar_host::{Clock, Connection, Greeted, Host, HttpPort, Listener, Place, serve_http};
use ashlar_s3::access::Scheduler;
use ashlar_s3::access::TlsVersion;
use ashlar_s3::{BodyError, Summary};
use ashlar_tls::ServerStream;
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::header::{CONNECTION, EXPECT};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

/// In logs and metrics.
const NAME: &str = "S3";
/// The range of the connection limit with a budget of up to 1.5 GiB.
pub(crate) const CONNECTIONS_MIN: u32 = 2048;
pub(crate) const CONNECTIONS_MAX: u32 = 16 * 1024;
/// hyper's buffer of a connection. A head may have 16 KiB: that is judged by `s3`, and this leaves it room to answer.
const BUFFER_BYTES: usize = 128 * 1024;
/// The port has one large TLS buffer for this many connections, which adds about 2 KiB to each.
const CONNECTIONS_PER_TLS_BUFFER: usize = 128;

/// One connection for each 24 KiB of the budget, which covers its minimum download window. Above [`CONNECTIONS_MAX`] that
/// window is four times as large.
pub(crate) fn connections_max(memory_bytes: u64) -> u32 {
    let count = u32::try_from(memory_bytes / (24 << 10)).unwrap_or(u32::MAX);
    count.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX).max(count / 4)
}

fn port(slow: SlowClients, connections_max: u32) -> HttpPort {
    HttpPort {
        name: NAME,
        connections_max,
        handshake: Duration::from_secs(10),
        head: slow.head,
        buffer_bytes: BUFFER_BYTES,
        writes: Some(slow.pace),
        drain: Duration::from_secs(10),
        http2: None,
    }
}

/// Certificate chain and key of the S3 port, in PEM.
#[derive(Clone)]
pub struct TlsConfig {
    /// The certificate, then those that signed it.
    pub cert_pem: String,
    /// Its private key.
    pub key_pem: String,
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsConfig")
    }
}

/// Why TLS cannot be served with this certificate and key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// Not PEM, or without a certificate or key. The parser's error can quote the key, so it is neither shown nor a source.
    #[error(
        "the S3 TLS certificate or key is missing or not valid PEM; check s3.tls_cert and s3.tls_key"
    )]
    Pem(rustls_pki_types::pem::Error),
    /// They do not belong together, or are of a kind that is not supported.
    #[error(
        "the S3 TLS certificate and key cannot be used together: {0}; check s3.tls_cert and s3.tls_key"
    )]
    Unusable(#[from] rustls::Error),
}

impl From<rustls_pki_types::pem::Error> for TlsError {
    fn from(error: rustls_pki_types::pem::Error) -> Self {
        Self::Pem(error)
    }
}

impl TlsConfig {
    /// Whether TLS can be served with it: to be called before the port is promised to anybody.
    pub fn check(&self) -> Result<(), TlsError> {
        self.acceptor().map(|_| ())
    }

    fn acceptor(&self) -> Result<TlsAcceptor, TlsError> {
        let chain = CertificateDer::pem_slice_iter(self.cert_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes())?;
        let mut config = ServerConfig::builder_with_provider(ashlar_tls::provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

/// The current certificate and key of an S3 port. Clones share them.
#[derive(Clone)]
pub struct ReloadableTls(Arc<arc_swap::ArcSwap<TlsAcceptor>>);

impl ReloadableTls {
    /// Validates the initial certificate and key.
    pub fn new(config: &TlsConfig) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(arc_swap::ArcSwap::from_pointee(config.acceptor()?))))
    }

    /// The acceptor for the current certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::clone(&self.0.load())
    }

    /// Uses `config` for new connections. On error the previous certificate stays in use.
    pub fn replace(&self, config: &TlsConfig) -> Result<(), TlsError> {
        self.0.store(Arc::new(config.acceptor()?));
        Ok(())
    }
}

/// Serves S3 until shutdown is requested; then lets open requests finish for a moment.
pub async fn serve(
    host: Host,
    listener: Box<dyn Listener>,
    tls: Option<TlsConfig>,
    gateway: Gateway,
) {
    let tls = match tls.as_ref().map(ReloadableTls::new).transpose() {
        Ok(tls) => tls,
        Err(error) => {
            tracing::error!(%error, "cannot serve the S3 port");
            return;
        }
    };
    serve_reloadable(host, listener, tls, gateway).await;
}

/// Like [`serve`], with a certificate that can be replaced while the port is open.
pub fn serve_reloadable(
    host: Host,
    listener: Box<dyn Listener>,
    tls: Option<ReloadableTls>,
    gateway: Gateway,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let port = port(gateway.slow, gateway.connections_max);
        let tls_buffers = gateway.connections_max as usize / CONNECTIONS_PER_TLS_BUFFER;
        let tls = tls.map(|tls| (tls, Arc::new(Semaphore::new(tls_buffers))));
        let gateway = Arc::new(gateway);
        let clock = Arc::clone(&host.clock);
        let greet = move |stream, place: Place| {
            let (gateway, clock, tls) = (Arc::clone(&gateway), Arc::clone(&clock), tls.clone());
            let (unread, admission) = (Unread::default(), Arc::clone(&gateway.admission));
            let stream = Lingering::new(stream, place.clone(), unread.clone());
            let greeting: BoxFuture<'static, _> = Box::pin(async move {
                let (stream, tls_version) = decrypt(Box::new(stream), tls).await?;
                let stream = ShortReads::new(stream, Arc::clone(&clock), admission);
                let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
                    if let Some(peer) = place.peer() {
                        request.extensions_mut().insert(peer);
                    }
                    if let Some(version) = tls_version {
                        request.extensions_mut().insert(version);
                        request.extensions_mut().insert(http::uri::Scheme::HTTPS);
                    }
                    answer(
                        Arc::clone(&gateway),
                        Arc::clone(&clock),
                        Some(place.clone()),
                        unread.clone(),
                        request,
                    )
                    .map_ok(header_case::apply)
                });
                Ok(Greeted { stream, service, life: None })
            });
            greeting
        };
        serve_http(host, listener, port, greet).await;
    })
}

impl Gateway {
    /// Controls the reuse of connections to this gateway's port.
    pub fn keep_alive(&self) -> KeepAlive {
        self.keep_alive.clone()
    }

    /// Answers a request from within this process exactly as the S3 port would.
    pub async fn call<B>(
        self,
        clock: Arc<dyn Clock>,
        request: Request<B>,
    ) -> Response<impl Body<Data = Bytes, Error: Into<BodyError>> + Send>
    where
        B: Body<Data = Bytes, Error: Into<BodyError>> + Send + Unpin + 'static,
    {
        let Ok(response) = answer(Arc::new(self), clock, None, Unread::default(), request).await;
        response
    }
}

async fn decrypt(
    stream: Box<dyn Connection>,
    tls: Option<(ReloadableTls, Arc<Semaphore>)>,
) -> io::Result<(Box<dyn Connection>, Option<TlsVersion>)> {
    let Some((tls, buffers)) = tls else { return Ok((stream, None)) };
    let config = Arc::clone(tls.0.load().config());
    let stream = ServerStream::accept(stream, config, buffers).await?;
    let version = match stream.state().protocol_version() {
        Some(rustls::ProtocolVersion::TLSv1_3) => TlsVersion::V1_3,
        _ => TlsVersion::V1_2,
    };
    Ok((Box::new(stream), Some(version)))
}

/// Answers one request, and counts it. The seconds are those until the head of the answer is ready.
async fn answer(
    gateway: Arc<Gateway>,
    clock: Arc<dyn Clock>,
    place: Option<Place>,
    unread: Unread,
    mut request: Request<impl Body<Data = Bytes, Error: Into<BodyError>> + Send + Unpin + 'static>,
) -> Result<Response<MeteredBody<DeadlineBody<Unqueued>>>, Infallible> {
    let begun = clock.now();
    let Gateway { service, slow, observer, fairness, .. } = &*gateway;
    let observed = observer.as_ref().map(|one| one.begin(&mut request)).unwrap_or_default();
    let ticket = Ticket::new(fairness);
    request.extensions_mut().insert::<Arc<dyn Scheduler>>(ticket.clone());
    unread.set(rest_of(&request));
    let pace = |body| {
        PacedBody::new(body, Arc::clone(&clock), slow.pace, NAME, unread.clone(), place.clone())
    };
    let meter = |body| MeteredBody::new(body, observed.meter.clone(), Rate::Upload);
    let deadline = Deadline::new(Arc::clone(&clock));
    let mut response = ticket::CURRENT
        .scope(Arc::clone(&ticket), deadline.scope(service.call(request.map(pace).map(meter))))
        .await;
    ticket.end_turn();
    let operation = response.extensions().get::<Summary>().map_or("-", |summary| summary.operation);
    let duration = clock.now() - begun;
    let status = response.status().as_str().to_owned();
    metrics::counter!("ashlar_s3_requests_total", "operation" => operation, "status" => status)
        .increment(1);
    metrics::histogram!("ashlar_s3_request_seconds", "operation" => operation).record(duration);
    let meter = observed.finish(&response);
    if let Some(recent) = &gateway.recent {
        recent.record(&mut response, clock.wall_ms(), duration);
    }
    // After the audit entry, which a disconnect must not cancel. An evicted stranger has to leave at once.
    if ticket.is_stranger()
        && response.status().is_client_error()
        && !matches!(unread.get(), Rest::Withheld)
    {
        fairness.delay_refusal().await;
    }
    if is_last(unread.get(), response.status())
        || place.is_some_and(|place| {
            place.ends_with_answer() || !gateway.keep_alive.allows(begun + duration)
        })
    {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let response =
        response.map(|body| DeadlineBody { body: Unqueued::new(body), deadline, ticket });
    Ok(response.map(|body| MeteredBody::new(body, meter, Rate::Download)))
}

/// Before any of it is read.
fn rest_of(request: &Request<impl Body>) -> Rest {
    match (request.headers().contains_key(EXPECT), request.body().is_end_stream()) {
        (true, _) => Rest::Withheld,
        (false, true) => Rest::Nothing,
        (false, false) => Rest::Coming,
    }
}

/// Whether an answer ends its connection. Who is not told so sends his next request into it, and loses it (C7).
fn is_last(rest: Rest, status: StatusCode) -> bool {
    match rest {
        Rest::Nothing => false,
        // Also where the body has no bytes: botocore takes the status of an answer that came instead of `100 Continue` for that
        // of the next one, and waits a minute for its rest.
        Rest::Withheld => true,
        // of what was taken only the last line of a chunked transfer can be left, which hyper reads by itself
        Rest::Coming => !status.is_success(),
    }
}
